//! The routes for schemas.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use folio_service::policy::Strategy;
use folio_service::refusal::Refusal;
use folio_service::schema::{Definition, Error, Rules, Version};
use folio_service::security::{Principal, Resource};
use folio_service::service::exclusion::Scope;
use folio_service::util::unknown;
use serde_json::{Value, json};

use super::{Access, Admin, Failure, NamespacePath, Routes, TopicPath, namespaces, parse_body};

const SCHEMAS: &str = "/admin/v2/schemas/{tenant}/{namespace}/{topic}";
/// The version in a response that has none.
const NO_VERSION: i64 = -1;

type Reply = Result<Json<Value>, Failure>;

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{SCHEMAS}/schema"))
        .get(Access::Lookup, latest)
        .post(Access::Produce, register)
        .delete(Access::NamespaceAdmin, delete);
    routes.at(&format!("{SCHEMAS}/schema/{{version}}")).get(Access::Lookup, by_version);
    routes.at(&format!("{SCHEMAS}/schemas")).get(Access::Lookup, all);
    routes.at(&format!("{SCHEMAS}/version")).post(Access::Lookup, version_of);
    routes.at(&format!("{SCHEMAS}/compatibility")).post(Access::NamespaceAdmin, test_compatibility);
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Error::Incompatible(_) => StatusCode::CONFLICT,
            Error::Full(_) => StatusCode::PRECONDITION_FAILED,
            Error::Damaged(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

fn parse_definition(body: &[u8]) -> Result<Definition, Failure> {
    #[derive(serde::Deserialize)]
    struct Payload {
        r#type: String,
        schema: Option<String>,
        properties: Option<BTreeMap<String, String>>,
    }
    let expected = "an object with `type`, `schema` and `properties`";
    let Payload { r#type, schema, properties } = parse_body(body, expected)?;

    let fields: BTreeMap<String, Value> = parse_body(body, expected)?;
    unknown::ignore("a schema", &fields, &["type", "schema", "properties", "name", "version", "timestamp"])
        .map_err(|cause| Failure::new(StatusCode::BAD_REQUEST, cause))?;
    Ok(Definition::from_text(&r#type, schema.unwrap_or_default(), properties.unwrap_or_default())?)
}

fn describe(version: &Version) -> Result<Value, Failure> {
    let (definition, text) = (&version.definition, |bytes| String::from_utf8_lossy(bytes));
    let properties: BTreeMap<_, _> =
        definition.properties.iter().map(|(key, value)| (text(key), text(value))).collect();
    Ok(json!({
        "version": version.number,
        "type": definition.kind.to_string(),
        "timestamp": version.timestamp,
        "data": definition.text()?,
        "properties": properties,
    }))
}

fn not_found() -> Failure {
    Failure::new(StatusCode::NOT_FOUND, "Schema not found")
}

async fn get(admin: &Admin, path: &TopicPath, number: Option<u64>) -> Reply {
    let version = admin.service.schemas.of(&path.name()?).get(number).await?.ok_or_else(not_found)?;
    describe(&version).map(Json)
}

async fn latest(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Reply {
    get(&admin, &path, None).await
}

#[derive(serde::Deserialize)]
struct VersionPath {
    version: String,
}

async fn by_version(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(VersionPath { version }): Path<VersionPath>,
) -> Reply {
    let malformed = |_| Failure::new(StatusCode::BAD_REQUEST, "the version must be an integer");
    let number: i64 = version.parse().map_err(malformed)?;
    get(&admin, &path, Some(number.try_into().map_err(|_| not_found())?)).await
}

async fn all(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Reply {
    let versions = admin.service.schemas.of(&path.name()?).all().await?;
    let described = versions.iter().map(|version| describe(version)).collect::<Result<Vec<_>, _>>()?;
    Ok(Json(json!({ "getSchemaResponses": described })))
}

async fn register(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(namespace): Path<NamespacePath>,
    Extension(principal): Extension<Principal>,
    Query(flags): Query<Flags>,
    body: Bytes,
) -> Reply {
    namespaces::existing(&admin, &namespace).await?;
    let (service, name) = (&admin.service, path.name()?);
    let rules = Rules::of(&service.policies, &name);
    if flags.force || !rules.allows_updates {
        let cause = if flags.force { "`force` is true" } else { "`isAllowAutoUpdateSchema` is false" };
        let scope = Resource::Scope(name.namespace.clone());
        let allowed =
            service.security.authorize(&service.catalog, &principal, Access::NamespaceAdmin, &scope);
        allowed
            .map_err(|Refusal { code, message, .. }| Refusal::new(code, format!("{cause}, and {message}")))?;
    }

    let strategy = if flags.force { Strategy::AlwaysCompatible } else { rules.strategy };
    let version = service.schemas.of(&name).register(parse_definition(&body)?, strategy).await?;
    Ok(Json(json!({ "version": { "version": version } })))
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Flags {
    force: bool,
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(namespace): Path<NamespacePath>,
    Query(flags): Query<Flags>,
) -> Reply {
    let (service, name) = (&admin.service, path.name()?);
    if !flags.force {
        namespaces::existing(&admin, &namespace).await?;
    }

    let _changing = service.catalog.lock_changes().await?;
    let version =
        service.while_blocked(Scope::topic(&name), service.delete_schema(&name, flags.force)).await?;
    let version = version.filter(|_| !flags.force);
    Ok(Json(json!({ "version": version.map_or(json!(NO_VERSION), Value::from) })))
}

async fn version_of(State(admin): State<Admin>, Path(path): Path<TopicPath>, body: Bytes) -> Reply {
    let version = admin.service.schemas.of(&path.name()?).version_of(parse_definition(&body)?).await?;
    Ok(Json(json!({ "version": version.map_or(json!(NO_VERSION), Value::from) })))
}

async fn test_compatibility(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Failure> {
    let (name, definition) = (path.name()?, parse_definition(&body)?);
    let strategy = Rules::of(&admin.service.policies, &name).strategy;
    admin.service.schemas.of(&name).check(definition, strategy).await?;
    let verdict = json!({ "compatibility": true, "schemaCompatibilityStrategy": strategy.name() });
    Ok((StatusCode::ACCEPTED, Json(verdict)))
}
