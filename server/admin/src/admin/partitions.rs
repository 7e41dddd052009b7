//! The routes that create, read, grow and delete partitioned topics.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use folio_service::catalog::{Key, Record};
use folio_service::names::{MAX_PARTITIONS, PARTITION_INFIX, TopicName};
use folio_service::service::exclusion::Scope;
use folio_service::service::partitions;
use folio_service::service::steps::Step;
use folio_service::topics::partitions::PARTITIONS;
use serde_json::{Value, json};

use super::topics::properties::{self, PROPERTIES, Properties};
use super::topics::{Force, conflict_at_limit, existing};
use super::{Access, Admin, Failure, Placement, Routes, TOPIC, TopicPath, parse_body};

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Flags {
    check_allow_auto_creation: bool,
}

/// The body of a request that creates a topic with properties.
#[derive(serde::Deserialize)]
struct Metadata {
    partitions: i64,
    properties: Option<Properties>,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/partitions"))
        .on(Placement::AnyBroker)
        .get(Access::Lookup, get)
        .put(Access::NamespaceAdmin, create)
        .post(Access::NamespaceAdmin, grow)
        .delete(Access::NamespaceAdmin, delete);
    routes
        .at(&format!("{TOPIC}/createMissedPartitions"))
        .on(Placement::AnyBroker)
        .post(Access::NamespaceAdmin, create_missed);
}

/// Checks that `name` can have `count` partitions.
fn validate(name: &TopicName, count: i64) -> Result<u32, Failure> {
    let Some(count) = u32::try_from(count).ok().filter(|count| (1..=MAX_PARTITIONS).contains(count)) else {
        let reason = format!("the number of partitions must be between 1 and {MAX_PARTITIONS}");
        let bound = if count < 1 {
            "more than 0".to_owned()
        } else {
            format!("less than or equal to {MAX_PARTITIONS}")
        };
        return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, reason)
            .with_phrase(format_args!("Number of partitions should be {bound}")));
    };
    partitions::validate(name, count)?;
    Ok(count)
}

fn not_partitioned(name: &TopicName) -> Failure {
    Failure::new(StatusCode::CONFLICT, format!("{name} is not a partitioned topic"))
        .with_phrase(format_args!("Topic {name} is not the partitioned topic"))
}

async fn get(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
    headers: HeaderMap,
) -> Result<Json<Value>, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    if service.is_coordinator(&name.to_string()) && name.parent().is_none() {
        return Ok(Json(json!({ "partitions": 1, "deleted": false })));
    }
    // Clients with an HTTP service URL create partitioned topics with this request, but web pages must not.
    let is_browser =
        headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    let partitions =
        if !flags.check_allow_auto_creation || is_browser && service.is_partitioned_on_first_use(&name) {
            existing(&admin, &name).await?
        } else {
            service.partitions_on_first_use(&name).await.map_err(conflict_at_limit)?
        };
    let (mut metadata, properties) =
        (json!({ "partitions": partitions, "deleted": false }), properties::of(&admin, &name));
    if partitions > 0 && !properties.is_empty() {
        metadata["properties"] = json!(properties);
    }
    Ok(Json(metadata))
}

async fn create(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let (count, properties) = if body.trim_ascii_start().starts_with(b"{") {
        let metadata: Metadata = parse_body(&body, "a number, or an object with `partitions`")?;
        (metadata.partitions, metadata.properties.filter(|properties| !properties.is_empty()))
    } else {
        (parse_body(&body, "a number")?, None)
    };
    if let Some(properties) = &properties {
        properties::refuse_shadow(properties)?;
    }

    let (service, partitions) = (&admin.service, validate(&name, count)?);
    service
        .check_partition_limit(partitions.into())
        .map_err(|reason| Failure::new(StatusCode::NOT_ACCEPTABLE, reason))?;
    // As in Pulsar, this route is stricter than the creation on first use.
    if name.local.contains(PARTITION_INFIX) {
        let reason = format!("the name of a partitioned topic must not contain `{PARTITION_INFIX}`");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason)
            .with_phrase("Partitioned Topic Name should not contain '-partition-'"));
    }

    let _changing = admin.service.catalog.lock_changes().await?;
    let creation = async {
        if service.existing_partitions(&name).await?.is_some() {
            return Err(Failure::new(StatusCode::CONFLICT, format!("{name} already exists"))
                .with_phrase("This topic already exists"));
        }
        if let Some(conflict) = service.partition_conflict(&name, partitions).await? {
            return Err(Failure::new(StatusCode::CONFLICT, conflict));
        }
        service.check_new_topic(&name, partitions).await?;
        let fill = |record: &mut Record| {
            record.set(PARTITIONS, partitions);
            record.set(PROPERTIES, properties);
        };
        service.catalog.update(&Key::topic(&name), fill).await?;
        service.topic_created(&name);
        Ok(StatusCode::NO_CONTENT)
    };
    service.while_blocked(Scope::topic(&name), creation).await
}

async fn grow(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (name, count) = (path.name()?, parse_body::<i64>(&body, "a number")?);
    partitions::validate_name(&name)?;

    let _changing = admin.service.catalog.lock_changes().await?;
    let current = admin.service.topics.partitions(&name);
    if current == 0 {
        return Err(not_partitioned(&name));
    }
    if count < current.into() {
        let reason = format!("{name} has {current} partitions, and their number cannot decrease");
        return Err(Failure::new(StatusCode::UNPROCESSABLE_ENTITY, reason).with_phrase(format_args!(
            "Desired partitions {count} can't be less than the current partitions"
        )));
    }
    let partitions = validate(&name, count)?;
    admin.service.check_partition_limit(partitions.into()).map_err(|cause| {
        let reason = format!(
            "Desired partitions {count} can't be greater than the maximum partitions per topic: {cause}"
        );
        Failure::new(StatusCode::UNPROCESSABLE_ENTITY, reason)
    })?;
    admin.service.add_partitions(&name, partitions).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Stores the partitions that have not been used yet, or have been deleted.
async fn create_missed(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    if admin.service.topics.partitions(&name) == 0 {
        return Err(Failure::new(StatusCode::NOT_FOUND, format!("no partitioned topic is named {name}")));
    }
    if name.is_persistent {
        admin.service.for_each_part::<()>(&name, Step::Open).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(Force { force }): Query<Force>,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    partitions::validate_name(&name)?;

    let _changing = admin.service.catalog.lock_changes().await?;
    if existing(&admin, &name).await? == 0 {
        return Err(not_partitioned(&name));
    }
    admin.service.while_blocked(Scope::topic(&name), admin.service.delete_topic(&name, force)).await?;
    Ok(StatusCode::NO_CONTENT)
}
