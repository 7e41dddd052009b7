//! Makes Pulsar replicate to Folio.
//!
//! Pulsar deletes a topic whose list of clusters lacks the local one, so a list is only ever extended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use folio_service::names::TopicName;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::api::{Error, RUNTIME_SETTINGS, Result, encode, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::rules::read_topic_policy;
use super::source::{Topic, list_topics};
use super::{Migration, POLL_INTERVAL, tenant_of};

/// Pulsar's setting for the position of a new replicator.
pub(super) const START_AT: &str = "replicationStartAt";
/// The only prefix by which Folio recognizes a replicator.
pub(super) const REPLICATOR_PREFIX: &str = "pulsar.repl";
const EARLIEST: &str = "earliest";
/// How long the other brokers get to apply a setting. Behind a proxy, they cannot be asked one by one.
const SETTING_DELAY: Duration = Duration::from_secs(5);

/// Returns `true` for each value of [`START_AT`] that Pulsar takes for the earliest entry.
fn means_earliest(value: &str) -> bool {
    value.eq_ignore_ascii_case(EARLIEST) || value == "-1:-1:-1"
}

impl Migration<'_> {
    /// Returns the name of the cursor of Pulsar's replicator.
    pub(super) fn replicator_cursor(&self) -> String {
        format!("{REPLICATOR_PREFIX}.{}", self.folio.cluster)
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.options.connection.timeout.into())
    }

    /// Gives the topics of `namespace` a replicator, except those that are `left_out` or `started`.
    ///
    /// A new replicator starts at the topic's first retained entry.
    pub(super) async fn start_replicators(
        &self,
        namespace: &str,
        left_out: &BTreeSet<TopicName>,
        started: &BTreeSet<TopicName>,
    ) -> Result<()> {
        self.report.begin_step(format!("adding Folio to the clusters of {namespace}"));
        let clusters: Value = self.pulsar.get(&format!("namespaces/{namespace}/replication")).await?;
        let is_new = self.extended(&clusters)?.is_some();
        let followers = if is_new { self.find_followers(left_out).await? } else { Vec::new() };

        self.register_cluster().await?;
        for topic in followers {
            self.pin_clusters(topic, &clusters).await?;
        }
        self.allow_cluster(tenant_of(namespace)).await?;
        let path = format!("namespaces/{namespace}");
        let allowed = &self.pulsar.get::<Value>(&path).await?["allowed_clusters"];
        self.extend_list(namespace, "allowed", &format!("{path}/allowedClusters"), allowed).await?;

        let earlier = self.start_at_earliest(namespace).await?;
        let started = self.add_replicators(namespace, &(left_out | started)).await;

        let Some(earlier) = earlier else { return started };
        // A topic that Pulsar has not loaded yet would skip its backlog.
        started.map_err(|error| {
            Error::new(format!(
                "{error}. `{START_AT}` stays `{EARLIEST}` on Pulsar until a repetition succeeds"
            ))
        })?;
        self.restore_start(namespace, &earlier).await
    }

    async fn allow_cluster(&self, tenant: &str) -> Result<()> {
        let path = format!("tenants/{}", encode(tenant));
        let mut info: Value = self.pulsar.get(&path).await?;
        let Some(list) = self.extended(&info["allowedClusters"])? else { return Ok(()) };

        let text = format!("set the allowed clusters to {list}");
        info["allowedClusters"] = list;
        self.change(&self.pulsar, &Change::new(tenant, text, "POST", &path).body(info)).await?;
        self.confirm_listed(&path, |found| &found["allowedClusters"]).await
    }

    /// Returns `list` with Folio added, or `None` if it has Folio or is not set.
    pub(super) fn extended(&self, list: &Value) -> Result<Option<Value>> {
        let mut clusters = strings(list);
        if clusters.is_empty() || !clusters.insert(&self.folio.cluster) {
            return Ok(None);
        }
        if !clusters.contains(self.pulsar.cluster.as_str()) {
            return Err(Error::new(format!("the clusters {list} do not include {}", self.pulsar.cluster)));
        }
        Ok(Some(json!(clusters)))
    }

    async fn extend_list(&self, subject: impl Display, kind: &str, path: &str, list: &Value) -> Result<()> {
        let Some(list) = self.extended(list)? else { return Ok(()) };
        let text = format!("set the {kind} clusters to {list}");
        self.change(&self.pulsar, &Change::new(subject, text, "POST", path).body(list)).await?;
        self.confirm_listed(path, |found| found).await
    }

    /// Fails unless Folio is in the list that `select` takes from the value at `path`, which has just been changed.
    async fn confirm_listed(&self, path: &str, select: fn(&Value) -> &Value) -> Result<()> {
        let has_folio = |found: &Value| strings(select(found)).contains(self.folio.cluster.as_str());
        if self.options.apply && !self.pulsar.read_back(path, &has_folio).await? {
            return Err(Error::new(format!(
                "Pulsar has accepted the change of {path}, but does not list Folio there"
            )));
        }
        Ok(())
    }

    async fn add_replicators(&self, namespace: &str, skipped: &BTreeSet<TopicName>) -> Result<()> {
        let path = format!("namespaces/{namespace}/replication");
        self.extend_list(namespace, "replication", &path, &self.pulsar.get(&path).await?).await?;

        // The topics are listed again, because a newer one needs the setting too.
        let mut topics = list_topics(&self.pulsar, namespace, &BTreeMap::new()).await?;
        topics.retain(|topic| !skipped.contains(&topic.name));
        let stage = format!("starting the replicators of {namespace}");
        let started = self.for_each(stage, &topics, async |topic| self.add_replicator(topic).await).await?;
        if started.len() < topics.len() {
            return Err(Error::new("not all replicators have started"));
        }
        Ok(())
    }

    async fn add_replicator(&self, topic: &Topic) -> Result<()> {
        if topic.name.is_persistent && topic.name.parent().is_none() {
            // A topic's own list replaces that of its namespace.
            let list = read_topic_policy(&self.pulsar, &topic.name, "replication").await?;
            let path = format!("{}/replication", topic_path(&topic.name));
            if self.extended(&list)?.is_some() && self.pulsar.find::<Vec<String>>(&path).await?.is_empty() {
                let text = "it gets a local list of clusters on Pulsar, which hides its global list";
                self.report.warn(topic, text);
            }
            self.extend_list(topic, "replication", &path, &list).await?;
        }
        if !self.options.apply {
            return Ok(());
        }

        let cursor = self.replicator_cursor();
        for part in topic.parts() {
            let has_started = async || {
                Ok(self.ledger(&part).await?.is_none_or(|ledger| ledger.cursors.contains_key(&cursor)))
            };
            self.wait_until(&format!("started a replicator for {}", part.local), has_started).await?;
        }
        Ok(())
    }

    /// Makes new replicators start at the earliest entry. Returns the state to restore, if this command has changed it.
    async fn start_at_earliest(&self, namespace: &str) -> Result<Option<Value>> {
        let mut earlier = self.saved(namespace, START_AT).await?;
        if earlier.is_none() {
            let value = &self.pulsar.get::<Value>(RUNTIME_SETTINGS).await?[START_AT];
            if value.as_str().is_some_and(means_earliest) {
                return Ok(None);
            }
            let overrides: Value = self.pulsar.find("brokers/configuration/values").await?;
            let state = json!({ "isDynamic": overrides.get(START_AT).is_some() });
            self.save(namespace, START_AT, &state).await?;
            earlier = Some(state);
        }

        self.set_start(EARLIEST, "set it on all brokers to").await?;
        Ok(earlier)
    }

    async fn restore_start(&self, namespace: &str, earlier: &Value) -> Result<()> {
        // Not every version of Pulsar reverts a setting when its override is removed.
        self.set_start("latest", "put it back to").await?;
        if earlier["isDynamic"] == false && self.options.apply {
            self.pulsar.send("DELETE", &format!("brokers/configuration/{START_AT}"), &Value::Null).await?;
        }
        self.remove_saved(namespace, START_AT).await
    }

    /// Changes the setting, and waits until the brokers have applied it.
    async fn set_start(&self, value: &str, verb: &str) -> Result<()> {
        let path = format!("brokers/configuration/{START_AT}/{}", encode(value));
        self.change(&self.pulsar, &Change::new(START_AT, format!("{verb} {value}"), "POST", &path)).await?;
        if !self.options.apply {
            return Ok(());
        }

        self.report.begin_step(format!("waiting for Pulsar's brokers to apply `{START_AT}`"));
        let is_applied = async || Ok(self.pulsar.get::<Value>(RUNTIME_SETTINGS).await?[START_AT] == value);
        self.wait_until(&format!("applied `{START_AT}`"), is_applied).await?;

        let brokers: Vec<String> =
            self.pulsar.get(&format!("brokers/{}", encode(&self.pulsar.cluster))).await?;
        if brokers.len() > 1 {
            sleep(SETTING_DELAY).await;
        }
        Ok(())
    }

    pub(super) async fn wait_until(&self, what: &str, is_done: impl AsyncFn() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + self.timeout();
        while !is_done().await? {
            if Instant::now() > deadline {
                return Err(Error::new(format!(
                    "Pulsar has not {what} within {} s",
                    self.options.connection.timeout
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
