//! Applies the stored settings and policies to the brokers.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use folio_broker::{Broker, DelayedDelivery, OptionsError, TopicPolicies};
use futures_util::future::BoxFuture;

use super::Topics;
use crate::catalog::Key;
use crate::config::{Settings, dynamic};
use crate::names::{Prefix, TopicName};
use crate::policy::{self, NO_QUOTA};
use crate::refusal::Refusal;

/// Returns the settings for delayed messages as a policy.
fn delayed_delivery(settings: &Settings) -> DelayedDelivery {
    let mut delayed = DelayedDelivery::default();
    delayed.is_enabled = settings.is_delay_enabled;
    delayed.tick = settings.subscription.delay_tick;
    delayed.max_delay = settings.broker.topic.max_delay;
    delayed
}

/// Returns the default policy that disables delays, if the settings do.
///
/// The other settings are options of the broker and the subscriptions, which cost a topic no memory.
pub(super) fn delay_policy(settings: &Settings) -> TopicPolicies {
    let mut policies = TopicPolicies::new();
    policies.delayed_delivery = (!settings.is_delay_enabled).then(|| delayed_delivery(settings));
    policies
}

/// Converts a limit of the subscriptions' options to a policy, which must fit Pulsar's `int`.
fn unacked_limit(limit: u64) -> u32 {
    if limit == u64::MAX { 0 } else { i32::try_from(limit).unwrap_or(i32::MAX).cast_unsigned() }
}

/// Returns the default rates that have been changed at run time.
///
/// Topics inherit them, because a broker's default policies are fixed. The unchanged ones are omitted, because
/// inheriting any policy costs a topic memory.
pub(super) fn changed_rates(configured: &Settings, current: &Settings) -> TopicPolicies {
    fn if_changed<T: Copy + PartialEq>(configured: Option<T>, current: Option<T>) -> Option<T> {
        if current == configured { None } else { current }
    }

    let configured = &configured.policies;
    let current = &current.policies;
    let mut rates = TopicPolicies::new();
    rates.publish_rate = if_changed(configured.publish_rate, current.publish_rate);
    rates.dispatch_rate = if_changed(configured.dispatch_rate, current.dispatch_rate);
    rates.subscription_dispatch_rate =
        if_changed(configured.subscription_dispatch_rate, current.subscription_dispatch_rate);
    rates
}

impl Topics {
    /// Passes the dynamic settings to the brokers. An open topic gets its rates when its policies are refreshed.
    pub(crate) fn apply_settings(&self) -> Result<(), folio_broker::Error> {
        loop {
            let current = self.live.current();
            for broker in self.brokers() {
                self.tune(&broker, &current);
            }
            self.broker.set_publish_rate(current.broker.publish_rate);
            self.broker.set_cache_bytes(current.cache_bytes);

            let mut options = self.broker.options();
            options.topic.ledger.handover = current.broker.topic.ledger.handover;
            let result = self.broker.set_options(options);

            // In a cluster, a concurrent call may just have applied other values.
            let has_raced = matches!(result, Err(OptionsError::Fixed(_)));
            if !has_raced && Arc::ptr_eq(&current, &self.live.current()) {
                return Ok(result?);
            }
        }
    }

    /// Applies the dynamic settings that persistent and non-persistent topics have in common.
    pub(super) fn tune(&self, broker: &Broker, current: &Settings) {
        broker.set_max_publish_bytes(current.limits.max_buffered_bytes as u64);

        // Without an override, the consumers of a program that embeds the server keep their own batch sizes.
        let entries = current.subscription.read_batch;
        let is_changed = entries != self.settings.subscription.read_batch;
        broker.override_read_batch(NonZeroUsize::new(entries).filter(|_| is_changed));
    }

    /// Returns the policies of a topic that neither has nor inherits any. All of them are set.
    pub fn default_policies(&self) -> TopicPolicies {
        // The broker's options include `settings.policies`, except for those that dispatchers enforce.
        let options = self.broker.options().topic;
        let configured = self.live.current().policies;
        let of_settings = TopicPolicies::new()
            .max_unacked_per_consumer(unacked_limit(self.settings.subscription.max_unacked_per_consumer))
            .max_unacked_per_subscription(unacked_limit(self.settings.subscription.max_unacked))
            .delayed_delivery(delayed_delivery(&self.settings))
            .backlog_age_quota(Duration::MAX, NO_QUOTA.then)
            .compaction_threshold(0);
        let publish_rate = configured.publish_rate.unwrap_or(options.publish_rate);
        let quota = options.backlog_quota.unwrap_or(NO_QUOTA);
        let (retention_time, retention_bytes) = self.settings.retention(true);
        TopicPolicies::new()
            .retention(retention_time, retention_bytes)
            .message_ttl(options.message_ttl.unwrap_or(Duration::MAX))
            .backlog_quota(quota.bytes, quota.then)
            .deduplication(options.deduplication.is_some())
            .publish_rate(publish_rate.messages, publish_rate.bytes)
            .dispatch_rate(configured.dispatch_rate.unwrap_or_default())
            .subscription_dispatch_rate(configured.subscription_dispatch_rate.unwrap_or_default())
            .or(configured)
            .or(of_settings)
            .or(self.settings.policy_defaults.for_broker())
    }

    /// Applies the inherited policies to the open topics that `prefix` selects.
    pub fn refresh_policies<'a>(&'a self, prefix: &'a Prefix) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            if let Some(broker) = self.non_persistent_broker() {
                broker.refresh_policies_with_prefix(&prefix.full(false), |_| true).await?;
            }
            let mut result = Ok(());
            for (start, filter) in prefix.stored() {
                result = result.and(self.broker.refresh_policies_with_prefix(start, filter).await);
            }
            Ok(result?)
        })
    }

    /// Applies the inherited policies to the topic or partition `name`, if it is open.
    pub(crate) async fn refresh_policies_of(&self, name: &TopicName) -> Result<(), Refusal> {
        let broker =
            if name.is_persistent { Some(self.broker.clone()) } else { self.non_persistent_broker() };
        let (Some(broker), stored) = (broker, name.stored()) else { return Ok(()) };
        Ok(broker.refresh_policies_with_prefix(&stored, |open| open == stored).await?)
    }

    /// [Refreshes](crate::catalog::Catalog::refresh) the catalogue, and applies what has changed for `name`.
    ///
    /// A client that opens the topic next gets all policies that any broker has acknowledged before.
    pub(crate) async fn catch_up(&self, name: &TopicName) -> Result<(), Refusal> {
        if self.member.is_single() {
            return Ok(());
        }
        self.catalog.refresh().await?;
        let unapplied = &self.catalog.unapplied;
        let has_new_settings = unapplied.contains(&dynamic::record());
        if has_new_settings {
            self.apply_settings()?;
        }
        if has_new_settings
            || unapplied.contains(&policy::topic_key(name))
            || unapplied.contains(&Key::namespace(&name.namespace))
        {
            self.refresh_policies_of(name).await?;
        }
        Ok(())
    }
}
