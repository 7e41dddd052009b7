//! The policies of namespaces and topics, and how topics inherit them.
//!
//! Each policy is one row of the [`table`]. Its value is a field of the namespace's or the topic's record,
//! except for the policies that are [stored with a topic](Policy::stored_with_topic) without partitions.

pub mod command;
mod commands;
mod forms;
mod row;
mod spelling;
mod strategy;
pub mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use folio_broker::{BacklogQuota, BacklogQuotaPolicy, DispatchRate, TopicPolicies};
use serde_json::Value;

use self::table::delivery::REPLICATOR_RATE;
use crate::catalog::{Catalog, Key};
use crate::names::TopicName;

pub use self::forms::Rejection;
pub(crate) use self::row::Policy;
pub use self::row::{AnyPolicy, Route, Row, Shape, Unset};
pub use self::spelling::Spelling;
pub use self::strategy::{Strategy, UNDEFINED};

pub(crate) const NO_QUOTA: BacklogQuota =
    BacklogQuota { bytes: u64::MAX, then: BacklogQuotaPolicy::HoldProducers };

/// Returns the policy that a record stores in `field`.
pub(crate) fn find(field: &str) -> Option<&'static dyn AnyPolicy> {
    table::all().find(|policy| policy.row().name == field)
}

/// The values that the server's [settings](Policy::setting) give to policies, in their stored form.
#[derive(Clone, Debug, Default)]
pub(crate) struct Defaults(BTreeMap<&'static str, Value>);

impl Defaults {
    /// Returns `None` if `policy` has no setting.
    pub(crate) fn get(&self, policy: &dyn AnyPolicy) -> Option<Value> {
        self.0.get(policy.row().name).cloned().or_else(|| policy.built_in_default())
    }

    /// Stores the value of a setting. `None` restores the built-in default.
    pub(crate) fn set(&mut self, policy: &dyn AnyPolicy, value: Option<Value>) {
        match value {
            Some(value) => self.0.insert(policy.row().name, value),
            None => self.0.remove(policy.row().name),
        };
    }

    /// Returns the replicators' rate, which has several settings.
    pub(crate) fn replicator_rate(&self) -> DispatchRate {
        self.get(&REPLICATOR_RATE).and_then(|stored| REPLICATOR_RATE.decode(&stored)).unwrap_or_default()
    }

    pub(crate) fn update_replicator_rate(&mut self, change: impl FnOnce(&mut DispatchRate)) {
        let mut rate = self.replicator_rate();
        change(&mut rate);
        self.set(&REPLICATOR_RATE, Some(forms::REPLICATOR_RATE.encode(&rate)));
    }

    /// Returns those that the broker enforces.
    pub(crate) fn for_broker(&self) -> TopicPolicies {
        for_broker("the server", |policy| self.get(policy))
    }
}

/// Decodes the stored values of those policies of `owner` that the broker enforces.
///
/// If one cannot be decoded, it may have replaced a limit, so the limits that delete messages are lifted.
pub fn for_broker(owner: &str, stored: impl Fn(&dyn AnyPolicy) -> Option<Value>) -> TopicPolicies {
    let (mut policies, mut is_intact) = (TopicPolicies::new(), true);
    for policy in table::all().filter(|policy| policy.is_for_broker()) {
        if let Some(value) = stored(policy)
            && !policy.write(&mut policies, Some(&value))
        {
            tracing::warn!(owner, policy = policy.row().name, %value, "cannot decode a policy; retaining everything");
            is_intact = false;
        }
    }
    if is_intact { policies } else { deleting_nothing(policies) }
}

fn deleting_nothing(policies: TopicPolicies) -> TopicPolicies {
    policies
        .retain_all()
        .message_ttl(Duration::MAX)
        .backlog_quota(NO_QUOTA.bytes, NO_QUOTA.then)
        .backlog_age_quota(Duration::MAX, NO_QUOTA.then)
}

/// Returns the values in effect on a non-persistent topic that has `policies`.
///
/// Only the publish rate and delayed delivery apply to such a topic, so the others are disabled.
pub fn effect_on_non_persistent(policies: TopicPolicies) -> TopicPolicies {
    let mut effect = TopicPolicies::new()
        .retention(Duration::ZERO, 0)
        .message_ttl(Duration::MAX)
        .backlog_quota(NO_QUOTA.bytes, NO_QUOTA.then)
        .backlog_age_quota(Duration::MAX, NO_QUOTA.then)
        .deduplication(false)
        .compaction_threshold(0)
        .publish_rate(0, 0)
        .dispatch_rate(DispatchRate::default())
        .subscription_dispatch_rate(DispatchRate::default())
        .max_unacked_per_consumer(0)
        .max_unacked_per_subscription(0);
    effect.publish_rate = policies.publish_rate.or(effect.publish_rate);
    effect.delayed_delivery = policies.delayed_delivery;
    effect
}

/// Returns the key of the record that has the policies of `name`. Partitions share that of their topic.
pub fn topic_key(name: &TopicName) -> Key {
    name.parent().map_or_else(|| Key::topic(name), |(parent, _)| Key::topic(&parent))
}

/// The values of one policy that can apply to a topic.
pub(crate) struct Levels<'a, T> {
    topic: Option<T>,
    namespace: Option<T>,
    server: Option<T>,
    policies: &'a Policies,
    namespace_key: Key,
}

/// Returns the value that the server's current settings give to a policy.
type ServerValue = dyn Fn(&dyn AnyPolicy) -> Option<Value> + Send + Sync;

/// Reads the policies that apply to topics.
pub struct Policies {
    catalog: Arc<Catalog>,
    server_value: Box<ServerValue>,
}

impl Policies {
    pub(crate) fn new(catalog: Arc<Catalog>, server_value: Box<ServerValue>) -> Self {
        Self { catalog, server_value }
    }

    /// Returns the value of `policy` for `topic`: its own, else its namespace's, else the server's.
    ///
    /// Use [`Topic::policies`](folio_broker::Topic::policies) for those that are stored with the topic.
    pub fn get<T>(&self, policy: &Policy<T>, topic: &TopicName) -> Option<T> {
        self.applied(policy, &topic.namespace, Some(topic))
    }

    /// Returns the value of `policy` for a topic of `namespace` that has none of its own.
    pub(crate) fn of_namespace<T>(&self, policy: &Policy<T>, namespace: &str) -> Option<T> {
        self.applied(policy, namespace, None)
    }

    /// Returns the value of `policy` in the record `key`.
    pub(crate) fn own<T>(&self, policy: &Policy<T>, key: &Key) -> Option<T> {
        policy.decode(&self.catalog.get(key, policy.name())?)
    }

    fn applied<T>(&self, policy: &Policy<T>, namespace: &str, topic: Option<&TopicName>) -> Option<T> {
        let namespace_key = Key::namespace(namespace);
        policy.resolve(Levels {
            topic: topic.and_then(|topic| self.own(policy, &topic_key(topic))),
            namespace: self.own(policy, &namespace_key),
            server: (self.server_value)(policy).and_then(|value| policy.decode(&value)),
            policies: self,
            namespace_key,
        })
    }

    /// Returns the policies in the record `key` that the broker enforces.
    pub fn of_record(&self, key: &Key) -> TopicPolicies {
        for_broker(key.name(), |policy| self.catalog.get(key, policy.row().name))
    }

    /// Returns the policies that the broker gets for `name` from the records of its topic and its namespace.
    pub fn inherited(&self, name: &TopicName) -> TopicPolicies {
        // The broker starts first, and its expiry sweep must not apply the defaults in place of unread policies.
        if !self.catalog.is_loaded() {
            return deleting_nothing(TopicPolicies::new());
        }
        self.of_record(&topic_key(name)).or(self.of_record(&Key::namespace(&name.namespace)))
    }

    /// Returns the policies of a non-persistent topic, which inherits only its namespace's publish rate.
    pub fn of_non_persistent(&self, name: &TopicName) -> TopicPolicies {
        let mut policies = TopicPolicies::new();
        policies.publish_rate = self.get(&table::PUBLISH_RATE, name);
        policies.delayed_delivery = self.own(&table::delivery::DELAYED_DELIVERY, &topic_key(name));
        policies
    }
}
