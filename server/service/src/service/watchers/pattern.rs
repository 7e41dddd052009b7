//! Evaluates the topic patterns of Java clients.
//!
//! A client subscribes to whatever its watcher reports, so a pattern must match exactly as it does in Java.
//! Constructs whose meaning could differ are refused, and the client then polls and filters by itself.

use std::fmt::Write;
use std::str::Chars;

use regex::{Regex, RegexBuilder};

use crate::names::TopicName;
use crate::refusal::Refusal;

/// The maximum length of a pattern, in bytes.
const MAX_PATTERN_BYTES: usize = 1_024;
/// The maximum size of a compiled pattern, and of its cache.
const MAX_COMPILED_BYTES: usize = 64 << 10;

pub(crate) struct Pattern(Regex);

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, Refusal> {
        let refuse = |cause: &str| Refusal::permanent(format!("cannot watch this topic pattern: {cause}"));
        if text.len() > MAX_PATTERN_BYTES {
            return Err(refuse(&format!("it must be at most {MAX_PATTERN_BYTES} bytes long")));
        }
        // Clients ignore the domain, but keep what precedes it, such as `^` or `\Q`.
        let without_domain = text.split_once("://").and_then(|(start, rest)| {
            let start = start.strip_suffix("non-persistent").or_else(|| start.strip_suffix("persistent"))?;
            Some(format!("{start}{rest}"))
        });
        let translated = translate(without_domain.as_deref().unwrap_or(text)).map_err(refuse)?;
        let regex = RegexBuilder::new(&format!("^(?:{translated})$"))
            .size_limit(MAX_COMPILED_BYTES)
            .dfa_size_limit(MAX_COMPILED_BYTES)
            .build();
        regex.map(Self).map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => refuse("it is too complex"),
            _ => refuse("it is not a valid regular expression"),
        })
    }

    /// Returns `true` if `name` matches. A partition matches if its topic does.
    pub(crate) fn matches(&self, name: &TopicName) -> bool {
        let name = name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
        self.0.is_match(&format!("{}/{}", name.namespace, name.local))
    }
}

/// Converts a pattern of `java.util.regex` to one of the `regex` crate, or names what prevents that.
fn translate(java: &str) -> Result<String, &'static str> {
    let (mut out, mut letters, mut is_in_class) = (String::new(), java.chars(), false);
    while let Some(letter) = letters.next() {
        let rest = letters.as_str();
        match (letter, is_in_class) {
            ('\\', _) => {
                translate_escape(&mut letters, is_in_class, &mut out)?;
                continue;
            }
            ('[', false) if !rest.strip_prefix('^').unwrap_or(rest).starts_with(']') => is_in_class = true,
            ('[', _) => return Err("it has a nested character class, or one that starts with `]`"),
            (']', true) => is_in_class = false,
            ('&' | '-' | '~', true) if rest.starts_with(letter) => {
                return Err("it has an operator in a character class");
            }
            ('(', false) if rest.starts_with('?') && !is_plain_group(&rest[1..]) => {
                return Err("it has flags, look-around or an atomic group");
            }
            ('*' | '+' | '?' | '}', false) if rest.starts_with(['+', '{']) => {
                return Err("it has a possessive or repeated quantifier");
            }
            ('.', false) => {
                // These are the only line terminators that a topic name can contain.
                out.push_str(r"[^\x{2028}\x{2029}]");
                continue;
            }
            _ => {}
        }
        out.push(letter);
    }
    Ok(out)
}

/// Returns `true` if `text`, which follows `(?`, starts a non-capturing or a named group.
fn is_plain_group(text: &str) -> bool {
    let is_name = |name: &str| name.starts_with(|letter: char| letter.is_ascii_alphabetic());
    text.starts_with(':') || text.strip_prefix('<').is_some_and(is_name)
}

/// Consumes and converts what follows a backslash.
fn translate_escape(
    letters: &mut Chars<'_>,
    is_in_class: bool,
    out: &mut String,
) -> Result<(), &'static str> {
    match letters.next() {
        // Java's predefined classes cover only ASCII.
        Some('d') => out.push_str("[0-9]"),
        Some('D') => out.push_str("[^0-9]"),
        Some('w') => out.push_str("[0-9A-Za-z_]"),
        Some('W') => out.push_str("[^0-9A-Za-z_]"),
        Some('s') => out.push_str("[[:space:]]"),
        Some('S') => out.push_str("[^[:space:]]"),
        Some('Q') if !is_in_class => {
            let text = letters.as_str();
            let (quoted, rest) = text.split_once(r"\E").unwrap_or((text, ""));
            out.push_str(&regex::escape(quoted));
            *letters = rest.chars();
        }
        Some(letter) if !letter.is_ascii_alphanumeric() => {
            let _infallible = write!(out, r"\x{{{:x}}}", u32::from(letter));
        }
        _ => return Err(r"it has an escape other than `\d`, `\w`, `\s`, `\Q` and those of punctuation"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_java() {
        for (pattern, matching, other) in [
            ("persistent://a/b/orders", "orders-partition-3", "orders-eu"),
            ("non-persistent://a/b/x|a/b/y", "y", "xy"),
            ("^persistent://a/b/.{2,3}?$", "éé", "a\u{2028}"),
            (r"a/b/t\d+", "t12", "t٣"),
            (r"a/b/[\w-.]+\s\S", "a-b.c é", "é é"),
            (r"a/b/[^\W]\D", "aé", "é1"),
            (r"\Qpersistent://a/b/x.(y\E.*", "x.(yz", "xx(yz"),
            (r"a/b/\<(?<name>x)(?:y)[.*+]\>", "<xy+>", "xy+"),
        ] {
            let matches = |local| {
                Pattern::parse(pattern).unwrap().matches(&TopicName::parse(&format!("a/b/{local}")).unwrap())
            };
            assert_eq!((matches(matching), matches(other)), (true, false), "{pattern}");
        }
    }

    #[test]
    fn patterns_that_could_match_differently_are_refused() {
        let long = "x".repeat(MAX_PATTERN_BYTES + 1);
        for (pattern, cause) in [
            ("(?!x).*", "look-around"),
            ("(?<=x)y", "look-around"),
            ("(?i)x", "flags"),
            ("x*+x", "possessive"),
            (r"(x)\1", "escape"),
            (r"\p{Alpha}", "escape"),
            ("x\\", "escape"),
            ("[[:alpha:]]", "nested"),
            ("[]x]", "starts with"),
            ("[+--]", "operator"),
            ("(x", "not a valid"),
            ("(.{100}){100}", "too complex"),
            (&long, "at most 1024 bytes"),
        ] {
            let message = Pattern::parse(pattern).err().unwrap().message;
            assert!(message.contains(cause), "{pattern}: {message}");
        }
    }
}
