//! Finds the settings of a topic that protect its future messages.
//!
//! The next producer of a deleted topic creates it again, with only what it inherits. If that would delete or
//! withhold messages that the topic's own settings preserve, the topic must stay, even while it is empty.

use std::time::Duration;

use folio_broker::{BacklogQuotaPolicy, Topic, TopicPolicies};
use serde_json::Value;

use crate::catalog::Key;
use crate::names::TopicName;
use crate::policy::table::admission::SUBSCRIPTION_CREATION;
use crate::policy::table::expiry::SUBSCRIPTION_EXPIRY;
use crate::replication::CLUSTERS;
use crate::security::{Action, PERMISSIONS, Permissions};
use crate::service::Service;

fn is_compacted(policies: &TopicPolicies) -> bool {
    policies.compaction_threshold.is_some_and(|bytes| bytes > 0)
}

/// Returns the size of the backlog above which messages are dropped.
fn eviction_bytes(policies: &TopicPolicies) -> u64 {
    let evicting = policies.backlog_quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest);
    evicting.map_or(u64::MAX, |quota| quota.bytes)
}

/// Returns the age above which the backlog quota drops messages.
fn eviction_age(policies: &TopicPolicies) -> Duration {
    let evicting = policies.backlog_age_quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest);
    evicting.map_or(Duration::MAX, |quota| quota.age())
}

/// Returns `true` if `applied` preserves any message that `inherited` does not. Both have every policy set.
fn preserves_more(applied: &TopicPolicies, inherited: &TopicPolicies) -> bool {
    let (time, bytes) = applied.retention.unwrap_or_default();
    let (inherited_time, inherited_bytes) = inherited.retention.unwrap_or_default();

    time > inherited_time
        || bytes > inherited_bytes
        || applied.message_ttl > inherited.message_ttl
        || eviction_bytes(applied) > eviction_bytes(inherited)
        || eviction_age(applied) > eviction_age(inherited)
        || is_compacted(applied) && !is_compacted(inherited)
        // Gaining it drops the messages that reuse a sequence ID, and losing it stores duplicates.
        || applied.deduplication != inherited.deduplication
}

impl Service {
    /// Returns `true` if deleting the topic or partition `name` would delete a safeguard.
    pub(super) fn topic_has_safeguards(&self, name: &TopicName, topic: &Topic) -> bool {
        let inherited = || self.policies.inherited(name).or(self.topics.default_policies());

        // A topic that was compacted on request retains its entries for the next run, without a threshold.
        if topic.compaction_status().is_enabled && !is_compacted(&inherited()) {
            return true;
        }

        let own = topic.policies();
        if own != TopicPolicies::new() && preserves_more(&own.or(inherited()), &inherited()) {
            return true;
        }

        // A partition has no record. That of its topic outlives it.
        self.record_has_safeguards(name)
    }

    /// Returns `true` if the record of the topic `name` has a safeguard.
    pub(super) fn record_has_safeguards(&self, name: &TopicName) -> bool {
        let key = Key::topic(name);
        let Some(record) = self.catalog.record(&key).filter(|_| name.is_persistent) else { return false };

        let of_namespace = self.policies.of_record(&Key::namespace(&name.namespace));
        let inherited = of_namespace.or(self.topics.default_policies());
        if preserves_more(&self.policies.of_record(&key).or(inherited), &inherited) {
            return true;
        }

        // A consumer that cannot subscribe misses what is published in the meantime.
        let permissions: Permissions = record.get(PERMISSIONS).unwrap_or_default();
        let admits_consumers = self.settings.security.is_authorizing()
            && permissions.values().any(|actions| actions.contains(&Action::Consume));
        let admits_subscriptions = self.policies.own(&SUBSCRIPTION_CREATION, &key)
            > self.policies.of_namespace(&SUBSCRIPTION_CREATION, &name.namespace);

        let lifetime = |minutes: u32| if minutes == 0 { u32::MAX } else { minutes };
        let keeps_subscriptions = self.policies.own(&SUBSCRIPTION_EXPIRY, &key).map(lifetime)
            > self.policies.of_namespace(&SUBSCRIPTION_EXPIRY, &name.namespace).map(lifetime);

        let has_clusters = record.get::<Value>(CLUSTERS).is_some();
        admits_consumers || admits_subscriptions || keeps_subscriptions || has_clusters
    }
}
