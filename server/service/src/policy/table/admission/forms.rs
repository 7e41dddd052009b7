//! Converts the policies of admission to and from Pulsar's JSON.

use std::collections::BTreeSet;

use folio_wire::protocol::command::SubscriptionType;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::names::{MAX_PARTITIONS, TopicName};
use crate::policy::Rejection;
use crate::policy::forms::{Form, Parsed, malformed, typed};
use crate::util::lenient;

/// Whether and how the first client of a missing topic creates it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicCreation {
    pub(crate) is_allowed: bool,
    pub(crate) is_partitioned: bool,
    pub(crate) partitions: u32,
}

impl TopicCreation {
    pub(crate) const TYPES: [(&str, bool); 2] = [("non-partitioned", false), ("partitioned", true)];
    pub(crate) const DEFAULT: Self = Self { is_allowed: true, is_partitioned: false, partitions: 1 };

    /// Returns the number of partitions that `name` gets. As in Pulsar, dead letter and retry topics get none.
    pub(crate) fn partitions_of(self, name: &TopicName) -> u32 {
        let is_exempt =
            name.parent().is_some() || ["-DLQ", "-RETRY"].iter().any(|suffix| name.local.ends_with(suffix));
        if self.is_partitioned && !is_exempt { self.partitions } else { 0 }
    }
}

/// A namespace's [`TopicCreation`] as it was set, so that clients read back the same fields.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase", expecting = "an object")]
pub struct TopicCreationOverride {
    allow_auto_topic_creation: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_num_partitions: Option<i32>,
}

impl TopicCreationOverride {
    /// Returns `None` if the type is missing or unknown.
    fn is_partitioned(&self) -> Option<bool> {
        let kind = self.topic_type.as_deref()?;
        let known = TopicCreation::TYPES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(kind));
        known.map(|(_, is_partitioned)| is_partitioned)
    }

    /// Returns `None` if the number is missing or out of range.
    fn partitions(&self) -> Option<u32> {
        let count = self.default_num_partitions?.try_into().ok()?;
        (1..=MAX_PARTITIONS).contains(&count).then_some(count)
    }

    pub(crate) fn effect(&self) -> TopicCreation {
        TopicCreation {
            is_allowed: self.allow_auto_topic_creation,
            is_partitioned: self.is_partitioned() == Some(true),
            partitions: self.partitions().unwrap_or(1),
        }
    }
}

fn parse_topic_creation(value: &Value) -> Parsed<TopicCreationOverride> {
    let policy: TopicCreationOverride = typed(value)?;
    if !policy.allow_auto_topic_creation {
        return Ok(Some(policy));
    }

    let reason = match (policy.is_partitioned(), policy.partitions()) {
        (None, _) => "`topicType` must be partitioned or non-partitioned".to_owned(),
        (Some(true), None) => format!("`defaultNumPartitions` must be between 1 and {MAX_PARTITIONS}"),
        _ => return Ok(Some(policy)),
    };
    Err(Rejection::Invalid(reason))
}

pub(super) const TOPIC_CREATION: Form<TopicCreationOverride> =
    Form::new(parse_topic_creation, |policy| json!(policy)).object(&[
        "allowAutoTopicCreation",
        "topicType",
        "defaultNumPartitions",
    ]);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", expecting = "an object")]
struct SubscriptionCreationJson {
    allow_auto_subscription_creation: bool,
}

pub(super) const SUBSCRIPTION_CREATION: Form<bool> = Form::new(
    |value| Ok(Some(typed::<SubscriptionCreationJson>(value)?.allow_auto_subscription_creation)),
    |is_allowed| json!({ "allowAutoSubscriptionCreation": is_allowed }),
)
.object(&["allowAutoSubscriptionCreation"]);

/// How often one consumer may subscribe to a topic. There is no limit unless both numbers are positive.
#[derive(Clone, Copy, Deserialize)]
#[serde(default, expecting = "an object")]
pub struct SubscribeRate {
    #[serde(rename = "subscribeThrottlingRatePerConsumer")]
    pub(crate) requests: i32,
    #[serde(rename = "ratePeriodInSecond")]
    pub(crate) seconds: i32,
}

impl Default for SubscribeRate {
    fn default() -> Self {
        Self { requests: -1, seconds: 30 }
    }
}

pub(super) const SUBSCRIBE_RATE: Form<SubscribeRate> = Form::new(
    |value| typed::<SubscribeRate>(value).map(Some),
    |rate| json!({ "subscribeThrottlingRatePerConsumer": rate.requests, "ratePeriodInSecond": rate.seconds }),
)
.object(&["subscribeThrottlingRatePerConsumer", "ratePeriodInSecond"]);

pub(crate) type SubscriptionTypes = BTreeSet<SubscriptionType>;

pub(crate) const SUBSCRIPTION_TYPE_NAMES: [(&str, SubscriptionType); 4] = [
    ("Exclusive", SubscriptionType::Exclusive),
    ("Shared", SubscriptionType::Shared),
    ("Failover", SubscriptionType::Failover),
    ("Key_Shared", SubscriptionType::KeyShared),
];

/// An empty list selects the inherited types.
fn parse_subscription_types(value: &Value) -> Parsed<SubscriptionTypes> {
    let parse = |name: &String| {
        let found = SUBSCRIPTION_TYPE_NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name.trim()));
        let names = SUBSCRIPTION_TYPE_NAMES.map(|(name, _)| name).join(", ");
        found.map(|(_, kind)| *kind).ok_or_else(|| malformed(format!("each type must be one of {names}")))
    };
    let names: Vec<String> = lenient::from_value(value).map_err(malformed)?;
    let types: SubscriptionTypes = names.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(Some(types).filter(|types| !types.is_empty()))
}

pub(super) const SUBSCRIPTION_TYPE_LIST: Form<SubscriptionTypes> =
    Form::new(parse_subscription_types, |types| {
        SUBSCRIPTION_TYPE_NAMES
            .iter()
            .filter(|(_, kind)| types.contains(kind))
            .map(|(name, _)| *name)
            .collect()
    });
