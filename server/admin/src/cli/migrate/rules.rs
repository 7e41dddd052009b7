//! Pulsar's rules for which policy applies to a topic, and what its values mean.
//!
//! The routes' own `applied=true` is of no use: it ignores global policies, and inherits both backlog quotas together.

use folio_service::names::TopicName;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::api::{Api, Result, topic_path};

/// The routes of the topic policies that return `false` if they are not set.
const SWITCHES: [&str; 2] = ["dispatcherPauseOnAckStatePersistent", "schemaValidationEnforced"];
/// The route that returns the backlog quotas of both types.
pub(in crate::cli) const QUOTAS: &str = "backlogQuotaMap";
pub(in crate::cli) const SIZE_QUOTA: &str = "destination_storage";
pub(in crate::cli) const AGE_QUOTA: &str = "message_age";

/// Returns `true` unless Pulsar is configured to store topic policies elsewhere than in `__change_events`.
pub(super) fn stores_policies_in_topic(pulsar: &Api<'_>) -> bool {
    let service = pulsar.setting("topicPoliciesServiceClassName");
    service.is_none_or(|class| class.ends_with(".SystemTopicBasedTopicPoliciesService"))
}

pub(super) fn has_topic_policies(pulsar: &Api<'_>) -> bool {
    pulsar.is_enabled("topicLevelPoliciesEnabled")
        && (pulsar.is_enabled("systemTopicEnabled") || !stores_policies_in_topic(pulsar))
}

/// Returns what GET on a topic's `route` returns for this cluster, or else for all clusters.
pub(in crate::cli) async fn read_topic_policy(
    pulsar: &Api<'_>,
    topic: &TopicName,
    route: &str,
) -> Result<Value> {
    // Pulsar refuses these routes for any topic that is named like a partition.
    if !has_topic_policies(pulsar) || topic.parent().is_some() {
        return Ok(Value::Null);
    }

    let mut quotas = serde_json::Map::new();
    for query in ["", "?isGlobal=true"] {
        match pulsar.find(&format!("{}/{route}{query}", topic_path(topic))).await {
            // This version of Pulsar, or this kind of topic, does not have the policy.
            Err(error) if error.status == Some(405) => break,
            Ok(Value::Bool(false)) if SWITCHES.contains(&route) => break,
            Ok(Value::Null) => {}
            // A local quota hides only the global one of its own type.
            Ok(Value::Object(found)) if route == QUOTAS => {
                for (kind, quota) in found {
                    quotas.entry(kind).or_insert(quota);
                }
            }
            Ok(Value::Object(fields)) if fields.is_empty() => {}
            Ok(Value::Array(items)) if items.is_empty() => {}
            result => return result,
        }
    }
    Ok(if quotas.is_empty() { Value::Null } else { quotas.into() })
}

/// Returns the limit that the first of `policies` sets, or else `setting`. A limit of 0 means none.
///
/// A negative policy counts as not set.
pub(in crate::cli) fn effective_limit(pulsar: &Api<'_>, policies: &[&Value], setting: &str) -> Option<u64> {
    let own = policies.iter().find_map(|policy| policy.as_u64());
    own.or_else(|| pulsar.number(setting).try_into().ok()).filter(|limit| *limit > 0)
}

/// For how long, and up to what size, a topic retains the messages that no subscription needs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct Retention {
    #[serde(rename = "retentionTimeInMinutes")]
    pub(in crate::cli) minutes: i64,
    #[serde(rename = "retentionSizeInMB")]
    pub(in crate::cli) megabytes: i64,
}

impl Retention {
    pub(in crate::cli) const UNLIMITED: i64 = -1;

    /// Returns the server's default. Unlike a policy, it can have one limit of 0, or one below -1, which means none.
    pub(super) fn default_of(side: &Api<'_>) -> Self {
        Self {
            minutes: side.number("defaultRetentionTimeInMinutes").max(Self::UNLIMITED),
            megabytes: side.number("defaultRetentionSizeInMB").max(Self::UNLIMITED),
        }
    }

    /// Returns `None` if `policy` is not set.
    pub(in crate::cli) fn parse(policy: &Value) -> Option<Self> {
        Self::deserialize(policy).ok()
    }

    /// Returns the retention of the topics in `namespace` that have none of their own.
    pub(in crate::cli) async fn of_namespace(pulsar: &Api<'_>, namespace: &str) -> Result<Self> {
        let policy: Option<Self> = pulsar.find(&format!("namespaces/{namespace}/retention")).await?;
        Ok(policy.unwrap_or_else(|| Self::default_of(pulsar)))
    }

    /// Returns `true` if either limit is 0, because Pulsar deletes a ledger that exceeds one of them.
    pub(in crate::cli) fn retains_nothing(self) -> bool {
        self.minutes == 0 || self.megabytes == 0
    }
}

/// A backlog quota. Pulsar stores both limits, but enforces only the one of the quota's type.
pub(in crate::cli) struct Quota {
    /// Negative if there is no limit. Even an empty backlog reaches a limit of 0.
    pub(in crate::cli) max_bytes: i64,
    /// 0 or less if there is no limit.
    pub(in crate::cli) max_seconds: i64,
    /// Whether Pulsar refuses producers at the limit, instead of evicting messages.
    pub(in crate::cli) blocks_producers: bool,
}

impl Quota {
    /// Returns the quota of the type `kind` in the first of `maps` that has one, or else Pulsar's default.
    pub(in crate::cli) fn effective(pulsar: &Api<'_>, kind: &str, maps: &[&Value]) -> Self {
        let Some(quota) = maps.iter().map(|map| &map[kind]).find(|quota| quota.is_object()) else {
            return Self::default_of(pulsar);
        };
        Self {
            max_bytes: quota["limitSize"].as_i64().unwrap_or(-1),
            max_seconds: quota["limitTime"].as_i64().unwrap_or(-1),
            blocks_producers: quota["policy"].as_str().is_some_and(blocks_producers),
        }
    }

    fn default_of(pulsar: &Api<'_>) -> Self {
        let gigabytes =
            pulsar.setting("backlogQuotaDefaultLimitGB").and_then(|text| text.parse::<f64>().ok());
        let bytes = pulsar.setting("backlogQuotaDefaultLimitBytes").and_then(|text| text.parse().ok());
        #[expect(clippy::cast_possible_truncation, reason = "Pulsar truncates it too")]
        let max_bytes = match gigabytes {
            Some(gigabytes) if gigabytes > 0.0 => (gigabytes * f64::from(1 << 30)) as i64,
            _ => bytes.unwrap_or(-1),
        };

        let policy = pulsar.setting("backlogQuotaDefaultRetentionPolicy");
        Self {
            max_bytes,
            max_seconds: pulsar.number("backlogQuotaDefaultLimitSecond"),
            blocks_producers: policy.as_deref().is_some_and(blocks_producers),
        }
    }
}

fn blocks_producers(policy: &str) -> bool {
    matches!(policy, "producer_request_hold" | "producer_exception")
}
