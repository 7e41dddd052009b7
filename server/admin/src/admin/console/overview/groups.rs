//! Groups partitions under their topic.

use std::collections::{BTreeMap, BTreeSet};

use folio_service::catalog::Kind;
use folio_service::names::TopicName;
use folio_service::stats::{ServerSnapshot, TopicSnapshot};
use folio_service::topics::Topics;

pub(super) struct PartitionedTopic {
    pub(super) name: TopicName,
    pub(super) partitions: u32,
    /// Whether the group lacks partitions that may have messages.
    pub(super) is_partial: bool,
}

/// A topic, with its partitions if it has any.
pub(super) struct Group<'a> {
    pub(super) name: String,
    pub(super) partitioned: Option<PartitionedTopic>,
    /// The snapshot of the topic itself, or the available snapshots of its partitions, ordered by index.
    pub(super) parts: Vec<&'a TopicSnapshot>,
}

impl Group<'_> {
    pub(super) fn is_open(&self) -> bool {
        self.parts.iter().any(|part| part.ledger.is_some())
    }

    /// Returns the number of subscriptions. One that is on several partitions counts once.
    pub(super) fn subscriptions(&self) -> usize {
        if let [part] = self.parts[..] {
            return part.subscriptions.len();
        }
        self.parts.iter().flat_map(|part| part.subscriptions.keys()).collect::<BTreeSet<_>>().len()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.parts.iter().any(|part| is_stalled(part))
    }
}

/// Returns `true` if publishing, replication or any subscription of `topic` is not advancing.
pub(super) fn is_stalled(topic: &TopicSnapshot) -> bool {
    !topic.publish_stalls.is_empty()
        || topic.replication_stalls.values().any(|stalls| !stalls.is_empty())
        || topic.subscriptions.values().any(|subscription| !subscription.stalls.is_empty())
}

/// Returns a group for each topic of `server`.
pub(super) fn group_topics<'a>(server: &'a ServerSnapshot, topics: &Topics) -> Vec<Group<'a>> {
    struct Partitions<'a> {
        count: u32,
        by_index: BTreeMap<u32, &'a TopicSnapshot>,
    }

    // The snapshot has only partitions, so the catalog supplies the topics that they belong to.
    let mut partitioned = BTreeMap::new();
    for name in topics.catalog.names(Kind::Topic, "") {
        let Ok(name) = TopicName::parse(&name) else { continue };
        let count = topics.partitions(&name);
        if count > 0 {
            partitioned.insert(name, Partitions { count, by_index: BTreeMap::new() });
        }
    }

    let mut groups = Vec::with_capacity(server.topics.len());
    for topic in &server.topics {
        if let Some((parent, index)) = topic.name.parent()
            && let Some(partitions) = partitioned.get_mut(&parent)
            && index < partitions.count
        {
            partitions.by_index.insert(index, topic);
        } else {
            groups.push(Group { name: topic.name.to_string(), partitioned: None, parts: vec![topic] });
        }
    }

    for (name, Partitions { count, by_index }) in partitioned {
        // A broker of a cluster shows only its own topics. A single server also shows topics that are still unused.
        if server.membership.is_some() && by_index.is_empty() {
            continue;
        }

        // Otherwise a missing partition has never been used.
        let may_miss_some = server.membership.is_some() || server.omitted.topics > 0;
        let is_partial = may_miss_some && by_index.len() < count as usize;
        groups.push(Group {
            name: name.to_string(),
            partitioned: Some(PartitionedTopic { name, partitions: count, is_partial }),
            parts: by_index.into_values().collect(),
        });
    }
    groups
}
