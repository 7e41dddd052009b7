//! Formats the names, errors and quantities in the messages about stalls.

use std::fmt::Display;
use std::time::Duration;

use crate::util::number;

/// The maximum number of characters that a message quotes of a name or a key.
pub(super) const MAX_NAME_CHARS: usize = 64;
/// The maximum number of characters that a message quotes of an error.
const MAX_ERROR_CHARS: usize = 300;

/// Returns the first `max` characters of `text`, and an ellipsis if it has more. Replaces control characters.
fn shorten(text: &str, max: usize) -> String {
    let mut characters =
        text.chars().map(|character| if character.is_control() { '\u{fffd}' } else { character });
    let mut short: String = characters.by_ref().take(max).collect();

    if characters.next().is_some() {
        short.push('…');
    }
    short
}

/// Returns a name or a key, shortened and in quotes.
pub(super) fn quoted(name: &str) -> String {
    if name.is_empty() { "(unnamed)".to_owned() } else { format!("\"{}\"", shorten(name, MAX_NAME_CHARS)) }
}

/// Returns the text of `error`, shortened and without a final full stop.
pub(super) fn clip(error: &impl Display) -> String {
    shorten(error.to_string().trim_end_matches('.'), MAX_ERROR_CHARS)
}

/// Returns `value` with the singular or the plural of its noun.
pub(super) fn count(value: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(value), if value == 1 { one } else { many })
}

pub(super) fn entries(value: u64) -> String {
    count(value, "entry", "entries")
}

pub(super) fn bytes(value: u64) -> String {
    count(value, "byte", "bytes")
}

/// Returns `duration` in whole seconds, such as `1m 5s`.
pub(super) fn time(duration: Duration) -> String {
    humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string()
}

/// Describes the limits of a rate, such as `10 messages and 500 bytes`. A limit of 0 is left out.
pub(super) fn limits(messages: u64, max_bytes: u64) -> String {
    let mut limits = Vec::new();
    if messages > 0 {
        limits.push(count(messages, "message", "messages"));
    }
    if max_bytes > 0 {
        limits.push(bytes(max_bytes));
    }
    limits.join(" and ")
}

/// Returns the sentence about the `others` of a cause, with a leading space, or nothing if there are none.
pub(super) fn also(others: usize, noun: &str) -> String {
    match others {
        0 => String::new(),
        1 => format!(" The same applies to 1 other {noun}."),
        _ => format!(" The same applies to {} other {noun}s.", number(others as u64)),
    }
}
