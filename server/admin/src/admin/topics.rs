//! The routes that list, create, delete, unload, truncate and terminate topics.

mod compaction;
mod ledgers;
pub(super) mod lookup;
pub(super) mod properties;

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::Position;
use folio_service::catalog::Key;
use folio_service::catalog::lock::ChangeGuard;
use folio_service::names::{Prefix, TopicName};
use folio_service::refusal::Refusal;
use folio_service::service::exclusion::Scope;
use folio_service::service::steps::Step;
use serde_json::Value;

use super::messages::id_json;
use super::{
    Access, Admin, Failure, NAMESPACE, NamespacePath, Placement, Routes, TOPIC, TopicPath, namespaces,
};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Force {
    pub(super) force: bool,
}

#[derive(Clone, Copy, Default, PartialEq, serde::Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Mode {
    #[default]
    Persistent,
    NonPersistent,
    All,
}

impl Mode {
    fn includes(self, name: &TopicName) -> bool {
        self == Self::All || name.is_persistent == (self == Self::Persistent)
    }

    /// Returns the topic `local` of `namespace` in this domain.
    fn name(self, namespace: &str, local: &str) -> Result<TopicName, Failure> {
        let is_persistent = self == Self::Persistent;
        let name = TopicName { is_persistent, namespace: namespace.to_owned(), local: local.to_owned() };
        Ok(TopicName::parse(&name.to_string())?)
    }
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Filter {
    mode: Mode,
}

pub(super) fn add_routes(routes: &mut Routes) {
    // With a parameter for the domain, these paths would also match unknown routes of other resources.
    for (domain, mode) in [("persistent", Mode::Persistent), ("non-persistent", Mode::NonPersistent)] {
        let namespace = format!("/admin/v2/{domain}/{{tenant}}/{{namespace}}");
        routes.at(&namespace).get(Access::Lookup, move |admin, path| list(admin, path, mode));
        // This path takes precedence over the next one, so it also serves the topic named `partitioned`.
        let namesake = move |path: &NamespacePath| mode.name(&path.name()?, "partitioned");
        routes
            .at(&format!("{namespace}/partitioned"))
            .on(Placement::AnyBroker)
            .get(Access::Lookup, move |admin, path| list_partitioned(admin, path, mode))
            .on(Placement::Creator)
            .put(Access::NamespaceAdmin, async move |admin, Path(path), body| {
                create(admin, namesake(&path)?, body).await
            })
            .on(Placement::Owner)
            .delete(Access::NamespaceAdmin, async move |admin, Path(path), force| {
                delete(admin, namesake(&path)?, force).await
            });
        let topic =
            move |path: &TopicPath| path.name().and_then(|name| mode.name(&name.namespace, &name.local));
        routes
            .at(&format!("{namespace}/{{topic}}"))
            .on(Placement::Creator)
            .put(Access::NamespaceAdmin, async move |admin, Path(path), body| {
                create(admin, topic(&path)?, body).await
            })
            .on(Placement::Owner)
            .delete(Access::NamespaceAdmin, async move |admin, Path(path), force| {
                delete(admin, topic(&path)?, force).await
            });
    }
    routes.at(&format!("{NAMESPACE}/topics")).get(Access::Lookup, list_for_pattern);
    routes.at(&format!("{TOPIC}/unload")).put(Access::NamespaceAdmin, unload);
    routes.at(&format!("{TOPIC}/truncate")).delete(Access::NamespaceAdmin, truncate);
    routes.at(&format!("{TOPIC}/terminate")).post(Access::NamespaceAdmin, terminate);
    routes
        .at(&format!("{TOPIC}/terminate/partitions"))
        .on(Placement::AnyBroker)
        .post(Access::NamespaceAdmin, terminate_partitions);
    compaction::add_routes(routes);
    ledgers::add_routes(routes);
    lookup::add_routes(routes);
    properties::add_routes(routes);
}

/// Returns the number of partitions of `name`, which is 0 if it is not partitioned. Fails if it is missing.
pub(super) async fn existing(admin: &Admin, name: &TopicName) -> Result<u32, Failure> {
    admin.service.existing_partitions(name).await?.ok_or_else(|| Failure::not_found(name))
}

/// Converts `refusal`, with Pulsar's status for a policy's limit on topics or subscriptions.
pub(super) fn conflict_at_limit(refusal: Refusal) -> Failure {
    if refusal.is_limit() { Failure::new(StatusCode::CONFLICT, refusal.message) } else { refusal.into() }
}

/// Checks that `name` is an existing persistent topic, partitioned or not.
pub(super) async fn require_persistent(admin: &Admin, name: &TopicName) -> Result<(), Failure> {
    existing(admin, name).await?;
    if !name.is_persistent {
        let reason = format!("this request is only for persistent topics, not for {name}");
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, reason));
    }
    Ok(())
}

/// Checks that `name` is an existing persistent topic without partitions, or a partition.
pub(super) async fn require_single(admin: &Admin, name: &TopicName) -> Result<(), Failure> {
    if admin.service.topics.partitions(name) > 0 {
        let reason = format!("{name} is partitioned; name a partition, such as {}", name.partition(0));
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, reason));
    }
    require_persistent(admin, name).await
}

/// Returns the topics and partitions of `namespace`. Non-persistent ones are listed only while they are open.
async fn names(admin: &Admin, namespace: &str, mode: Mode) -> Result<Json<Vec<String>>, Failure> {
    let mut names = BTreeSet::new();
    if mode != Mode::NonPersistent {
        names.extend(admin.service.list_topics(namespace, false).await?);
    }
    if mode != Mode::Persistent {
        names.extend(admin.service.non_persistent_topics(&Prefix::of(namespace)).await?);
    }
    Ok(Json(names.iter().map(ToString::to_string).collect()))
}

async fn list(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    mode: Mode,
) -> Result<Json<Vec<String>>, Failure> {
    names(&admin, &namespaces::existing(&admin, &path).await?, mode).await
}

/// Lists a namespace even if it is missing, because a pattern subscription may precede its first use.
async fn list_for_pattern(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Query(filter): Query<Filter>,
) -> Result<Json<Vec<String>>, Failure> {
    names(&admin, &path.name()?, filter.mode).await
}

async fn list_partitioned(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    mode: Mode,
) -> Result<Json<Vec<String>>, Failure> {
    let namespace = namespaces::existing(&admin, &path).await?;
    let topics = admin.service.topics.partitioned_topics(&namespace).into_iter();
    Ok(Json(topics.filter(|(name, _)| mode.includes(name)).map(|(name, _)| name.to_string()).collect()))
}

async fn create(State(admin): State<Admin>, name: TopicName, body: Bytes) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let properties = properties::parse(&body)?;
    properties::refuse_shadow(&properties)?;
    let _creating = service.creations.begin(&name).await;

    // Without a record to change or a limit to check, the topic is created as a client would create it.
    let changes_record = !properties.is_empty() || service.catalog.record(&Key::topic(&name)).is_some();
    let needs_lock = changes_record || service.is_creation_limited(&name) || service.member.is_single();
    let _changing = if needs_lock { Some(service.catalog.lock_changes().await?) } else { None };

    if service.existing_partitions(&name).await?.is_some() {
        return Err(Failure::new(StatusCode::CONFLICT, format!("{name} already exists"))
            .with_phrase("This topic already exists"));
    }
    if let Some((parent, index)) = name.parent() {
        let reason = format!("{name} is the name of a partition, but {parent} has no partition {index}");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    service.check_new_topic(&name, 1).await.map_err(conflict_at_limit)?;
    if needs_lock {
        // First, because properties that are too large must not leave a topic.
        properties::store(&admin, &name, properties).await?;
    }
    // The topic may have moved while the request waited.
    service.on_owners::<()>(std::slice::from_ref(&name), Step::Create).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(
    State(admin): State<Admin>,
    name: TopicName,
    Query(Force { force }): Query<Force>,
) -> Result<StatusCode, Failure> {
    let _changing = admin.service.catalog.lock_changes().await?;
    // The record of a non-persistent topic outlives a restart, and schemas outlive an interrupted deletion.
    if admin.service.catalog.record(&Key::topic(&name)).is_none()
        && admin.service.existing_partitions(&name).await?.is_none()
        && !admin.service.has_own_schemas(&name).await?
    {
        return Err(Failure::not_found(&name));
    }
    if admin.service.topics.partitions(&name) > 0 {
        let reason =
            format!("{name} is partitioned; use `delete-partitioned-topic`, or DELETE its `/partitions`");
        return Err(Failure::new(StatusCode::CONFLICT, reason));
    }
    // The topic may have moved while the request waited for the lock.
    admin.service.while_blocked(Scope::topic(&name), admin.service.delete_topic(&name, force)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn unload(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<StatusCode, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    existing(&admin, &name).await?;
    if name.is_persistent {
        service.on_owners::<()>(&service.topics.parts(&name), Step::Unload).await?;
    } else {
        // Nothing of a non-persistent topic outlives its unloading.
        let _blocked = service.blocks.block(&name).await;
        service.on_owners::<()>(&service.topics.parts(&name), Step::Delete).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn truncate(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<StatusCode, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    if !name.is_persistent {
        return Err(Failure::new(
            StatusCode::PRECONDITION_FAILED,
            "a non-persistent topic cannot be truncated",
        ));
    }
    existing(&admin, &name).await?;
    service.on_owners::<()>(&service.topics.parts(&name), Step::Truncate).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn require_terminable(name: &TopicName) -> Result<(), Failure> {
    if !name.is_persistent {
        return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, "a non-persistent topic cannot be terminated"));
    }
    Ok(())
}

/// Terminates a topic or all its partitions, and returns the ID of the last entry of each.
async fn terminate_parts(
    admin: &Admin,
    name: &TopicName,
    mut changing: ChangeGuard,
) -> Result<Vec<Value>, Failure> {
    let parts = admin.service.topics.parts(name);
    // Termination waits for the messages in flight, for as long as the bucket is down.
    changing.release_cluster_lock();
    let last = admin.service.on_owners(&parts, Step::Terminate).await?;
    Ok(last.into_iter().map(|(ledger, entry)| id_json(Position { ledger, entry }, None, None)).collect())
}

async fn terminate(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    require_terminable(&name)?;
    let changing = admin.service.catalog.lock_changes().await?;
    require_single(&admin, &name).await?;
    Ok(Json(terminate_parts(&admin, &name, changing).await?.pop().unwrap_or_default()))
}

async fn terminate_partitions(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<BTreeMap<u32, Value>>, Failure> {
    let name = path.name()?;
    let changing = admin.service.catalog.lock_changes().await?;
    let partitions = existing(&admin, &name).await?;
    if partitions == 0 {
        let reason = format!("{name} is not partitioned; use `terminate`");
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, reason)
            .with_phrase("Termination of a non-partitioned topic is not allowed"));
    }
    require_terminable(&name)?;
    Ok(Json((0..).zip(terminate_parts(&admin, &name, changing).await?).collect()))
}
