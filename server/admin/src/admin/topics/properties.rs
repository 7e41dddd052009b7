//! The routes for a topic's properties, which are labels that do not affect the topic.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_service::catalog::Key;
use folio_service::names::{SHADOW_SOURCE, TopicName};

use super::existing;
use crate::admin::{Access, Admin, Failure, Placement, Routes, TOPIC, TopicPath, parse_body};

/// The field of a topic's record that holds its properties.
pub(in crate::admin) const PROPERTIES: &str = "properties";

pub(in crate::admin) type Properties = BTreeMap<String, String>;

#[derive(serde::Deserialize)]
struct Removal {
    key: String,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/properties"))
        .on(Placement::AnyBroker)
        .get(Access::Lookup, get)
        .put(Access::NamespaceAdmin, update)
        .delete(Access::NamespaceAdmin, remove);
}

/// Parses a body that is empty, `null` or an object of strings.
pub(in crate::admin) fn parse(body: &[u8]) -> Result<Properties, Failure> {
    if body.trim_ascii().is_empty() {
        return Ok(Properties::new());
    }
    Ok(parse_body::<Option<_>>(body, "an object of strings")?.unwrap_or_default())
}

/// Fails if `properties` ask for a shadow topic, which would accept writes and deliver nothing from its source.
pub(in crate::admin) fn refuse_shadow(properties: &Properties) -> Result<(), Failure> {
    if properties.contains_key(SHADOW_SOURCE) {
        let reason =
            format!("Folio does not support the property `{SHADOW_SOURCE}`; subscribe to the source topic");
        return Err(
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, reason).with_phrase("Shadow topics are disabled")
        );
    }
    Ok(())
}

pub(in crate::admin) fn of(admin: &Admin, name: &TopicName) -> Properties {
    admin.service.catalog.get(&Key::topic(name), PROPERTIES).unwrap_or_default()
}

pub(super) async fn store(admin: &Admin, name: &TopicName, properties: Properties) -> Result<(), Failure> {
    // An empty field is kept only where it differs from a missing one: see `get`.
    let is_partitioned = admin.service.topics.partitions(name) > 0;
    let properties = Some(properties).filter(|properties| is_partitioned || !properties.is_empty());
    Ok(admin.service.catalog.set(&Key::topic(name), PROPERTIES, properties).await?)
}

async fn change(
    admin: &Admin,
    path: &TopicPath,
    change: impl FnOnce(&mut Properties),
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let _changing = admin.service.catalog.lock_changes().await?;
    existing(admin, &name).await?;
    if admin.service.topics.is_partition(&name) {
        let reason = format!("{name} is a partition; set the properties of its partitioned topic");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let mut properties = of(admin, &name);
    let stored_source = properties.get(SHADOW_SOURCE).cloned();
    change(&mut properties);

    // Release 0.1.0 stored the property as a label, which must not block changes of the other properties.
    if properties.get(SHADOW_SOURCE) != stored_source.as_ref() {
        refuse_shadow(&properties)?;
    }
    store(admin, &name, properties).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the properties. As in Pulsar, they are `null` for a partitioned topic that has never had any.
async fn get(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<Option<Properties>>, Failure> {
    let name = path.name()?;
    if existing(&admin, &name).await? > 0 {
        return Ok(Json(admin.service.catalog.get(&Key::topic(&name), PROPERTIES)));
    }
    Ok(Json(Some(of(&admin, &name))))
}

async fn update(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let added = parse(&body)?;
    change(&admin, &path, |properties| properties.extend(added)).await
}

async fn remove(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(removal): Query<Removal>,
) -> Result<StatusCode, Failure> {
    change(&admin, &path, |properties| drop(properties.remove(&removal.key))).await
}
