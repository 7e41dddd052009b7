//! Lists, creates and adds the partitions of a topic.

use std::collections::BTreeSet;

use folio_broker::{Position, Topic, TopicPolicies};
use futures_util::{FutureExt, StreamExt, stream};

use super::Service;
use crate::catalog::{Key, PARTITIONS};
use crate::names::{PARTITION_INFIX, TopicName};
use crate::refusal::Refusal;
use crate::replication;

pub(crate) const MAX_PARTITIONS: u32 = 10_000;

/// The number of partitions that one request works on at a time, so that their writes share syncs.
const CONCURRENCY: usize = 32;

/// Runs `tasks`, a bounded number at a time, and returns their results in order.
///
/// Returns the first error, but only after all tasks have completed, because they need not be cancel safe.
pub(crate) fn concurrently<T, E>(
    tasks: Vec<impl Future<Output = Result<T, E>>>,
) -> impl Future<Output = Result<Vec<T>, E>> {
    stream::iter(tasks).buffered(CONCURRENCY).collect::<Vec<_>>().map(Result::from_iter)
}

/// Checks that `name` can be a topic with `count` partitions.
pub(crate) fn validate(name: &TopicName, count: u32) -> Result<(), Refusal> {
    if name.local.contains(PARTITION_INFIX) {
        let message = format!("the name of a partitioned topic must not contain `{PARTITION_INFIX}`");
        return Err(Refusal::permanent(message));
    }
    if !(1..=MAX_PARTITIONS).contains(&count) {
        return Err(Refusal::permanent(format!(
            "the number of partitions must be between 1 and {MAX_PARTITIONS}"
        )));
    }
    TopicName::parse(&name.partition(count - 1).to_string()).map(drop)
}

impl Service {
    /// Opens the stored partitions of `name`, or the topic itself if it is stored and not partitioned.
    ///
    /// A partition is stored when it is first used.
    pub(crate) async fn stored_parts(&self, name: &TopicName) -> Result<Vec<Topic>, Refusal> {
        let parts = self.parts(name);
        let topics = concurrently(parts.iter().map(|part| self.stored(part)).collect()).await?;
        Ok(topics.into_iter().flatten().collect())
    }

    /// Calls `action` for each of the [parts](Self::parts) of `name`, including those added in the meantime.
    ///
    /// The caller must not hold `changing`. Other administrative changes can run while `action` does.
    pub(crate) async fn for_each_part<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        name: &TopicName,
        action: impl Fn(TopicName) -> F,
    ) -> Result<Vec<T>, Refusal> {
        let mut results = Vec::new();
        loop {
            // Waits for `add_partitions`, which may have copied the subscriptions before `action` ran.
            drop(self.changing.lock().await);
            let tasks: Vec<_> = self.parts(name).into_iter().skip(results.len()).map(&action).collect();
            if tasks.is_empty() {
                return Ok(results);
            }
            results.extend(concurrently(tasks).await?);
        }
    }

    /// Returns the names of the partitions of `name`, or `name` itself if it is not partitioned.
    pub(crate) fn parts(&self, name: &TopicName) -> Vec<TopicName> {
        match self.catalog.partitions(name) {
            0 => vec![name.clone()],
            count => (0..count).map(|index| name.partition(index)).collect(),
        }
    }

    /// Makes `name` a topic with at least `count` partitions. Fails if it exists and is not partitioned.
    pub(crate) async fn ensure_partitions(&self, name: &TopicName, count: u32) -> Result<(), Refusal> {
        validate(name, count)?;
        if self.catalog.partitions(name) >= count {
            return Ok(());
        }
        let _changing = self.changing.lock().await;
        if self.catalog.partitions(name) > 0 {
            return self.add_partitions(name, count).await;
        }
        let _blocked = self.block(name).await;
        if self.stored(name).await?.is_some() {
            return Err(Refusal::permanent(format!("{name} exists, and is not partitioned")));
        }
        if let Some(conflict) = self.partition_conflict(name, count).await? {
            return Err(Refusal::permanent(conflict));
        }
        self.catalog.set(&self.broker, &Key::topic(name), PARTITIONS, count).await
    }

    /// Returns why the existing topics `name-partition-N` cannot become `count` partitions of `name`, if so.
    ///
    /// A partition's own policies could not be read or changed, and removing them could delete its messages.
    /// The caller must [block](Self::block) `name`.
    pub(crate) async fn partition_conflict(
        &self,
        name: &TopicName,
        count: u32,
    ) -> Result<Option<String>, Refusal> {
        for topic in self.topics(&name.namespace).await? {
            let Some((_, index)) = topic.parent().filter(|(parent, _)| parent == name) else { continue };
            if index >= count {
                return Ok(Some(format!(
                    "{topic} exists; delete it, or give {name} more than {index} partitions"
                )));
            }
            if self.catalog.record(&Key::topic(&topic)).is_some()
                || topic.is_persistent && self.broker.policies(&topic.stored()).await? != TopicPolicies::new()
            {
                return Ok(Some(format!(
                    "{topic} exists and has its own policies or properties; remove them first"
                )));
            }
        }
        Ok(None)
    }

    /// Grows the partitioned topic `name` to at least `count` partitions. The caller must hold `changing`.
    pub(crate) async fn add_partitions(&self, name: &TopicName, count: u32) -> Result<(), Refusal> {
        let current = self.catalog.partitions(name);
        if name.is_persistent {
            // The subscriptions must exist before a producer can find the new partitions.
            let existing = self.stored_parts(name).await?;
            let subscriptions: BTreeSet<_> =
                existing.iter().flat_map(Topic::subscriptions).map(|info| info.name).collect();
            let subscriptions = &subscriptions;
            let create = |index| async move {
                let partition = name.partition(index);
                let topic = self.broker.create_topic(&partition.stored()).await?;
                replication::attach(self, &partition, &topic).await?;
                for subscription in subscriptions {
                    self.create_subscription(&topic, subscription, Position::EARLIEST).await?;
                }
                Ok::<_, Refusal>(())
            };
            concurrently((current..count).filter(|_| !subscriptions.is_empty()).map(create).collect())
                .await?;
        }
        self.catalog.set(&self.broker, &Key::topic(name), PARTITIONS, count.max(current)).await
    }
}
