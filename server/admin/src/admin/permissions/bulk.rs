//! The routes that grant and revoke permissions on several topics of one namespace.

use std::collections::{BTreeMap, BTreeSet};

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use folio_service::catalog::{Key, Record};
use folio_service::names::TopicName;
use folio_service::security::{Action, PERMISSIONS, Permissions, Principal, Resource};
use serde::Deserialize;

use super::{check_grant, check_topic, partition_refused, set_field, warn_if_not_enforced};
use crate::admin::guard::ask_for_credentials;
use crate::admin::{Access, Admin, Failure, Routes, parse_body};

/// Each topic takes a commit, while all other changes of the cluster wait.
const MAX_TOPICS: usize = 200;

#[derive(Deserialize)]
struct Grant {
    topic: String,
    role: String,
    actions: BTreeSet<Action>,
}

#[derive(Deserialize)]
struct Revocation {
    topic: String,
    role: String,
}

/// The new actions of some roles on each topic. An empty set revokes a role.
type Changes = BTreeMap<TopicName, Permissions>;

pub(super) fn add_routes(routes: &mut Routes) {
    // Only the body names the tenant, so `apply` authorizes these requests.
    routes.at("/admin/v2/namespaces/grantPermissionsOnTopics").post(Access::Authenticated, grant);
    routes.at("/admin/v2/namespaces/revokePermissionsOnTopics").post(Access::Authenticated, revoke);
}

async fn grant(
    State(admin): State<Admin>,
    Extension(principal): Extension<Principal>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let grants: Vec<Grant> = parse_body(&body, "a list of objects with `topic`, `role` and `actions`")?;

    let mut changes = Changes::new();
    for Grant { topic, role, actions } in grants {
        let name = TopicName::parse(&topic)?;
        check_grant(&role, &actions, true)?;
        changes.entry(name).or_default().insert(role, actions);
    }
    apply(&admin, &principal, &changes).await
}

async fn revoke(
    State(admin): State<Admin>,
    Extension(principal): Extension<Principal>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let revocations: Vec<Revocation> = parse_body(&body, "a list of objects with `topic` and `role`")?;

    let mut changes = Changes::new();
    for Revocation { topic, role } in revocations {
        changes.entry(TopicName::parse(&topic)?).or_default().insert(role, BTreeSet::new());
    }
    apply(&admin, &principal, &changes).await
}

/// Returns the namespace of the topics. Fails unless they have exactly one.
fn namespace_of(changes: &Changes) -> Result<&str, Failure> {
    match changes.keys().next() {
        Some(first) if changes.keys().all(|name| name.namespace == first.namespace) => Ok(&first.namespace),
        _ => Err(Failure::new(StatusCode::BAD_REQUEST, "the list must name topics of exactly one namespace")),
    }
}

fn replace_roles(record: &mut Record, roles: &Permissions) {
    let mut permissions: Permissions = record.get(PERMISSIONS).unwrap_or_default();
    permissions.extend(roles.clone());
    set_field(record, PERMISSIONS, permissions);
}

/// Stores `changes` if `principal` administers the tenant of their topics.
async fn apply(admin: &Admin, principal: &Principal, changes: &Changes) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let namespace = namespace_of(changes)?;
    let scope = Resource::Scope(namespace.to_owned());
    if let Err(refusal) = service.security.authorize(&service.catalog, principal, Access::TenantAdmin, &scope)
    {
        tracing::info!(namespace, error = refusal.message, "request denied");
        return Err(ask_for_credentials(principal, refusal).into());
    }

    if changes.len() > MAX_TOPICS {
        let reason = format!("the list may name at most {MAX_TOPICS} topics; send several requests");
        return Err(Failure::new(StatusCode::BAD_REQUEST, reason));
    }

    // All topics are checked first, so that a mistake in the list changes none.
    let _changing = service.catalog.lock_changes().await?;
    service.check_namespace(namespace).await?;
    for name in changes.keys() {
        // Revoking on a partition would seem to succeed, while the role keeps the permissions of its topic.
        if name.parent().is_some() {
            return Err(partition_refused(name));
        }
        check_topic(admin, name).await?;
    }

    let records = changes.iter().map(|(name, roles)| {
        let key = Key::topic(name);
        let mut record = service.catalog.record(&key).unwrap_or_default();
        replace_roles(&mut record, roles);
        (key, record)
    });
    service.catalog.check_room(records, &Key::namespace(namespace))?;

    warn_if_not_enforced(service, &Key::namespace(namespace));
    for (name, roles) in changes {
        service.catalog.update(&Key::topic(name), |record| replace_roles(record, roles)).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
