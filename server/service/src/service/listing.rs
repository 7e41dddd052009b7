//! Finds out which topics exist. In a cluster, this neither opens a topic nor assigns it to a broker.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;

use super::Service;
use super::peers::Task;
use crate::names::{Prefix, TopicName};
use crate::refusal::Refusal;

impl Service {
    /// Returns `true` if the topic or partition `name` is stored, or is non-persistent and open.
    pub(crate) async fn is_stored(&self, name: &TopicName) -> Result<bool, Refusal> {
        if !name.is_persistent {
            let task = Task::ListNonPersistent(name.stored());
            let open: Vec<Vec<String>> = match (self.member.cluster(), self.topics.non_persistent_broker()) {
                (None, None) => return Ok(false),
                (None, Some(_)) => return Ok(self.topics.stored(name).await?.is_some()),
                (Some(_), _) => self.on_all_brokers(task).await?,
            };
            return Ok(open.concat().contains(&name.stored()));
        }
        if self.member.is_single() {
            return Ok(self.topics.stored(name).await?.is_some());
        }
        Ok(self.topics.broker.ledger_factory().find(&name.stored()).await?.is_some())
    }

    /// Returns the number of partitions of `name`, 0 if it is not partitioned, or `None` if it is missing.
    pub async fn existing_partitions(&self, name: &TopicName) -> Result<Option<u32>, Refusal> {
        let partitions = self.topics.partitions(name);
        let exists = partitions > 0 || self.topics.is_partition(name) || self.is_stored(name).await?;
        Ok(exists.then_some(partitions))
    }

    /// Returns the selected non-persistent topics and partitions that are open on any broker.
    pub async fn non_persistent_topics(&self, prefix: &Prefix) -> Result<BTreeSet<TopicName>, Refusal> {
        let open: Vec<Vec<String>> = self.on_all_brokers(Task::ListNonPersistent(prefix.full(false))).await?;
        Ok(open.iter().flatten().filter_map(|stored| TopicName::from_stored(stored)).collect())
    }

    /// Fails if a response with these names would not fit in a frame.
    pub fn check_listing_size(&self, names: &[String]) -> Result<(), Refusal> {
        // Each name has a key and a length of up to 3 bytes.
        if names.iter().map(|name| name.len() + 3).sum::<usize>() > self.limits.max_message_bytes {
            return Err(Refusal::permanent("the names of the namespace's topics exceed the frame size"));
        }
        Ok(())
    }

    /// Returns the topics and partitions of `namespace`. A non-persistent topic is listed while it is open.
    pub fn all_topics<'a>(
        &'a self,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<BTreeSet<TopicName>, Refusal>> {
        Box::pin(async move { self.collect_topics(namespace, true).await })
    }

    /// Like [`all_topics`](Self::all_topics), without the partitions that are still being added.
    ///
    /// A pattern consumer would fail to open such a partition, and never try again.
    pub fn list_topics<'a>(
        &'a self,
        namespace: &'a str,
        with_non_persistent: bool,
    ) -> BoxFuture<'a, Result<BTreeSet<TopicName>, Refusal>> {
        Box::pin(async move {
            let mut topics = self.collect_topics(namespace, with_non_persistent).await?;
            topics.retain(|name| !self.has_partitioned_parent(name) || self.topics.is_partition(name));
            Ok(topics)
        })
    }

    /// Returns `true` if `name` is that of a present or future partition of a partitioned topic.
    pub(super) fn has_partitioned_parent(&self, name: &TopicName) -> bool {
        name.parent().is_some_and(|(parent, _)| self.topics.partitions(&parent) > 0)
    }

    /// Lists `namespace`. Asks the other brokers only if `with_non_persistent` is set.
    async fn collect_topics(
        &self,
        namespace: &str,
        with_non_persistent: bool,
    ) -> Result<BTreeSet<TopicName>, Refusal> {
        let prefix = Prefix::of(namespace);
        let mut topics = self.topics.persistent_topics(&prefix).await?;
        if with_non_persistent {
            topics.extend(self.non_persistent_topics(&prefix).await?);
        }
        for (name, partitions) in self.topics.partitioned_topics(namespace) {
            if name.is_persistent || with_non_persistent {
                topics.extend((0..partitions).map(|index| name.partition(index)));
            }
        }
        Ok(topics)
    }
}
