//! Deletes what a sweep has found due, after checking it against the open topic and the current policies.

use std::convert::Infallible;

use folio_broker::ledger::CursorError;
use folio_broker::{SubscribeError, Topic};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::watch::{Observed, Watch};
use super::{Checks, Sweeper};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::exclusion::Scope;

impl Sweeper {
    /// Deletes what was due of the topic `name` at `time`. Returns `true` if the topic is gone.
    pub(super) async fn delete_due(
        &self,
        name: &TopicName,
        watch: &mut Watch,
        checks: Checks,
        time: Instant,
    ) -> Result<bool, Refusal> {
        let service = &*self.service;
        let is_topic_due =
            |watch: &Watch| checks.topics && !watch.has_consumers() && self.is_due(name, watch, time);
        let has_due_subscriptions =
            checks.subscriptions && !self.due_subscriptions(name, watch, time).is_empty();
        if !(has_due_subscriptions || is_topic_due(watch)) {
            return Ok(false);
        }
        // A partitioned topic is watched only while it has no stored partition.
        if service.topics.partitions(name) > 0 {
            if !self.may_delete_partitioned(name) {
                return Ok(false);
            }
            let _changing = service.catalog.lock_changes().await?;
            if self.is_due(name, watch, time) {
                service.while_blocked(Scope::topic(name), self.delete_partitioned(name)).await?;
            }
            return Ok(true);
        }
        // Opening can wait for the storage, so it comes before the lock.
        service.catalog.refresh().await?;
        let Some(topic) = service.topics.stored(name).await? else { return Ok(true) };
        // The topic may not have the remotes yet that its messages must be copied to.
        service.replication.attach(name, &topic).await?;
        watch.update(Observed::open(service, name, &topic));
        if has_due_subscriptions {
            self.delete_subscriptions(name, &topic, watch, time).await?;
        }
        if !is_topic_due(watch) {
            return Ok(false);
        }
        let _changing = service.catalog.lock_changes().await?;
        service.replication.attach(name, &topic).await?;
        service.while_blocked(Scope::topic(name), self.delete_topic(name, topic, watch, time)).await
    }

    fn due_subscriptions(&self, name: &TopicName, watch: &Watch, time: Instant) -> Vec<String> {
        let limit = self.service.subscription_limit(name).filter(|_| self.is_current());
        limit.map_or_default(|limit| watch.due_subscriptions(limit, time))
    }

    pub(super) fn is_due(&self, name: &TopicName, watch: &Watch, time: Instant) -> bool {
        let service = &*self.service;
        let retention = || service.inherited_retention(name);
        service.topic_limit(name).is_some_and(|limit| watch.is_due(limit, retention, time))
            // Disabling the checks during a sweep also makes the default limit 0.
            && service.live.current().expiry.topic_interval.is_some()
            && self.is_current()
            && !service.stats.activity.contains(&name.stored(), None)
    }

    async fn delete_subscriptions(
        &self,
        name: &TopicName,
        topic: &Topic,
        watch: &Watch,
        time: Instant,
    ) -> Result<(), Refusal> {
        let limit = self.service.subscription_limit(name);
        for subscription in self.due_subscriptions(name, watch, time) {
            if self.service.stats.activity.contains(topic.name(), Some(&subscription))
                || self.service.subscription_limit(name) != limit
            {
                continue;
            }
            match topic.unsubscribe_if_unused(&subscription).await {
                Ok(()) => {
                    tracing::info!(topic = %name, subscription, "inactive subscription deleted");
                    self.service.stats.activity.record(topic.name(), Some(&subscription));
                }
                Err(SubscribeError::Busy | SubscribeError::Cursor(CursorError::NotFound)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Deletes a topic or partition if it is still due once no client can get it. Returns whether it did.
    ///
    /// The caller must hold the lock on administrative changes, and block the topic.
    pub(super) async fn delete_topic(
        &self,
        name: &TopicName,
        topic: Topic,
        watch: &mut Watch,
        time: Instant,
    ) -> Result<bool, Refusal> {
        let (service, mut prepared) = (&*self.service, Ok(()));
        let (result, (confirming, confirmed)) = (&mut prepared, oneshot::channel::<()>());
        let confirm = move |topic: Topic| async move {
            let _confirming = confirming;
            watch.update(Observed::open(service, name, &topic));
            if !self.is_due(name, watch, time) {
                return false;
            }
            *result = service.prepare_deletion(name).await;
            result.is_ok()
        };
        // The lock must not be held while the storage is down, but a change of the catalogue cannot be cancelled.
        let timeout = async {
            let _dropped = confirmed.await;
            service.within_step_time(std::future::pending::<Infallible>()).await
        };
        let broker = service.topics.broker_of(name)?;
        let is_deleted = tokio::select! {
            biased;
            deleted = broker.delete_topic_if_unused(topic, confirm) => deleted?,
            Err(refusal) = timeout => return Err(refusal),
        };
        prepared?;
        if is_deleted {
            tracing::info!(topic = %name, "inactive topic deleted");
            match name.parent().filter(|_| service.topics.is_partition(name)) {
                Some((parent, _)) => self.delete_partitioned(&parent).await?,
                None => service.finish_deletion(name).await?,
            }
        }
        Ok(is_deleted)
    }

    /// Returns `true` if the partitioned topic `name` is to be deleted with its last partition.
    pub(super) fn may_delete_partitioned(&self, name: &TopicName) -> bool {
        let service = &*self.service;
        service.live.current().expiry.deletes_partitioned
            && service.topics.partitions(name) > 0
            && !service.record_has_safeguards(name)
            && !service.stats.activity.contains(&name.stored(), None)
    }

    /// Deletes the partitioned topic `name` if the settings allow that, and it has no stored partition.
    ///
    /// The caller must hold the lock on administrative changes, and block the topic.
    async fn delete_partitioned(&self, name: &TopicName) -> Result<(), Refusal> {
        let service = &*self.service;
        if !self.may_delete_partitioned(name) {
            return Ok(());
        }

        if !service.has_stored_partition(name).await? && self.may_delete_partitioned(name) {
            service.finish_deletion(name).await?;
            tracing::info!(topic = %name, "inactive partitioned topic deleted");
        }
        Ok(())
    }
}
