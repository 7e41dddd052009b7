//! Converts between a namespace's record and Pulsar's `Policies` object, which has all its settings.

use axum::http::StatusCode;
use folio_broker::TopicPolicies;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::admin::Failure;
use crate::admin::policies::{SIZE_QUOTA, keyed, not_enforced};
use crate::catalog::{Key, Record};
use crate::policies::{self, Policy, Rejection, check_quota_fits_retention};
use crate::replication;
use crate::security::{PERMISSIONS, Permissions, validate_role};
use crate::service::Service;

/// The fields of the record that hold the schema policies.
const SCHEMA_STRATEGY: &str = "schemaCompatibilityStrategy";
const ALLOWS_SCHEMA_UPDATES: &str = "isAllowAutoUpdateSchema";
const REQUIRES_SCHEMAS: &str = "schemaValidationEnforced";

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
        "replicatorDispatchRate": keyed(&settings.cluster, record.get(replication::RATE)),
        "schema_compatibility_strategy": record.get(SCHEMA_STRATEGY).unwrap_or_else(|| json!("UNDEFINED")),
        "is_allow_auto_update_schema": record.get(ALLOWS_SCHEMA_UPDATES).unwrap_or(settings.allows_schema_updates),
        "schema_validation_enforced": record.get(REQUIRES_SCHEMAS).unwrap_or(false),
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
    let strategy = take::<String>(&mut fields, "schema_compatibility_strategy")?;
    if let Some(strategy) = strategy.filter(|name| !["", "UNDEFINED"].contains(&name.as_str())) {
        // SKELETON: validate
        record.set(SCHEMA_STRATEGY, strategy);
    }
    record.set(ALLOWS_SCHEMA_UPDATES, take::<bool>(&mut fields, "is_allow_auto_update_schema")?);
    record.set(
        REQUIRES_SCHEMAS,
        take::<bool>(&mut fields, "schema_validation_enforced")?.filter(|is_set| *is_set),
    );
    refuse_remaining(&fields)?;
    Ok(record)
}

/// Removes `field` and returns its value, or `None` if it is missing or `null`.
fn take<T: DeserializeOwned>(fields: &mut Map<String, Value>, field: &str) -> Result<Option<T>, Rejection> {
    serde_json::from_value(fields.remove(field).unwrap_or_default())
        .map_err(|error| Rejection::Malformed(format!("invalid {field}: {error}")))
}

fn take_policies(service: &Service, fields: &mut Map<String, Value>) -> Result<TopicPolicies, Failure> {
    let mut policies = TopicPolicies::new();
    for (field, policy, shape) in POLICY_FIELDS {
        let value = if let Some(key) = shape.key(service) {
            let mut by_key: Map<_, _> = take(fields, field)?.unwrap_or_default();
            let value = take(&mut by_key, key)?;
            if let Some(other) = by_key.keys().next() {
                return Err(not_enforced(&format!("`{field}` for {other:?}")));
            }
            value
        } else {
            take(fields, field)?
        };
        if let Some(value) = value {
            policy.set(&mut policies, &value)?;
        }
    }
    check_quota_fits_retention(&policies)?;
    Ok(policies)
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
        ("schema_auto_update_compatibility_strategy", _) => *value == "" || *value == "Full",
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
