//! Recognizes messages that were published before the store had a schema registry.
//!
//! They may have been written with a schema that was never registered, so their consumers cannot be checked.
//! A cluster has had a registry from the start, so it has such messages only if they were imported.

use std::sync::Arc;

use folio_broker::Topic;
use folio_broker::ledger::{Position, wait};

use super::{Registry, Storage, now_ms};
use crate::catalog::{Key, Kind, Record};
use crate::refusal::Refusal;

/// The field that holds when the registry saw its first producer, in milliseconds since the Unix epoch.
const SINCE: &str = "since";

fn key() -> Key {
    Key::new(Kind::Server, "schemas")
}

/// Returns the record that an import stores if its source has none, and so has only messages from before the registry.
pub(crate) fn default_record() -> (Key, Record) {
    let mut record = Record::default();
    record.set(SINCE, now_ms());
    (key(), record)
}

impl Registry {
    /// Stores the current time, unless a producer has connected before.
    pub(super) async fn record_first_producer(&self) {
        if matches!(self.storage, Storage::Shared(_)) || self.catalog.get::<u64>(&key(), SINCE).is_some() {
            return;
        }
        let catalog = Arc::clone(&self.catalog);
        let stored = self.workers.run("", 0, move |_| {
            Ok(wait(catalog.update(&key(), |record| {
                record.set(SINCE, record.get(SINCE).unwrap_or_else(now_ms));
            })))
        });
        // A failure only exempts more messages from the check, and the next producer tries again.
        let _stored = stored.await;
    }

    /// Returns `true` if `topic` retains a message from before the registry.
    pub(super) async fn has_older_messages(&self, topic: &Topic) -> Result<bool, Refusal> {
        let end = match self.catalog.get(&key(), SINCE) {
            Some(since) => topic.position_at_time(since).await?,
            None if matches!(self.storage, Storage::Shared(_)) => return Ok(false),
            None => Position::LATEST,
        };
        Ok(topic.ledger().entries_between(Position::EARLIEST, end) > 0)
    }
}
