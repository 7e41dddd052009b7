//! Lists the stored persistent topics, without opening them or assigning them to a broker.

use std::collections::BTreeSet;

use folio_broker::Topic;
use folio_broker::ledger::storage::StoreError;
use folio_broker::ledger::{HELD_PROPERTY, StoredLedger};

use super::Topics;
use crate::catalog::{Key, Kind};
use crate::names::{Prefix, TopicName};
use crate::refusal::Refusal;
use crate::util::concurrently;

/// The number of topics whose failed appends are remembered. Once it is reached, all topics count as failed.
const MAX_FAILED_TOPICS: usize = 10_000;

/// Returns the key of the record that changes when topics of a cluster have been released.
pub fn release_record() -> Key {
    Key::new(Kind::Server, "release")
}

impl Topics {
    /// Returns the error with which the log or the metadata store is refusing writes, if one is.
    pub fn write_refusal(&self) -> Option<StoreError> {
        let parts = self.broker.ledger_factory().parts();
        parts.log.write_refusal().or_else(|| parts.metadata.write_refusal())
    }

    /// Returns why messages cannot be stored at present, on a single server or in a cluster.
    pub fn describe_write_refusal(&self) -> Option<String> {
        match self.member.cluster() {
            Some(cluster) => cluster.check_writes().err().map(|error| error.to_string()),
            None => self.write_refusal().map(|error| error.to_string()),
        }
    }

    /// Records that the store has failed to append a message of the persistent `topic`.
    pub fn note_failed_append(&self, topic: &Topic) {
        let mut failed = self.failed_appends.lock();
        if failed.len() < MAX_FAILED_TOPICS {
            failed.insert(topic.name().to_owned());
        }
    }

    /// Returns why messages cannot be stored at present, if an append to the topic `name` has failed meanwhile.
    ///
    /// Forgets all failed appends if the store accepts writes.
    pub fn describe_write_refusal_of(&self, name: &TopicName) -> Option<String> {
        let Some(cause) = self.describe_write_refusal() else {
            self.failed_appends.lock().clear();
            return None;
        };

        let failed = self.failed_appends.lock();
        let has_failed = failed.len() == MAX_FAILED_TOPICS || failed.contains(&name.stored());
        has_failed.then_some(cause)
    }

    /// Returns `true` if the log or the metadata refuses all writes until it is opened again.
    pub fn has_store_failed(&self) -> bool {
        let parts = self.broker.ledger_factory().parts();
        [parts.log.write_refusal(), parts.metadata.write_refusal()]
            .iter()
            .any(|refusal| matches!(refusal, Some(StoreError::Failed(_) | StoreError::Shut)))
    }

    /// Returns the selected persistent topics that have a key, even if they are half created or half deleted.
    async fn candidates(&self, prefix: &Prefix) -> Result<BTreeSet<TopicName>, Refusal> {
        let mut topics = BTreeSet::new();
        for (start, filter) in prefix.stored() {
            let names = self.broker.ledger_factory().names(start).await?;
            let names =
                names.iter().filter(|name| filter(name)).filter_map(|name| TopicName::from_stored(name));
            topics.extend(names.filter(|name| name.is_persistent));
        }
        Ok(topics)
    }

    /// Returns the ledgers of the selected persistent topics and partitions. Reads no other topic's metadata.
    pub(crate) async fn stored_ledgers(&self, prefix: &Prefix) -> Result<Vec<StoredLedger>, Refusal> {
        let names: Vec<_> = self.candidates(prefix).await?.iter().map(TopicName::stored).collect();
        let found = concurrently(names.iter().map(|name| self.broker.ledger_factory().find(name)).collect());
        Ok(found.await?.into_iter().flatten().collect())
    }

    /// Unloads the open topics that still await release after a repair, although their records are released.
    pub(crate) async fn unload_released(&self) -> Result<(), Refusal> {
        let mut unreleased = Vec::new();
        self.broker.visit_open_topics(|topic| {
            if topic.ledger().properties().contains_key(HELD_PROPERTY) {
                unreleased.push(topic.name().to_owned());
            }
        });

        let unloads = unreleased.iter().map(|name| async {
            let stored = self.broker.ledger_factory().find(name).await?;
            if stored.is_none_or(|stored| !stored.properties.contains_key(HELD_PROPERTY)) {
                let _is_fenced = self.broker.unload_topic(name).await;
            }
            Ok::<_, Refusal>(())
        });
        concurrently(unloads.collect()).await.map(drop)
    }

    /// Returns the selected persistent topics and partitions that are stored.
    pub(crate) async fn persistent_topics(&self, prefix: &Prefix) -> Result<BTreeSet<TopicName>, Refusal> {
        let ledgers = self.stored_ledgers(prefix).await?;
        Ok(ledgers.iter().filter_map(|ledger| TopicName::from_stored(&ledger.name)).collect())
    }

    /// Returns the namespaces of the selected persistent topics. Reads about one topic's metadata for each.
    pub(crate) async fn namespaces_with_topics(&self, prefix: &Prefix) -> Result<BTreeSet<String>, Refusal> {
        let mut namespaces = BTreeSet::new();
        for name in self.candidates(prefix).await? {
            if !namespaces.contains(&name.namespace)
                && self.broker.ledger_factory().find(&name.stored()).await?.is_some()
            {
                namespaces.insert(name.namespace);
            }
        }
        Ok(namespaces)
    }
}
