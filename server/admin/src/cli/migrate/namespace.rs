//! The order of the steps for one namespace.
//!
//! From before its first copy until a final run has succeeded, a namespace is *held* on Folio: it retains every
//! message, and lacks the policies that would drop or block copies. Its subscriptions advance only when the command
//! runs, and those that Pulsar gains meanwhile do not exist yet.

use std::collections::BTreeSet;

use folio_service::policy::table::RETENTION;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Error, Result, topic_path};
use super::catalog::strings;
use super::change::Change;
use super::cutover::Compared;
use super::policies::Setting;
use super::replication::START_AT;
use super::source::Topic;

/// How often the topics are listed, so that those that appear meanwhile are migrated too.
const MAX_ROUNDS: usize = 4;

/// The name under which a namespace's progress is saved.
const STAGE: &str = "stage";
/// Its topics have been checked for compactions that precede their replicators.
const PREPARED: &str = "prepared";
/// A final run has ended its hold.
const FINISHED: &str = "finished";

struct Namespace<'a> {
    name: &'a str,
    /// The retention that it had on Folio before the hold, or `None` if it is not held.
    own_retention: Option<Value>,
    /// Whether replicators have to be started, or an interrupted start has to be finished.
    needs_start: bool,
    /// Whether no run has prepared its topics, so that any existing replicator has started at an unknown position.
    is_unprepared: bool,
    has_failed_topics: bool,
    /// The policies that wait for the end of the hold.
    postponed: Vec<Setting>,
    compared: Vec<Compared>,
    /// The number of differences and errors that were reported before its turn.
    earlier_problems: u64,
}

struct Prepared {
    postponed: Vec<Setting>,
    lacks_replicator: bool,
}

impl Migration<'_> {
    pub(super) async fn migrate_namespace(&self, name: &str) -> Result<()> {
        let earlier_problems = self.report.problems();
        let path = format!("namespaces/{name}");
        let document: Value = self.pulsar.get(&path).await?;
        let mut clusters = strings(&document["replication_clusters"]);
        if !clusters.remove(self.pulsar.cluster.as_str()) {
            return Err(Error::new(format!(
                "its replication clusters do not include {}",
                self.pulsar.cluster
            )));
        }

        let is_new = !clusters.remove(self.folio.cluster.as_str());
        if !clusters.is_empty() {
            let text = "Pulsar does not pass their messages on to Folio, and its replicated subscriptions stop \
                        advancing until Folio replicates to all clusters";
            self.report.warn(name, format!("it is also replicated to {}. {text}", json!(clusters)));
        }
        self.report_scalable_topics(name).await;

        let creation = Change::new(name, "create the namespace", "PUT", &path);
        self.ensure(&creation, &path, &|found| !found.is_null()).await?;
        self.copy_properties(name, &path, document["properties"].as_object().cloned().unwrap_or_default())
            .await?;
        let stage = self.saved(name, STAGE).await?.filter(|_| !is_new).unwrap_or_default();
        let own_retention = self.hold(name, stage == FINISHED).await?;
        let policies = self.copy_namespace_policies(name, &document, own_retention.is_some()).await?;

        let mut namespace = Namespace {
            name,
            own_retention,
            needs_start: is_new || self.saved(name, START_AT).await?.is_some(),
            is_unprepared: stage.is_null(),
            has_failed_topics: false,
            postponed: Vec::new(),
            compared: Vec::new(),
            earlier_problems,
        };
        self.migrate_topics(&mut namespace).await?;
        // The topics exist now, and the permissions may have changed during a long copy.
        self.copy_permissions(name, &self.pulsar.get(&path).await?).await?;

        // The topics come first, so that none inherits a shorter retention than its own for a moment.
        namespace.postponed.extend(policies);
        self.finish_namespace(&namespace).await
    }

    /// Makes the last changes if this is a final run without a difference or an error. The plan lists them too.
    async fn finish_namespace(&self, namespace: &Namespace<'_>) -> Result<()> {
        let name = namespace.name;
        let is_plan = !self.options.apply;
        let may_finish =
            || is_plan || self.options.is_final && self.report.problems() == namespace.earlier_problems;

        if self.options.is_final {
            self.check_cutover(name, &namespace.compared, &namespace.postponed).await?;
        } else if is_plan && namespace.own_retention.is_some() {
            self.report.line("held", name, "its remaining changes wait for --final");
        }
        if may_finish() {
            let finish = async |compared: &Compared| self.finish_topic(compared).await;
            self.for_each(format!("finishing {name}"), &namespace.compared, finish).await?;
        }

        match &namespace.own_retention {
            Some(own_retention) if may_finish() => self.release(namespace, own_retention).await?,
            Some(_) => {
                let names: BTreeSet<_> =
                    namespace.postponed.iter().map(Setting::name).chain([RETENTION.name()]).collect();
                let text = "Folio retains all its messages, and these policies wait until --final succeeds";
                self.report.line("held", name, format!("{text}: {}", Vec::from_iter(names).join(", ")));
            }
            None if namespace.compared.iter().any(|compared| compared.is_in_use) => {
                self.report.warn(
                    name,
                    "it is in use on Pulsar after --final, so Folio's policies can drop its copies",
                );
            }
            None => {}
        }
        Ok(())
    }

    async fn report_scalable_topics(&self, namespace: &str) {
        if !self.pulsar.is_enabled("scalableTopicsEnabled") {
            return;
        }

        match self.pulsar.find::<Vec<String>>(&format!("scalable/{namespace}")).await {
            Ok(topics) => {
                for topic in topics {
                    self.report.differ(topic, "Folio does not have scalable topics");
                }
            }
            Err(error) => self.report.fail(namespace, error),
        }
    }

    /// Holds a namespace unless it `is_finished`. Returns its retention from before the hold, if it is held.
    async fn hold(&self, namespace: &str, is_finished: bool) -> Result<Option<Value>> {
        let path = format!("namespaces/{namespace}/retention");
        let own = match self.saved(namespace, RETENTION.name()).await? {
            Some(own) => own,
            None if !is_finished => {
                let own = self.folio.find(&path).await?;
                self.save(namespace, RETENTION.name(), &own).await?;
                own
            }
            None => return Ok(None),
        };

        let unlimited = json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 });
        let text = "retain all messages until the clients have left Pulsar";
        let change = Change::new(namespace, text, "POST", &path).body(unlimited.clone());
        self.ensure(&change, &path, &|found| *found == unlimited).await?;
        Ok(Some(own))
    }

    /// Ends the hold.
    async fn release(&self, namespace: &Namespace<'_>, own_retention: &Value) -> Result<()> {
        let name = namespace.name;
        for setting in &namespace.postponed {
            self.set_policy(setting).await?;
        }
        if !namespace
            .postponed
            .iter()
            .any(|setting| setting.subject == name && setting.name() == RETENTION.name())
        {
            let method = if own_retention.is_null() { "DELETE" } else { "POST" };
            let change = Change::new(
                name,
                "stop retaining all messages",
                method,
                &format!("namespaces/{name}/retention"),
            );
            self.change(&self.folio, &change.body(own_retention.clone())).await?;
        }

        self.save(name, STAGE, &json!(FINISHED)).await?;
        self.remove_saved(name, RETENTION.name()).await
    }

    async fn migrate_topics(&self, namespace: &mut Namespace<'_>) -> Result<()> {
        let mut seen = BTreeSet::new();
        for round in 1..=MAX_ROUNDS {
            let mut topics = self.list_topics(namespace.name).await?;
            topics.retain(|topic| seen.insert(topic.clone()));
            if topics.is_empty() && !namespace.needs_start {
                break;
            }

            if round == MAX_ROUNDS {
                self.report.differ(namespace.name, "Pulsar keeps gaining topics, so repeat the command");
            } else {
                self.migrate_round(namespace, &topics).await?;
            }
        }
        Ok(())
    }

    async fn migrate_round(&self, namespace: &mut Namespace<'_>, topics: &[Topic]) -> Result<()> {
        let name = namespace.name;
        let prepare = async |topic: &Topic| self.prepare_topic(topic, &*namespace).await;
        let prepared = self.for_each(format!("preparing {name}"), topics, prepare).await?;
        namespace.has_failed_topics |= prepared.len() < topics.len();
        if !namespace.has_failed_topics && std::mem::take(&mut namespace.is_unprepared) {
            self.save(name, STAGE, &json!(PREPARED)).await?;
        }

        let mut parts = Vec::new();
        for (topic, Prepared { postponed, lacks_replicator }) in prepared {
            parts.extend(topic.parts());
            namespace.postponed.extend(postponed);
            namespace.needs_start |= lacks_replicator;
        }

        if std::mem::take(&mut namespace.needs_start) {
            // A namespace's list of clusters applies to all its topics, including those that are not ready.
            if namespace.has_failed_topics {
                return Err(Error::new(
                    "no replicator is started until the errors of its topics are resolved",
                ));
            }
            self.start_replicators(name).await?;
        }

        let copied = self
            .for_each(format!("copying {name}"), &parts, async |part| self.copy_backlogs(part).await)
            .await?;
        namespace.has_failed_topics |= copied.len() < parts.len();
        namespace.compared.extend(copied.into_iter().map(|(_, compared)| compared));
        Ok(())
    }

    /// Gives a topic on Folio everything that must precede its copies.
    async fn prepare_topic(&self, topic: &Topic, namespace: &Namespace<'_>) -> Result<Prepared> {
        self.create_topic(topic).await?;
        if topic.name.is_persistent {
            let path = topic_path(&topic.name);
            self.copy_properties(topic, &path, self.pulsar.find(&format!("{path}/properties")).await?)
                .await?;
        }
        self.copy_schemas(&topic.name).await?;

        let mut lacks_replicator = false;
        let mut was_compacted = false;
        let mut subscriptions = BTreeSet::new();
        for part in topic.parts() {
            let Some(ledger) = self.ledger(&part).await? else { continue };
            let has_replicator = ledger.cursors.contains_key(&self.replicator_cursor());
            if !has_replicator {
                self.check_quota(&topic.name, &part, &ledger).await?;
                lacks_replicator = true;
            }

            let stats = self.stats(&part).await?;
            if !has_replicator || namespace.is_unprepared {
                // A first compaction can finish before the replicator starts, so its subscription counts too.
                was_compacted |= stats.is_compacted()
                    || ledger.compacted.as_ref().is_some_and(|compacted| compacted.entries > 0);
            }
            self.create_subscriptions(&part, &stats).await?;
            subscriptions.extend(stats.durable().map(|(name, _)| name.clone()));
        }
        self.report_compacted(topic, was_compacted).await?;
        self.report_subscription_settings(&topic.name, &subscriptions).await?;

        // After the subscriptions, because a retention would delete the copies that none needs.
        let postponed = self.copy_topic_policies(&topic.name, namespace.own_retention.is_some()).await?;
        Ok(Prepared { postponed, lacks_replicator })
    }
}
