//! Copies the permissions on a namespace, on its topics and on its subscription names.

use std::collections::{BTreeMap, BTreeSet};

use folio_service::names::TopicName;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Result, encode, topic_path};
use super::catalog::strings;
use super::change::Change;

/// What one request grants: a role's actions, or a subscription's roles.
struct Grant<'a> {
    subject: &'a str,
    text: String,
    values: BTreeSet<&'a str>,
    /// Why Folio cannot have it, if that is known in advance.
    obstacle: Option<&'static str>,
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn check_role(role: &str) -> Option<&'static str> {
    (role.starts_with('*') || role.ends_with('*')).then_some("Folio has no wildcards in roles")
}

/// Returns the grants in the `Policies` object of `namespace`, by the paths that set them.
fn grants<'a>(namespace: &'a str, document: &'a Value) -> BTreeMap<String, Grant<'a>> {
    let all = &document["auth_policies"];
    let of_role = |subject, role: &str, actions| Grant {
        subject,
        text: format!("the actions of {role:?}"),
        values: strings(actions),
        obstacle: check_role(role),
    };

    let mut grants = BTreeMap::new();
    for (role, actions) in fields(&all["namespace_auth"]) {
        grants.insert(
            format!("namespaces/{namespace}/permissions/{}", encode(role)),
            of_role(namespace, role, actions),
        );
    }

    for (topic, roles) in fields(&all["destination_auth"]) {
        // No topic can have an invalid name, so such a grant allows nothing.
        let Ok(name) = TopicName::parse(topic) else { continue };
        for (role, actions) in fields(roles) {
            let mut grant = of_role(topic, role, actions);
            if let Some((parent, _)) = name.parent() {
                if strings(&all["destination_auth"][parent.to_string()][role]).is_superset(&grant.values) {
                    continue;
                }
                grant.obstacle = Some("Folio has no permissions on single partitions");
            }
            grants.insert(format!("{}/permissions/{}", topic_path(&name), encode(role)), grant);
        }
    }

    for (subscription, roles) in fields(&all["subscription_auth_roles"]) {
        let text = format!("the roles of the subscription {subscription:?}");
        let grant = Grant { subject: namespace, text, values: strings(roles), obstacle: None };
        grants.insert(
            format!("namespaces/{namespace}/permissions/subscription/{}", encode(subscription)),
            grant,
        );
    }

    grants.retain(|_, grant| !grant.values.is_empty());
    grants
}

impl Migration<'_> {
    /// Copies the permissions in `document`, which is the namespace's `Policies` object on Pulsar.
    pub(super) async fn copy_permissions(&self, namespace: &str, document: &Value) -> Result<()> {
        let wanted = grants(namespace, document);
        let found: Value = self.folio.find(&format!("namespaces/{namespace}")).await?;
        let present = grants(namespace, &found);

        for (_, grant) in present.iter().filter(|(path, _)| !wanted.contains_key(*path)) {
            self.report.warn(grant.subject, format!("only Folio sets {}", grant.text));
        }

        for (path, Grant { subject, text, mut values, obstacle }) in wanted {
            if TopicName::parse(subject).is_ok_and(|topic| self.is_excluded(&topic)) {
                continue;
            }
            if let Some(obstacle) = obstacle {
                self.report.warn(subject, format!("{text} are left out, because {obstacle}"));
                continue;
            }

            // Pulsar does not have the action `admin`, which its replicator needs on Folio.
            let present = present.get(&path).map(|grant| &grant.values);
            if !path.contains("/permissions/subscription/") {
                values.extend(present.and_then(|actions| actions.get("admin")));
            }
            if present == Some(&values) {
                continue;
            }

            let values = json!(values);
            let change = Change::new(subject, format!("set {text} to {values}"), "POST", &path).body(values);
            match self.change(&self.folio, &change).await {
                Ok(()) => {}
                Err(error) if error.status == Some(404) => {
                    self.report
                        .warn(subject, format!("{text} are left out, because the topic does not exist"));
                }
                Err(error) => self.report.differ(subject, error),
            }
        }
        Ok(())
    }
}
