//! Parses the times that a user can type into the console.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DATE_BYTES: usize = "2000-01-01".len();
/// Supplies the end of a time that lacks its seconds, or its whole time of day.
const MIDNIGHT: &str = "2000-01-01T00:00:00";

/// Parses a Unix time, a date with an optional time, or an age. Returns milliseconds since the Unix epoch.
pub(super) fn parse_time(typed: &str, now: SystemTime) -> Result<u64, String> {
    let text = typed.trim();
    let time_ms = parse_unix_time(text).or_else(|| parse_date(text)).or_else(|| parse_age(text, now));

    time_ms.ok_or_else(|| {
        format!("{typed:?} is not a time. Examples: 2030-01-31 14:05, the age 15m, or a Unix time.")
    })
}

fn parse_unix_time(text: &str) -> Option<u64> {
    // Since 2001, a Unix time has had 10 digits in seconds, and 13 in milliseconds.
    let whole_digits = text.find('.').unwrap_or(text.len());
    match whole_digits {
        10 => Duration::try_from_secs_f64(text.parse().ok()?).ok().map(to_millis),
        13 => text.parse().ok(),
        _ => None,
    }
}

fn parse_date(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase();
    let (local, zone_seconds) = split_zone(&text)?;
    let local = local.trim();

    let missing_end = MIDNIGHT.get(local.len().max(DATE_BYTES)..).unwrap_or("");
    let time = humantime::parse_rfc3339_weak(&format!("{local}{missing_end}")).ok()?;

    let local_ms = to_millis(time.duration_since(UNIX_EPOCH).ok()?);
    Some(local_ms.saturating_add_signed(-1_000 * zone_seconds))
}

/// Splits a time into its local part, and the seconds by which its zone is ahead of UTC.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    // The hyphens within the date are not signs.
    let Some(sign_at) = text.rfind(['+', '-']).filter(|at| *at > DATE_BYTES) else {
        return Some((text.trim_end_matches("UTC").trim_end_matches('Z'), 0));
    };

    // `+01`, `+0100` and `+01:00` all become `0100`.
    let digits = format!("{:0<4}", text[sign_at + 1..].replace(':', ""));
    let number = i64::from(digits.parse::<u16>().ok()?);
    let hours = number / 100;
    let minutes = number % 100;
    if hours >= 24 || minutes >= 60 {
        return None;
    }

    let seconds = hours * 3_600 + minutes * 60;
    let is_negative = text[sign_at..].starts_with('-');
    Some((&text[..sign_at], if is_negative { -seconds } else { seconds }))
}

/// Parses `15m`, `-15m` or `15m ago`.
fn parse_age(text: &str, now: SystemTime) -> Option<u64> {
    let age = humantime::parse_duration(text.trim_end_matches("ago").trim_start_matches('-').trim()).ok()?;
    Some(to_millis(now.duration_since(UNIX_EPOCH).ok()?.saturating_sub(age)))
}

fn to_millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        let forms = "2001-09-09T01:45:00Z|2001-09-09 01:45| 2001-09-09t01:45:00.000z |2001-09-09 01:45 UTC\
                     |2001-09-09T03:45:00+02:00|2001-09-08 20:15 -0530|2001-09-09 02:45+01|100s|1m 40s ago|-100s";
        for text in forms.split('|') {
            assert_eq!(parse_time(text, now), Ok(999_999_900_000), "{text}");
        }
        assert_eq!(parse_time("2001-09-09", now), Ok(999_993_600_000));
        assert_eq!(parse_time("1000000000", now), Ok(1_000_000_000_000));
        for text in ["1000000000.5", "1000000000500"] {
            assert_eq!(parse_time(text, now), Ok(1_000_000_000_500));
        }
        for text in ["", "15", "soon", "2001-13-01", "09/09/2001", "2001-09-09 01:45+99", "2001-09-09 é"] {
            assert!(parse_time(text, now).is_err(), "{text}");
        }
    }
}
