//! Lists, creates and adds the partitions of a topic.

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;

use super::Service;
use super::exclusion::Scope;
use super::steps::{Step, TopicState};
use crate::catalog::Key;
use crate::names::{MAX_PARTITIONS, Prefix, TopicName};
use crate::refusal::Refusal;
use crate::topics::partitions::PARTITIONS;

/// Checks that a partitioned topic can have the name `name`.
pub fn validate_name(name: &TopicName) -> Result<(), Refusal> {
    if name.parent().is_some() {
        return Err(Refusal::permanent(format!(
            "{name} is the name of a partition, not of a partitioned topic"
        )));
    }
    Ok(())
}

/// Checks that `name` can be a topic with `count` partitions.
pub fn validate(name: &TopicName, count: u32) -> Result<(), Refusal> {
    validate_name(name)?;
    if !(1..=MAX_PARTITIONS).contains(&count) {
        return Err(Refusal::permanent(format!(
            "the number of partitions must be between 1 and {MAX_PARTITIONS}"
        )));
    }
    TopicName::parse(&name.partition(count - 1).to_string()).map(drop)
}

impl Service {
    /// Checks the number of partitions that a client or an administrator asks for against the server's limit.
    ///
    /// Replication is exempt, because a topic must have the partitions of its source to receive their messages.
    pub fn check_partition_limit(&self, count: u64) -> Result<(), String> {
        match self.live.current().max_partitions {
            max @ 1.. if count > max => Err(format!(
                "Number of partitions should be less than or equal to {max}, which is \
                 `maxNumPartitionsPerPartitionedTopic`"
            )),
            _ => Ok(()),
        }
    }

    /// Performs `step` on each of the [parts](crate::topics::Topics::parts) of `name`, including those added in the meantime.
    ///
    /// The caller must not hold the lock on administrative changes. Other changes can run while the steps do.
    pub async fn for_each_part<T: DeserializeOwned>(
        &self,
        name: &TopicName,
        step: Step,
    ) -> Result<Vec<T>, Refusal> {
        if self.topics.partitions(name) == 0 {
            return self.on_owners(std::slice::from_ref(name), step).await;
        }

        let mut results = Vec::new();
        loop {
            let parts: Vec<_> = self.topics.parts(name).into_iter().skip(results.len()).collect();
            if parts.is_empty() {
                return Ok(results);
            }
            results.extend(self.on_owners::<T>(&parts, step.clone()).await?);

            // Waits for `add_partitions`, which may have copied the subscriptions before the steps ran.
            self.catalog.await_change().await?;
        }
    }

    /// Makes `name` a topic with at least `count` partitions. Fails if it exists and is not partitioned.
    pub fn ensure_partitions<'a>(
        &'a self,
        name: &'a TopicName,
        count: u32,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            validate(name, count)?;
            if self.topics.partitions(name) >= count {
                return Ok(());
            }
            let _changing = self.lock_changes_for_client().await?;
            if self.topics.partitions(name) > 0 {
                return self.add_partitions(name, count).await;
            }
            if self.create_partitioned(name, count).await? {
                return Ok(());
            }
            Err(Refusal::permanent(format!("{name} exists, and is not partitioned")))
        })
    }

    /// Creates `name` with `count` partitions. Returns `false` if it exists without partitions.
    ///
    /// The caller must hold the lock on administrative changes, and have found that it is not partitioned.
    pub(super) async fn create_partitioned(&self, name: &TopicName, count: u32) -> Result<bool, Refusal> {
        let creation = async {
            if self.is_stored(name).await? {
                return Ok(false);
            }
            self.check_new_topic(name, count).await?;
            if let Some(conflict) = self.partition_conflict(name, count).await? {
                return Err(Refusal::permanent(conflict));
            }
            self.catalog.set(&Key::topic(name), PARTITIONS, count).await?;
            self.topic_created(name);
            Ok(true)
        };
        self.while_blocked(Scope::topic(name), creation).await
    }

    /// Returns why the existing topics `name-partition-N` cannot become `count` partitions of `name`, if so.
    ///
    /// A partition's own policies could not be read or changed, and removing them could delete its messages.
    /// The caller must [block](Self::while_blocked) `name`.
    pub fn partition_conflict<'a>(
        &'a self,
        name: &'a TopicName,
        count: u32,
    ) -> BoxFuture<'a, Result<Option<String>, Refusal>> {
        Box::pin(async move {
            let (prefix, mut adopted) = (Prefix::partitions(name), Vec::new());
            let existing = if name.is_persistent {
                self.topics.persistent_topics(&prefix).await?
            } else {
                self.non_persistent_topics(&prefix).await?
            };
            for topic in existing {
                let Some((_, index)) = topic.parent().filter(|(parent, _)| parent == name) else { continue };
                if index >= count {
                    return Ok(Some(format!(
                        "{topic} exists; delete it, or give {name} more than {index} partitions"
                    )));
                }
                adopted.push(topic);
            }
            let has_settings = |(topic, state): &(TopicName, TopicState)| {
                state.has_policies || self.catalog.record(&Key::topic(topic)).is_some()
            };
            let conflict = self.inspect(&adopted).await?.into_iter().find(has_settings);
            Ok(conflict.map(|(topic, _)| {
                format!(
                    "{topic} exists and has its own policies, properties or permissions; remove them first"
                )
            }))
        })
    }

    /// Grows the partitioned topic `name` to at least `count` partitions.
    ///
    /// The caller must hold the lock on administrative changes.
    pub fn add_partitions<'a>(
        &'a self,
        name: &'a TopicName,
        count: u32,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let current = self.topics.partitions(name);
            if name.is_persistent {
                // The subscriptions must exist before a producer can find the new partitions.
                let added: Vec<_> = (current..count).map(|index| name.partition(index)).collect();
                self.copy_subscriptions(&self.topics.parts(name), &added).await?;
            }
            self.catalog
                .set(&Key::topic(name), PARTITIONS, count.max(current))
                .await
                .inspect(|()| self.topic_created(name))
        })
    }
}
