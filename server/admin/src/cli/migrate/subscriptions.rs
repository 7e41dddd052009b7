//! Creates subscriptions on Folio, and copies their settings.

use std::collections::BTreeSet;

use folio_service::names::TopicName;
use serde_json::Value;

use super::Migration;
use super::api::{Result, encode, subscription_path, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::source::Stats;

pub(in crate::cli) fn subject(part: &TopicName, subscription: &str) -> String {
    format!("{part} {subscription:?}")
}

fn status_path(part: &TopicName, subscription: &str) -> String {
    format!("{}/replicatedSubscriptionStatus", subscription_path(part, subscription))
}

impl Migration<'_> {
    /// Creates the missing subscriptions at the earliest position, so that they retain every copy.
    pub(super) async fn create_subscriptions(&self, part: &TopicName, stats: &Stats) -> Result<()> {
        let list = format!("{}/subscriptions", topic_path(part));
        let present: BTreeSet<String> = self.folio.find(&list).await?;

        for (name, subscription) in stats.durable() {
            let subject = subject(part, name);
            let path = subscription_path(part, name);
            if !present.contains(name) {
                let change =
                    Change::new(&subject, "create the subscription", "PUT", &path).body("earliest".into());
                self.ensure(&change, &list, &|found| strings(found).contains(name.as_str())).await?;
            }

            let properties = subscription.properties.clone().unwrap_or_default();
            self.copy_properties(subject, &path, properties).await?;
        }
        Ok(())
    }

    /// Warns about the dispatch rates of Pulsar's `subscriptions`.
    pub(super) async fn report_dispatch_rates(
        &self,
        topic: &TopicName,
        subscriptions: &BTreeSet<String>,
    ) -> Result<()> {
        for name in subscriptions {
            if !self.topic_policy(topic, &format!("{}/dispatchRate", encode(&encode(name)))).await?.is_null()
            {
                self.report.warn(
                    subject(topic, name),
                    "its own dispatchRate is left out, because Folio does not have it",
                );
            }
        }
        Ok(())
    }

    /// Sets whether a subscription on Folio sends its position to other clusters.
    pub(super) async fn set_replicated(&self, part: &TopicName, name: &str, is_enabled: bool) -> Result<()> {
        if is_enabled && self.folio.setting("enableReplicatedSubscriptions").as_deref() == Some("false") {
            let text = "it is not replicated on Folio, which needs `enableReplicatedSubscriptions` for that";
            self.report.warn(subject(part, name), text);
            return Ok(());
        }

        let path = status_path(part, name);
        let text = if is_enabled { "make it replicated" } else { "stop replicating it" };
        let change = Change::new(subject(part, name), text, "POST", &path).body(is_enabled.into());
        self.ensure(&change, &path, &|found: &Value| found[part.to_string()] == is_enabled).await
    }

    /// Keeps the command's acknowledgements from reaching Pulsar, which would also drop earlier entries without a copy.
    pub(super) async fn stop_replicating(&self, part: &TopicName, name: &str) -> Result<()> {
        let status: Value = self.folio.get(&status_path(part, name)).await?;
        if status[part.to_string()] == true {
            self.set_replicated(part, name, false).await?;
            let text = "--final makes it replicated again only if it is replicated on Pulsar";
            self.report.warn(subject(part, name), text);
        }
        Ok(())
    }
}
