//! Creates subscriptions on Folio, and copies their settings.

use std::collections::BTreeSet;

use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use serde_json::Value;

use super::Migration;
use super::api::{Result, encode, subscription_path, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::source::Stats;

pub(super) fn subject(part: &TopicName, subscription: &str) -> String {
    format!("{part} {subscription:?}")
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

    /// Warns about the dispatch rates of Pulsar's `subscriptions`, and about subscriptions that only Folio has.
    pub(super) async fn report_subscription_settings(
        &self,
        topic: &TopicName,
        subscriptions: &BTreeSet<String>,
    ) -> Result<()> {
        if !topic.is_persistent || topic.parent().is_some() {
            return Ok(());
        }

        for name in subscriptions {
            if !self.topic_policy(topic, &format!("{}/dispatchRate", encode(&encode(name)))).await?.is_null()
            {
                self.report.warn(
                    subject(topic, name),
                    "its own dispatchRate is left out, because Folio does not have it",
                );
            }
        }

        let present: BTreeSet<String> =
            self.folio.find(&format!("{}/subscriptions", topic_path(topic))).await?;
        for name in present.difference(subscriptions).filter(|name| *name != COMPACTION_SUBSCRIPTION) {
            self.report.warn(subject(topic, name), "only Folio has this subscription");
        }
        Ok(())
    }

    /// Makes a subscription replicated on Folio, as it is on Pulsar.
    pub(super) async fn mark_replicated(&self, part: &TopicName, name: &str) -> Result<()> {
        let path = format!("{}/replicatedSubscriptionStatus", subscription_path(part, name));
        let change = Change::new(subject(part, name), "make it replicated", "POST", &path).body(true.into());

        match self.ensure(&change, &path, &|found: &Value| found[part.to_string()] == true).await {
            Err(error) if matches!(error.status, Some(405 | 412 | 501)) => {
                self.report.warn(&change.subject, format!("it is not replicated on Folio: {error}"));
                Ok(())
            }
            result => result,
        }
    }
}
