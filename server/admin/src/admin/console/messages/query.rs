//! Parses what a user has typed into the message browser, and builds the links between its pages.

use std::fmt::Write;

use folio_service::service::browse::{Filter, Place, Places};

use crate::admin::console::paths::encode;

const MAX_FILTER_BYTES: usize = 1_024;

/// The kind of position at which a search starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum StartAt {
    Newest,
    Oldest,
    Time,
    Id,
    /// The first unacknowledged message of the subscription in the path.
    Backlog,
}

impl StartAt {
    pub(super) fn parameter(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The query parameters of the message browser.
#[derive(Clone, Default, serde::Deserialize)]
#[serde(default)]
pub(in crate::admin::console) struct Query {
    pub(super) from: Option<StartAt>,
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
        if [&key, &property, &text].iter().any(|filter| filter.len() > MAX_FILTER_BYTES) {
            return Err(format!("A filter must be at most {MAX_FILTER_BYTES} bytes long."));
        }
        Ok(Filter { key, property, text })
    }

    /// Returns a link with the same start and filter, and with `places` in the parameter `name`.
    pub(super) fn link_with(&self, name: &str, places: &Places) -> String {
        let from = self.from.map_or_default(StartAt::parameter);
        let fields = [
            ("from", &from),
            ("at", &self.at),
            ("key", &self.key),
            ("property", &self.property),
            ("text", &self.text),
        ];

        let mut link = "?".to_owned();
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            let _infallible = write!(link, "{name}={}&", encode(value));
        }

        format!("{link}{name}={}", format_places(places))
    }
}

/// Formats places as a comma-separated list of `partition:ledger:entry:batch`.
fn format_places(places: &Places) -> String {
    let mut items = Vec::new();
    for (partition, Place { ledger, entry, batch_index }) in places {
        items.push(format!("{partition}:{ledger}:{entry}:{batch_index}"));
    }
    items.join(",")
}

/// Parses the output of [`format_places`].
pub(super) fn parse_places(text: &str) -> Result<Places, String> {
    let parse_item = |item: &str| {
        let [partition, ledger, entry, index] = item.split(':').collect::<Vec<_>>()[..] else { return None };
        let place = Place {
            ledger: ledger.parse().ok()?,
            entry: entry.parse().ok()?,
            batch_index: index.parse().ok()?,
        };
        Some((partition.parse().ok()?, place))
    };

    let places: Option<Places> = text.split(',').map(parse_item).collect();
    places.ok_or_else(|| "The position in this link is invalid.".to_owned())
}

/// A message ID in the form that users read and type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PrintedId {
    pub(super) place: Place,
    pub(super) partition: Option<u32>,
}

impl PrintedId {
    /// Parses an ID as Pulsar's clients print it.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!("{text:?} is not a message ID. Expected ledger:entry, or ledger:entry:partition:batch.")
        };

        // The ID of a chunked message lists its first chunk, a semicolon, and its last chunk.
        let first_id = text.split(';').next().unwrap_or(text);
        let fields = first_id.trim().trim_matches(['(', ')']).split([':', ',']);
        let numbers: Option<Vec<i64>> = fields.map(|field| field.trim().parse().ok()).collect();
        let numbers = numbers.ok_or_else(invalid)?;
        if !(2..=4).contains(&numbers.len()) || numbers[0] < 0 || numbers[1] < 0 {
            return Err(invalid());
        }

        // Clients print -1 for a missing partition or batch index.
        if numbers[2..].iter().any(|number| !(-1..=u32::MAX.into()).contains(number)) {
            return Err(invalid());
        }
        let optional = |index: usize| u32::try_from(*numbers.get(index)?).ok();
        let place = Place { ledger: numbers[0], entry: numbers[1], batch_index: optional(3).unwrap_or(0) };
        Ok(Self { place, partition: optional(2) })
    }

    /// Formats the ID as Pulsar's Java client does, but without a partition of -1 at the end.
    pub(super) fn format(self, is_batched: bool) -> String {
        let Place { ledger, entry, batch_index } = self.place;
        if is_batched {
            format!("{ledger}:{entry}:{}:{batch_index}", self.partition.map_or(-1, i64::from))
        } else if let Some(partition) = self.partition {
            format!("{ledger}:{entry}:{partition}")
        } else {
            format!("{ledger}:{entry}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_clients_print_them() {
        for (text, batch_index, partition) in [
            ("3:17", 0, None),
            ("3:17:-1:2", 2, None),
            (" (3,17,4,-1) ", 0, Some(4)),
            ("(3,17,-1,-1);(3,19,-1,-1)", 0, None),
            ("3:17:4", 0, Some(4)),
        ] {
            let expected = PrintedId { place: Place { ledger: 3, entry: 17, batch_index }, partition };
            assert_eq!(PrintedId::parse(text), Ok(expected), "{text}");
            assert_eq!(PrintedId::parse(&expected.format(true)), Ok(expected));
        }
        assert!(["", "3", "-1:-1", "3:x", "1:2:3:4:5"].iter().all(|text| PrintedId::parse(text).is_err()));
    }

    #[test]
    fn an_id_with_an_index_out_of_range_is_refused() {
        let ids = ["1:2:-1:3", "1:2:-2", "1:2:4294967296", "1:2:0:4294967296"];
        assert_eq!(ids.map(|id| PrintedId::parse(id).is_ok()), [true, false, false, false]);
    }
}
