//! Parses what a user has typed into the message browser, and builds the links between its pages.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio_service::service::browse::{Filter, Place, Places};

use crate::admin::console::format::encode;

const MAX_FILTER_BYTES: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum From {
    Newest,
    Oldest,
    Time,
    Id,
    /// The first unacknowledged message of the subscription in the path.
    Backlog,
}

impl From {
    pub(super) fn parameter(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The query parameters of the message browser.
#[derive(Clone, Default, serde::Deserialize)]
#[serde(default)]
pub(in crate::admin::console) struct Query {
    pub(super) from: Option<From>,
    /// The time or the message ID.
    pub(super) at: String,
    pub(super) key: String,
    pub(super) property: String,
    pub(super) text: String,
    /// The places at which an earlier page has stopped.
    pub(super) resume: Option<String>,
    /// The places up to which a live tail has shown the messages.
    pub(super) since: Option<String>,
    /// Whether to show one message, with more of its payload.
    pub(super) whole: bool,
}

impl Query {
    pub(super) fn filter(&self) -> Result<Filter, String> {
        let Self { key, property, text, .. } = self.clone();
        if [&key, &property, &text].iter().any(|each| each.len() > MAX_FILTER_BYTES) {
            return Err(format!("A filter must be at most {MAX_FILTER_BYTES} bytes long."));
        }
        Ok(Filter { key, property, text })
    }

    /// Returns the query that has the same start and filter, and `places` in the parameter `name`.
    pub(super) fn with(&self, name: &str, places: &Places) -> String {
        let mut link = "?".to_owned();
        let from = self.from.map(From::parameter).unwrap_or_default();
        let fields = [
            ("from", &from),
            ("at", &self.at),
            ("key", &self.key),
            ("property", &self.property),
            ("text", &self.text),
        ];
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            let _infallible = write!(link, "{name}={}&", encode(value));
        }
        let each = places
            .iter()
            .map(|(partition, Place(ledger, entry, index))| format!("{partition}:{ledger}:{entry}:{index}"));
        format!("{link}{name}={}", each.collect::<Vec<_>>().join(","))
    }
}

pub(super) fn parse_places(text: &str) -> Result<Places, String> {
    let parse = |each: &str| {
        let [partition, ledger, entry, index] = each.split(':').collect::<Vec<_>>()[..] else { return None };
        Some((partition.parse().ok()?, Place(ledger.parse().ok()?, entry.parse().ok()?, index.parse().ok()?)))
    };
    text.split(',')
        .map(parse)
        .collect::<Option<_>>()
        .ok_or_else(|| "The position in this link is invalid.".to_owned())
}

/// Formats a message ID as Pulsar's Java client does, without a partition of -1 at the end.
pub(super) fn format_id(
    Place(ledger, entry, index): Place,
    partition: Option<u32>,
    is_batched: bool,
) -> String {
    match (partition, is_batched) {
        (None, false) => format!("{ledger}:{entry}"),
        (Some(partition), false) => format!("{ledger}:{entry}:{partition}"),
        (_, true) => format!("{ledger}:{entry}:{}:{index}", partition.map_or(-1, i64::from)),
    }
}

/// Parses a message ID as Pulsar's clients print it. Returns its place and its partition.
pub(super) fn parse_id(text: &str) -> Result<(Place, Option<u32>), String> {
    // The ID of a chunked message consists of those of its first and its last chunk.
    let parts = text.split(';').next().unwrap_or(text).trim().trim_matches(['(', ')']).split([':', ',']);
    let numbers: Option<Vec<i64>> = parts.map(|part| part.trim().parse().ok()).collect();
    match numbers.as_deref() {
        Some(&[ledger @ 0..=i64::MAX, entry @ 0..=i64::MAX, ref rest @ ..]) if rest.len() <= 2 => {
            let [partition, index] =
                [0, 1].map(|at| rest.get(at).and_then(|number| u32::try_from(*number).ok()));
            Ok((Place(ledger, entry, index.unwrap_or(0)), partition))
        }
        _ => Err(format!(
            "{text:?} is not a message ID. Expected ledger:entry, or ledger:entry:partition:batch."
        )),
    }
}

/// Splits a time into its local part, and the seconds by which its zone is ahead of UTC.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    let Some(at) = text.rfind(['+', '-']).filter(|at| *at > "2000-01-01".len()) else {
        return Some((text.trim_end_matches("UTC").trim_end_matches('Z'), 0));
    };
    let digits = format!("{:0<4}", text[at + 1..].replace(':', ""));
    let number = i64::from(digits.parse::<u16>().ok().filter(|number| *number < 2_400 && number % 100 < 60)?);
    let seconds = number / 100 * 3_600 + number % 100 * 60;
    Some((&text[..at], if text[at..].starts_with('-') { -seconds } else { seconds }))
}

/// Parses a date and a time, an age, or a Unix time. Returns milliseconds since the Unix epoch.
pub(super) fn parse_time(typed: &str, now: SystemTime) -> Result<u64, String> {
    let (text, ms) = (typed.trim(), |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let date = || {
        let text = text.to_ascii_uppercase();
        let (local, zone) = split_zone(&text)?;
        // The time, or its seconds, may be missing.
        let local =
            local.trim().to_owned() + "2000-01-01T00:00:00".get(local.trim().len().max(10)..).unwrap_or("");
        let time = humantime::parse_rfc3339_weak(&local).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(ms(time).saturating_add_signed(-1_000 * zone))
    };
    let age = || {
        let age =
            humantime::parse_duration(text.trim_end_matches("ago").trim_start_matches('-').trim()).ok()?;
        Some(ms(now.duration_since(UNIX_EPOCH).ok()?.saturating_sub(age)))
    };
    // Since 2001, a Unix time has had 10 digits in seconds, and 13 in milliseconds.
    let unix = match text.split('.').next().unwrap_or(text).len() {
        10 => text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).map(ms),
        13 => text.parse().ok(),
        _ => None,
    };
    unix.or_else(date).or_else(age).ok_or_else(|| {
        format!("{typed:?} is not a time. Examples: 2030-01-31 14:05, the age 15m, or a Unix time.")
    })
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

    #[test]
    fn ids_are_read_as_clients_print_them() {
        for (text, expected) in [
            ("3:17", (Place(3, 17, 0), None)),
            ("3:17:-1:2", (Place(3, 17, 2), None)),
            (" (3,17,4,-1) ", (Place(3, 17, 0), Some(4))),
            ("(3,17,-1,-1);(3,19,-1,-1)", (Place(3, 17, 0), None)),
            ("3:17:4", (Place(3, 17, 0), Some(4))),
        ] {
            assert_eq!(parse_id(text), Ok(expected), "{text}");
            assert_eq!(parse_id(&format_id(expected.0, expected.1, true)), Ok(expected));
        }
        assert!(["", "3", "-1:-1", "3:x", "1:2:3:4:5"].iter().all(|text| parse_id(text).is_err()));
    }
}
