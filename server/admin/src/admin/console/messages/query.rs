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

    pub(super) fn has_filter(&self) -> bool {
        [&self.key, &self.property, &self.text].iter().any(|filter| !filter.is_empty())
    }

    /// Returns a link to the same filter on all messages.
    pub(super) fn link_to_all(&self) -> String {
        let Self { key, property, text, .. } = self;
        format!("?from=newest&key={}&property={}&text={}", encode(key), encode(property), encode(text))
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
