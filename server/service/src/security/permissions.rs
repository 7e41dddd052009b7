//! Decides whether a role may make a request.

use std::collections::{BTreeMap, BTreeSet};

use folio_wire::protocol::command::ErrorCode;
use serde::Deserialize;
use serde_json::Value;

use super::{Principal, Security};
use crate::catalog::{Catalog, Key, Record};
use crate::names::TopicName;
use crate::refusal::Refusal;

/// The field of a namespace's or topic's record that holds its [`Permissions`].
pub const PERMISSIONS: &str = "permissions";
/// The field of a namespace's record that holds its [`SubscriptionRoles`].
pub const SUBSCRIPTION_ROLES: &str = "subscriptionRoles";
/// The field of a tenant's record that lists the roles of its administrators.
pub const ADMIN_ROLES: &str = "adminRoles";

const MAX_ROLE_BYTES: usize = 256;
/// The actions for parts of Pulsar that Folio does not have. They are stored, so that set-up scripts run.
const INERT_ACTIONS: [&str; 4] = ["functions", "sources", "sinks", "packages"];

/// The actions that each role is granted in a namespace or on a topic.
pub type Permissions = BTreeMap<String, BTreeSet<Action>>;

/// The subscription names that are reserved, each with the roles that may use it. This grants nothing.
pub type SubscriptionRoles = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Produce,
    Consume,
    /// Includes the others.
    Admin,
    /// One of [`INERT_ACTIONS`], or an action that a later release has stored. It grants nothing.
    #[serde(untagged)]
    Unknown(String),
}

/// Checks the actions in a request.
pub fn validate_actions(actions: &BTreeSet<Action>) -> Result<(), String> {
    actions.iter().try_for_each(|action| match action {
        Action::Unknown(name) if !INERT_ACTIONS.contains(&name.as_str()) => {
            Err(format!(r#"the action {name:?} is not "produce", "consume" or "admin""#))
        }
        _ => Ok(()),
    })
}

/// What a request needs. Each level is also granted to those who have a later one, except that `Produce` and
/// `Consume` do not include each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing, not even credentials.
    Public,
    /// Any role.
    Authenticated,
    /// Any permission in the namespace or on the topic.
    Lookup,
    Produce,
    Consume,
    NamespaceAdmin,
    TenantAdmin,
    Superuser,
    /// `Superuser`, or nothing if `authenticateMetricsEndpoint` is false.
    Metrics,
}

/// What a request applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A namespace, a tenant, or the empty text for the server.
    Scope(String),
    /// A topic that is not a partition.
    Topic(TopicName),
}

impl Resource {
    /// Returns the resource of the topic `name`. That of a partition is its partitioned topic.
    pub fn of_topic(name: &TopicName, is_partition: bool) -> Self {
        Self::Topic(name.parent().filter(|_| is_partition).map_or_else(|| name.clone(), |(parent, _)| parent))
    }

    fn scope(&self) -> &str {
        match self {
            Self::Scope(scope) => scope,
            Self::Topic(name) => &name.namespace,
        }
    }
}

/// A permission that a request relied on, and that can be revoked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    pub(crate) access: Access,
    pub(crate) resource: Resource,
}

pub fn validate_role(role: &str) -> Result<(), String> {
    if (1..=MAX_ROLE_BYTES).contains(&role.len()) && !role.chars().any(char::is_control) {
        return Ok(());
    }
    Err(format!("a role must be 1 to {MAX_ROLE_BYTES} bytes long, without control characters"))
}

/// Returns the items of a JSON array, and none for any other value.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn lists_role(list: &Value, role: &str) -> bool {
    items(list).iter().any(|listed| listed == role)
}

/// Returns the actions that the record `key` grants to `role`.
fn granted_actions(catalog: &Catalog, key: &Key, role: &str) -> BTreeSet<Action> {
    catalog.inspect(key, PERMISSIONS, |permissions| {
        BTreeSet::deserialize(&permissions[role]).unwrap_or_default()
    })
}

/// Returns `true` if changing a record from `previous` to `current` can take a permission from a client.
pub fn may_revoke(_: &Key, previous: &Record, current: &Record) -> bool {
    let has_lost_item = |previous: &Value, current: &Value| {
        previous != current && items(previous).iter().any(|item| !items(current).contains(item))
    };
    let has_lost_action = |(role, actions)| has_lost_item(actions, &current.json(PERMISSIONS)[role]);

    previous.json(PERMISSIONS).as_object().into_iter().flatten().any(has_lost_action)
        || has_lost_item(previous.json(ADMIN_ROLES), current.json(ADMIN_ROLES))
        || previous.json("superUserRoles") != current.json("superUserRoles")
        // Reserving a subscription for one role takes it from all others.
        || previous.json(SUBSCRIPTION_ROLES) != current.json(SUBSCRIPTION_ROLES)
}

impl Security {
    /// Returns `true` if `access` needs no credentials.
    pub fn is_public(&self, access: Access) -> bool {
        access == Access::Public || access == Access::Metrics && !self.settings.is_protecting_metrics
    }

    /// Checks that `principal`, and its proxy if it has one, have `access` to `resource`.
    ///
    /// Returns the widest permission that allows it, unless that lasts as long as the server runs.
    pub fn authorize(
        &self,
        catalog: &Catalog,
        principal: &Principal,
        access: Access,
        resource: &Resource,
    ) -> Result<Option<Grant>, Refusal> {
        let mut narrowest: Option<Grant> = None;
        for role in principal.roles() {
            let grant = self.authorize_role(catalog, role, access, resource)?;
            // Both roles have the narrower grant. A tenant sorts before its namespaces, and those before topics.
            narrowest = narrowest.into_iter().chain(grant).max_by(|a, b| a.resource.cmp(&b.resource));
        }
        Ok(narrowest)
    }

    fn authorize_role(
        &self,
        catalog: &Catalog,
        role: &str,
        access: Access,
        resource: &Resource,
    ) -> Result<Option<Grant>, Refusal> {
        if access <= Access::Authenticated || !self.settings.is_authorizing() {
            return Ok(None);
        }
        if self.is_superuser_role(role) {
            return Ok(Some(Grant { access: Access::Superuser, resource: Resource::Scope(String::new()) }));
        }
        let scope = resource.scope();
        let tenant = scope.split('/').next().unwrap_or(scope);
        let is_admin = catalog.inspect(&Key::tenant(tenant), ADMIN_ROLES, |admins| lists_role(admins, role));
        if access <= Access::TenantAdmin && is_admin {
            let resource = Resource::Scope(tenant.to_owned());
            return Ok(Some(Grant { access: Access::TenantAdmin, resource }));
        }
        let (sufficient, needed): (&[_], _) = match access {
            Access::Public | Access::Authenticated | Access::Lookup => {
                (&[Action::Produce, Action::Consume, Action::Admin], "produce or consume in")
            }
            Access::Produce => (&[Action::Produce, Action::Admin], "produce in"),
            Access::Consume => (&[Action::Consume, Action::Admin], "consume in"),
            Access::NamespaceAdmin => (&[Action::Admin], "administer"),
            Access::TenantAdmin => (&[], "administer the tenant"),
            Access::Superuser | Access::Metrics => (&[], "make this request, which needs a superuser"),
        };
        let is_granted = |key: Key| {
            let actions = granted_actions(catalog, &key, role);
            sufficient.iter().any(|action| actions.contains(action))
        };
        if is_granted(Key::namespace(scope)) {
            return Ok(Some(Grant { access, resource: Resource::Scope(scope.to_owned()) }));
        }
        let target = match (access, resource) {
            (Access::Superuser | Access::Metrics, _) => String::new(),
            (Access::TenantAdmin, _) => format!(" {tenant:?}"),
            (Access::NamespaceAdmin, _) | (_, Resource::Scope(_)) => format!(" {scope:?}"),
            (_, Resource::Topic(name)) if is_granted(Key::topic(name)) => {
                return Ok(Some(Grant { access, resource: resource.clone() }));
            }
            (_, Resource::Topic(name)) => format!(" {scope:?} or its topic {:?}", name.local),
        };
        Err(Refusal::new(ErrorCode::Authorization, format!("the role {role:?} may not {needed}{target}")))
    }

    /// Checks that `principal` still has the access that `grant` has given it.
    pub fn check_grant(
        &self,
        catalog: &Catalog,
        principal: &Principal,
        grant: &Grant,
    ) -> Result<(), Refusal> {
        let check = |role| self.authorize_role(catalog, role, grant.access, &grant.resource).map(drop);
        principal.roles().try_for_each(check)
    }

    /// Checks that no subscription of `namespace` that `is_used` selects is reserved for other roles.
    ///
    /// The administrators of the namespace may use all.
    pub fn authorize_subscriptions(
        &self,
        catalog: &Catalog,
        principal: &Principal,
        namespace: &str,
        is_used: impl Fn(&str) -> bool,
    ) -> Result<(), Refusal> {
        for role in principal.roles().filter(|role| !self.is_superuser_role(role)) {
            let denied = catalog.inspect(&Key::namespace(namespace), SUBSCRIPTION_ROLES, |reserved| {
                let mut reserved = reserved.as_object().into_iter().flatten();
                let denied = reserved.find(|(name, roles)| is_used(name) && !lists_role(roles, role));
                denied.map(|(name, _)| name.clone())
            });
            let Some(name) = denied else { continue };

            let scope = Resource::Scope(namespace.to_owned());
            if self.authorize_role(catalog, role, Access::NamespaceAdmin, &scope).is_err() {
                let message =
                    format!("the role {role:?} may not use the subscription {name:?} in {namespace:?}");
                return Err(Refusal::new(ErrorCode::Authorization, message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_change_that_can_remove_access_counts_as_a_revocation() {
        let changes = [
            (PERMISSIONS, json!(null), json!({ "a": ["produce"] }), false),
            (
                PERMISSIONS,
                json!({ "a": ["produce"] }),
                json!({ "a": ["consume", "produce"], "b": [] }),
                false,
            ),
            (PERMISSIONS, json!({ "a": ["consume", "produce"] }), json!({ "a": ["consume"] }), true),
            (PERMISSIONS, json!({ "a": ["produce"] }), json!({ "b": ["produce"] }), true),
            (PERMISSIONS, json!({ "a": ["admin"] }), json!(null), true),
            (ADMIN_ROLES, json!(["b"]), json!(["a", "b"]), false),
            (ADMIN_ROLES, json!(["a", "b"]), json!(["b"]), true),
            (ADMIN_ROLES, json!(["a"]), json!(null), true),
            (SUBSCRIPTION_ROLES, json!(null), json!({ "s": ["a"] }), true),
            ("partitions", json!(4), json!(null), false),
        ];
        for (field, before, after, is_revocation) in changes {
            let [previous, current] = [&before, &after].map(|value| {
                let mut record = Record::default();
                record.set(field, value);
                record
            });
            let key = Key::namespace("public/default");
            assert_eq!(may_revoke(&key, &previous, &current), is_revocation, "{field}: {before} to {after}");
        }
    }
}
