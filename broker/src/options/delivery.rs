//! The policies for unacknowledged and delayed messages, and the property that stores them.

use std::time::Duration;

use folio_ledger::Properties;

use super::{DispatchRate, SubscriptionOptions, TopicPolicies};
use crate::util::time::millis;

/// The ledger property for the policies that older releases would misread in `folio.policies`.
///
/// It has the same syntax. A relative rate is marked by repeating it here, so the mark lapses if a release
/// that does not know this property changes the rate.
pub(crate) const DELIVERY_PROPERTY: &str = "folio.delivery";

const CONSUMER_UNACKED: &str = "consumer_unacked";
const SUBSCRIPTION_UNACKED: &str = "subscription_unacked";
const DELAY: &str = "delay";
const COMPACTION: &str = "compaction";
const RELATIVE_TOPIC: &str = "relative_dispatch";
const RELATIVE_SUBSCRIPTION: &str = "relative_subscription_dispatch";

/// A compaction threshold that retains every uncompacted message, and starts no run. Pulsar's clients read it as signed.
const UNREACHABLE_THRESHOLD: u64 = i64::MAX.unsigned_abs();

/// How a topic treats messages that have a delivery time.
///
/// ```
/// use std::time::Duration;
///
/// use folio_broker::{DelayedDelivery, TopicPolicies};
///
/// let mut delayed = DelayedDelivery::default();
/// delayed.max_delay = Some(Duration::from_secs(3_600));
/// assert_eq!(TopicPolicies::new().delayed_delivery(delayed).delayed_delivery, Some(delayed));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelayedDelivery {
    /// Whether messages wait for their delivery time. Defaults to `true`.
    ///
    /// If `false`, those that are already waiting are delivered too, and `max_delay` does not apply.
    pub is_enabled: bool,
    /// Overrides [`SubscriptionOptions::delay_tick`]. Defaults to 1 second.
    pub tick: Duration,
    /// Overrides [`TopicOptions::max_delay`](crate::TopicOptions::max_delay). Defaults to `None` (no limit).
    pub max_delay: Option<Duration>,
}

impl Default for DelayedDelivery {
    fn default() -> Self {
        Self { is_enabled: true, tick: Duration::from_secs(1), max_delay: None }
    }
}

impl DelayedDelivery {
    fn encode(self) -> String {
        format!("{},{},{}", self.is_enabled, millis(self.tick), self.max_delay.map_or(u64::MAX, millis))
    }

    fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        let is_enabled = fields.next()?.parse().ok()?;
        let (tick, max_delay): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let max_delay = (max_delay != u64::MAX).then(|| Duration::from_millis(max_delay));
        Some(Self { is_enabled, tick: Duration::from_millis(tick), max_delay })
    }
}

/// The policies that override the options of a topic's subscriptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryPolicies {
    max_unacked_per_consumer: Option<u32>,
    max_unacked_per_subscription: Option<u32>,
    pub(crate) delayed: Option<DelayedDelivery>,
}

impl DeliveryPolicies {
    /// Sets the fields of `options` that a policy can override: to the policy, or else to those of `requested`.
    pub(crate) fn apply(&self, requested: &SubscriptionOptions, options: &mut SubscriptionOptions) {
        let limit = |limit: u32| if limit == 0 { u64::MAX } else { limit.into() };
        options.max_unacked_per_consumer =
            self.max_unacked_per_consumer.map_or(requested.max_unacked_per_consumer, limit);
        options.max_unacked = self.max_unacked_per_subscription.map_or(requested.max_unacked, limit);
        options.delay_tick = self.delayed.map_or(requested.delay_tick, |delayed| delayed.tick);
    }
}

impl TopicPolicies {
    pub(crate) fn delivery(&self) -> DeliveryPolicies {
        DeliveryPolicies {
            max_unacked_per_consumer: self.max_unacked_per_consumer,
            max_unacked_per_subscription: self.max_unacked_per_subscription,
            delayed: self.delayed_delivery,
        }
    }

    /// Returns the new value of [`DELIVERY_PROPERTY`], or `None` if it is unchanged. Keeps unknown policies.
    pub(crate) fn encode_delivery(&self, properties: &Properties) -> Option<String> {
        let mark =
            |rate: Option<DispatchRate>| rate.filter(|rate| rate.is_relative).map(DispatchRate::encode);
        let known = [
            (CONSUMER_UNACKED, self.max_unacked_per_consumer.map(|limit| limit.to_string())),
            (SUBSCRIPTION_UNACKED, self.max_unacked_per_subscription.map(|limit| limit.to_string())),
            (DELAY, self.delayed_delivery.map(DelayedDelivery::encode)),
            (COMPACTION, self.compaction_threshold.map(|bytes| bytes.to_string())),
            (RELATIVE_TOPIC, mark(self.dispatch_rate)),
            (RELATIVE_SUBSCRIPTION, mark(self.subscription_dispatch_rate)),
        ];
        let set = known.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
        let unknown = pairs(properties).filter(|(name, _)| known.iter().all(|(known, _)| known != name));
        let text =
            set.chain(unknown).map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(";");
        (text != stored_text(properties)).then_some(text)
    }

    /// Adds the policies in [`DELIVERY_PROPERTY`].
    ///
    /// Only the compaction threshold retains messages, so any other damaged policy is logged and ignored.
    pub(super) fn with_stored_delivery(mut self, topic: &str, properties: &Properties) -> Self {
        for (name, value) in pairs(properties) {
            let mark = |rate: &mut Option<DispatchRate>| {
                *rate = rate.map(|rate| rate.relative(rate.encode() == value));
            };
            let mut is_intact = true;
            match name {
                CONSUMER_UNACKED => {
                    self.max_unacked_per_consumer = value.parse().ok();
                    is_intact = self.max_unacked_per_consumer.is_some();
                }
                SUBSCRIPTION_UNACKED => {
                    self.max_unacked_per_subscription = value.parse().ok();
                    is_intact = self.max_unacked_per_subscription.is_some();
                }
                DELAY => {
                    self.delayed_delivery = DelayedDelivery::decode(value);
                    is_intact = self.delayed_delivery.is_some();
                }
                COMPACTION => {
                    let threshold = value.parse().unwrap_or_else(|_| {
                        tracing::warn!(
                            topic,
                            value,
                            "cannot decode the compaction threshold; retaining uncompacted messages"
                        );
                        UNREACHABLE_THRESHOLD
                    });
                    self.compaction_threshold = Some(threshold);
                }
                RELATIVE_TOPIC => mark(&mut self.dispatch_rate),
                RELATIVE_SUBSCRIPTION => mark(&mut self.subscription_dispatch_rate),
                _ => {}
            }
            if !is_intact {
                tracing::warn!(topic, policy = name, value, "cannot decode a policy; ignoring it");
            }
        }
        self
    }
}

fn stored_text(properties: &Properties) -> &str {
    properties.get(DELIVERY_PROPERTY).map_or("", String::as_str)
}

fn pairs(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    stored_text(properties).split(';').filter_map(|pair| pair.split_once('='))
}
