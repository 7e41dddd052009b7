//! Creates topics on their first use, as far as the policies of their namespace allow.
//!
//! A topic that counts towards a limit is created under the lock on administrative changes. That lock is
//! never awaited during an open, because its holder may be waiting for the opens to finish.

use std::sync::Arc;

use folio_broker::Topic;
use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;

use super::admission::limit_reached;
use super::steps::Step;
use super::{IfMissing, Service};
use crate::catalog::lock::ChangeGuard;
use crate::names::TopicName;
use crate::policy::table::admission::{MAX_TOPICS, TOPIC_CREATION, TopicCreation};
use crate::refusal::Refusal;

fn not_allowed(name: &TopicName) -> Refusal {
    let message = format!("Topic {name} does not exist, and automatic creation of topics is disabled");
    Refusal::new(ErrorCode::TopicNotFound, message)
}

impl Service {
    /// Awaits `lock` on the runtime.
    ///
    /// A client's request runs on the stack of whatever wakes it. If requests waited for a lock themselves,
    /// each would run inside the release by the previous one, and a long queue would overflow the stack.
    pub(super) async fn acquire<T: Send + 'static>(
        &self,
        lock: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Refusal> {
        let (runtime, _) = self.peers.context().await?;
        runtime.spawn(lock).await.map_err(|_| Refusal::temporary("the server is stopping"))
    }

    pub(super) async fn lock_changes_for_client(&self) -> Result<ChangeGuard, Refusal> {
        let catalog = Arc::clone(&self.catalog);
        self.acquire(async move { catalog.lock_changes().await }).await?
    }

    fn topic_creation(&self, name: &TopicName) -> TopicCreation {
        self.policies
            .get(&TOPIC_CREATION, name)
            .map_or_else(|| self.live.current().topic_creation, |policy| policy.effect())
    }

    /// Returns the limit that the creation of `name` is subject to. Non-persistent topics have none.
    fn max_topics(&self, name: &TopicName) -> Option<u32> {
        self.policies.get(&MAX_TOPICS, name).filter(|max| *max > 0 && name.is_persistent)
    }

    /// Returns `true` if the creation of `name` counts towards a limit, and so needs the lock on changes.
    pub fn is_creation_limited(&self, name: &TopicName) -> bool {
        self.max_topics(name).is_some()
    }

    /// Fails unless the namespace of the missing topic `name` can have `count` more topics or partitions.
    ///
    /// If the creation [is limited](Self::is_creation_limited), the caller must hold the lock on administrative changes.
    pub fn check_new_topic<'a>(
        &'a self,
        name: &'a TopicName,
        count: u32,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            self.check_namespace(&name.namespace).await?;
            let Some(max) = self.max_topics(name) else { return Ok(()) };
            let mut topics = self.list_topics(&name.namespace, false).await?;
            // Those named like its partitions become part of the new topic.
            topics.retain(|topic| topic.parent().is_none_or(|(parent, _)| parent != *name));
            if !topics.contains(name) && topics.len() + count as usize > max as usize {
                return Err(limit_reached(format_args!("the namespace {}", name.namespace), max, "topics")
                    .with_phrase("Exceed maximum number of topics in namespace"));
            }
            Ok(())
        })
    }

    /// Fails if the persistent topic `name` is missing, and a client could not create it.
    pub async fn check_creatable(&self, name: &TopicName) -> Result<(), Refusal> {
        let is_usable = self.topic_creation(name).is_allowed
            || !name.is_persistent
            || self.existing_partitions(name).await?.is_some();
        if is_usable { Ok(()) } else { Err(not_allowed(name)) }
    }

    /// Returns `true` if [`partitions_on_first_use`](Self::partitions_on_first_use) creates a missing `name`.
    pub fn is_partitioned_on_first_use(&self, name: &TopicName) -> bool {
        let creation = self.topic_creation(name);
        creation.is_allowed && creation.partitions_of(name) > 0
    }

    /// Returns the number of partitions of `name` to a client that is about to use it.
    ///
    /// Creates a missing topic if it gets partitions. One without is created when it is opened. The caller
    /// must have refreshed the catalogue.
    pub fn partitions_on_first_use<'a>(&'a self, name: &'a TopicName) -> BoxFuture<'a, Result<u32, Refusal>> {
        Box::pin(async move {
            self.check_namespace_of(name).await?;
            // The topic is about to be used, and its client may not be able to create it again.
            if self.topics.partitions(name) > 0 {
                self.stats.activity.record(&name.stored(), None);
            }
            let creation = self.topic_creation(name);
            let count = creation.partitions_of(name);
            if creation.is_allowed && count == 0 {
                return Ok(self.topics.partitions(name));
            }
            if let Some(partitions) = self.existing_partitions(name).await? {
                return Ok(partitions);
            }
            if !creation.is_allowed {
                return Err(not_allowed(name));
            }
            super::partitions::validate(name, count)?;
            self.check_partition_limit(count.into()).map_err(Refusal::permanent)?;
            let _changing = self.lock_changes_for_client().await?;
            match self.topics.partitions(name) {
                0 => Ok(if self.create_partitioned(name, count).await? { count } else { 0 }),
                partitions => Ok(partitions),
            }
        })
    }

    /// Prepares a missing topic for its first subscription, as a client's requests would.
    ///
    /// Returns `true` if no policy restricts its creation, which is then left to its owner.
    pub fn prepare_first_use<'a>(&'a self, name: &'a TopicName) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(async move {
            let partitions =
                self.partitions_on_first_use(name).await.map_err(|refusal| match refusal.code {
                    ErrorCode::TopicNotFound => Refusal::permanent(refusal.message),
                    _ => refusal,
                })?;
            if self.max_topics(name).is_none() {
                return Ok(self.topic_creation(name).is_allowed);
            }
            if partitions == 0 && self.existing_partitions(name).await?.is_none() {
                let _changing = self.lock_changes_for_client().await?;
                self.check_new_topic(name, 1).await?;
                self.on_owners::<()>(std::slice::from_ref(name), Step::Create).await?;
            }
            Ok(false)
        })
    }

    /// Opens a topic or partition for a producer or consumer, which may ask to `create` a missing one.
    pub fn open_for_client<'a>(
        &'a self,
        name: &'a TopicName,
        create: bool,
    ) -> BoxFuture<'a, Result<Topic, Refusal>> {
        Box::pin(async move {
            match self.open(name, false).await {
                Err(refusal) if create && refusal.code == ErrorCode::TopicNotFound => {}
                opened => return opened,
            }
            if !self.topic_creation(name).is_allowed {
                return Err(not_allowed(name));
            }
            if self.restore_partitioned_topic(name).await? {
                // If the topic has expired once more, the client's next attempt restores it again.
                return self.open(name, false).await.map_err(|refusal| match refusal.code {
                    ErrorCode::TopicNotFound => Refusal::temporary(refusal.message),
                    _ => refusal,
                });
            }
            self.create_within_limit(name, IfMissing::Create).await
        })
    }

    /// Creates the topic of the partition `name` as a lookup would, if it may have been deleted as inactive.
    ///
    /// A client asks for the number of partitions only once, and the topic can expire before it connects or
    /// reconnects to them. Returns `true` if `name` is now a partition.
    async fn restore_partitioned_topic(&self, name: &TopicName) -> Result<bool, Refusal> {
        let Some((parent, index)) = name.parent() else { return Ok(false) };
        let can_expire = self.live.current().expiry.deletes_partitioned;
        if !can_expire || index >= self.topic_creation(&parent).partitions_of(&parent) {
            return Ok(false);
        }

        self.catalog.refresh().await?;
        Ok(index < self.partitions_on_first_use(&parent).await?)
    }

    /// Opens a topic or partition for a replicator, which creates a missing one as an administrator could.
    ///
    /// With `is_any_name`, it also creates a topic without partitions that is named like a partition.
    pub fn open_for_stream<'a>(
        &'a self,
        name: &'a TopicName,
        is_any_name: bool,
    ) -> BoxFuture<'a, Result<Topic, Refusal>> {
        Box::pin(async move {
            let if_missing = if is_any_name { IfMissing::CreateAnyName } else { IfMissing::Create };
            match self.open(name, false).await {
                Err(refusal) if refusal.code == ErrorCode::TopicNotFound => {
                    self.create_within_limit(name, if_missing).await
                }
                opened => opened,
            }
        })
    }

    async fn create_within_limit(&self, name: &TopicName, if_missing: IfMissing) -> Result<Topic, Refusal> {
        if self.max_topics(name).is_none() {
            return self.open_with(name, if_missing).await;
        }
        let _changing = self.lock_changes_for_client().await?;
        self.check_new_topic(name, 1).await?;
        self.within_step_time(self.open_with(name, if_missing)).await?
    }
}
