//! Copies the policies of namespaces and topics, by the rows of the policy table.

use std::collections::BTreeSet;

use folio_broker::TopicPolicies;
use folio_service::names::TopicName;
use folio_service::policy::{
    AnyPolicy, Rejection, Route, Shape, UNDEFINED, Unset, effect_on_non_persistent, table,
};
use folio_service::util::unknown::is_unset;
use serde_json::Value;

use super::Migration;
use super::api::{Result, topic_path};
use super::change::Change;
use super::options::Loss;

/// The policies that could drop, block or slow copies while the subscriptions on Folio have no consumers.
const POSTPONED: &[&str] = &[
    "retention",
    "backlogQuota",
    "backlogAgeQuota",
    "publishRate",
    "subscriptionExpirationTime",
    "inactiveTopicPolicies",
    "maxTopicsPerNamespace",
    "maxSubscriptionsPerTopic",
    "isAllowAutoUpdateSchema",
];

/// The fields of a namespace that are copied elsewhere, or only place its topics on Pulsar's brokers and clusters.
const OTHER_FIELDS: &[&str] =
    &["auth_policies", "properties", "replication_clusters", "allowed_clusters", "bundles", "migrated"];

/// The routes of the topic policies that Folio does not have.
const UNSUPPORTED_ROUTES: &[&str] = &["dispatcherPauseOnAckStatePersistent", "entryFilters", "shadowTopics"];

/// A policy of one namespace or topic.
pub(super) struct Setting {
    pub(super) subject: String,
    /// The path of the route that sets it, without a query.
    path: String,
    policy: &'static dyn AnyPolicy,
    route: Route,
    quota_type: Option<&'static str>,
    /// The value on Pulsar.
    pub(super) value: Value,
}

impl Setting {
    /// Returns the settings in `value`, which is what GET on the route returns. A backlog quota has two.
    fn split(
        subject: &str,
        owner: &str,
        policy: &'static dyn AnyPolicy,
        route: Route,
        value: &Value,
    ) -> Vec<Self> {
        let path = format!("{owner}/{}", route.name.unwrap_or(policy.row().name));
        let setting = |policy, quota_type: Option<&'static str>| {
            let value = quota_type.map_or(value, |key| &value[key]).clone();
            Self { subject: subject.to_owned(), path: path.clone(), policy, route, quota_type, value }
        };

        if policy.row().shape == Shape::ByQuotaType {
            vec![
                setting(policy, Some("destination_storage")),
                setting(&table::BACKLOG_AGE_QUOTA, Some("message_age")),
            ]
        } else {
            vec![setting(policy, None)]
        }
    }

    pub(super) fn name(&self) -> &'static str {
        self.policy.row().name
    }

    fn read_path(&self) -> String {
        format!("{}{}", self.path, if self.quota_type.is_some() { "Map" } else { "" })
    }

    /// Returns this setting's part of a response from [`read_path`](Self::read_path).
    fn select<'a>(&self, response: &'a Value) -> &'a Value {
        self.quota_type.map_or(response, |key| &response[key])
    }

    /// Returns the reason for which Folio would refuse the value, whatever the other policies are.
    fn check_alone(&self) -> std::result::Result<(), String> {
        let stored = self.policy.parse(&self.value).map_err(describe)?;

        let mut own = TopicPolicies::new();
        self.policy.write(&mut own, stored.as_ref());
        let has_effect = self.policy.read(own) == self.policy.read(effect_on_non_persistent(own));
        if self.path.starts_with("non-persistent/") && stored.is_some() && !has_effect {
            return Err("it can be enabled only on persistent topics".to_owned());
        }
        Ok(())
    }

    /// Adds the value to the `others` of its namespace or topic. Fails if Folio would refuse that combination.
    ///
    /// Pulsar accepts more: it ignores its default retention, and ignores an age quota when a retention is set.
    fn add_to(&self, others: &mut TopicPolicies) -> std::result::Result<(), String> {
        // A refused value must not count against the policies that follow.
        let mut combined = *others;
        self.policy.write(&mut combined, self.policy.parse(&self.value).map_err(describe)?.as_ref());
        self.policy.row().check.map_or(Ok(()), |check| check(&combined)).map_err(describe)?;

        *others = combined;
        Ok(())
    }

    fn is_set(&self, value: &Value) -> bool {
        let is_placeholder = matches!(self.route.unset, Unset::Value(placeholder) if placeholder() == *value);
        !(value.is_null()
            || is_placeholder
            || value == UNDEFINED
            || value.as_i64().is_some_and(i64::is_negative))
    }
}

fn describe(rejection: Rejection) -> String {
    match rejection {
        Rejection::Malformed(cause) | Rejection::Invalid(cause) => cause,
        Rejection::NotEnforced(feature) => format!("Folio does not enforce {feature}"),
    }
}

/// Returns `true` if two `Policies` objects of a namespace have the same policies and properties.
pub(super) fn has_same_policies(first: &Value, second: &Value) -> bool {
    let mut fields = [first, second].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys());
    first["properties"] == second["properties"]
        && fields.all(|field| OTHER_FIELDS.contains(&field.as_str()) || first[field] == second[field])
}

impl Migration<'_> {
    /// Copies the policies in a namespace's `Policies` object. Returns those that are postponed because it `is_held`.
    pub(super) async fn copy_namespace_policies(
        &self,
        namespace: &str,
        document: &Value,
        is_held: bool,
    ) -> Result<Vec<Setting>> {
        for (field, value) in document.as_object().into_iter().flatten() {
            let is_known = OTHER_FIELDS.contains(&field.as_str())
                || table::all().any(|policy| policy.row().fields.contains(&field.as_str()));
            let is_default = match field.as_str() {
                "subscription_auth_mode" => value.is_null() || value == "None",
                "is_allow_auto_update_schema_with_replicator" => true,
                _ => is_unset(value),
            };
            if is_known || is_default {
                continue;
            }

            let text = format!("{field} is left out, because Folio does not have it");
            if field == "subscription_auth_mode" {
                let text = format!("{text}, so a consumer may use the subscriptions of other roles");
                self.report_loss(Loss::SubscriptionAuthMode, namespace, text);
            } else {
                self.report.warn(namespace, text);
            }
        }

        let mut settings = Vec::new();
        for policy in table::all() {
            let row = policy.row();
            let Some(route) = row.namespace else { continue };
            let mut values = row.fields.iter().map(|field| match row.shape {
                Shape::ByCluster => &document[field][&self.pulsar.cluster],
                _ => &document[field],
            });

            let mut value = values.rfind(|value| !value.is_null()).cloned();
            if row.name == table::RETENTION.name() {
                value = value.or_else(|| self.longer_default_retention());
            }
            let owner = format!("namespaces/{namespace}");
            settings.extend(Setting::split(namespace, &owner, policy, route, &value.unwrap_or_default()));
        }
        self.copy_settings(settings, is_held).await
    }

    /// Copies the policies of a topic. Returns those that are postponed because its namespace `is_held`.
    pub(super) async fn copy_topic_policies(
        &self,
        topic: &TopicName,
        subscriptions: &BTreeSet<String>,
        is_held: bool,
    ) -> Result<Vec<Setting>> {
        // On both sides, a topic that is only named like a partition has no policies of its own.
        if topic.parent().is_some() {
            return Ok(Vec::new());
        }

        self.report_dispatch_rates(topic, subscriptions).await?;
        for route in UNSUPPORTED_ROUTES {
            if !is_unset(&self.topic_policy(topic, route).await?) {
                self.report.warn(topic, format!("{route} is left out, because Folio does not have it"));
            }
        }

        let mut settings = Vec::new();
        for policy in table::all() {
            let row = policy.row();
            let Some(route) = row.topic else { continue };
            let suffix = if row.shape == Shape::ByQuotaType { "Map" } else { "" };
            let value =
                self.topic_policy(topic, &format!("{}{suffix}", route.name.unwrap_or(row.name))).await?;
            settings.extend(Setting::split(&topic.to_string(), &topic_path(topic), policy, route, &value));
        }
        self.save_policies(topic).await?;

        let on_folio: BTreeSet<String> =
            self.folio.find(&format!("{}/policyNames", topic_path(topic))).await?;
        settings.retain(|setting| setting.is_set(&setting.value) || on_folio.contains(setting.name()));
        self.copy_settings(settings, is_held).await
    }

    async fn copy_settings(&self, settings: Vec<Setting>, is_held: bool) -> Result<Vec<Setting>> {
        let mut postponed = Vec::new();
        let mut combined = TopicPolicies::new();
        for setting in settings {
            let name = setting.name();
            let subject = &setting.subject;
            // Allowing schema updates blocks nothing.
            let is_postponed = is_held && POSTPONED.contains(&name) && setting.value != true;

            if !setting.is_set(&setting.value) {
                // The hold sets a retention on the namespace, but on no topic.
                let is_of_hold = is_postponed
                    && name == table::RETENTION.name()
                    && setting.path.starts_with("namespaces/");
                if !is_of_hold {
                    self.warn_if_only_on_folio(&setting).await?;
                }
            } else if setting.policy.row().is_inert {
                // The value can contain the credentials of a bucket.
                self.report.warn(subject, format!("{name} is left out, because it has no effect in Folio"));
            } else if let Err(cause) = setting.check_alone() {
                self.report.warn(subject, format!("{name} is left out: {cause}"));
            } else if let Err(cause) = setting.add_to(&mut combined) {
                self.report.differ(
                    subject,
                    format!("Folio refuses its {name}, because {cause}; change one of them on Pulsar"),
                );
            } else if is_postponed {
                postponed.push(setting);
            } else if let Err(error) = self.set_policy(&setting).await {
                self.report.differ(subject, error);
            }
        }
        Ok(postponed)
    }

    /// Reports a policy that Pulsar lacks. It stays, because it may have been set on Folio on purpose.
    async fn warn_if_only_on_folio(&self, setting: &Setting) -> Result<()> {
        if setting.policy.row().is_inert || matches!(setting.route.unset, Unset::Applied) {
            return Ok(());
        }

        let response = self.folio.find(&setting.read_path()).await?;
        let value = setting.select(&response);
        if setting.is_set(value) {
            self.report.warn(&setting.subject, format!("only Folio sets {}, to {value}", setting.name()));
        }
        Ok(())
    }

    pub(super) async fn set_policy(&self, setting: &Setting) -> Result<()> {
        let Setting { subject, path, policy, route, quota_type, value } = setting;
        let query = quota_type.map_or_default(|name| format!("?backlogQuotaType={name}"));
        let method = if route.is_put { "PUT" } else { "POST" };
        let text = format!("set {} to {value}", setting.name());
        let change = Change::new(subject, text, method, &format!("{path}{query}")).body(value.clone());

        // Parsing removes the differences in how the servers write one value.
        let wanted = policy.parse(value);
        let is_right = |found: &Value| match setting.select(found) {
            // The namespace is only planned, and will show the server's value.
            Value::Null if matches!(route.unset, Unset::Applied) => Ok(policy.built_in_default()) == wanted,
            found => policy.parse(found) == wanted,
        };
        self.ensure(&change, &setting.read_path(), &is_right).await
    }
}
