//! The settings of a remote, stored as the properties of its cursor.

use std::str::FromStr;

use folio_ledger::Properties;

use crate::backlog::CursorKind;
use crate::options::{InitialPosition, RemoteOptions};

/// The persisted settings of a remote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRemote {
    pub(crate) options: RemoteOptions,
    pub(crate) is_paused: bool,
}

impl StoredRemote {
    /// Returns `properties` with these settings. The properties that this release does not know remain.
    pub(crate) fn encode(&self, mut properties: Properties) -> Properties {
        let options = &self.options;
        let values = [
            ("local-cluster", options.local_cluster.clone()),
            ("cluster", options.cluster.clone()),
            ("start-at-latest", (options.start == InitialPosition::Latest).to_string()),
            ("max-pending", options.max_pending.to_string()),
            ("max-pending-bytes", options.max_pending_bytes.to_string()),
            ("read-batch", options.read_batch.to_string()),
            ("rate-messages", options.rate.messages.to_string()),
            ("rate-bytes", options.rate.bytes.to_string()),
            ("step-budget", options.step_budget.to_string()),
            ("paused", self.is_paused.to_string()),
        ];
        let shadow = options.shadow_topic.clone().map(|topic| ("shadow-topic", topic));
        let relative = options.is_rate_relative.then(|| ("rate-relative", true.to_string()));
        properties.remove("shadow-topic");
        properties.remove("rate-relative");
        properties.extend(CursorKind::Remote.properties());
        let values = values.into_iter().chain(shadow).chain(relative);
        properties.extend(values.map(|(name, value)| (name.to_owned(), value)));
        properties
    }

    /// Reads the settings. Those that are missing have their default values.
    ///
    /// A remote with a damaged setting is paused, because that setting may have paused or limited it.
    pub(crate) fn decode(properties: &Properties) -> Self {
        let (intact, is_damaged) = Self::decode_intact(properties);
        Self { is_paused: intact.is_paused || is_damaged, ..intact }
    }

    /// Reads the settings that are intact. Also returns whether any other is damaged.
    pub(crate) fn decode_intact(properties: &Properties) -> (Self, bool) {
        let mut reader = Reader { properties, is_damaged: false };
        let mut options = RemoteOptions::geo(
            reader.get::<String>("local-cluster").unwrap_or_default(),
            reader.get::<String>("cluster").unwrap_or_default(),
        );
        options.shadow_topic = reader.get("shadow-topic");
        if reader.get("start-at-latest") == Some(true) {
            options.start = InitialPosition::Latest;
        }
        options.max_pending = reader.get("max-pending").unwrap_or(options.max_pending);
        options.max_pending_bytes = reader.get("max-pending-bytes").unwrap_or(options.max_pending_bytes);
        options.read_batch = reader.get("read-batch").unwrap_or(options.read_batch);
        options.rate.messages = reader.get("rate-messages").unwrap_or(0);
        options.rate.bytes = reader.get("rate-bytes").unwrap_or(0);
        options.is_rate_relative = reader.get("rate-relative") == Some(true);
        options.step_budget = reader.get("step-budget").unwrap_or(options.step_budget);

        let is_paused = reader.get("paused") == Some(true);
        (Self { options, is_paused }, reader.is_damaged)
    }
}

/// Parses properties, and notes whether any is damaged.
struct Reader<'a> {
    properties: &'a Properties,
    is_damaged: bool,
}

impl Reader<'_> {
    fn get<T: FromStr>(&mut self, name: &str) -> Option<T> {
        let value = self.properties.get(name)?.parse().ok();
        self.is_damaged |= value.is_none();
        value
    }
}
