//! Reports the policies on Pulsar that make it refuse or delete what Folio replicates.
//!
//! Pulsar applies them only once the replicators run, and refuses a subscription without any response.

use std::collections::{BTreeMap, BTreeSet};

use folio_service::names::TopicName;
use folio_service::service::failback::TopicStatus;
use serde::Deserialize;
use serde_json::Value;

use super::Run;
use super::topics::{list, subject, whole_topic};
use crate::cli::migrate::api::{Result, topic_path};
use crate::cli::migrate::rules::{
    AGE_QUOTA, QUOTAS, Quota, Retention, SIZE_QUOTA, effective_limit, read_topic_policy,
};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Stats {
    backlog_size: i64,
    oldest_backlog_message_age_seconds: i64,
    subscriptions: BTreeMap<String, Subscription>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Subscription {
    is_replicated: bool,
}

/// The policies that apply on Pulsar to each partition of a topic.
struct Limits {
    /// Why Pulsar cannot follow the positions of the topic's subscriptions.
    position_obstacle: Option<String>,
    max_subscriptions: Option<u64>,
    subscription_expiry_minutes: Option<u64>,
    size_quota: Quota,
    age_quota: Quota,
}

impl Limits {
    /// Describes the backlog quota for which Pulsar refuses the replicator, if there is one.
    fn blocking_quota(&self, stats: &Stats) -> Option<String> {
        let Self { size_quota, age_quota, .. } = self;
        if size_quota.blocks_producers && (0..=stats.backlog_size).contains(&size_quota.max_bytes) {
            return Some(format!("{} bytes", size_quota.max_bytes));
        }

        let is_too_old = (1..stats.oldest_backlog_message_age_seconds).contains(&age_quota.max_seconds);
        (age_quota.blocks_producers && is_too_old).then(|| format!("{} seconds", age_quota.max_seconds))
    }
}

impl Run<'_> {
    pub(super) async fn report_limits(&self, namespace: &str) -> Result<()> {
        let document: Value = self.pulsar.get(&format!("namespaces/{namespace}")).await?;
        if document["migrated"] == true {
            self.report
                .hazard(namespace, "it is marked as migrated on Pulsar, which redirects its producers");
        }

        let parts = self.list_parts(namespace).await?;
        self.check_topic_count(namespace, &document, &parts).await?;

        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for part in parts {
            topics.entry(whole_topic(&part)).or_default().push(part);
        }
        let check = async |topic: &&TopicName| {
            self.warn_about_own_policies(topic).await?;
            let limits = self.read_limits(topic, &document).await?;
            for part in &topics[*topic] {
                self.check_part_limits(part, &limits).await?;
            }
            Ok(())
        };
        let stage = format!("reading the policies of {namespace} on Pulsar");
        self.for_each(&stage, topics.keys().collect(), check).await.map(drop)
    }

    /// Reports that Pulsar would refuse to create some of `parts`. It counts each partition as a topic.
    async fn check_topic_count(
        &self,
        namespace: &str,
        document: &Value,
        parts: &BTreeSet<TopicName>,
    ) -> Result<()> {
        let policy = &document["max_topics_per_namespace"];
        let Some(max) = effective_limit(&self.pulsar, &[policy], "maxTopicsPerNamespace") else {
            return Ok(());
        };

        let present = list(&self.pulsar, &format!("persistent/{namespace}")).await?;
        let needed = present.union(parts).count();
        if needed > present.len() && needed as u64 > max {
            let text = format!(
                "it needs {needed} topics and partitions on Pulsar, whose `maxTopicsPerNamespace` is {max}; raise that"
            );
            self.report.hazard(namespace, text);
        }
        Ok(())
    }

    async fn warn_about_own_policies(&self, topic: &TopicName) -> Result<()> {
        let retention = read_topic_policy(&self.pulsar, topic, "retention").await?;
        if Retention::parse(&retention).is_some_and(Retention::retains_nothing) {
            let text = "its own retention on Pulsar is 0, so Pulsar can delete what a new subscription needs";
            self.report.warn(topic, text);
        }

        // Pulsar ignores a topic's limit unless it is below the brokers'.
        let max_bytes = read_topic_policy(&self.pulsar, topic, "maxMessageSize").await?.as_i64();
        if let Some(max) = max_bytes.filter(|max| (1..self.pulsar.number("maxMessageSize")).contains(max)) {
            let text = format!("a copy that exceeds its `maxMessageSize` of {max} on Pulsar would stall it");
            self.report.warn(topic, text);
        }
        Ok(())
    }

    /// Reads the limits of `topic`, whose namespace has the `Policies` object `document`.
    async fn read_limits(&self, topic: &TopicName, document: &Value) -> Result<Limits> {
        let pulsar = &self.pulsar;
        let folio = &self.folio.cluster;
        let own = async |route: &str| read_topic_policy(pulsar, topic, route).await;

        let clusters = own("replication").await?;
        let position_obstacle =
            if clusters.as_array().is_some_and(|list| list.iter().all(|name| name != folio)) {
                Some(format!("the topic's own list of clusters there lacks {folio}"))
            } else if document["encryption_required"] == true
                || pulsar.is_enabled("encryptionRequireOnProducer")
            {
                Some("it requires encryption, and so refuses markers".to_owned())
            } else {
                None
            };

        let max_subscriptions =
            [&own("maxSubscriptionsPerTopic").await?, &document["max_subscriptions_per_topic"]];
        let expiry =
            [&own("subscriptionExpirationTime").await?, &document["subscription_expiration_time_minutes"]];
        let quotas = [&own(QUOTAS).await?, &document["backlog_quota_map"]];
        Ok(Limits {
            position_obstacle,
            max_subscriptions: effective_limit(pulsar, &max_subscriptions, "maxSubscriptionsPerTopic"),
            subscription_expiry_minutes: effective_limit(
                pulsar,
                &expiry,
                "subscriptionExpirationTimeMinutes",
            ),
            size_quota: Quota::effective(pulsar, SIZE_QUOTA, &quotas),
            age_quota: Quota::effective(pulsar, AGE_QUOTA, &quotas),
        })
    }

    async fn check_part_limits(&self, part: &TopicName, limits: &Limits) -> Result<()> {
        let on_folio = self.status(part).await?;
        if on_folio.is_terminated {
            return Ok(());
        }

        if self.pulsar_log(part).await?.is_some_and(|log| log.is_terminated()) {
            self.report.hazard(part, "it is terminated only on Pulsar, which therefore refuses its copies");
        }

        let path = format!("{}/stats?subscriptionBacklogSize=false", topic_path(part));
        let stats: Stats = self.pulsar.find(&path).await?;
        if let Some(quota) = limits.blocking_quota(&stats) {
            let text = format!("Pulsar refuses its copies at the backlog quota of {quota}; raise that");
            self.report.hazard(part, text);
        }

        if !on_folio.subscriptions.is_empty() {
            self.check_subscription_limits(part, &on_folio, &stats, limits);
        }
        Ok(())
    }

    fn check_subscription_limits(
        &self,
        part: &TopicName,
        on_folio: &TopicStatus,
        stats: &Stats,
        limits: &Limits,
    ) {
        if let Some(cause) = &limits.position_obstacle {
            self.report.hazard(part, format!("Pulsar cannot follow its positions, because {cause}"));
        }

        let missing =
            on_folio.subscriptions.keys().filter(|name| !stats.subscriptions.contains_key(*name)).count();
        let needed = stats.subscriptions.len() + missing;
        if let Some(max) = limits.max_subscriptions.filter(|max| missing > 0 && needed as u64 > *max) {
            let text = format!(
                "it needs {needed} subscriptions on Pulsar, whose `maxSubscriptionsPerTopic` is {max}; raise that"
            );
            self.report.hazard(part, text);
        }

        // An existing subscription follows Folio without becoming replicated, and only a replicated one never expires.
        let Some(minutes) = limits.subscription_expiry_minutes else { return };
        for (name, subscription) in &stats.subscriptions {
            if !subscription.is_replicated && on_folio.subscriptions.contains_key(name) {
                let text = format!(
                    "Pulsar deletes it with its backlog once it has not moved for {minutes} minutes; remove the \
                     subscription expiry there"
                );
                self.report.warn(subject(part, name), text);
            }
        }
    }
}
