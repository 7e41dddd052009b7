//! The stored settings of partitioned topics and namespaces.
//!
//! Each has a *record*: an empty managed ledger whose properties hold the settings. Its name starts with
//! `folio://`, which no topic's does. All records are loaded when the server starts.

use std::collections::BTreeMap;

use folio_broker::TopicPolicies;
use folio_broker::ledger::{LedgerFactory, LedgerOpenError, Properties, ask};
use folio_sync::Mutex;

use crate::names::TopicName;
use crate::refusal::Refusal;

const TOPIC_PREFIX: &str = "folio://topic/";
const NAMESPACE_PREFIX: &str = "folio://namespace/";
const PARTITIONS: &str = "partitions";
const DEDUPLICATION: &str = "deduplication";

/// The settings of a partitioned topic or of a namespace. The default is what no record means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    /// The number of partitions, or 0 for a namespace.
    pub(crate) partitions: u32,
    pub(crate) deduplication: Option<bool>,
}

impl Record {
    fn decode(properties: &Properties) -> Self {
        Self {
            partitions: properties.get(PARTITIONS).and_then(|text| text.parse().ok()).unwrap_or(0),
            deduplication: properties.get(DEDUPLICATION).and_then(|text| text.parse().ok()),
        }
    }

    fn encode(self) -> Properties {
        let partitions = (self.partitions > 0).then(|| (PARTITIONS.to_owned(), self.partitions.to_string()));
        let deduplication = self.deduplication.map(|is_on| (DEDUPLICATION.to_owned(), is_on.to_string()));
        partitions.into_iter().chain(deduplication).collect()
    }
}

/// The name of a record's ledger.
pub(crate) struct Key(String);

impl Key {
    pub(crate) fn topic(name: &TopicName) -> Self {
        Self(format!("{TOPIC_PREFIX}{name}"))
    }

    pub(crate) fn namespace(namespace: &str) -> Self {
        Self(format!("{NAMESPACE_PREFIX}{namespace}"))
    }
}

/// A copy of all records.
#[derive(Default)]
pub(crate) struct Catalog(Mutex<BTreeMap<String, Record>>);

impl Catalog {
    pub(crate) async fn load(&self, factory: &LedgerFactory) -> Result<(), LedgerOpenError> {
        let is_record = |name: &str| name.starts_with(TOPIC_PREFIX) || name.starts_with(NAMESPACE_PREFIX);
        let records = factory.list().await?.into_iter().filter(|stored| is_record(&stored.name));
        *self.0.lock() = records.map(|stored| (stored.name, Record::decode(&stored.properties))).collect();
        Ok(())
    }

    pub(crate) fn get(&self, key: &Key) -> Record {
        self.0.lock().get(&key.0).copied().unwrap_or_default()
    }

    /// Stores `record`, and then applies it. The caller must not store two records at the same time.
    pub(crate) async fn store(
        &self,
        factory: &LedgerFactory,
        key: Key,
        record: Record,
    ) -> Result<(), Refusal> {
        let ledger = factory.ledger(&key.0).await?;
        let is_empty = record == Record::default();
        let stored = ask(|done| ledger.set_properties(record.encode(), done)).await;
        if stored.is_ok() && is_empty {
            self.0.lock().remove(&key.0);
        } else if stored.is_ok() {
            self.0.lock().insert(key.0, record);
        }
        // The properties decide, so a failure to delete or close the ledger does not undo the change.
        if !(stored.is_ok() && is_empty && ask(|done| ledger.delete(done)).await.is_ok()) {
            let _closed = ask(|done| ledger.close(done)).await;
        }
        stored.map_err(Refusal::temporary)
    }

    /// Returns the number of partitions of `name`, or 0 if it is not partitioned.
    pub(crate) fn partitions(&self, name: &TopicName) -> u32 {
        self.get(&Key::topic(name)).partitions
    }

    /// Returns the partitioned topics of `namespace`, each with its number of partitions.
    pub(crate) fn partitioned_topics(&self, namespace: &str) -> Vec<(TopicName, u32)> {
        let records = self.0.lock();
        let topics = records.iter().filter_map(|(key, record)| {
            Some((TopicName::parse(key.strip_prefix(TOPIC_PREFIX)?).ok()?, record.partitions))
        });
        topics.filter(|(name, _)| name.namespace == namespace).collect()
    }

    /// Returns the policies that `name` inherits from its partitioned topic and its namespace.
    pub(crate) fn inherited_policies(&self, name: &TopicName) -> TopicPolicies {
        let of_parent = name.parent().and_then(|(parent, _)| self.get(&Key::topic(&parent)).deduplication);
        let mut policies = TopicPolicies::new();
        policies.deduplication = of_parent.or(self.get(&Key::namespace(&name.namespace)).deduplication);
        policies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let name = TopicName::parse("orders").unwrap();
        assert_eq!(Key::topic(&name).0, "folio://topic/persistent://public/default/orders");
        assert_eq!(Key::namespace("shop/eu").0, "folio://namespace/shop/eu");
        let record = Record { partitions: 3, deduplication: Some(false) };
        let pairs = [("partitions", "3"), ("deduplication", "false")];
        let properties = Properties::from(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(record.encode(), properties);
        assert_eq!(Record::decode(&properties), record);
        assert_eq!(Record::decode(&Properties::new()), Record::default());
    }
}
