//! Formats numbers, rates, sizes and times.

use std::time::{Duration, UNIX_EPOCH};

pub(super) use folio_service::util::number;

/// The end of the year 9999, after which RFC 3339 has no form for a time.
const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// Formats a rate. A low rate has one decimal, so that occasional messages do not appear as 0.
pub(super) fn rate(value: f64) -> String {
    if value > 0.0 && value < 10.0 { format!("{value:.1}") } else { number(value.round()) }
}

pub(super) fn size(bytes: f64) -> String {
    let mut value = bytes;
    let mut unit = "B";
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            value /= 1024.0;
            unit = larger;
        }
    }

    if unit == "B" { format!("{value:.0} B") } else { format!("{value:.1} {unit}") }
}

/// Formats milliseconds since the Unix epoch in UTC.
pub(super) fn time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_MS))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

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
