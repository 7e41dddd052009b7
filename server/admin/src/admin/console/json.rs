//! Indents JSON for display.
//!
//! It works on the text instead of a parsed value, because a payload may be truncated, and because parsing would
//! change large numbers and the order of fields.

use std::str::Chars;

/// The depth beyond which JSON is not indented further, so that indenting cannot enlarge it much.
const MAX_INDENT: usize = 12;

const SOFT_HYPHEN: char = '\u{ad}';

/// Returns `true` if `text` is a JSON object or array. With `is_cut`, its end may be missing.
pub(super) fn is_json(text: &str, is_cut: bool) -> bool {
    if !text.trim_start().starts_with(['{', '[']) {
        return false;
    }

    match serde_json::from_str::<serde::de::IgnoredAny>(text) {
        Ok(_) => true,
        Err(error) => is_cut && error.is_eof(),
    }
}

/// Indents JSON, or a prefix of it, and replaces the escapes of visible characters outside ASCII.
pub(super) fn indent(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut depth = 0_usize;
    let mut expects_item = false;

    let mut chars = json.chars();
    while let Some(char) = chars.next() {
        if char.is_whitespace() {
            continue;
        }

        let is_closing = matches!(char, '}' | ']');
        if is_closing {
            depth = depth.saturating_sub(1);
        }

        // An empty object or array stays on one line.
        let starts_line = if is_closing { !expects_item } else { expects_item };
        if starts_line {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(MAX_INDENT)));
        }

        out.push(char);
        match char {
            '"' => copy_string(&mut chars, &mut out),
            ':' => out.push(' '),
            '{' | '[' => depth += 1,
            _ => {}
        }
        expects_item = matches!(char, '{' | '[' | ',');
    }
    out
}

/// Copies the rest of a string, including its closing quote.
fn copy_string(chars: &mut Chars<'_>, out: &mut String) {
    while let Some(char) = chars.next() {
        if char == '\\'
            && let Some(unescaped) = take_visible_escape(chars)
        {
            out.push(unescaped);
            continue;
        }

        out.push(char);
        if char == '"' {
            return;
        }

        // An escaped quote or backslash must not end the string or start another escape.
        if char == '\\'
            && let Some(escaped) = chars.next()
        {
            out.push(escaped);
        }
    }
}

/// Consumes the escape that follows a backslash, if it stands for a visible character outside ASCII.
fn take_visible_escape(chars: &mut Chars<'_>) -> Option<char> {
    let rest = chars.as_str();
    if !rest.starts_with('u') {
        return None;
    }

    for length in ["uXXXX".len(), r"uXXXX\uXXXX".len()] {
        let literal = format!("\"\\{}\"", rest.get(..length)?);
        let Ok(char) = serde_json::from_str::<char>(&literal) else { continue };

        // A no-break space or a soft hyphen may not survive being copied from a page.
        if char.is_ascii() || char.is_control() || char.is_whitespace() || char == SOFT_HYPHEN {
            return None;
        }
        *chars = rest[length..].chars();
        return Some(char);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_without_changing_its_values() {
        let json = r#"{"b" : [12345678901234567890.10, {}], "a": "\\\" ,{"}"#;
        let expected =
            "{\n  \"b\": [\n    12345678901234567890.10,\n    {}\n  ],\n  \"a\": \"\\\\\\\" ,{\"\n}";
        assert_eq!(indent(json), expected);
        assert_eq!(indent(r#""\u00fc\ud83d\ude00\\u00fc\u0022\ud83d""#), r#""ü😀\\u00fc\u0022\ud83d""#);
        assert!(is_json(json, false) && is_json(&json[..20], true));
        assert!(!is_json(&json[..20], false) && !is_json("[INFO] started", true) && !is_json("1", false));
    }
}
