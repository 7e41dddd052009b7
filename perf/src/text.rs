//! Human-readable formatting of numbers, durations and dates.

use std::time::SystemTime;

use chrono::{DateTime, Utc};

/// Formats a count with thousands separators.
pub(crate) fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with up to three significant digits, and a k, M or G suffix if needed.
pub(crate) fn short(number: f64) -> String {
    let (number, unit) = match number.abs() {
        size if size >= 999.5e6 => (number / 1e9, " G"),
        size if size >= 999.5e3 => (number / 1e6, " M"),
        size if size >= 999.5 => (number / 1e3, " k"),
        _ => (number, ""),
    };
    format!("{}{unit}", digits(number))
}

/// Formats a number with about three significant digits and no trailing zeros in the fraction.
fn digits(number: f64) -> String {
    let places = match number.abs() {
        size if size >= 99.95 => 0,
        size if size >= 9.995 => 1,
        _ => 2,
    };
    let text = format!("{number:.places$}");
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    text.to_owned()
}

/// Formats a duration given in microseconds as µs, ms or s.
pub(crate) fn micros(micros: f64) -> String {
    match micros {
        size if size >= 999_500.0 => format!("{} s", digits(micros / 1e6)),
        size if size >= 999.5 => format!("{} ms", digits(micros / 1e3)),
        _ => format!("{} µs", digits(micros)),
    }
}

/// Formats a duration in seconds.
pub(crate) fn seconds(seconds: f64) -> String {
    format!("{} s", digits(seconds))
}

/// Formats a time as `YYYY-MM-DD hh:mm UTC`.
pub(crate) fn date(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).format("%F %R UTC").to_string()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn numbers_have_few_digits_and_their_units() {
        assert_eq!([0, 999, 1_000, 12_345_678].map(count), ["0", "999", "1,000", "12,345,678"]);
        let numbers = [0.0, 0.5, 12.34, 999.6, 1_210_000.0, 46_000.0, 999_700_000.0, 2e9, 100.0];
        assert_eq!(numbers.map(short), ["0", "0.5", "12.3", "1 k", "1.21 M", "46 k", "1 G", "2 G", "100"]);
        assert_eq!([3.0, 6_900.0, 228_400.0, 1.5e6].map(micros), ["3 µs", "6.9 ms", "228 ms", "1.5 s"]);
        assert_eq!(seconds(20.04), "20 s");
    }

    #[test]
    fn timestamps_are_formatted_as_calendar_dates() {
        let at = |seconds| date(UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(at(0), "1970-01-01 00:00 UTC");
        assert_eq!(at(951_827_696), "2000-02-29 12:34 UTC");
        assert_eq!(at(1_796_688_000), "2026-12-08 00:00 UTC");
    }
}
