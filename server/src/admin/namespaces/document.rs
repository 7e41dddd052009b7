//! Converts between a namespace's record and Pulsar's `Policies` object, which has all its settings.

use axum::http::StatusCode;
use folio_broker::{DispatchRate, TopicPolicies};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::admin::Failure;
use crate::admin::policies::{SIZE_QUOTA, keyed, not_enforced};
use crate::catalog::{Key, Record};
use crate::policies::{self, Policy, Rejection, check_quota_fits_retention};
use crate::replication;
use crate::schema::policy::{AUTO_UPDATE, DEPRECATED_STRATEGY, STRATEGY, UNDEFINED, VALIDATION_ENFORCED};
use crate::schema::{Strategy, validate_strategy};
use crate::security::{PERMISSIONS, Permissions, validate_role};
use crate::service::Service;

const DEPRECATED_STRATEGY_FIELD: &str = "schema_auto_update_compatibility_strategy";

/// How a field of the object holds its policy.
#[derive(Clone, Copy)]
enum Shape {
    Plain,
    ByQuotaType,
    ByCluster,
}

/// The fields that hold a [`Policy`]. `clusterDispatchRate` is the former name of the field after it.
const POLICY_FIELDS: [(&str, Policy, Shape); 8] = [
    ("retention_policies", Policy::Retention, Shape::Plain),
    ("message_ttl_in_seconds", Policy::MessageTtl, Shape::Plain),
    ("backlog_quota_map", Policy::BacklogQuota, Shape::ByQuotaType),
    ("deduplicationEnabled", Policy::Deduplication, Shape::Plain),
    ("publishMaxMessageRate", Policy::PublishRate, Shape::ByCluster),
    ("clusterDispatchRate", Policy::DispatchRate, Shape::ByCluster),
    ("topicDispatchRate", Policy::DispatchRate, Shape::ByCluster),
    ("subscriptionDispatchRate", Policy::SubscriptionDispatchRate, Shape::ByCluster),
];

impl Shape {
    /// Returns the only key that applies to this server, or `None` if the field is not a map.
    fn key(self, service: &Service) -> Option<&str> {
        match self {
            Self::Plain => None,
            Self::ByQuotaType => Some(SIZE_QUOTA),
            Self::ByCluster => Some(&service.settings.cluster),
        }
    }
}

/// Returns a single bundle, because one server has all topics.
pub(super) fn bundles() -> Value {
    json!({ "boundaries": ["0x00000000", "0xffffffff"], "numBundles": 1 })
}

pub(super) fn of_namespace(service: &Service, namespace: &str) -> Value {
    let key = Key::namespace(namespace);
    let record = service.catalog.record(&key).unwrap_or_default();
    let settings = &service.settings;
    let mut document = json!({
        "auth_policies": {
            "namespace_auth": record.get::<Permissions>(PERMISSIONS).unwrap_or_default(),
            "destination_auth": {},
            "subscription_auth_roles": {},
        },
        "replication_clusters": replication::clusters_of(service, namespace),
        "replicatorDispatchRate": keyed(&settings.cluster, replicator_rate(&record)),
        "schema_compatibility_strategy": record.get(STRATEGY).unwrap_or_else(|| json!(UNDEFINED)),
        "is_allow_auto_update_schema": record.get(AUTO_UPDATE).unwrap_or(settings.allows_schema_updates),
        "schema_validation_enforced": record.get(VALIDATION_ENFORCED).unwrap_or(false),
        "bundles": bundles(),
        // The features that Folio does not have are shown as disabled.
        "allowed_clusters": [],
        "clusterSubscribeRate": {},
        "latency_stats_sample_rate": {},
        "deleted": false,
        "encryption_required": false,
        "subscription_auth_mode": "None",
        "offload_threshold": -1,
        "offload_threshold_in_seconds": -1,
        "subscription_types_enabled": [],
        "properties": {},
        "migrated": false,
    });
    if let Some(strategy) = record.get(DEPRECATED_STRATEGY) {
        document[DEPRECATED_STRATEGY_FIELD] = strategy;
    }
    let policies = policies::stored(&service.catalog, &key);
    for (field, policy, shape) in POLICY_FIELDS {
        match (shape.key(service), policy.get(&policies)) {
            (Some(key), value) => document[field] = keyed(key, value),
            (None, Some(value)) => document[field] = value,
            (None, None) => {}
        }
    }
    document
}

fn replicator_rate(record: &Record) -> Option<Value> {
    let replication::DispatchRate { messages, bytes } = record.get(replication::RATE)?;
    Policy::DispatchRate.get(&TopicPolicies::new().dispatch_rate(DispatchRate::new(messages, bytes)))
}

/// Returns the record for a new namespace of `tenant`. Fails if a field asks for what is not enforced.
pub(super) fn to_record(
    service: &Service,
    tenant: &str,
    mut fields: Map<String, Value>,
) -> Result<Record, Failure> {
    let mut record = Record::default();
    let policies = take_policies(service, &mut fields)?;
    for policy in Policy::ALL {
        record.set(policy.field(), policy.get(&policies));
    }
    record.set(PERMISSIONS, take_permissions(service, &mut fields)?);
    if let Some(clusters) =
        take::<Vec<String>>(&mut fields, "replication_clusters")?.filter(|list| !list.is_empty())
    {
        replication::validate_clusters(service, tenant, &clusters)
            .map_err(|reason| Failure::new(StatusCode::FORBIDDEN, reason))?;
        record.set(replication::CLUSTERS, clusters);
    }
    record.set(replication::RATE, take_replicator_rate(service, &mut fields)?);
    take_schema_policies(&mut fields, &mut record)?;
    refuse_remaining(&fields)?;
    Ok(record)
}

/// Removes `field` and returns its value, or `None` if it is missing or `null`.
fn take<T: DeserializeOwned>(fields: &mut Map<String, Value>, field: &str) -> Result<Option<T>, Rejection> {
    serde_json::from_value(fields.remove(field).unwrap_or_default())
        .map_err(|error| Rejection::Malformed(format!("invalid {field}: {error}")))
}

/// Removes `field` and returns the policy in it, or `null` if it has none.
fn take_policy(
    service: &Service,
    fields: &mut Map<String, Value>,
    field: &str,
    shape: Shape,
) -> Result<Value, Failure> {
    let Some(key) = shape.key(service) else { return Ok(fields.remove(field).unwrap_or_default()) };
    let mut by_key: Map<_, _> = take(fields, field)?.unwrap_or_default();
    let value = by_key.remove(key).unwrap_or_default();
    by_key.keys().next().map_or(Ok(value), |other| Err(not_enforced(&format!("`{field}` for {other:?}"))))
}

fn take_policies(service: &Service, fields: &mut Map<String, Value>) -> Result<TopicPolicies, Failure> {
    let mut policies = TopicPolicies::new();
    for (field, policy, shape) in POLICY_FIELDS {
        let value = take_policy(service, fields, field, shape)?;
        if !value.is_null() {
            policy.set(&mut policies, &value)?;
        }
    }
    check_quota_fits_retention(&policies)?;
    Ok(policies)
}

fn take_replicator_rate(
    service: &Service,
    fields: &mut Map<String, Value>,
) -> Result<Option<replication::DispatchRate>, Failure> {
    let mut parsed = TopicPolicies::new();
    Policy::DispatchRate
        .set(&mut parsed, &take_policy(service, fields, "replicatorDispatchRate", Shape::ByCluster)?)?;
    if parsed.dispatch_rate.is_some_and(|rate| rate.period.as_secs() != 1) {
        return Err(not_enforced("a replicator's rate that is not per second"));
    }
    Ok(parsed
        .dispatch_rate
        .map(|rate| replication::DispatchRate { messages: rate.messages, bytes: rate.bytes }))
}

fn take_schema_policies(fields: &mut Map<String, Value>, record: &mut Record) -> Result<(), Rejection> {
    let is_set = |name: &String| !name.is_empty() && name != UNDEFINED;
    let malformed = |name, cause| Rejection::Malformed(format!("invalid schema strategy {name:?}: {cause}"));
    if let Some(name) = take(fields, "schema_compatibility_strategy")?.filter(is_set) {
        record.set(STRATEGY, &name);
        validate_strategy(&name).map_err(|cause| malformed(name, cause))?;
    }
    if let Some(name) = take(fields, DEPRECATED_STRATEGY_FIELD)?.filter(is_set) {
        record.set(DEPRECATED_STRATEGY, &name);
        Strategy::from_deprecated(&name).map_err(|cause| malformed(name, cause))?;
    }
    record.set(AUTO_UPDATE, take::<bool>(fields, "is_allow_auto_update_schema")?);
    record
        .set(VALIDATION_ENFORCED, take::<bool>(fields, "schema_validation_enforced")?.filter(|is_on| *is_on));
    Ok(())
}

fn take_permissions(
    service: &Service,
    fields: &mut Map<String, Value>,
) -> Result<Option<Permissions>, Failure> {
    let mut auth: Map<_, _> = take(fields, "auth_policies")?.unwrap_or_default();
    let mut permissions: Permissions = take(&mut auth, "namespace_auth")?.unwrap_or_default();
    refuse_remaining(&auth)?;
    permissions.retain(|_, actions| !actions.is_empty());
    for role in permissions.keys() {
        if !service.settings.security.is_authorizing {
            return Err(not_enforced("permissions while `authorizationEnabled` is false"));
        }
        validate_role(role).map_err(Rejection::Invalid)?;
        if role.starts_with('*') || role.ends_with('*') {
            return Err(not_enforced("wildcards in roles"));
        }
    }
    Ok((!permissions.is_empty()).then_some(permissions))
}

/// Fails unless each field is empty or has the default that the Java or Go client always sends.
fn refuse_remaining(fields: &Map<String, Value>) -> Result<(), Failure> {
    let is_default = |field: &str, value: &Value| match (field, value) {
        // Bundles only spread the topics over brokers.
        ("bundles", _) | (_, Value::Null | Value::Bool(false)) => true,
        ("subscription_auth_mode", Value::String(mode)) => ["", "None"].contains(&mode.as_str()),
        ("offload_threshold" | "offload_threshold_in_seconds" | "compaction_threshold", _) => {
            *value == -1 || *value == 0
        }
        (_, Value::Number(_)) => field.starts_with("max_") && *value == 0,
        (_, Value::String(text)) => text.is_empty(),
        (_, Value::Array(items)) => items.is_empty(),
        (_, Value::Object(entries)) => entries.is_empty(),
        (_, Value::Bool(true)) => false,
    };
    match fields.iter().find(|(field, value)| !is_default(field, value)) {
        Some((field, _)) => Err(not_enforced(&format!("the field {field:?} of a new namespace"))),
        None => Ok(()),
    }
}
