//! Parses the times that a user can type into the console.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};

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

/// Parses a date. The time of day, or its end, defaults to zero, and the zone to UTC.
fn parse_date(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replacen('T', " ", 1);
    let mut parsed = Parsed::new();
    let mut take = |text, format| parse_and_remainder(&mut parsed, text, StrftimeItems::new(format)).ok();

    // A space in a format also matches nothing, so a stray digit after the date would become the hour.
    let mut rest = take(&text, "%F").filter(|rest| matches!(rest.chars().next(), None | Some(' ' | 'Z')))?;
    for field in [" %H", ":%M", ":%S%.f"] {
        let Some(after) = take(rest, field) else { break };
        rest = after;
    }
    if !rest.is_empty() && take(rest, " %#z") != Some("") {
        return None;
    }

    if parsed.hour_div_12().is_none() {
        parsed.set_hour(0).ok()?;
    }
    if parsed.minute().is_none() {
        parsed.set_minute(0).ok()?;
    }
    if parsed.offset().is_none() {
        parsed.set_offset(0).ok()?;
    }
    parsed.to_datetime().ok()?.timestamp_millis().try_into().ok()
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
        for text in ["2001-09-09", "2001-09-09 UTC", "2001-09-09 00", "2001-09-09 02 +02:00"] {
            assert_eq!(parse_time(text, now), Ok(999_993_600_000), "{text}");
        }
        assert_eq!(parse_time("1000000000", now), Ok(1_000_000_000_000));
        for text in ["1000000000.5", "1000000000500"] {
            assert_eq!(parse_time(text, now), Ok(1_000_000_000_500));
        }
        for text in ["", "15", "soon", "2001-13-01", "09/09/2001", "2001-09-09 01:45+99", "2001-09-09 é"] {
            assert!(parse_time(text, now).is_err(), "{text}");
        }
        for text in [
            "01-09-09",
            "2001-09-091",
            "2001-09-09+14:05",
            "2001-09-09:30",
            "2001-09-09 01:45+1",
            "2001-09-09 01:45 PM",
            "2001-09-09 01:45 CET",
        ] {
            assert!(parse_time(text, now).is_err(), "{text}");
        }
    }
}
