//! Makes Pulsar replicate to Folio. These are the only changes to Pulsar.
//!
//! Pulsar deletes a topic whose list of clusters lacks the local one, so a list is only ever extended.

use std::fmt::Display;
use std::time::Duration;

use folio_service::security::Plugin;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::address::URL_FIELDS;
use super::api::{Error, RUNTIME_SETTINGS, Result, encode, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::source::Topic;
use super::{Migration, POLL_INTERVAL, tenant_of};
use crate::cli::http::parse_url;
use crate::cli::read_token;

/// Pulsar's setting for the position of a new replicator.
pub(super) const START_AT: &str = "replicationStartAt";
/// The only prefix by which Folio recognizes a replicator.
pub(super) const REPLICATOR_PREFIX: &str = "pulsar.repl";
const EARLIEST: &str = "earliest";
/// How long the other brokers get to apply a setting. Behind a proxy, they cannot be asked one by one.
const SETTING_DELAY: Duration = Duration::from_secs(5);

impl Migration<'_> {
    /// Returns the name of the cursor of Pulsar's replicator.
    pub(super) fn replicator_cursor(&self) -> String {
        format!("{REPLICATOR_PREFIX}.{}", self.folio.cluster)
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.options.connection.timeout.into())
    }

    /// Registers Folio as a cluster on Pulsar. In an existing registration, only the given options are replaced.
    pub(super) async fn register_cluster(&self) -> Result<()> {
        let cluster = &self.folio.cluster;
        let path = format!("clusters/{}", encode(cluster));
        let registered: Value = self.pulsar.find(&path).await?;
        let advertised: Value = self.folio.get(&path).await?;

        let is_new = !registered.is_object();
        let mut wanted = if is_new { json!({}) } else { registered.clone() };
        if is_new {
            for field in URL_FIELDS {
                wanted[field] = advertised[field].clone();
            }
            wanted["brokerClientTlsEnabled"] = self.folio.client.uses_tls().into();
        }
        self.apply_replicator_options(&mut wanted)?;

        let field =
            if wanted["brokerClientTlsEnabled"] == true { "brokerServiceUrlTls" } else { "brokerServiceUrl" };
        let Some(url) = wanted[field].as_str() else {
            return Err(Error::new(format!("the cluster {cluster} has no `{field}`; pass --replicator-url")));
        };
        let expected = self.options.replicator_url.as_deref().or_else(|| advertised[field].as_str());
        self.check_registration(&registered, expected)?;
        self.check_addresses(&wanted, is_new).await?;

        let has_credentials = wanted["authenticationParameters"].is_string();
        if self.folio.is_enabled("authenticationEnabled") && !has_credentials {
            let text =
                "without --replicator-token-file, Folio must accept the credentials of Pulsar's own brokers";
            self.report.warn(cluster, text);
        }
        if wanted == registered {
            return Ok(());
        }

        let (verb, method) = if is_new { ("register", "PUT") } else { ("update", "POST") };
        let text =
            format!("{verb} the cluster at {url}{}", if has_credentials { ", with credentials" } else { "" });
        self.change(&self.pulsar, &Change::new(cluster, text, method, &path).body(wanted)).await
    }

    fn apply_replicator_options(&self, cluster: &mut Value) -> Result<()> {
        let options = self.options;
        if let Some(url) = &options.replicator_url {
            let has_tls = url.starts_with("pulsar+ssl://");
            if !has_tls && !url.starts_with("pulsar://") || url.contains('@') {
                return Err(Error::new(
                    "--replicator-url must be pulsar://HOST:PORT or pulsar+ssl://HOST:PORT",
                ));
            }
            cluster[if has_tls { "brokerServiceUrlTls" } else { "brokerServiceUrl" }] = json!(url);
            cluster["brokerClientTlsEnabled"] = has_tls.into();
        }
        if let Some(url) = &options.replicator_admin_url {
            parse_url(url).map_err(|rule| Error::new(format!("--replicator-admin-url {rule}")))?;
            cluster[if url.starts_with("https:") { "serviceUrlTls" } else { "serviceUrl" }] = json!(url);
        }

        if let Some(file) = &options.replicator_token_file {
            let token = read_token(Some(file))
                .map_err(|cause| Error::new(cause.replace("--token-file", "--replicator-token-file")))?;
            let [(token_plugin, _), ..] = Plugin::NAMES;
            cluster["authenticationPlugin"] = token_plugin.into();
            cluster["authenticationParameters"] = format!("token:{}", token.unwrap_or_default()).into();
        }
        if let Some(path) = &options.replicator_trust_path {
            if cluster["brokerClientTlsEnabled"] != true {
                return Err(Error::new("--replicator-trust-path needs a --replicator-url with TLS"));
            }
            cluster["brokerClientTrustCertsFilePath"] = json!(path);
        }
        Ok(())
    }

    /// Gives each topic of `namespace` a replicator. A new one starts at the topic's first retained entry.
    pub(super) async fn start_replicators(&self, namespace: &str) -> Result<()> {
        self.allow_cluster(tenant_of(namespace)).await?;
        let path = format!("namespaces/{namespace}");
        let allowed = &self.pulsar.get::<Value>(&path).await?["allowed_clusters"];
        self.extend_list(namespace, "allowed", &format!("{path}/allowedClusters"), allowed).await?;

        let earlier = self.start_at_earliest(namespace).await?;
        let started = self.add_replicators(namespace).await;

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
        self.change(&self.pulsar, &Change::new(tenant, text, "POST", &path).body(info)).await
    }

    /// Returns `list` with Folio added, or `None` if it has Folio or is not set.
    fn extended(&self, list: &Value) -> Result<Option<Value>> {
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
        self.change(&self.pulsar, &Change::new(subject, text, "POST", path).body(list)).await
    }

    async fn add_replicators(&self, namespace: &str) -> Result<()> {
        let path = format!("namespaces/{namespace}/replication");
        self.extend_list(namespace, "replication", &path, &self.pulsar.get(&path).await?).await?;

        // The topics are listed again, because a newer one needs the setting too.
        let topics = self.list_topics(namespace).await?;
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
            let list = self.topic_policy(&topic.name, "replication").await?;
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
            if value == EARLIEST {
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

        let is_applied = async || Ok(self.pulsar.get::<Value>(RUNTIME_SETTINGS).await?[START_AT] == value);
        self.wait_until(&format!("applied `{START_AT}`"), is_applied).await?;

        let brokers: Vec<String> =
            self.pulsar.get(&format!("brokers/{}", encode(&self.pulsar.cluster))).await?;
        if brokers.len() > 1 {
            sleep(SETTING_DELAY).await;
        }
        Ok(())
    }

    async fn wait_until(&self, what: &str, is_done: impl AsyncFn() -> Result<bool>) -> Result<()> {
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
