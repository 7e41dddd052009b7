//! The routes that list, create, read and delete namespaces, and act on all their topics.

mod document;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::ledger::ask;
use folio_broker::{ErrorKind, SubscribeError, SubscriptionInfo, Topic};
use serde_json::Value;

use super::{Access, Admin, Failure, NAMESPACE, NamespacePath, Routes, parse_body, tenants};
use crate::catalog::Key;
use crate::policies::CREATED;

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct DeleteFlags {
    /// Whether to delete the contents too.
    pub(super) force: bool,
}

#[derive(serde::Deserialize)]
struct SubscriptionPath {
    /// Absent from the route that clears the backlog of all subscriptions.
    subscription: Option<String>,
    #[serde(flatten)]
    namespace: NamespacePath,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/namespaces/{tenant}").get(Access::TenantAdmin, list);
    routes
        .at(NAMESPACE)
        .get(Access::NamespaceAdmin, get)
        .put(Access::TenantAdmin, create)
        .delete(Access::TenantAdmin, delete);
    routes.at(&format!("{NAMESPACE}/bundles")).get(Access::NamespaceAdmin, bundles);
    routes.at(&format!("{NAMESPACE}/unload")).put(Access::NamespaceAdmin, unload);
    routes.at(&format!("{NAMESPACE}/clearBacklog")).post(Access::NamespaceAdmin, clear_backlog);
    routes
        .at(&format!("{NAMESPACE}/clearBacklog/{{subscription}}"))
        .post(Access::NamespaceAdmin, clear_backlog);
    routes.at(&format!("{NAMESPACE}/unsubscribe/{{subscription}}")).post(Access::NamespaceAdmin, unsubscribe);
}

/// Returns `tenant/namespace`, or fails with status 404 if the namespace does not exist.
pub(super) async fn existing(admin: &Admin, path: &NamespacePath) -> Result<String, Failure> {
    let name = path.name()?;
    if admin.service.namespace_exists(&name).await? {
        return Ok(name);
    }
    Err(Failure::new(StatusCode::NOT_FOUND, format!("the namespace {name} does not exist")))
}

async fn list(State(admin): State<Admin>, Path(tenant): Path<String>) -> Result<Json<Vec<String>>, Failure> {
    tenants::check_exists(&admin, &tenant).await?;
    Ok(Json(admin.service.namespaces_of(&tenant).await?))
}

async fn get(State(admin): State<Admin>, Path(path): Path<NamespacePath>) -> Result<Json<Value>, Failure> {
    Ok(Json(document::of_namespace(&admin.service, &existing(&admin, &path).await?)))
}

async fn bundles(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
) -> Result<Json<Value>, Failure> {
    existing(&admin, &path).await?;
    Ok(Json(document::bundles()))
}

async fn create(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    let fields: Option<_> = if body.is_empty() { None } else { parse_body(&body, "an object of policies")? };
    let _changing = admin.changing.lock().await;
    tenants::check_exists(&admin, &path.tenant).await?;
    if service.namespace_exists(&name).await? {
        return Err(Failure::new(StatusCode::CONFLICT, format!("the namespace {name} already exists")));
    }
    let mut record = document::to_record(service, &path.tenant, fields.unwrap_or_default())?;
    record.set(CREATED, true);
    service.catalog.update(&service.broker, &Key::namespace(&name), |stored| *stored = record).await?;
    // A client may have created a topic in the meantime.
    service.refresh_policies(|topic| topic.namespace == name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Query(flags): Query<DeleteFlags>,
) -> Result<StatusCode, Failure> {
    let _changing = admin.changing.lock().await;
    let name = existing(&admin, &path).await?;
    let _blocked = admin.service.block_namespace(&name).await;
    if !flags.force
        && let Some(topic) = admin.service.topics(&name).await?.first()
    {
        let reason = format!("the namespace still has the topic {topic}; delete it, or pass `force=true`");
        return Err(Failure::new(StatusCode::CONFLICT, reason));
    }
    admin.service.delete_namespace(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn unload(State(admin): State<Admin>, Path(path): Path<NamespacePath>) -> Result<StatusCode, Failure> {
    for name in admin.service.topics(&existing(&admin, &path).await?).await? {
        admin.service.broker_of(&name)?.unload_topic(&name.stored()).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the durable subscriptions that `path` selects, each with its topic.
async fn subscriptions(
    admin: &Admin,
    path: &SubscriptionPath,
) -> Result<Vec<(Topic, SubscriptionInfo)>, Failure> {
    let mut selected = Vec::new();
    for name in admin.service.topics(&existing(admin, &path.namespace).await?).await? {
        if name.is_persistent
            && let Some(topic) = admin.service.stored(&name).await?
        {
            let is_selected =
                |info: &SubscriptionInfo| path.subscription.as_ref().is_none_or(|name| *name == info.name);
            selected.extend(
                topic.subscriptions().into_iter().filter(is_selected).map(|info| (topic.clone(), info)),
            );
        }
    }
    Ok(selected)
}

async fn clear_backlog(
    State(admin): State<Admin>,
    Path(path): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    for (topic, info) in subscriptions(&admin, &path).await? {
        if let Some(subscription) = admin.service.subscription(&topic, &info.name).await? {
            subscription.skip(u64::MAX).map_err(SubscribeError::Cursor)?;
            ask(|done| subscription.flush(done)).await.map_err(SubscribeError::Cursor)?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn unsubscribe(
    State(admin): State<Admin>,
    Path(path): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    let selected = subscriptions(&admin, &path).await?;
    // Check all topics first, so that a refused request deletes nothing.
    for (topic, info) in &selected {
        if info.statistics.as_ref().is_some_and(|statistics| !statistics.consumers.is_empty()) {
            let reason = format!("the subscription {:?} of {} has consumers", info.name, topic.name());
            return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
        }
    }
    for (topic, info) in selected {
        match admin.service.broker.unsubscribe(topic.name(), &info.name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(StatusCode::NO_CONTENT)
}
