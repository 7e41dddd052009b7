//! Converts policies to and from Pulsar's JSON, which is also the form in which records store them.

use std::time::Duration;

use folio_broker::{BacklogQuota, BacklogQuotaPolicy, DispatchRate, PublishRate, TopicPolicies};
use serde::Deserialize;
use serde_json::{Value, json};

const MEGABYTE: u64 = 1 << 20;

const QUOTA_POLICIES: [(BacklogQuotaPolicy, &str); 3] = [
    (BacklogQuotaPolicy::HoldProducers, "producer_request_hold"),
    (BacklogQuotaPolicy::RefuseProducers, "producer_exception"),
    (BacklogQuotaPolicy::DropOldest, "consumer_backlog_eviction"),
];

/// A policy that Folio enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    Retention,
    MessageTtl,
    BacklogQuota,
    Deduplication,
    PublishRate,
    DispatchRate,
    SubscriptionDispatchRate,
}

/// The reason why a policy cannot be set. Pulsar has a different status code for each of the first two.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Malformed(String),
    Invalid(String),
    /// Names the feature that Folio does not have.
    NotEnforced(String),
}

impl Policy {
    pub(crate) const ALL: [Self; 7] = [
        Self::Retention,
        Self::MessageTtl,
        Self::BacklogQuota,
        Self::Deduplication,
        Self::PublishRate,
        Self::DispatchRate,
        Self::SubscriptionDispatchRate,
    ];

    /// Returns the name of the policy's field in a record, and of its route in a namespace.
    pub(crate) const fn field(self) -> &'static str {
        match self {
            Self::Retention => "retention",
            Self::MessageTtl => "messageTTL",
            Self::BacklogQuota => "backlogQuota",
            Self::Deduplication => "deduplication",
            Self::PublishRate => "publishRate",
            Self::DispatchRate => "dispatchRate",
            Self::SubscriptionDispatchRate => "subscriptionDispatchRate",
        }
    }

    /// Returns this policy of `policies`, if it is set. Times and sizes are rounded up to Pulsar's units.
    pub(crate) fn get(self, policies: &TopicPolicies) -> Option<Value> {
        match self {
            Self::Retention => policies.retention.map(retention_json),
            Self::MessageTtl => policies.message_ttl.map(|ttl| json!(whole(ttl, 1).max(0))),
            Self::BacklogQuota => policies.backlog_quota.map(quota_json),
            Self::Deduplication => policies.deduplication.map(Value::Bool),
            Self::PublishRate => policies.publish_rate.map(|PublishRate { messages, bytes }| {
                json!({
                    "publishThrottlingRateInMsg": rate_json(messages),
                    "publishThrottlingRateInByte": rate_json(bytes),
                })
            }),
            Self::DispatchRate => policies.dispatch_rate.map(dispatch_rate_json),
            Self::SubscriptionDispatchRate => policies.subscription_dispatch_rate.map(dispatch_rate_json),
        }
    }

    /// Sets this policy in `policies`, or removes it if `value` is `null`.
    pub(crate) fn set(self, policies: &mut TopicPolicies, value: &Value) -> Result<(), Rejection> {
        match self {
            Self::Retention => policies.retention = self.parse(value, parse_retention)?,
            Self::MessageTtl => policies.message_ttl = self.parse(value, parse_ttl)?,
            Self::BacklogQuota => policies.backlog_quota = self.parse(value, parse_quota)?,
            Self::Deduplication => policies.deduplication = self.parse(value, Ok)?,
            Self::PublishRate => {
                policies.publish_rate = self.parse(value, |rate: PublishRateJson| {
                    Ok(PublishRate { messages: rate_limit(rate.messages), bytes: rate_limit(rate.bytes) })
                })?;
            }
            Self::DispatchRate => policies.dispatch_rate = self.parse(value, parse_dispatch_rate)?,
            Self::SubscriptionDispatchRate => {
                policies.subscription_dispatch_rate = self.parse(value, parse_dispatch_rate)?;
            }
        }
        Ok(())
    }

    fn parse<'a, J: Deserialize<'a>, T>(
        self,
        value: &'a Value,
        convert: impl FnOnce(J) -> Result<T, Rejection>,
    ) -> Result<Option<T>, Rejection> {
        let malformed = |cause: &dyn std::fmt::Display| {
            Rejection::Malformed(format!("invalid {}: {cause}", self.field()))
        };
        // Serde would take the elements for the fields of a struct.
        if value.is_array() {
            return Err(malformed(&"it must not be a list"));
        }
        Option::<J>::deserialize(value).map_err(|error| malformed(&error))?.map(convert).transpose()
    }
}

/// Fails, as Pulsar does, unless the backlog quota is smaller than the retention size.
pub(crate) fn check_quota_fits_retention(policies: &TopicPolicies) -> Result<(), Rejection> {
    match (policies.backlog_quota.map(|quota| quota.bytes), policies.retention) {
        (Some(quota), Some((_, retained @ 1..))) if quota != u64::MAX && quota >= retained => {
            Err(Rejection::Invalid(format!(
                "the backlog quota ({quota} bytes) must be less than the retention size ({retained} bytes)"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns `time` in units of `seconds`, or -1 if it is unlimited.
fn whole(time: Duration, seconds: u128) -> i64 {
    if time == Duration::MAX {
        return -1;
    }
    i32::try_from(time.as_millis().div_ceil(seconds * 1_000)).unwrap_or(i32::MAX).into()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct RetentionJson {
    #[serde(rename = "retentionTimeInMinutes")]
    minutes: i32,
    #[serde(rename = "retentionSizeInMB")]
    megabytes: i64,
}

fn parse_retention(
    RetentionJson { minutes, megabytes }: RetentionJson,
) -> Result<(Duration, u64), Rejection> {
    let malformed = |cause| Err(Rejection::Malformed(format!("invalid retention: {cause}")));
    if minutes < -1 || megabytes < -1 {
        return malformed("the time and the size must be at least -1, which means no limit");
    }
    if (minutes == 0) != (megabytes == 0) {
        return malformed("set both limits to 0 to retain nothing, or one to -1 to ignore it");
    }
    let time = u64::try_from(minutes).map_or(Duration::MAX, |minutes| Duration::from_secs(minutes * 60));
    Ok((time, u64::try_from(megabytes).map_or(u64::MAX, |megabytes| megabytes.saturating_mul(MEGABYTE))))
}

fn retention_json((time, bytes): (Duration, u64)) -> Value {
    let (minutes, megabytes) = match bytes {
        _ if time.is_zero() || bytes == 0 => (0, 0),
        u64::MAX => (whole(time, 60), -1),
        _ => (whole(time, 60), bytes.div_ceil(MEGABYTE).cast_signed()),
    };
    json!({ "retentionTimeInMinutes": minutes, "retentionSizeInMB": megabytes })
}

fn parse_ttl(seconds: i32) -> Result<Duration, Rejection> {
    match u64::try_from(seconds) {
        Ok(0) => Ok(Duration::MAX),
        Ok(seconds) => Ok(Duration::from_secs(seconds)),
        Err(_) => Err(Rejection::Invalid("the message TTL must be at least 0, which means none".to_owned())),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", expecting = "an object")]
struct QuotaJson {
    /// The former name of `limit_size`. The Java client sends both.
    limit: Option<i64>,
    limit_size: Option<i64>,
    limit_time: Option<i64>,
    policy: String,
}

fn parse_quota(quota: QuotaJson) -> Result<BacklogQuota, Rejection> {
    if quota.limit_time.is_some_and(|seconds| seconds > 0) {
        return Err(Rejection::NotEnforced("time-based backlog quotas".to_owned()));
    }
    let QuotaJson { limit, limit_size, policy, .. } = quota;
    let Some(&(then, _)) = QUOTA_POLICIES.iter().find(|(_, name)| *name == policy) else {
        let names = QUOTA_POLICIES.map(|(_, name)| name).join(", ");
        return Err(Rejection::Malformed(format!("invalid backlogQuota: `policy` must be one of {names}")));
    };
    let Some(bytes) = limit_size.or(limit) else {
        return Err(Rejection::Malformed("invalid backlogQuota: missing field `limitSize`".to_owned()));
    };
    Ok(BacklogQuota { bytes: bytes.try_into().unwrap_or(u64::MAX), then })
}

fn quota_json(quota: BacklogQuota) -> Value {
    let bytes = i64::try_from(quota.bytes).unwrap_or(-1);
    let policy = QUOTA_POLICIES.iter().find(|(policy, _)| *policy == quota.then).map(|(_, name)| name);
    json!({ "limit": bytes, "limitSize": bytes, "limitTime": -1, "policy": policy })
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
struct PublishRateJson {
    #[serde(rename = "publishThrottlingRateInMsg")]
    messages: i32,
    #[serde(rename = "publishThrottlingRateInByte")]
    bytes: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
struct DispatchRateJson {
    #[serde(rename = "dispatchThrottlingRateInMsg")]
    messages: i32,
    #[serde(rename = "dispatchThrottlingRateInByte")]
    bytes: i64,
    #[serde(rename = "ratePeriodInSecond")]
    seconds: u32,
    #[serde(rename = "relativeToPublishRate")]
    is_relative: bool,
}

/// Converts a limit for which 0 and negative values mean none.
fn rate_limit(limit: impl TryInto<u64>) -> u64 {
    limit.try_into().unwrap_or(0)
}

fn rate_json(limit: u64) -> i64 {
    if limit == 0 { -1 } else { limit.try_into().unwrap_or(i64::MAX) }
}

fn parse_dispatch_rate(
    DispatchRateJson { messages, bytes, seconds, is_relative }: DispatchRateJson,
) -> Result<DispatchRate, Rejection> {
    if is_relative {
        return Err(Rejection::NotEnforced("dispatch rates relative to the publish rate".to_owned()));
    }
    Ok(DispatchRate::new(rate_limit(messages), rate_limit(bytes))
        .per(Duration::from_secs(seconds.max(1).into())))
}

fn dispatch_rate_json(rate: DispatchRate) -> Value {
    json!({
        "dispatchThrottlingRateInMsg": rate_json(rate.messages),
        "dispatchThrottlingRateInByte": rate_json(rate.bytes),
        "relativeToPublishRate": false,
        "ratePeriodInSecond": whole(rate.period, 1),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let dispatch = |messages: i64, bytes: i64, seconds: i64| {
            json!({
                "dispatchThrottlingRateInMsg": messages,
                "dispatchThrottlingRateInByte": bytes,
                "relativeToPublishRate": false,
                "ratePeriodInSecond": seconds,
            })
        };
        let record = json!({
            "retention": { "retentionTimeInMinutes": 2, "retentionSizeInMB": 3 },
            "messageTTL": 4,
            "backlogQuota": { "limit": 5, "limitSize": 5, "limitTime": -1, "policy": "producer_exception" },
            "deduplication": true,
            "publishRate": { "publishThrottlingRateInMsg": 6, "publishThrottlingRateInByte": -1 },
            "dispatchRate": dispatch(7, 8, 1),
            "subscriptionDispatchRate": dispatch(-1, 9, 10),
        });
        let expected = TopicPolicies::new()
            .retention(Duration::from_secs(120), 3 << 20)
            .message_ttl(Duration::from_secs(4))
            .backlog_quota(5, BacklogQuotaPolicy::RefuseProducers)
            .deduplication(true)
            .publish_rate(6, 0)
            .dispatch_rate(DispatchRate::new(7, 8))
            .subscription_dispatch_rate(DispatchRate::new(0, 9).per(Duration::from_secs(10)));
        let mut policies = TopicPolicies::new();
        for policy in Policy::ALL {
            policy.set(&mut policies, &record[policy.field()]).unwrap();
            assert_eq!(policy.get(&expected).as_ref(), record.get(policy.field()));
        }
        assert_eq!(policies, expected);
    }

    #[test]
    fn unlimited_values_lift_the_limit() {
        let mut policies = TopicPolicies::new();
        for (policy, value) in [
            (Policy::Retention, json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 })),
            (Policy::MessageTtl, json!(0)),
            (
                Policy::BacklogQuota,
                json!({ "limit": -1, "limitSize": -1, "limitTime": -1, "policy": "consumer_backlog_eviction" }),
            ),
        ] {
            policy.set(&mut policies, &value).unwrap();
            assert_eq!(policy.get(&policies), Some(value));
        }
        let expected = TopicPolicies::new().retain_all().message_ttl(Duration::MAX);
        assert_eq!(policies, expected.backlog_quota(u64::MAX, BacklogQuotaPolicy::DropOldest));
        assert_eq!(check_quota_fits_retention(&policies), Ok(()));
    }
}
