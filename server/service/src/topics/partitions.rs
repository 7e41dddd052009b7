//! Tells which topics are partitioned.

use super::Topics;
use crate::catalog::{Key, Kind};
use crate::names::TopicName;

/// The field of a partitioned topic's record that holds the number of partitions.
pub const PARTITIONS: &str = "partitions";

impl Topics {
    /// Returns the number of partitions of `name`, or 0 if it is not partitioned.
    pub fn partitions(&self, name: &TopicName) -> u32 {
        self.catalog.get(&Key::topic(name), PARTITIONS).unwrap_or(0)
    }

    /// Returns `true` if `name` is a partition of a partitioned topic.
    pub fn is_partition(&self, name: &TopicName) -> bool {
        name.parent().is_some_and(|(parent, index)| index < self.partitions(&parent))
    }

    /// Returns the names of the partitions of `name`, or `name` itself if it is not partitioned.
    pub fn parts(&self, name: &TopicName) -> Vec<TopicName> {
        match self.partitions(name) {
            0 => vec![name.clone()],
            count => (0..count).map(|index| name.partition(index)).collect(),
        }
    }

    /// Returns the partitioned topics of `namespace`, each with its number of partitions.
    pub fn partitioned_topics(&self, namespace: &str) -> Vec<(TopicName, u32)> {
        let prefixes = ["non-persistent", "persistent"].map(|domain| format!("{domain}://{namespace}/"));
        let names = prefixes.iter().flat_map(|prefix| self.catalog.names(Kind::Topic, prefix));
        let topics = names.filter_map(|name| TopicName::parse(&name).ok());
        let counted = topics.map(|name| (self.partitions(&name), name));
        counted.filter(|(count, _)| *count > 0).map(|(count, name)| (name, count)).collect()
    }
}
