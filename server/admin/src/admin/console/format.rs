//! Formats numbers, times, names in paths, and JSON.

use std::time::{Duration, UNIX_EPOCH};

use folio_service::names::TopicName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub(super) use folio_service::util::number;

/// The end of the year 9999, after which RFC 3339 has no form for a time.
const MAX_TIME_MS: u64 = 253_402_300_799_999;
/// The depth beyond which JSON is not indented further, so that indenting cannot enlarge it much.
const MAX_INDENT: usize = 12;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

pub(super) fn rate(value: f64) -> String {
    if value > 0.0 && value < 10.0 { format!("{value:.1}") } else { number(value.round()) }
}

pub(super) fn size(bytes: f64) -> String {
    let (mut value, mut unit) = (bytes, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            (value, unit) = (value / 1024.0, larger);
        }
    }
    format!("{value:.*} {unit}", usize::from(unit != "B"))
}

/// Formats milliseconds since the Unix epoch in UTC.
pub(super) fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_MS))).to_string()
}

/// Encodes a segment of a path, or a value in a query.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Returns `domain/tenant/namespace/topic`, or `None` if a browser would take a part for `.` or `..`.
pub(super) fn topic_path(name: &TopicName) -> Option<String> {
    let domain = if name.is_persistent { "persistent" } else { "non-persistent" };
    let parts = [domain].into_iter().chain(name.namespace.split('/')).chain([name.local.as_str()]);
    let parts: Option<Vec<_>> =
        parts.map(|part| (![".", ".."].contains(&part)).then(|| encode(part))).collect();
    Some(parts?.join("/"))
}

/// Returns the part of a path that names a subscription. The admin API decodes it twice.
pub(super) fn subscription_path(name: &str) -> String {
    format!("subscription/{}", encode(&encode(name)))
}

/// Returns the printable character outside ASCII whose escape, without its backslash, starts `rest`, and its length.
fn unescape(rest: &str) -> Option<(char, usize)> {
    let parse =
        |length| Some((serde_json::from_str(&format!("\"\\{}\"", rest.get(..length)?)).ok()?, length));
    let found = rest.starts_with('u').then(|| parse(5).or_else(|| parse(11))).flatten();

    // A no-break space or a soft hyphen may not survive being copied from a page.
    let is_visible = |char: char| !char.is_control() && !char.is_whitespace() && char != '\u{ad}';
    found.filter(|(char, _): &(char, usize)| !char.is_ascii() && is_visible(*char))
}

/// Indents JSON, or the start of it, and spells out escaped letters. Numbers and the order of fields are not changed.
pub(super) fn indent(json: &str) -> String {
    let (mut out, mut depth, mut is_line_due) = (String::with_capacity(json.len()), 0_usize, false);
    let (mut is_in_string, mut is_escaped) = (false, false);
    let mut chars = json.chars();
    while let Some(char) = chars.next() {
        if is_in_string
            && !is_escaped
            && char == '\\'
            && let Some((letter, length)) = unescape(chars.as_str())
        {
            chars.nth(length - 1);
            out.push(letter);
            continue;
        } else if is_in_string {
            (is_in_string, is_escaped) = (is_escaped || char != '"', !is_escaped && char == '\\');
            out.push(char);
            continue;
        } else if char.is_whitespace() {
            continue;
        }
        let is_end = matches!(char, '}' | ']');
        depth = depth.saturating_sub(is_end.into());
        // An empty object or array stays on one line.
        if is_line_due != is_end {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(MAX_INDENT)));
        }
        out.push(char);
        out.extend((char == ':').then_some(' '));
        depth += usize::from(matches!(char, '{' | '['));
        (is_in_string, is_line_due) = (char == '"', matches!(char, '{' | '[' | ','));
    }
    out
}

/// Returns `true` if `text` is a JSON object or array. If it `is_cut`, its end may be missing.
pub(super) fn is_json(text: &str, is_cut: bool) -> bool {
    let parsed = || serde_json::from_str::<serde::de::IgnoredAny>(text);
    text.trim_start().starts_with(['{', '['])
        && parsed().map_or_else(|error| is_cut && error.is_eof(), |_| true)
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

    #[test]
    fn dots_never_become_steps_of_a_path() {
        let path = |name| topic_path(&TopicName::parse(name).unwrap());
        assert_eq!(path("t/n/a/../b+").unwrap(), "persistent/t/n/a%2F%2E%2E%2Fb%2B");
        assert_eq!((path(".."), path("t/./a")), (None, None));
        assert_eq!(subscription_path(".."), "subscription/%252E%252E");
    }

    #[test]
    fn numbers_rates_and_sizes_are_formatted() {
        assert_eq!(
            [0, 999, 1_000, 123_456, 1_234_567].map(number),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
        assert_eq!([0.0, 0.2, 9.94, 1_234.6].map(rate), ["0", "0.2", "9.9", "1,235"]);
        assert_eq!(
            [0.0, 1_023.0, 1_536.0, 5_368_709_120.0].map(size),
            ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]
        );
    }
}
