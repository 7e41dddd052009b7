//! Checks the types of a stored record's fields, so that a damaged field is never taken for an unset one.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::catalog::{Key, Kind};
use crate::policy;
use crate::policy::table::DEDUPLICATION;
use crate::replication::{ALLOWED_CLUSTERS, CLUSTER_DATA, CLUSTERS, Cluster};
use crate::security::{ADMIN_ROLES, PERMISSIONS, Permissions, SUBSCRIPTION_ROLES, SubscriptionRoles};
use crate::topics::partitions::PARTITIONS;

fn is<T: DeserializeOwned>(value: &Value) -> bool {
    T::deserialize(value).is_ok()
}

/// Accepts unknown fields, which a later release may have added, and the broker's policies, which are
/// [lifted](policy::for_broker) if they cannot be decoded. Deduplication is checked, because neither value is safe.
pub fn is_valid(key: &Key, field: &str, value: &Value) -> bool {
    match (key.kind(), field) {
        (Kind::Cluster, CLUSTER_DATA) => is::<Cluster>(value),
        (Kind::Tenant, ADMIN_ROLES | ALLOWED_CLUSTERS) | (Kind::Namespace | Kind::Topic, CLUSTERS) => {
            is::<Vec<String>>(value)
        }
        (Kind::Namespace | Kind::Topic, PERMISSIONS) => is::<Permissions>(value),
        (Kind::Namespace, SUBSCRIPTION_ROLES) => is::<SubscriptionRoles>(value),
        (Kind::Topic, PARTITIONS) => is::<std::num::NonZeroU32>(value),
        (Kind::Namespace | Kind::Topic, "properties") => is::<BTreeMap<String, String>>(value),
        (Kind::Namespace | Kind::Topic, _) => policy::find(field).is_none_or(|policy| {
            let can_be_lifted = policy.is_for_broker() && field != DEDUPLICATION.name();
            can_be_lifted || !policy.is_damaged(value)
        }),
        (Kind::Server, _) => match (key.name(), field) {
            ("configuration", _) => value.is_string(),
            ("deleted", _) => value.is_boolean(),
            ("schemas", "since") => value.is_u64(),
            _ => true,
        },
        _ => true,
    }
}
