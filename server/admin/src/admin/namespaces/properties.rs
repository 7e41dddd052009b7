//! The routes for a namespace's properties, which are labels that do not affect the namespace.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use folio_service::catalog::Key;

use super::existing;
use crate::admin::topics::properties::{PROPERTIES, Properties, parse};
use crate::admin::{Access, Admin, Failure, NAMESPACE, NamespacePath, Routes};

/// The maximum size of the properties as JSON, which leaves the rest of the record to policies and permissions.
const MAX_BYTES: usize = 16 << 10;

#[derive(serde::Deserialize)]
struct PropertyPath {
    key: String,
    /// Present only in the route that sets a property.
    #[serde(default)]
    value: String,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{NAMESPACE}/properties"))
        .get(Access::NamespaceAdmin, get_all)
        .put(Access::NamespaceAdmin, add)
        .delete(Access::NamespaceAdmin, clear);
    routes
        .at(&format!("{NAMESPACE}/property/{{key}}"))
        .get(Access::NamespaceAdmin, get)
        .delete(Access::NamespaceAdmin, remove);
    routes.at(&format!("{NAMESPACE}/property/{{key}}/{{value}}")).put(Access::NamespaceAdmin, set);
}

/// Returns the value of the record's field, which is absent if there are no properties. Checks their size.
pub(super) fn to_field(properties: Properties) -> Result<Option<Properties>, Failure> {
    if serde_json::json!(properties).to_string().len() > MAX_BYTES {
        let reason = format!("the properties of a namespace must be at most {MAX_BYTES} bytes long as JSON");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    Ok(Some(properties).filter(|properties| !properties.is_empty()))
}

async fn read(admin: &Admin, path: &NamespacePath) -> Result<(Key, Properties), Failure> {
    let key = Key::namespace(&existing(admin, path).await?);
    let properties = admin.service.catalog.get(&key, PROPERTIES).unwrap_or_default();
    Ok((key, properties))
}

async fn change<T>(
    admin: &Admin,
    path: &NamespacePath,
    change: impl FnOnce(&mut Properties) -> T,
) -> Result<T, Failure> {
    let _changing = admin.service.catalog.lock_changes().await?;
    let (key, mut properties) = read(admin, path).await?;
    let result = change(&mut properties);
    admin.service.catalog.set(&key, PROPERTIES, to_field(properties)?).await?;
    Ok(result)
}

async fn get_all(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
) -> Result<Json<Properties>, Failure> {
    Ok(Json(read(&admin, &path).await?.1))
}

async fn add(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let added = parse(&body)?;
    change(&admin, &path, |properties| properties.extend(added)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn clear(State(admin): State<Admin>, Path(path): Path<NamespacePath>) -> Result<StatusCode, Failure> {
    change(&admin, &path, Properties::clear).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Responds with the value as plain text, which is empty for a missing property.
async fn get(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(property): Path<PropertyPath>,
) -> Result<String, Failure> {
    Ok(read(&admin, &path).await?.1.remove(&property.key).unwrap_or_default())
}

async fn set(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(PropertyPath { key, value }): Path<PropertyPath>,
) -> Result<StatusCode, Failure> {
    change(&admin, &path, |properties| properties.insert(key, value)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Responds with the previous value, as [`get`] does.
async fn remove(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(property): Path<PropertyPath>,
) -> Result<String, Failure> {
    change(&admin, &path, |properties| properties.remove(&property.key).unwrap_or_default()).await
}
