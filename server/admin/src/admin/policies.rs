//! The routes that get, set and remove the policies in the [table].

mod unsupported;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use folio_broker::TopicPolicies;
use folio_service::catalog::Key;
use folio_service::names::TopicName;
use folio_service::policy::{
    AnyPolicy, Rejection, Route, Shape, Spelling, Unset, effect_on_non_persistent, table,
};
use folio_service::service::Service;
use serde_json::{Map, Value, json};

use super::{
    Access, Admin, Failure, NAMESPACE, NamespacePath, Placement, Routes, TOPIC, TopicPath, namespaces,
    parse_body, topics,
};

/// The types of backlog quota.
pub(super) const SIZE_QUOTA: &str = "destination_storage";
pub(super) const AGE_QUOTA: &str = "message_age";

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Flags {
    /// Whether to return the inherited policy if none is set.
    applied: bool,
    /// Whether the policy is for the topic in all clusters.
    is_global: bool,
    backlog_quota_type: Option<QuotaType>,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum QuotaType {
    DestinationStorage,
    MessageAge,
}

/// Returns the response to a value of `name` that has been rejected.
pub(super) fn rejected(name: &str, rejection: Rejection) -> Failure {
    match rejection {
        Rejection::Malformed(cause) => {
            Failure::new(StatusCode::BAD_REQUEST, format!("invalid {name}: {cause}"))
        }
        Rejection::Invalid(reason) => Failure::new(StatusCode::PRECONDITION_FAILED, reason),
        Rejection::NotEnforced(feature) => not_enforced(&feature),
    }
}

pub(super) fn not_enforced(feature: &str) -> Failure {
    Failure::new(
        StatusCode::NOT_IMPLEMENTED,
        format!("Folio does not enforce {feature}, so nothing was changed"),
    )
}

pub(super) fn partition_refused(policy: &str) -> Failure {
    let reason = format!("{policy} is a policy of topics, and of all their partitions together");
    Failure::new(StatusCode::PRECONDITION_FAILED, reason)
}

pub(super) fn add_routes(routes: &mut Routes) {
    for policy in table::all() {
        let row = policy.row();
        if let Some(route) = row.namespace {
            Endpoint { policy, route }.add::<NamespacePath>(routes, NAMESPACE, Placement::AnyBroker);
        }
        if let Some(route) = row.topic {
            let placement = if row.is_stored_with_topic { Placement::Owner } else { Placement::AnyBroker };
            Endpoint { policy, route }.add::<TopicPath>(routes, TOPIC, placement);
        }
    }
    routes.at(&format!("{TOPIC}/policyNames")).get(Access::NamespaceAdmin, own_names);
    unsupported::add_routes(routes);
}

/// Responds with the names of a topic's own policies, which saves `folio migrate` a request for each of the others.
async fn own_names(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<Vec<&'static str>>, Failure> {
    let name = path.name()?;
    let partitions = topics::existing(&admin, &name).await?;

    let service = &admin.service;
    let key = Key::topic(&name);
    let mut own = service.policies.of_record(&key);
    if name.is_persistent && partitions == 0 {
        own = own.or(Target::Ledger(name).own(service).await?);
    }

    let set = table::all().filter(|policy| {
        policy.read(own).is_some() || service.catalog.get::<Value>(&key, policy.row().name).is_some()
    });
    Ok(Json(set.map(|policy| policy.row().name).collect()))
}

/// Logs a warning if `policy`, which `owner` has just set, has no effect. Omits the value, which may be secret.
pub(super) fn warn_if_inert(owner: &str, policy: &dyn AnyPolicy) {
    if policy.row().is_inert {
        tracing::warn!(owner, policy = policy.row().name, "the policy is stored, but has no effect in Folio");
    }
}

/// The namespace or topic that has a policy.
enum Target {
    Namespace(String),
    /// A topic that has the policy in its record.
    Topic(TopicName),
    /// A topic that the broker stores the policy with.
    Ledger(TopicName),
    /// A topic of this namespace in all clusters. Folio has no global policies, so it only inherits.
    Global(String),
}

impl Target {
    fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::Namespace(_) | Self::Global(_) => None,
            Self::Topic(name) | Self::Ledger(name) => Some(name),
        }
    }

    fn namespace(&self) -> &str {
        match self {
            Self::Namespace(name) | Self::Global(name) => name,
            Self::Topic(name) | Self::Ledger(name) => &name.namespace,
        }
    }

    fn key(&self) -> Key {
        self.topic().map_or_else(|| Key::namespace(self.namespace()), Key::topic)
    }

    /// Returns its own policies that the broker enforces.
    async fn own(&self, service: &Service) -> Result<TopicPolicies, Failure> {
        Ok(match self {
            Self::Ledger(name) => service.topics.broker.policies(&name.stored()).await?,
            _ => service.policies.of_record(&self.key()),
        })
    }

    /// Returns those that a topic inherits.
    fn inherited(&self, service: &Service) -> TopicPolicies {
        self.topic().map_or_default(|name| service.policies.inherited(name))
    }

    /// Returns the values in effect of the policies that the broker enforces.
    async fn applied(&self, service: &Service) -> Result<TopicPolicies, Failure> {
        let policies = match self.non_persistent() {
            Some(name) => effect_on_non_persistent(service.policies.of_non_persistent(name)),
            None => self.own(service).await?.or(self.inherited(service)),
        };
        Ok(policies.or(service.topics.default_policies()))
    }

    /// Returns policies that have its own backlog quotas, or those in effect.
    async fn quotas(&self, service: &Service, is_applied: bool) -> Result<TopicPolicies, Failure> {
        // The quota on the age is in the record, even if the broker stores that on the size.
        let own = self.own(service).await?.or(service.policies.of_record(&self.key()));
        if !is_applied {
            return Ok(if matches!(self, Self::Global(_)) { TopicPolicies::new() } else { own });
        }

        // As in Pulsar, a quota that is set has no unlimited default beside it. Terraform would show that as a change.
        let set = own.or(self.inherited(service));
        let mut applied = self.applied(service).await?;
        match (set.backlog_quota, set.backlog_age_quota) {
            (Some(_), None) => _ = applied.backlog_age_quota.take_if(|quota| quota.age() == Duration::MAX),
            (None, Some(_)) => _ = applied.backlog_quota.take_if(|quota| quota.bytes == u64::MAX),
            _ => {}
        }
        Ok(applied)
    }

    /// Returns `value` as it was set on the target, or else on its namespace. `own` has its [own](Self::own) policies.
    fn as_set(&self, service: &Service, own: &TopicPolicies, policy: &dyn AnyPolicy, value: Value) -> Value {
        let key = self.key();
        let is_own =
            policy.read(*own).is_some() || service.catalog.get::<Value>(&key, policy.row().name).is_some();
        let owner = if is_own { key } else { Key::namespace(self.namespace()) };
        Spelling::restore(&service.catalog, &owner, policy, value)
    }

    fn non_persistent(&self) -> Option<&TopicName> {
        self.topic().filter(|name| !name.is_persistent)
    }
}

/// The parameters of a route that names a [`Target`].
trait TargetPath: serde::de::DeserializeOwned + Send + Sync + 'static {
    /// Returns the target if it exists and can have the policy.
    fn resolve(
        &self,
        admin: &Admin,
        endpoint: Endpoint,
        flags: &Flags,
    ) -> impl Future<Output = Result<Target, Failure>> + Send;
}

impl TargetPath for NamespacePath {
    async fn resolve(&self, admin: &Admin, endpoint: Endpoint, _: &Flags) -> Result<Target, Failure> {
        let name = if endpoint.route.creates_namespace && admin.service.settings.creates_namespaces {
            self.name()
        } else {
            namespaces::existing(admin, self).await
        };
        name.map(Target::Namespace)
    }
}

impl TargetPath for TopicPath {
    async fn resolve(&self, admin: &Admin, endpoint: Endpoint, flags: &Flags) -> Result<Target, Failure> {
        let (name, row) = (self.name()?, endpoint.policy.row());
        let is_stored_with_topic = row.is_stored_with_topic && name.is_persistent;

        // Any topic that is named like a partition reads the record of the partitioned topic.
        let is_partition = if is_stored_with_topic && endpoint.selected(flags).row().is_stored_with_topic {
            admin.service.topics.is_partition(&name)
        } else {
            name.parent().is_some()
        };
        if is_partition {
            return Err(partition_refused(row.name));
        }

        let partitions = topics::existing(admin, &name).await?;
        Ok(if flags.is_global {
            Target::Global(name.namespace)
        } else if is_stored_with_topic && partitions == 0 {
            Target::Ledger(name)
        } else {
            Target::Topic(name)
        })
    }
}

/// Returns an object that has `value` under `key`, or is empty.
pub(super) fn keyed(key: &str, value: Option<Value>) -> Value {
    value.map_or_else(|| json!({}), |value| json!({ key: value }))
}

/// Returns the backlog quotas among `policies`, by their types. `as_set` restores the [`Spelling`] of each.
pub(super) fn quota_map(policies: &TopicPolicies, as_set: impl Fn(&dyn AnyPolicy, Value) -> Value) -> Value {
    let read = |policy: &dyn AnyPolicy| Some(as_set(policy, policy.read(*policies)?));
    let mut quotas = keyed(SIZE_QUOTA, read(&table::BACKLOG_QUOTA));
    if let Some(quota) = read(&table::BACKLOG_AGE_QUOTA) {
        quotas[AGE_QUOTA] = quota;
    }
    quotas
}

/// Returns the value that `route` shows for a policy of `namespace` or `topic` that is not set.
pub(super) fn placeholder(
    service: &Service,
    (policy, route): (&dyn AnyPolicy, Route),
    namespace: &str,
    topic: Option<&TopicName>,
) -> Option<Value> {
    match route.unset {
        Unset::Empty | Unset::NoContent => None,
        Unset::Applied => policy.applied(&service.policies, namespace, topic),
        Unset::Value(value) => Some(value()),
    }
}

/// The routes of one policy, for namespaces or for topics.
#[derive(Clone, Copy)]
struct Endpoint {
    policy: &'static dyn AnyPolicy,
    route: Route,
}

impl Endpoint {
    /// Returns the policy that a request changes. Both types of backlog quota have the same routes.
    fn selected(self, flags: &Flags) -> &'static dyn AnyPolicy {
        match (self.policy.row().shape, flags.backlog_quota_type) {
            (Shape::ByQuotaType, Some(QuotaType::MessageAge)) => &table::BACKLOG_AGE_QUOTA,
            _ => self.policy,
        }
    }

    fn add<P: TargetPath>(self, routes: &mut Routes, owner: &str, placement: Placement) {
        let get = async move |State(admin): State<Admin>, Path(path): Path<P>, Query(flags): Query<Flags>| {
            self.get(&admin.service, &path.resolve(&admin, self, &flags).await?, &flags).await
        };
        let set = async move |State(admin): State<Admin>,
                              Path(path): Path<P>,
                              Query(flags): Query<Flags>,
                              Query(query): Query<BTreeMap<String, String>>,
                              body: Bytes| {
            let changing = admin.service.catalog.lock_changes().await?;
            let target = path.resolve(&admin, self, &flags).await?;
            let value = self.requested_value(&query, &body)?;
            let status = changing.finish(self.set(&admin.service, &target, &flags, &value)).await?;
            Ok::<_, Failure>(if self.route.responds_ok { StatusCode::OK } else { status })
        };
        let delete =
            async move |State(admin): State<Admin>, Path(path): Path<P>, Query(flags): Query<Flags>| {
                let changing = admin.service.catalog.lock_changes().await?;
                let target = path.resolve(&admin, self, &flags).await?;
                changing.finish(self.set(&admin.service, &target, &flags, &Value::Null)).await
            };

        let row = self.policy.row();
        let access = if self.route.needs_superuser { Access::Superuser } else { Access::NamespaceAdmin };
        let path = format!("{owner}/{}", self.route.name.unwrap_or(row.name));
        let suffix = if row.shape == Shape::ByQuotaType { "Map" } else { "" };
        routes.at(&format!("{path}{suffix}")).on(placement).get(access, get);
        let methods = routes.at(&path).on(placement);
        let methods = if self.route.is_put { methods.put(access, set) } else { methods.post(access, set) };
        if let Some(name) = self.route.delete_name {
            routes.at(&format!("{owner}/{name}")).on(placement).delete(access, delete);
        } else if self.route.has_delete {
            methods.delete(access, delete);
        }
    }

    async fn get(self, service: &Service, target: &Target, flags: &Flags) -> Result<Response, Failure> {
        let (Self { policy, route }, namespace, topic) = (self, target.namespace(), target.topic());
        let is_applied = flags.applied && (route.has_applied || !matches!(target, Target::Namespace(_)));
        let own = target.own(service).await?;
        let as_set = |policy: &dyn AnyPolicy, value| target.as_set(service, &own, policy, value);
        if policy.row().shape == Shape::ByQuotaType {
            return Ok(Json(quota_map(&target.quotas(service, is_applied).await?, as_set)).into_response());
        }

        let value = match (policy.is_for_broker(), is_applied) {
            (_, false) if matches!(target, Target::Global(_)) => None,
            (true, true) => policy.read(target.applied(service).await?),
            (true, false) => policy.read(own),
            (false, true) => policy.applied(&service.policies, namespace, topic),
            (false, false) => {
                let shown = |policy: &dyn AnyPolicy| {
                    policy.show(&service.catalog.get(&target.key(), policy.row().name)?)
                };
                let part = policy.row().part.and_then(|part| shown(part.whole)?.get(part.key).cloned());
                part.or_else(|| shown(policy))
            }
        };
        Ok(match value.or_else(|| placeholder(service, (policy, route), namespace, topic)) {
            Some(Value::String(text)) if route.is_text => {
                ([(header::CONTENT_TYPE, "application/json")], text).into_response()
            }
            Some(value) => Json(as_set(policy, value)).into_response(),
            None if matches!(route.unset, Unset::NoContent) => StatusCode::NO_CONTENT.into_response(),
            None => StatusCode::OK.into_response(),
        })
    }

    fn requested_value(self, query: &BTreeMap<String, String>, body: &[u8]) -> Result<Value, Failure> {
        let malformed =
            |cause: &str| rejected(self.policy.row().name, Rejection::Malformed(cause.to_owned()));
        if let Some(text) =
            self.route.parameter.and_then(|name| query.get(name)).filter(|text| !text.is_empty())
        {
            return text.parse::<i64>().map(Value::from).map_err(|_| malformed("it must be an integer"));
        }
        if self.route.is_text {
            // Java's client sends the bare text, and Go's a JSON string.
            let text = str::from_utf8(body).map_err(|_| malformed("it must be UTF-8"))?;
            return Ok(serde_json::from_str::<Option<String>>(text).map_or_else(|_| text.into(), Value::from));
        }

        let value =
            if body.is_empty() && self.route.accepts_empty { Value::Null } else { parse_body(body, "JSON")? };
        if value.is_null() && !self.route.accepts_null {
            return Err(malformed("it must not be null"));
        }
        if let Some(check) = self.route.check {
            let checked = self.policy.parse(&value).and_then(|stored| check(&stored.unwrap_or_default()));
            checked.map_err(|rejection| rejected(self.policy.row().name, rejection))?;
        }
        Ok(value)
    }

    /// Stores `value` as the policy, or removes the policy if it is `null`, and applies the change.
    async fn set(
        self,
        service: &Service,
        target: &Target,
        flags: &Flags,
        value: &Value,
    ) -> Result<StatusCode, Failure> {
        let policy = self.selected(flags);
        let row = policy.row();
        let stored = policy.parse(value).map_err(|rejection| rejected(row.name, rejection))?;
        if matches!(target, Target::Global(_)) {
            return match stored {
                Some(_) => Err(not_enforced("global topic policies")),
                None => Ok(StatusCode::NO_CONTENT),
            };
        }
        let max = service.limits.max_message_bytes as u64;
        if row.name == table::admission::MAX_MESSAGE_SIZE.name()
            && stored.as_ref().and_then(Value::as_u64) > Some(max)
        {
            let reason = format!("a topic's `maxMessageSize` must be at most the server's, which is {max}");
            return Err(rejected(row.name, Rejection::Invalid(reason)));
        }
        if row.name == table::admission::TOPIC_CREATION.name()
            && let Some(count) = stored.as_ref().and_then(|policy| policy["defaultNumPartitions"].as_u64())
        {
            service
                .check_partition_limit(count)
                .map_err(|reason| Failure::new(StatusCode::NOT_ACCEPTABLE, reason))?;
        }
        let mut own = target.own(service).await?;
        policy.write(&mut own, stored.as_ref());
        // A value that disables the policy is stored, because Terraform sets one and waits until it is returned.
        if target.non_persistent().is_some()
            && stored.is_some()
            && policy.read(own) != policy.read(effect_on_non_persistent(own))
        {
            let reason = format!("{} can be enabled only on persistent topics", row.name);
            return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
        }
        if let Some(check) = row.check.filter(|_| stored.is_some()) {
            check(&own.or(target.inherited(service))).map_err(|rejection| rejected(row.name, rejection))?;
        }
        let (key, is_set) = (target.key(), stored.is_some());
        let spelling = stored.as_ref().and_then(|stored| Spelling::new(policy, value, stored));
        match (target, row.part) {
            (Target::Ledger(name), _) if row.is_stored_with_topic => {
                service.topics.broker.set_policies(&name.stored(), own).await?;
            }
            (_, Some(part)) => {
                let field = part.whole.row().name;
                let mut whole: Map<_, _> = service.catalog.get(&key, field).unwrap_or_default();
                match stored {
                    Some(value) => whole.insert(part.key.to_owned(), value),
                    None => whole.remove(part.key),
                };
                service.change(&key, field, (!whole.is_empty()).then_some(whole)).await?;
                service.change(&key, row.name, Value::Null).await?;
            }
            (_, None) => service.change(&key, row.name, stored).await?,
        }

        let field = Spelling::field(policy);
        if service.catalog.get(&key, &field) != spelling {
            service.catalog.set(&key, &field, spelling).await?;
        }
        if is_set {
            warn_if_inert(key.name(), policy);
        }
        Ok(StatusCode::NO_CONTENT)
    }
}
