//! Converts policies to and from Pulsar's JSON, which is also the form in which records store them.

use std::fmt::Display;
use std::time::Duration;

use folio_broker::{
    BacklogAgeQuota, BacklogQuota, BacklogQuotaPolicy, DispatchRate, PublishRate, TopicPolicies,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::strategy::{Strategy, UNDEFINED};
use crate::util::{lenient, unknown};

const MEGABYTE: u64 = 1 << 20;

const QUOTA_POLICIES: [(BacklogQuotaPolicy, &str); 3] = [
    (BacklogQuotaPolicy::HoldProducers, "producer_request_hold"),
    (BacklogQuotaPolicy::RefuseProducers, "producer_exception"),
    (BacklogQuotaPolicy::DropOldest, "consumer_backlog_eviction"),
];

/// The reason why a policy cannot be set. Pulsar has a different status code for each of the first two.
#[derive(Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Says what is wrong, without naming the policy.
    Malformed(String),
    Invalid(String),
    /// Names the feature that Folio does not have.
    NotEnforced(String),
}

/// A parsed value, or `None` if it selects the inherited one.
pub(super) type Parsed<T> = Result<Option<T>, Rejection>;

/// The JSON of values of type `T`.
pub(super) struct Form<T> {
    /// Parses a value other than `null`, and ignores unknown keys.
    parse: fn(&Value) -> Parsed<T>,
    pub(super) show: fn(&T) -> Value,
    /// The keys that a request may have, if a value is an object.
    keys: &'static [&'static str],
    stored: Option<Stored<T>>,
}

/// A stored form that differs from Pulsar's JSON.
struct Stored<T> {
    decode: fn(&Value) -> Result<T, Rejection>,
    encode: fn(&T) -> Value,
}

impl<T> Form<T> {
    pub(super) const fn new(parse: fn(&Value) -> Parsed<T>, show: fn(&T) -> Value) -> Self {
        Self { parse, show, keys: &[], stored: None }
    }

    pub(super) const fn object(self, keys: &'static [&'static str]) -> Self {
        Self { keys, ..self }
    }

    /// Parses the value in a request. An unknown key must look like a default, and not like a misnamed limit.
    pub(super) fn parse_request(&self, value: &Value) -> Parsed<T> {
        if let Some(fields) = value.as_object().filter(|_| !self.keys.is_empty()) {
            let is_default =
                |value: &Value| unknown::is_unset(value) || value.is_boolean() || *value == 0 || *value == -1;
            if let Some((key, _)) =
                fields.iter().find(|(key, value)| !self.keys.contains(&key.as_str()) && !is_default(value))
            {
                return Err(malformed(format!("unknown field `{key}`, expected {}", self.keys.join(", "))));
            }
            unknown::ignore("a policy", fields, self.keys).map_err(malformed)?;
        }
        if value.is_null() { Ok(None) } else { (self.parse)(value) }
    }

    /// Parses a stored value. Ignores unknown keys, which a later release may have added.
    pub(super) fn decode(&self, stored: &Value) -> Parsed<T> {
        self.stored.as_ref().map_or_else(|| (self.parse)(stored), |form| (form.decode)(stored).map(Some))
    }

    pub(super) fn encode(&self, value: &T) -> Value {
        self.stored.as_ref().map_or(self.show, |form| form.encode)(value)
    }
}

const QUOTA_KEYS: &[&str] = &["limit", "limitSize", "limitTime", "policy"];
const DISPATCH_RATE_KEYS: &[&str] = &[
    "dispatchThrottlingRateInMsg",
    "dispatchThrottlingRateInByte",
    "ratePeriodInSecond",
    "relativeToPublishRate",
];

/// The key that marks a stored rate as relative. Earlier releases ignore it, and enforce the rate as absolute.
/// They would take `relativeToPublishRate` for damage.
const RELATIVE: &str = "relative";

pub(super) const FLAG: Form<bool> = Form::new(
    |value| typed(value).map(Some).map_err(|_| malformed("it must be true or false")),
    |flag| json!(flag),
);
/// A count or size, for which 0 means no limit.
pub(super) const LIMIT: Form<u32> = Form::new(
    |value| {
        let limit = u32::try_from(typed::<i32>(value)?);
        limit.map(Some).map_err(|_| Rejection::Invalid("the limit must be 0 or more".to_owned()))
    },
    |limit| json!(limit),
);
/// A size, for which 0 means never.
pub(super) const THRESHOLD: Form<u64> = Form::new(
    |value| {
        let bytes = u64::try_from(typed::<i64>(value)?);
        bytes.map(Some).map_err(|_| Rejection::Invalid("the threshold must be 0 or more".to_owned()))
    },
    |bytes| json!(i64::try_from(*bytes).unwrap_or(i64::MAX)),
);
pub(super) const TTL: Form<Duration> =
    Form::new(|value| parse_ttl(typed(value)?).map(Some), |ttl| json!(whole(*ttl, 1).max(0)));
pub(super) const RETENTION: Form<(Duration, u64)> =
    Form::new(|value| parse_retention(typed(value)?).map(Some), |retention| retention_json(*retention))
        .object(&["retentionTimeInMinutes", "retentionSizeInMB"]);
pub(super) const QUOTA: Form<BacklogQuota> =
    Form::new(|value| parse_quota(typed(value)?).map(Some), |quota| quota_json(*quota)).object(QUOTA_KEYS);
pub(super) const AGE_QUOTA: Form<BacklogAgeQuota> =
    Form::new(|value| parse_age_quota(typed(value)?).map(Some), |quota| age_quota_json(*quota))
        .object(QUOTA_KEYS);
pub(super) const PUBLISH_RATE: Form<PublishRate> =
    Form::new(|value| Ok(Some(parse_publish_rate(typed(value)?))), |rate| publish_rate_json(*rate))
        .object(&["publishThrottlingRateInMsg", "publishThrottlingRateInByte"]);
pub(super) const DISPATCH_RATE: Form<DispatchRate> = Form {
    parse: |value| Ok(Some(parse_dispatch_rate(typed(value)?))),
    show: |rate| dispatch_rate_json(*rate),
    keys: DISPATCH_RATE_KEYS,
    stored: Some(Stored {
        decode: |stored| with_mark(parse_dispatch_rate(typed(stored)?), stored),
        encode: |rate| marked(dispatch_rate_json(rate.relative(false)), *rate),
    }),
};
pub(super) const REPLICATOR_RATE: Form<DispatchRate> = Form {
    parse: |value| parse_replicator_rate(typed(value)?).map(Some),
    show: |rate| dispatch_rate_json(*rate),
    keys: DISPATCH_RATE_KEYS,
    stored: Some(Stored {
        decode: |stored| {
            with_mark(DispatchRate::new(typed(&stored["messages"])?, typed(&stored["bytes"])?), stored)
        },
        encode: |rate| marked(json!({ "messages": rate.messages, "bytes": rate.bytes }), *rate),
    }),
};
pub(super) const STRATEGY: Form<Strategy> = Form::new(
    |value| (value != UNDEFINED).then(|| parse_strategy(value, Strategy::from_name)).transpose(),
    |strategy| json!(strategy.name()),
);
pub(super) const DEPRECATED_STRATEGY: Form<Strategy> = Form::new(
    |value| parse_strategy(value, Strategy::from_deprecated).map(Some),
    |strategy| json!(strategy.deprecated_name()),
);

pub(super) fn malformed(cause: impl Display) -> Rejection {
    Rejection::Malformed(cause.to_string())
}

pub(super) fn typed<J: DeserializeOwned>(value: &Value) -> Result<J, Rejection> {
    // Serde would take the elements for the fields of a struct.
    if value.is_array() {
        return Err(malformed("it must not be a list"));
    }
    lenient::from_value(value).map_err(malformed)
}

fn parse_strategy(
    value: &Value,
    from_name: fn(&str) -> Result<Strategy, String>,
) -> Result<Strategy, Rejection> {
    from_name(&typed::<String>(value)?).map_err(malformed)
}

/// Fails, as Pulsar does, unless the backlog quota is smaller than the retention size.
pub(super) fn check_quota_fits_retention(policies: &TopicPolicies) -> Result<(), Rejection> {
    match (policies.backlog_quota.map(|quota| quota.bytes), policies.retention) {
        (Some(quota), Some((_, retained @ 1..))) if quota != u64::MAX && quota >= retained => {
            Err(Rejection::Invalid(format!(
                "the backlog quota ({quota} bytes) must be less than the retention size ({retained} bytes)"
            )))
        }
        _ => Ok(()),
    }
}

/// Fails, as Pulsar does, unless the age that the backlog quota allows is less than the retention time.
pub(super) fn check_age_fits_retention(policies: &TopicPolicies) -> Result<(), Rejection> {
    match (policies.backlog_age_quota.map(|quota| quota.age()), policies.retention) {
        (Some(age), Some((retained, _)))
            if age != Duration::MAX && !retained.is_zero() && age >= retained =>
        {
            Err(Rejection::Invalid(format!(
                "the backlog quota ({} seconds) must be less than the retention time ({} seconds)",
                age.as_secs(),
                retained.as_secs()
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

#[derive(Clone, Copy, Deserialize)]
#[serde(expecting = "an object")]
struct RetentionJson {
    #[serde(rename = "retentionTimeInMinutes")]
    minutes: i32,
    #[serde(rename = "retentionSizeInMB")]
    megabytes: i64,
}

fn parse_retention(
    RetentionJson { minutes, megabytes }: RetentionJson,
) -> Result<(Duration, u64), Rejection> {
    if minutes < -1 || megabytes < -1 {
        return Err(malformed("the time and the size must be at least -1, which means no limit"));
    }
    if (minutes == 0) != (megabytes == 0) {
        return Err(malformed("set both limits to 0 to retain nothing, or one to -1 to ignore it"));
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
#[serde(rename_all = "camelCase", expecting = "an object")]
struct QuotaJson {
    /// The former name of `limit_size`. The Java client sends both.
    limit: Option<i64>,
    limit_size: Option<i64>,
    limit_time: Option<i64>,
    policy: String,
}

fn parse_quota(quota: QuotaJson) -> Result<BacklogQuota, Rejection> {
    let QuotaJson { limit, limit_size, limit_time, policy } = quota;
    let size = limit_size.or(limit);

    // As in Pulsar, a quota on the size may also carry a time. Without a size, nothing would be limited.
    if limit_time.is_some_and(|seconds| seconds > 0) {
        if size.is_none_or(|bytes| bytes <= 0) {
            return Err(malformed("a `limitTime` without a size needs the quota type `message_age`"));
        }
        tracing::warn!("`limitTime` has no effect in a backlog quota of the type `destination_storage`");
    }

    let then = parse_quota_policy(&policy)?;
    let Some(bytes) = size else {
        return Err(malformed("missing field `limitSize`"));
    };
    Ok(BacklogQuota { bytes: bytes.try_into().unwrap_or(u64::MAX), then })
}

fn quota_json(quota: BacklogQuota) -> Value {
    let bytes = i64::try_from(quota.bytes).unwrap_or(-1);
    json!({ "limit": bytes, "limitSize": bytes, "limitTime": -1, "policy": quota_policy_name(quota.then) })
}

fn parse_age_quota(quota: QuotaJson) -> Result<BacklogAgeQuota, Rejection> {
    let QuotaJson { limit, limit_size, limit_time, policy } = quota;
    let then = parse_quota_policy(&policy)?;
    let age = match limit_time.map(i32::try_from) {
        None => return Err(malformed("missing field `limitTime`")),
        Some(Err(_)) => return Err(malformed("`limitTime` must be a 32-bit number of seconds")),
        // As in Pulsar, 0 does not limit the age either.
        Some(Ok(..=0)) => Duration::MAX,
        Some(Ok(seconds)) => Duration::from_secs(seconds.unsigned_abs().into()),
    };

    if limit_size.or(limit).is_some_and(|bytes| bytes > 0) {
        if age == Duration::MAX {
            return Err(malformed("a `limitSize` without a time needs the quota type `destination_storage`"));
        }
        tracing::warn!("`limitSize` has no effect in a backlog quota of the type `message_age`");
    }
    Ok(BacklogAgeQuota::new(age, then))
}

fn age_quota_json(quota: BacklogAgeQuota) -> Value {
    json!({ "limit": -1, "limitSize": -1, "limitTime": whole(quota.age(), 1), "policy": quota_policy_name(quota.then) })
}

fn parse_quota_policy(text: &str) -> Result<BacklogQuotaPolicy, Rejection> {
    let Some(&(policy, _)) = QUOTA_POLICIES.iter().find(|(_, name)| *name == text) else {
        let names = QUOTA_POLICIES.map(|(_, name)| name).join(", ");
        return Err(malformed(format!("`policy` must be one of {names}")));
    };
    Ok(policy)
}

fn quota_policy_name(policy: BacklogQuotaPolicy) -> Option<&'static str> {
    QUOTA_POLICIES.iter().find(|(known, _)| *known == policy).map(|(_, name)| *name)
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default, expecting = "an object")]
struct PublishRateJson {
    #[serde(rename = "publishThrottlingRateInMsg")]
    messages: i32,
    #[serde(rename = "publishThrottlingRateInByte")]
    bytes: i64,
}

fn parse_publish_rate(PublishRateJson { messages, bytes }: PublishRateJson) -> PublishRate {
    PublishRate { messages: rate_limit(messages), bytes: rate_limit(bytes) }
}

fn publish_rate_json(PublishRate { messages, bytes }: PublishRate) -> Value {
    json!({ "publishThrottlingRateInMsg": rate_json(messages), "publishThrottlingRateInByte": rate_json(bytes) })
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(
    default,
    expecting = "an object",
    bound = "M: DeserializeOwned + Default, S: DeserializeOwned + Default"
)]
struct DispatchRateJson<M = i32, S = u32> {
    #[serde(rename = "dispatchThrottlingRateInMsg")]
    messages: M,
    #[serde(rename = "dispatchThrottlingRateInByte")]
    bytes: i64,
    #[serde(rename = "ratePeriodInSecond")]
    seconds: S,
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
) -> DispatchRate {
    let period = Duration::from_secs(seconds.max(1).into());
    DispatchRate::new(rate_limit(messages), rate_limit(bytes)).per(period).relative(is_relative)
}

/// Returns `stored` with the mark of a relative rate, if `rate` is one.
fn marked(mut stored: Value, rate: DispatchRate) -> Value {
    if rate.is_relative {
        stored[RELATIVE] = true.into();
    }
    stored
}

/// Returns `rate` as a relative one if `stored` has the mark.
fn with_mark(rate: DispatchRate, stored: &Value) -> Result<DispatchRate, Rejection> {
    Ok(rate.relative(stored.get(RELATIVE).map_or(Ok(rate.is_relative), typed)?))
}

fn dispatch_rate_json(rate: DispatchRate) -> Value {
    json!({
        "dispatchThrottlingRateInMsg": rate_json(rate.messages),
        "dispatchThrottlingRateInByte": rate_json(rate.bytes),
        "relativeToPublishRate": rate.is_relative,
        "ratePeriodInSecond": whole(rate.period, 1),
    })
}

fn parse_replicator_rate(rate: DispatchRateJson<i64, i64>) -> Result<DispatchRate, Rejection> {
    if rate.seconds > 1 {
        return Err(Rejection::Invalid("a replicator's rate must be per second".to_owned()));
    }
    Ok(DispatchRate::new(rate_limit(rate.messages), rate_limit(rate.bytes)).relative(rate.is_relative))
}
