//! The routes that list, create, read and delete namespaces, and act on all their topics.

mod document;
mod properties;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_service::catalog::Key;
use folio_service::names::{Prefix, TopicName};
use folio_service::service::steps::{Destination, Selection, Step};
use folio_service::service::tenancy::CREATED;
use serde_json::{Map, Value};

use super::permissions::Initial;
use super::topics::properties::{PROPERTIES, parse as parse_properties};
use super::{Access, Admin, Failure, NAMESPACE, NamespacePath, Routes, parse_body, tenants};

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
    properties::add_routes(routes);
}

/// Returns `tenant/namespace`, or fails with status 404 if the namespace does not exist.
pub(super) async fn existing(admin: &Admin, path: &NamespacePath) -> Result<String, Failure> {
    let name = path.name()?;
    if admin.service.namespace_exists(&name).await? {
        return Ok(name);
    }
    Err(Failure::new(StatusCode::NOT_FOUND, format!("the namespace {name} does not exist"))
        .with_phrase("Namespace does not exist"))
}

async fn list(State(admin): State<Admin>, Path(tenant): Path<String>) -> Result<Json<Vec<String>>, Failure> {
    tenants::check_exists(&admin, &tenant).await?;
    Ok(Json(admin.service.namespaces_of(&tenant).await?))
}

async fn get(State(admin): State<Admin>, Path(path): Path<NamespacePath>) -> Result<Json<Value>, Failure> {
    let name = existing(&admin, &path).await?;
    let mut document = document::of_namespace(&admin.service, &name);
    if let Some(properties) = admin.service.catalog.get(&Key::namespace(&name), PROPERTIES) {
        document[PROPERTIES] = properties;
    }
    Ok(Json(document))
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
    let mut fields: Map<_, _> = fields.unwrap_or_default();
    let properties = fields.remove(PROPERTIES).unwrap_or_default().to_string();
    let properties = properties::to_field(parse_properties(properties.as_bytes())?)?;
    let _changing = admin.service.catalog.lock_changes().await?;
    tenants::check_exists(&admin, &path.tenant).await?;
    if service.namespace_exists(&name).await? {
        return Err(Failure::new(StatusCode::CONFLICT, format!("the namespace {name} already exists"))
            .with_phrase("Namespace already exists"));
    }
    let permissions = Initial::parse(&name, fields.remove("auth_policies"))?;
    let mut record = document::to_record(service, &path.tenant, fields)?;
    record.set(PROPERTIES, properties);
    record.set(CREATED, true);
    permissions.store(service, &Key::namespace(&name), record).await?;
    // A client may have created a topic in the meantime.
    service.topics.refresh_policies(&Prefix::of(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Query(flags): Query<DeleteFlags>,
) -> Result<StatusCode, Failure> {
    let mut changing = admin.service.catalog.lock_changes().await?;
    let name = existing(&admin, &path).await?;
    if let Some(topic) = admin.service.delete_namespace(&name, flags.force, &mut changing).await? {
        let reason = format!("the namespace still has the topic {topic}; delete it, or pass `force=true`");
        return Err(
            Failure::new(StatusCode::CONFLICT, reason).with_phrase("Cannot delete non empty namespace")
        );
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn unload(State(admin): State<Admin>, Path(path): Path<NamespacePath>) -> Result<StatusCode, Failure> {
    let topics = Vec::from_iter(admin.service.all_topics(&existing(&admin, &path).await?).await?);
    admin.service.on_owners::<()>(&topics, Step::Unload).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn persistent_topics(admin: &Admin, path: &NamespacePath) -> Result<Vec<TopicName>, Failure> {
    Ok(Vec::from_iter(admin.service.list_topics(&existing(admin, path).await?, false).await?))
}

async fn clear_backlog(
    State(admin): State<Admin>,
    Path(path): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    let topics = persistent_topics(&admin, &path.namespace).await?;
    let selection = Selection { name: path.subscription, is_only_durable: true };
    admin.service.on_owners::<bool>(&topics, Step::Move(selection, Destination::End)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn unsubscribe(
    State(admin): State<Admin>,
    Path(path): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    let (subscription, mut selected) = (path.subscription.unwrap_or_default(), Vec::new());
    // Check all topics first, so that a refused request deletes nothing.
    for (name, state) in admin.service.inspect(&persistent_topics(&admin, &path.namespace).await?).await? {
        match state.listed().get(&subscription) {
            Some(true) => {
                let reason = format!("the subscription {subscription:?} of {} has consumers", name.stored());
                return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason)
                    .with_phrase("Subscription has active connected consumers"));
            }
            Some(false) => selected.push(name),
            None => {}
        }
    }
    admin.service.on_owners::<()>(&selected, Step::Unsubscribe { subscription, force: false }).await?;
    Ok(StatusCode::NO_CONTENT)
}
