//! Per-topic settings that are stored with the topic.

use std::time::Duration;

use folio_ledger::Properties;

use super::{
    BacklogAgeQuota, BacklogQuota, BacklogQuotaPolicy, DelayedDelivery, DispatchRate, DispatchRates,
    PayloadFormat, PublishRate, TopicOptions,
};
use crate::error::OptionsError;
use crate::util::time::millis;

/// The ledger property that stores the policies, as `name=field,field` pairs separated by `;`.
///
/// A later release may add policies, and may append fields to a policy. Both are ignored and preserved.
pub(crate) const POLICIES_PROPERTY: &str = folio_ledger::unstable::POLICIES_PROPERTY;

/// The name of each policy that this release knows, and how many of its fields it knows.
const KNOWN_FIELDS: [(&str, usize); 8] = [
    ("retention", 2),
    ("ttl", 1),
    ("quota", 2),
    ("age_quota", 2),
    ("deduplication", 1),
    ("rate", 2),
    ("dispatch", 3),
    ("subscription_dispatch", 3),
];

const QUOTA_POLICIES: [(BacklogQuotaPolicy, &str); 3] = [
    (BacklogQuotaPolicy::HoldProducers, "hold"),
    (BacklogQuotaPolicy::RefuseProducers, "refuse"),
    (BacklogQuotaPolicy::DropOldest, "drop"),
];

/// Settings that override the broker's [`TopicOptions`] for one topic.
///
/// A field that is `None` uses the broker's setting. `Duration::MAX` and `u64::MAX` mean no limit. Durations
/// are stored in whole milliseconds. Apply the policies with
/// [`Broker::set_policies`](crate::Broker::set_policies).
///
/// ```
/// use std::time::Duration;
///
/// use folio_broker::{BacklogQuotaPolicy, Broker, TopicPolicies, wait};
///
/// let broker = Broker::in_memory()?;
/// let policies = TopicPolicies::new()
///     .message_ttl(Duration::from_secs(3_600))
///     .backlog_quota(100 << 20, BacklogQuotaPolicy::HoldProducers);
/// wait(broker.set_policies("orders", policies))?;
/// assert_eq!(wait(broker.policies("orders"))?, policies);
/// # Ok::<(), folio_broker::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct TopicPolicies {
    /// The maximum age and total bytes of retained messages. See [`retention`](Self::retention()).
    pub retention: Option<(Duration, u64)>,
    /// Overrides [`TopicOptions::message_ttl`].
    pub message_ttl: Option<Duration>,
    /// Overrides [`TopicOptions::backlog_quota`].
    pub backlog_quota: Option<BacklogQuota>,
    /// The limit on the age of each backlog, which applies beside that on its size. There is none by default.
    pub backlog_age_quota: Option<BacklogAgeQuota>,
    /// Whether [`TopicOptions::deduplication`] is enabled.
    pub deduplication: Option<bool>,
    /// Overrides [`TopicOptions::publish_rate`].
    pub publish_rate: Option<PublishRate>,
    /// The limit on the deliveries of all subscriptions together. There is none by default.
    pub dispatch_rate: Option<DispatchRate>,
    /// The limit on the deliveries of each subscription. There is none by default.
    pub subscription_dispatch_rate: Option<DispatchRate>,
    /// Overrides [`max_unacked_per_consumer`](crate::SubscriptionOptions::max_unacked_per_consumer) in each
    /// subscription. 0 means no limit.
    pub max_unacked_per_consumer: Option<u32>,
    /// Overrides [`max_unacked`](crate::SubscriptionOptions::max_unacked) in each subscription. 0 means no
    /// limit.
    pub max_unacked_per_subscription: Option<u32>,
    /// Overrides the topic's and the subscriptions' options for delayed messages.
    pub delayed_delivery: Option<DelayedDelivery>,
    /// The size of the uncompacted messages above which the topic is compacted. There is none by default.
    pub compaction_threshold: Option<u64>,
}

impl TopicPolicies {
    /// Returns policies that override nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Retains messages that no subscription needs, until they are older than `time` or newer messages add up
    /// to `bytes`.
    ///
    /// Both are lower bounds, because messages are deleted one whole ledger at a time. If either is 0,
    /// nothing is retained.
    ///
    /// Without a retention, a message is deleted once all subscriptions have acknowledged it, and a topic that
    /// has no subscription keeps everything.
    pub fn retention(self, time: Duration, bytes: u64) -> Self {
        Self { retention: Some((time, bytes)), ..self }
    }

    /// Retains all messages, even if they are acknowledged or the topic has no subscription.
    pub fn retain_all(self) -> Self {
        self.retention(Duration::MAX, u64::MAX)
    }

    /// Sets the age at which unacknowledged messages expire.
    pub fn message_ttl(self, ttl: Duration) -> Self {
        Self { message_ttl: Some(ttl), ..self }
    }

    /// Limits the backlog of each durable subscription to `bytes`.
    pub fn backlog_quota(self, bytes: u64, policy: BacklogQuotaPolicy) -> Self {
        Self { backlog_quota: Some(BacklogQuota { bytes, then: policy }), ..self }
    }

    /// Limits the [age](BacklogAgeQuota) of each durable subscription's backlog.
    pub fn backlog_age_quota(self, age: Duration, policy: BacklogQuotaPolicy) -> Self {
        Self { backlog_age_quota: Some(BacklogAgeQuota::new(age, policy)), ..self }
    }

    /// Enables or disables deduplication. It uses the broker's deduplication settings, or else the defaults.
    pub fn deduplication(self, is_enabled: bool) -> Self {
        Self { deduplication: Some(is_enabled), ..self }
    }

    /// Limits the number of messages and of payload bytes published per second. 0 means no limit.
    pub fn publish_rate(self, messages: u64, bytes: u64) -> Self {
        Self { publish_rate: Some(PublishRate { messages, bytes }), ..self }
    }

    /// Limits the rate at which all subscriptions together deliver messages.
    pub fn dispatch_rate(self, rate: DispatchRate) -> Self {
        Self { dispatch_rate: Some(rate), ..self }
    }

    /// Limits the rate at which each subscription delivers messages.
    pub fn subscription_dispatch_rate(self, rate: DispatchRate) -> Self {
        Self { subscription_dispatch_rate: Some(rate), ..self }
    }

    /// Limits the unacknowledged messages of each Shared or `Key_Shared` consumer. 0 means no limit.
    pub fn max_unacked_per_consumer(self, messages: u32) -> Self {
        Self { max_unacked_per_consumer: Some(messages), ..self }
    }

    /// Limits the unacknowledged messages of each Shared or `Key_Shared` subscription. 0 means no limit.
    pub fn max_unacked_per_subscription(self, messages: u32) -> Self {
        Self { max_unacked_per_subscription: Some(messages), ..self }
    }

    /// Sets how messages with a delivery time are treated.
    pub fn delayed_delivery(self, delayed: DelayedDelivery) -> Self {
        Self { delayed_delivery: Some(delayed), ..self }
    }

    /// [Compacts](crate::Topic::compact) the topic whenever its uncompacted messages exceed `bytes`. 0 disables that.
    ///
    /// The topic retains those messages from now on. While they are less than a quarter of a snapshot that exceeds
    /// 16 MiB, the run waits for up to an hour.
    pub fn compaction_threshold(self, bytes: u64) -> Self {
        Self { compaction_threshold: Some(bytes), ..self }
    }

    /// Returns these policies, with those that are not set taken from `fallback`.
    pub fn or(self, fallback: Self) -> Self {
        Self {
            retention: self.retention.or(fallback.retention),
            message_ttl: self.message_ttl.or(fallback.message_ttl),
            backlog_quota: self.backlog_quota.or(fallback.backlog_quota),
            backlog_age_quota: self.backlog_age_quota.or(fallback.backlog_age_quota),
            deduplication: self.deduplication.or(fallback.deduplication),
            publish_rate: self.publish_rate.or(fallback.publish_rate),
            dispatch_rate: self.dispatch_rate.or(fallback.dispatch_rate),
            subscription_dispatch_rate: self
                .subscription_dispatch_rate
                .or(fallback.subscription_dispatch_rate),
            max_unacked_per_consumer: self.max_unacked_per_consumer.or(fallback.max_unacked_per_consumer),
            max_unacked_per_subscription: self
                .max_unacked_per_subscription
                .or(fallback.max_unacked_per_subscription),
            delayed_delivery: self.delayed_delivery.or(fallback.delayed_delivery),
            compaction_threshold: self.compaction_threshold.or(fallback.compaction_threshold),
        }
    }

    pub(crate) fn dispatch_rates(&self) -> DispatchRates {
        DispatchRates {
            topic: self.dispatch_rate.unwrap_or_default(),
            subscription: self.subscription_dispatch_rate.unwrap_or_default(),
        }
    }

    /// Returns the age quota, unless it is unlimited or payloads of `format` have no publish time.
    pub(crate) fn age_quota(&self, format: PayloadFormat) -> Option<BacklogAgeQuota> {
        self.backlog_age_quota
            .filter(|quota| format == PayloadFormat::Entries && finite(quota.age()).is_some())
    }

    /// Fails if a policy cannot be enforced on payloads of `format`.
    pub(crate) fn validate(&self, format: PayloadFormat) -> Result<(), OptionsError> {
        let needs_metadata = self.message_ttl.and_then(finite).is_some()
            || self.age_quota(PayloadFormat::Entries).is_some()
            || self.deduplication == Some(true)
            || self.compaction_threshold > Some(0)
            || self.delayed_delivery.is_some_and(|delayed| delayed.max_delay.is_some());
        if format == PayloadFormat::Raw && needs_metadata { Err(OptionsError::RawContents) } else { Ok(()) }
    }

    /// Returns `defaults` with these policies applied, except those that its payload format rules out.
    pub(crate) fn apply_to(&self, defaults: &TopicOptions) -> TopicOptions {
        let mut options = defaults.clone();
        if let Some((time, bytes)) = self.retention {
            options.ledger.retention_time = finite(time);
            options.ledger.retention_bytes = (bytes != u64::MAX).then_some(bytes);
        }
        if let Some(quota) = self.backlog_quota {
            options.backlog_quota = (quota.bytes != u64::MAX).then_some(quota);
        }
        options.publish_rate = self.publish_rate.unwrap_or(defaults.publish_rate);
        if defaults.contents == PayloadFormat::Entries {
            options.message_ttl = self.message_ttl.map_or(defaults.message_ttl, finite);
            if let Some(is_enabled) = self.deduplication {
                options.deduplication = is_enabled.then(|| defaults.deduplication.unwrap_or_default());
            }
        }
        options
    }

    /// Returns the property that replaces the one in `properties`, with everything unknown carried over.
    ///
    /// The unknown fields of a policy are removed only together with the policy.
    pub(crate) fn encode(&self, properties: &Properties) -> String {
        let quota_name = |then: BacklogQuotaPolicy| {
            QUOTA_POLICIES.iter().find(|(policy, _)| *policy == then).map_or("", |(_, name)| name)
        };
        let known = [
            self.retention.map(|(time, bytes)| format!("retention={},{bytes}", millis(time))),
            self.message_ttl.map(|ttl| format!("ttl={}", millis(ttl))),
            self.backlog_quota.map(|quota| format!("quota={},{}", quota.bytes, quota_name(quota.then))),
            self.backlog_age_quota
                .map(|quota| format!("age_quota={},{}", millis(quota.age()), quota_name(quota.then))),
            self.deduplication.map(|is_enabled| format!("deduplication={is_enabled}")),
            self.publish_rate.map(|rate| format!("rate={},{}", rate.messages, rate.bytes)),
            self.dispatch_rate.map(|rate| format!("dispatch={}", rate.encode())),
            self.subscription_dispatch_rate.map(|rate| format!("subscription_dispatch={}", rate.encode())),
        ];
        let mut pairs: Vec<_> = known.into_iter().flatten().collect();
        let stored = properties.get(POLICIES_PROPERTY).map_or("", String::as_str);
        for (name, fields) in stored.split(';').filter_map(split_pair) {
            match split_known(name, fields) {
                None => pairs.push(format!("{name}={fields}")),
                Some((_, unknown)) => {
                    let is_same = |pair: &&mut String| split_pair(pair).is_some_and(|pair| pair.0 == name);
                    pairs.iter_mut().filter(is_same).for_each(|pair| pair.push_str(unknown));
                }
            }
        }
        pairs.join(";")
    }

    /// Returns the policies in the properties of `topic`.
    ///
    /// If one cannot be decoded, it may have replaced a limit, so the limits that delete messages are lifted.
    pub(crate) fn stored(topic: &str, properties: &Properties) -> Self {
        Self::decode(topic, properties).with_stored_delivery(topic, properties)
    }

    /// Returns `true` if `properties` have a deduplication policy that cannot be decoded.
    pub(crate) fn has_damaged_deduplication(properties: &Properties) -> bool {
        let mut pairs = properties.get(POLICIES_PROPERTY).map_or("", String::as_str).split(';');
        pairs.any(|pair| pair.starts_with("deduplication") && Self::new().with_decoded(pair).is_none())
    }

    /// Returns the policies in [`POLICIES_PROPERTY`].
    fn decode(topic: &str, properties: &Properties) -> Self {
        let Some(text) = properties.get(POLICIES_PROPERTY) else { return Self::new() };
        let (mut policies, mut is_intact) = (Self::new(), true);
        for pair in text.split_terminator(';') {
            let decoded = policies.with_decoded(pair);
            is_intact &= decoded.is_some();
            policies = decoded.unwrap_or(policies);
        }
        if is_intact {
            return policies;
        }
        tracing::warn!(topic, policies = text, "cannot decode the topic's policies; retaining everything");
        let unlimited = policies.retain_all().message_ttl(Duration::MAX);
        unlimited
            .backlog_quota(u64::MAX, BacklogQuotaPolicy::HoldProducers)
            .backlog_age_quota(Duration::MAX, BacklogQuotaPolicy::HoldProducers)
    }

    fn with_decoded(self, pair: &str) -> Option<Self> {
        let duration = |text: &str| match text.parse().ok()? {
            u64::MAX => Some(Duration::MAX),
            millis => Some(Duration::from_millis(millis)),
        };
        let dispatch = |messages: &str, rest: &str| {
            let (bytes, period) = rest.split_once(',')?;
            Some(DispatchRate::new(messages.parse().ok()?, bytes.parse().ok()?).per(duration(period)?))
        };
        let (name, fields) = split_pair(pair)?;
        let Some((value, _)) = split_known(name, fields) else { return Some(self) };
        Some(match (name, value.split_once(',')) {
            ("retention", Some((time, bytes))) => self.retention(duration(time)?, bytes.parse().ok()?),
            ("ttl", None) => self.message_ttl(duration(value)?),
            ("quota", Some((bytes, action))) => {
                let (policy, _) = QUOTA_POLICIES.iter().find(|(_, name)| *name == action)?;
                self.backlog_quota(bytes.parse().ok()?, *policy)
            }
            ("age_quota", Some((age, action))) => {
                let (policy, _) = QUOTA_POLICIES.iter().find(|(_, name)| *name == action)?;
                self.backlog_age_quota(duration(age)?, *policy)
            }
            ("deduplication", None) => self.deduplication(value.parse().ok()?),
            ("rate", Some((messages, bytes))) => {
                self.publish_rate(messages.parse().ok()?, bytes.parse().ok()?)
            }
            ("dispatch", Some((messages, rest))) => self.dispatch_rate(dispatch(messages, rest)?),
            ("subscription_dispatch", Some((messages, rest))) => {
                self.subscription_dispatch_rate(dispatch(messages, rest)?)
            }
            _ => return None,
        })
    }
}

/// Splits a stored policy into its name and its fields. Returns `None` if it is malformed.
fn split_pair(pair: &str) -> Option<(&str, &str)> {
    pair.split_once('=').filter(|(name, _)| !name.is_empty())
}

/// Splits a policy's fields at the comma after the last known one. Returns `None` for an unknown policy.
fn split_known<'a>(name: &str, fields: &'a str) -> Option<(&'a str, &'a str)> {
    let (_, count) = KNOWN_FIELDS.iter().find(|(known, _)| *known == name)?;
    Some(fields.split_at(fields.match_indices(',').nth(count - 1).map_or(fields.len(), |(index, _)| index)))
}

/// Returns `None` for a duration that means no limit.
fn finite(duration: Duration) -> Option<Duration> {
    (millis(duration) != u64::MAX).then_some(duration)
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn properties(text: &str) -> Properties {
        Properties::from([(POLICIES_PROPERTY.to_owned(), text.to_owned())])
    }

    fn decode(text: &str) -> TopicPolicies {
        TopicPolicies::stored("orders", &properties(text))
    }

    #[test]
    fn stored_form_is_stable() {
        let policies = TopicPolicies::new()
            .retention(Duration::from_secs(2), u64::MAX)
            .message_ttl(Duration::MAX)
            .backlog_quota(10, BacklogQuotaPolicy::DropOldest)
            .deduplication(true)
            .publish_rate(3, 0)
            .dispatch_rate(DispatchRate::new(4, 5))
            .subscription_dispatch_rate(DispatchRate::new(6, 0).per(Duration::from_secs(7)));
        let text = "retention=2000,18446744073709551615;ttl=18446744073709551615;quota=10,drop;\
                    deduplication=true;rate=3,0;dispatch=4,5,1000;subscription_dispatch=6,0,7000";
        assert_eq!(policies.encode(&Properties::new()), text);
        assert_eq!(decode(text), policies);
        assert_eq!(decode(&TopicPolicies::new().encode(&properties(text))), TopicPolicies::new());
        for (policy, name) in QUOTA_POLICIES {
            assert_eq!(decode(&format!("quota=1,{name}")), TopicPolicies::new().backlog_quota(1, policy));
            let by_age = TopicPolicies::new().backlog_age_quota(Duration::from_secs(2), policy);
            assert_eq!(decode(&format!("age_quota=2000,{name}")), by_age);
        }
    }

    #[test]
    fn each_policy_ignores_and_preserves_appended_fields() {
        let known = "retention=1,2;ttl=3;quota=4,drop;deduplication=true;rate=5,6;dispatch=7,8,9;\
                     subscription_dispatch=10,11,12";
        let extended = format!("{known};").replace(';', ",new=1,,x;") + "colour=red,{a=b};empty=";
        assert_eq!(decode(&extended), decode(known));
        assert_eq!(decode(known).encode(&properties(&extended)), extended);
    }

    #[test]
    fn undecodable_policies_delete_nothing() {
        let defaults = TopicPolicies::new()
            .message_ttl(Duration::from_secs(1))
            .backlog_quota(1, BacklogQuotaPolicy::DropOldest)
            .apply_to(&TopicOptions::default());
        for text in ["ttl", "ttl=soon", "retention=1", "quota=1,evict", "colour", "=red"] {
            let options = decode(&format!("deduplication=true;{text}")).apply_to(&defaults);
            assert!(options.deduplication.is_some());
            assert_eq!((options.ledger.retention_time, options.ledger.retention_bytes), (None, None));
            assert_eq!((options.message_ttl, options.backlog_quota), (None, None), "{text}");
        }
    }
}
