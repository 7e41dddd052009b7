//! The routes for the deduplication policy of a topic or a namespace.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{Access, Admin, Failure, NAMESPACE, Routes, TOPIC, TopicPath, parse_body};
use crate::catalog::Key;
use crate::names::{TopicName, validate_namespace};
use crate::policies::{self, DEDUPLICATION};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Flags {
    /// Whether to return the inherited setting if the topic has none.
    applied: bool,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/deduplicationEnabled"))
        .get(Access::NamespaceAdmin, of_topic)
        .post(Access::NamespaceAdmin, set_on_topic)
        .delete(Access::NamespaceAdmin, unset_on_topic);
    routes
        .at(&format!("{NAMESPACE}/deduplication"))
        .get(Access::NamespaceAdmin, of_namespace)
        .post(Access::NamespaceAdmin, set_on_namespace)
        .delete(Access::NamespaceAdmin, unset_on_namespace);
}

/// Returns the policy as JSON, or an empty body if it is not set.
fn respond(policy: Option<bool>) -> Response {
    policy.map_or_else(|| StatusCode::OK.into_response(), |is_enabled| Json(is_enabled).into_response())
}

fn namespace((tenant, namespace): &(String, String)) -> Result<String, Failure> {
    let namespace = format!("{tenant}/{namespace}");
    validate_namespace(&namespace)?;
    Ok(namespace)
}

/// Returns the topic that `path` names, and whether it is partitioned.
async fn topic(admin: &Admin, path: &TopicPath) -> Result<(TopicName, bool), Failure> {
    let name = path.name()?;
    if !name.is_persistent || admin.service.is_partition(&name) {
        let reason = "deduplication is a policy of persistent topics, and of all their partitions together";
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let partitions =
        admin.service.existing_partitions(&name).await?.ok_or_else(|| Failure::not_found(&name))?;
    Ok((name, partitions > 0))
}

/// Stores the policy in a record, and reloads the open topics of `namespace` that it changes.
async fn store(
    admin: &Admin,
    key: Key,
    namespace: &str,
    policy: Option<bool>,
) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    service.catalog.set(&service.broker, &key, DEDUPLICATION, policy).await?;
    let open = service.broker.open_topics().into_iter().filter_map(|stored| TopicName::from_stored(&stored));
    for name in open.filter(|name| name.namespace == namespace) {
        if let Some(topic) = service.stored(&name).await? {
            service.unload_if_outdated(&name, &topic).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn of_namespace(
    State(admin): State<Admin>,
    Path(path): Path<(String, String)>,
) -> Result<Response, Failure> {
    Ok(respond(admin.service.catalog.get(&Key::namespace(&namespace(&path)?), DEDUPLICATION)))
}

async fn set_on_namespace(
    State(admin): State<Admin>,
    Path(path): Path<(String, String)>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (namespace, is_enabled) = (namespace(&path)?, parse_body(&body, "true or false")?);
    let _changing = admin.changing.lock().await;
    store(&admin, Key::namespace(&namespace), &namespace, Some(is_enabled)).await
}

async fn unset_on_namespace(
    State(admin): State<Admin>,
    Path(path): Path<(String, String)>,
) -> Result<StatusCode, Failure> {
    let namespace = namespace(&path)?;
    let _changing = admin.changing.lock().await;
    store(&admin, Key::namespace(&namespace), &namespace, None).await
}

async fn of_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
) -> Result<Response, Failure> {
    let (service, (name, is_partitioned)) = (&admin.service, topic(&admin, &path).await?);
    let own = if is_partitioned {
        service.catalog.get(&Key::topic(&name), DEDUPLICATION)
    } else {
        service.broker.policies(&name.stored()).await?.deduplication
    };
    let inherited = policies::inherited(&service.catalog, &name).deduplication.unwrap_or(false);
    Ok(respond(own.or(flags.applied.then_some(inherited))))
}

async fn change_topic(admin: &Admin, path: &TopicPath, policy: Option<bool>) -> Result<StatusCode, Failure> {
    let _changing = admin.changing.lock().await;
    let (name, is_partitioned) = topic(admin, path).await?;
    if is_partitioned {
        return store(admin, Key::topic(&name), &name.namespace, policy).await;
    }
    let mut policies = admin.service.broker.policies(&name.stored()).await?;
    policies.deduplication = policy;
    admin.service.broker.set_policies(&name.stored(), policies).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_on_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    change_topic(&admin, &path, parse_body(&body, "true, false or null")?).await
}

async fn unset_on_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<StatusCode, Failure> {
    change_topic(&admin, &path, None).await
}
