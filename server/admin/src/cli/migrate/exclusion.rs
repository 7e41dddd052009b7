//! Leaves out the topics that are excluded or have failed.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{SHA256, digest};
use folio_service::names::TopicName;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Error, Result, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::rules::{has_topic_policies, read_topic_policy};
use super::source::{Ledger, Topic, list_names};

impl Migration<'_> {
    fn exclusions(&self, namespace: &str) -> BTreeSet<&TopicName> {
        self.options.excluded.iter().filter(|topic| topic.namespace == namespace).collect()
    }

    pub(super) fn hash_exclusions(&self, namespace: &str) -> Vec<u8> {
        let names: Vec<_> = self.exclusions(namespace).into_iter().map(ToString::to_string).collect();
        digest(&SHA256, json!(names).to_string().as_bytes()).as_ref().to_vec()
    }

    pub(super) fn is_excluded(&self, topic: &TopicName) -> bool {
        self.options.excluded.contains(topic)
    }

    /// Fails if an `--exclude` does not name a whole topic in one of `namespaces`.
    pub(super) async fn check_exclusions(&self, namespaces: &BTreeSet<String>) -> Result<()> {
        let mut unmatched: BTreeSet<_> = self.options.excluded.iter().collect();
        for namespace in namespaces.iter().filter(|namespace| !self.exclusions(namespace).is_empty()) {
            let names = list_names(&self.pulsar, namespace).await?;
            unmatched.retain(|topic| {
                let is_partition =
                    topic.parent().is_some_and(|(parent, _)| names.partitioned.contains(&parent));
                is_partition || !names.stored.contains(*topic) && !names.partitioned.contains(*topic)
            });
        }

        match unmatched.first() {
            Some(topic) => Err(Error::new(format!(
                "--exclude {topic} matches no topic of the selected namespaces; name a whole topic, not a partition"
            ))),
            None => Ok(()),
        }
    }

    pub(super) async fn report_excluded(&self, topic: &Topic) {
        let mut text = "it is excluded";
        for part in topic.parts() {
            // The topic may be excluded because Pulsar cannot load it.
            let path = format!("{}/internalStats", topic_path(&part));
            let Ok(ledger) = self.pulsar.get_once::<Ledger>(&path).await else { continue };
            if ledger.cursors.contains_key(&self.replicator_cursor()) {
                text = "it is excluded, but Pulsar replicates it until you give it a list of clusters without Folio";
            }
            if let Err(error) = self.remove_guard(&part, &ledger).await {
                self.report.fail(part, error);
            }
        }
        self.report.warn(topic, text);
    }

    /// Returns the `topics` that need their own list of clusters, so that the namespace's does not replicate them.
    pub(super) async fn find_followers<'t>(
        &self,
        topics: &'t BTreeSet<TopicName>,
    ) -> Result<Vec<&'t TopicName>> {
        let mut followers = Vec::new();
        for topic in topics.iter().filter(|topic| topic.is_persistent) {
            if !has_topic_policies(&self.pulsar) || topic.parent().is_some() {
                return Err(Error::new(format!(
                    "no replicator is started, because {topic} cannot be left out without topic policies on Pulsar"
                )));
            }
            if read_topic_policy(&self.pulsar, topic, "replication").await?.is_null() {
                followers.push(topic);
            }
        }
        Ok(followers)
    }

    /// Gives `topic` the present `clusters` of its namespace as its own list.
    pub(super) async fn pin_clusters(&self, topic: &TopicName, clusters: &Value) -> Result<()> {
        let path = format!("{}/replication", topic_path(topic));
        let text = format!("set the replication clusters to {clusters}, which leaves it out");
        self.change(&self.pulsar, &Change::new(topic, text, "POST", &path).body(clusters.clone())).await?;
        if !self.options.apply {
            return Ok(());
        }

        let is_applied = async || Ok(strings(&self.pulsar.find(&path).await?) == strings(clusters));
        self.wait_until(&format!("applied the clusters of {topic}"), is_applied).await
    }
}
