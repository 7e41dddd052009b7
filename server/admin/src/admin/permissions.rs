//! The routes that grant and revoke permissions on namespaces and topics, and reserve subscription names.

mod bulk;

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use folio_service::catalog::{Key, Kind, Record};
use folio_service::names::{Prefix, TopicName};
use folio_service::security::{
    Action, PERMISSIONS, Permissions, SUBSCRIPTION_ROLES, SubscriptionRoles, validate_actions, validate_role,
};
use folio_service::service::Service;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::request::unknown_route;
use super::{
    Access, Admin, Failure, NAMESPACE, NamespacePath, Placement, Routes, TOPIC, TopicPath, namespaces,
    parse_body, topics,
};

/// The segment after `permissions` in the routes that list and reserve subscription names.
///
/// It is matched as a parameter, because a role or a subscription can have this name too.
const SUBSCRIPTION: &str = "subscription";

/// The segments after `permissions`.
#[derive(Deserialize)]
struct Segments {
    first: String,
    #[serde(default)]
    second: String,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at(&format!("{NAMESPACE}/permissions")).get(Access::NamespaceAdmin, of_namespace);
    routes
        .at(&format!("{NAMESPACE}/permissions/{{first}}"))
        .get(Access::NamespaceAdmin, of_subscriptions)
        .post(Access::TenantAdmin, grant)
        .delete(Access::TenantAdmin, revoke);
    routes
        .at(&format!("{NAMESPACE}/permissions/{{first}}/{{second}}"))
        .post(Access::TenantAdmin, reserve_subscription)
        .delete(Access::TenantAdmin, revoke_subscription);
    routes.at(&format!("{TOPIC}/permissions")).on(Placement::AnyBroker).get(Access::NamespaceAdmin, of_topic);
    routes
        .at(&format!("{TOPIC}/permissions/{{first}}"))
        .on(Placement::AnyBroker)
        .post(Access::TenantAdmin, grant_on_topic)
        .delete(Access::TenantAdmin, revoke_on_topic);
    bulk::add_routes(routes);
}

fn check_role(role: &str) -> Result<(), Failure> {
    validate_role(role).map_err(|reason| Failure::new(StatusCode::PRECONDITION_FAILED, reason))?;
    if role.starts_with('*') || role.ends_with('*') {
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, "wildcards in roles are not supported"));
    }
    Ok(())
}

fn check_grant(role: &str, actions: &BTreeSet<Action>, is_on_topic: bool) -> Result<(), Failure> {
    check_role(role)?;
    validate_actions(actions).map_err(|reason| Failure::new(StatusCode::BAD_REQUEST, reason))?;
    if is_on_topic && actions.contains(&Action::Admin) {
        return Err(Failure::new(StatusCode::BAD_REQUEST, r#""admin" can be granted only in a namespace"#));
    }
    Ok(())
}

fn parse_grant(role: &str, body: &[u8], is_on_topic: bool) -> Result<BTreeSet<Action>, Failure> {
    let actions = parse_body(body, r#"a list of "produce", "consume" and "admin""#)?;
    check_grant(role, &actions, is_on_topic).map(|()| actions)
}

fn warn_if_not_enforced(service: &Service, key: &Key) {
    if !service.settings.security.is_authorizing() {
        tracing::warn!(name = key.name(), "permissions have no effect while `authorizationEnabled` is false");
    }
}

/// Stores `sets` in `field`, without those that are empty.
fn set_field<T: Serialize>(record: &mut Record, field: &str, mut sets: BTreeMap<String, BTreeSet<T>>) {
    sets.retain(|_, set| !set.is_empty());
    record.set(field, (!sets.is_empty()).then_some(sets));
}

/// Replaces the actions of a role. The caller must hold the lock on administrative changes.
async fn store(
    admin: &Admin,
    key: &Key,
    role: String,
    actions: BTreeSet<Action>,
) -> Result<StatusCode, Failure> {
    if !actions.is_empty() {
        warn_if_not_enforced(&admin.service, key);
    }
    let change = |record: &mut Record| {
        let mut permissions: Permissions = record.get(PERMISSIONS).unwrap_or_default();
        permissions.insert(role, actions);
        set_field(record, PERMISSIONS, permissions);
    };
    admin.service.catalog.update(key, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn permissions(service: &Service, key: &Key) -> Permissions {
    service.catalog.get(key, PERMISSIONS).unwrap_or_default()
}

fn subscription_roles(service: &Service, namespace: &str) -> SubscriptionRoles {
    service.catalog.get(&Key::namespace(namespace), SUBSCRIPTION_ROLES).unwrap_or_default()
}

async fn of_namespace(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
) -> Result<Json<Permissions>, Failure> {
    Ok(Json(permissions(&admin.service, &Key::namespace(&path.name()?))))
}

async fn grant(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(Segments { first: role, .. }): Path<Segments>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (actions, key) = (parse_grant(&role, &body, false)?, Key::namespace(&path.name()?));
    let _changing = admin.service.catalog.lock_changes().await?;
    admin.service.check_namespace(key.name()).await?;
    store(&admin, &key, role, actions).await
}

async fn revoke(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(Segments { first: role, .. }): Path<Segments>,
) -> Result<StatusCode, Failure> {
    let key = Key::namespace(&path.name()?);
    let _changing = admin.service.catalog.lock_changes().await?;
    store(&admin, &key, role, BTreeSet::new()).await
}

/// Fails if the topic `name` is missing, unless it can have permissions all the same.
async fn check_topic(admin: &Admin, name: &TopicName) -> Result<(), Failure> {
    // A topic that has a record need not exist, and its permissions must remain visible and revocable.
    let has_record = admin.service.catalog.record(&Key::topic(name)).is_some();
    if !has_record && !admin.service.settings.security.allows_missing_topics {
        topics::existing(admin, name).await?;
    }
    Ok(())
}

/// Returns the permissions that apply to a topic: its own and those of its namespace.
async fn of_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<Permissions>, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    check_topic(&admin, &name).await?;

    let parent = name.parent().filter(|_| service.topics.is_partition(&name));
    let mut merged = permissions(service, &Key::namespace(&name.namespace));
    for (role, actions) in permissions(service, &Key::topic(&parent.map_or(name, |(parent, _)| parent))) {
        merged.entry(role).or_default().extend(actions);
    }
    Ok(Json(merged))
}

fn partition_refused(name: &TopicName) -> Failure {
    let reason = format!("{name} is named like a partition; set the permissions of its partitioned topic");
    Failure::new(StatusCode::PRECONDITION_FAILED, reason)
}

/// Replaces the actions of a role in the topic's record, so that they are deleted with the topic.
async fn store_on_topic(
    admin: &Admin,
    path: &TopicPath,
    role: String,
    actions: BTreeSet<Action>,
) -> Result<StatusCode, Failure> {
    let (service, name) = (&admin.service, path.name()?);
    let _changing = service.catalog.lock_changes().await?;
    // Also for a name that is not a partition yet, whose record would outlive the partitioned topic.
    if name.parent().is_some() && !actions.is_empty() {
        return Err(partition_refused(&name));
    }
    check_topic(admin, &name).await?;
    store(admin, &Key::topic(&name), role, actions).await
}

async fn grant_on_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(Segments { first: role, .. }): Path<Segments>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let actions = parse_grant(&role, &body, true)?;
    store_on_topic(&admin, &path, role, actions).await
}

async fn revoke_on_topic(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(Segments { first: role, .. }): Path<Segments>,
) -> Result<StatusCode, Failure> {
    store_on_topic(&admin, &path, role, BTreeSet::new()).await
}

async fn of_subscriptions(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(Segments { first, .. }): Path<Segments>,
) -> Result<Json<SubscriptionRoles>, Failure> {
    if first != SUBSCRIPTION {
        return Err(unknown_route());
    }
    Ok(Json(subscription_roles(&admin.service, &namespaces::existing(&admin, &path).await?)))
}

/// Changes the roles that may use `subscription`. If none remains, every role may.
async fn change_subscription(
    admin: &Admin,
    path: &NamespacePath,
    subscription: String,
    change: impl FnOnce(&mut BTreeSet<String>) + Clone + Sync,
) -> Result<StatusCode, Failure> {
    let _changing = admin.service.catalog.lock_changes().await?;
    let key = Key::namespace(&namespaces::existing(admin, path).await?);
    warn_if_not_enforced(&admin.service, &key);
    let change = |record: &mut Record| {
        let mut reserved: SubscriptionRoles = record.get(SUBSCRIPTION_ROLES).unwrap_or_default();
        change(reserved.entry(subscription).or_default());
        set_field(record, SUBSCRIPTION_ROLES, reserved);
    };
    admin.service.catalog.update(&key, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn reserve_subscription(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(Segments { first, second: subscription }): Path<Segments>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    if first != SUBSCRIPTION {
        return Err(unknown_route());
    }
    let roles: BTreeSet<String> = parse_body(&body, "a list of roles")?;
    roles.iter().try_for_each(|role| check_role(role))?;
    change_subscription(&admin, &path, subscription, |stored| *stored = roles).await
}

async fn revoke_subscription(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Path(Segments { first: subscription, second: role }): Path<Segments>,
) -> Result<StatusCode, Failure> {
    change_subscription(&admin, &path, subscription, move |roles| roles.retain(|other| *other != role)).await
}

/// Returns the field `auth_policies` of Pulsar's `Policies` object.
pub(super) fn auth_policies(service: &Service, namespace: &str) -> Value {
    let names = [true, false].into_iter().flat_map(|is_persistent| {
        service.catalog.names(Kind::Topic, &Prefix::of(namespace).full(is_persistent))
    });
    let of_topics = names.map(|name| (permissions(service, &Key::new(Kind::Topic, &name)), name));
    let of_topics: BTreeMap<_, _> =
        of_topics.filter(|(granted, _)| !granted.is_empty()).map(|(granted, name)| (name, granted)).collect();
    json!({
        "namespace_auth": permissions(service, &Key::namespace(namespace)),
        "destination_auth": of_topics,
        "subscription_auth_roles": subscription_roles(service, namespace),
    })
}

/// The checked `auth_policies` of a new namespace.
pub(super) struct Initial {
    namespace: Permissions,
    subscriptions: SubscriptionRoles,
    topics: Vec<(TopicName, Permissions)>,
}

impl Initial {
    pub(super) fn parse(namespace: &str, auth_policies: Option<Value>) -> Result<Self, Failure> {
        #[derive(Default, Deserialize)]
        struct Fields {
            namespace_auth: Option<Permissions>,
            destination_auth: Option<BTreeMap<String, Permissions>>,
            subscription_auth_roles: Option<SubscriptionRoles>,
            #[serde(flatten)]
            unknown: BTreeMap<String, Value>,
        }
        let invalid =
            |cause| Failure::new(StatusCode::BAD_REQUEST, format!("invalid `auth_policies`: {cause}"));
        let fields = serde_json::from_value::<Option<Fields>>(auth_policies.unwrap_or_default());
        let fields = fields.map_err(|error| invalid(error.to_string()))?.unwrap_or_default();
        // Ignoring one could leave open what it restricts.
        let is_empty = |value: &Value| [Value::Null, json!(false), json!({}), json!([])].contains(value);
        if let Some((field, _)) = fields.unknown.iter().find(|(_, value)| !is_empty(value)) {
            let reason = format!("Folio does not enforce the field {field:?} of `auth_policies`");
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, reason));
        }
        let mut initial = Self {
            namespace: fields.namespace_auth.unwrap_or_default(),
            subscriptions: fields.subscription_auth_roles.unwrap_or_default(),
            topics: Vec::new(),
        };
        initial.namespace.retain(|_, actions| !actions.is_empty());
        initial.namespace.iter().try_for_each(|(role, actions)| check_grant(role, actions, false))?;
        initial.subscriptions.values().flatten().try_for_each(|role| check_role(role))?;
        for (topic, granted) in fields.destination_auth.unwrap_or_default() {
            let name = TopicName::parse(&topic)?;
            if name.namespace != namespace {
                return Err(invalid(format!("{name} in `destination_auth` is not in {namespace}")));
            }
            if name.parent().is_some() {
                return Err(partition_refused(&name));
            }
            granted.iter().try_for_each(|(role, actions)| check_grant(role, actions, true))?;
            initial.topics.push((name, granted));
        }
        Ok(initial)
    }

    /// Stores `record` as that of the namespace `key`, with these permissions.
    ///
    /// The topics come last, so that a failure cannot leave their subscriptions unreserved. The caller must
    /// hold the lock on administrative changes.
    pub(super) async fn store(self, service: &Service, key: &Key, mut record: Record) -> Result<(), Failure> {
        if !(self.namespace.is_empty() && self.subscriptions.is_empty() && self.topics.is_empty()) {
            warn_if_not_enforced(service, key);
        }
        set_field(&mut record, PERMISSIONS, self.namespace);
        set_field(&mut record, SUBSCRIPTION_ROLES, self.subscriptions);

        // A repeated request would find the namespace, so a refusal must come before that is stored.
        let topics = self.topics.iter().map(|(name, granted)| {
            let key = Key::topic(name);
            let mut record = service.catalog.record(&key).unwrap_or_default();
            set_field(&mut record, PERMISSIONS, granted.clone());
            (key, record)
        });
        service.catalog.check_room(topics.chain([(key.clone(), record.clone())]), key)?;

        service.catalog.update(key, |stored| *stored = record).await?;
        for (name, granted) in self.topics {
            service
                .catalog
                .update(&Key::topic(&name), |record| set_field(record, PERMISSIONS, granted))
                .await?;
        }
        Ok(())
    }
}
