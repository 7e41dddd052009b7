//! The order of the steps for one namespace.
//!
//! From before its first copy until a final run has succeeded, a namespace is *held* on Folio: it retains every
//! message, and lacks the policies that would drop or block copies. Its subscriptions advance only when the command
//! runs, and those that Pulsar gains meanwhile do not exist yet.

use std::collections::{BTreeMap, BTreeSet};

use folio_service::names::TopicName;
use folio_service::policy::table::RETENTION;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Error, Result};
use super::catalog::strings;
use super::change::{Change, SAVED_PREFIX};
use super::cutover::Compared;
use super::policies::{Setting, has_same_policies};
use super::replication::START_AT;

/// The name under which a namespace's progress is saved.
const STAGE: &str = "stage";
/// Its topics have been checked for compactions that precede their replicators.
const PREPARED: &str = "prepared";
/// A final run has ended its hold.
const FINISHED: &str = "finished";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// No run has prepared its topics, so any existing replicator has started at an unknown position.
    #[default]
    Unprepared,
    Prepared,
    Finished,
}

#[derive(Default)]
pub(super) struct Namespace<'a> {
    pub(super) name: &'a str,
    pub(super) stage: Stage,
    /// The retention that it had on Folio before the hold, or `None` if it is not held.
    own_retention: Option<Value>,
    /// Whether it is not replicated to Folio yet, or an interrupted start has to be finished.
    pub(super) needs_start: bool,
    /// Its own policies that wait for the end of the hold.
    postponed: Vec<Setting>,
    pub(super) postponed_of_topics: BTreeMap<TopicName, Vec<Setting>>,
    pub(super) compared: Vec<Compared>,
    /// The number of differences and errors that were reported before its turn.
    earlier_problems: u64,
}

impl Namespace<'_> {
    pub(super) fn is_held(&self) -> bool {
        self.own_retention.is_some()
    }

    fn all_postponed(&self) -> Vec<&Setting> {
        self.postponed_of_topics.values().flatten().chain(&self.postponed).collect()
    }
}

/// Returns the error for an `action` that is safe only while no consumer has used Folio.
pub(super) fn refuse_finished(action: &str) -> Error {
    Error::new(format!(
        "a final run has finished the namespace, so {action} could bring back messages that were consumed on Folio. \
         If none were, remove the namespace's property {SAVED_PREFIX}{STAGE} on Folio"
    ))
}

impl Migration<'_> {
    pub(super) async fn migrate_namespace(&self, name: &str) -> Result<()> {
        self.report.begin_step(format!("copying the settings of {name}"));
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
        let stage = match self.saved(name, STAGE).await? {
            Some(stage) if stage == FINISHED && is_new => return Err(refuse_finished("copying it again")),
            Some(stage) if stage == FINISHED => Stage::Finished,
            Some(_) if !is_new => Stage::Prepared,
            _ => Stage::Unprepared,
        };
        if is_new {
            self.check_allowed_clusters(name, &document).await?;
        }
        if !clusters.is_empty() {
            let text = "Pulsar does not pass their messages on to Folio, and its replicated subscriptions stop \
                        advancing until Folio replicates to all clusters";
            self.report.warn(name, format!("it is also replicated to {}. {text}", json!(clusters)));
        }
        self.report_scalable_topics(name).await;

        let creation = Change::new(name, "create the namespace", "PUT", &path);
        self.ensure(&creation, &path, &|found| !found.is_null()).await?;
        let mut namespace = Namespace {
            name,
            stage,
            own_retention: self.hold(name, stage == Stage::Finished).await?,
            needs_start: is_new || self.saved(name, START_AT).await?.is_some(),
            earlier_problems,
            ..Namespace::default()
        };
        self.copy_document(&mut namespace, &document).await?;
        Box::pin(self.migrate_topics(&mut namespace)).await?;

        // The topics exist now, and the settings may have changed during a long copy.
        self.report.begin_step(format!("copying the permissions of {name}"));
        let latest = self.pulsar.get(&path).await?;
        if !has_same_policies(&document, &latest) {
            self.copy_document(&mut namespace, &latest).await?;
        }
        self.copy_permissions(name, &latest).await?;
        self.finish_namespace(&namespace).await
    }

    /// Copies the properties and policies in a namespace's `Policies` object.
    async fn copy_document(&self, namespace: &mut Namespace<'_>, document: &Value) -> Result<()> {
        let name = namespace.name;
        let properties = document["properties"].as_object().cloned().unwrap_or_default();
        self.copy_properties(name, &format!("namespaces/{name}"), properties).await?;
        namespace.postponed = self.copy_namespace_policies(name, document, namespace.is_held()).await?;
        Ok(())
    }

    pub(super) async fn mark_prepared(&self, namespace: &mut Namespace<'_>) -> Result<()> {
        if namespace.stage == Stage::Unprepared {
            self.save(namespace.name, STAGE, &json!(PREPARED)).await?;
            namespace.stage = Stage::Prepared;
        }
        Ok(())
    }

    /// Makes the last changes if this is a final run without a difference or an error. The plan lists them too.
    async fn finish_namespace(&self, namespace: &Namespace<'_>) -> Result<()> {
        let name = namespace.name;
        let is_plan = !self.options.apply;
        let may_finish =
            || is_plan || self.options.is_final && self.report.problems() == namespace.earlier_problems;

        if self.options.is_final {
            self.check_cutover(name, &namespace.compared, &namespace.all_postponed()).await?;
        } else if is_plan && namespace.is_held() {
            self.report.line("held", name, "its remaining changes wait for --final");
        } else if namespace.is_held() && namespace.compared.iter().any(|compared| compared.is_in_use) {
            self.report.warn(
                name,
                "it is in use on Pulsar, so its backlogs may have changed since their comparison",
            );
        }
        if may_finish() {
            let finish = async |compared: &Compared| self.finish_topic(compared).await;
            self.for_each(format!("finishing {name}"), &namespace.compared, finish).await?;
        }

        match &namespace.own_retention {
            Some(own_retention) if may_finish() => self.release(namespace, own_retention).await?,
            Some(_) => {
                let names: BTreeSet<_> = namespace
                    .all_postponed()
                    .into_iter()
                    .map(Setting::name)
                    .chain([RETENTION.name()])
                    .collect();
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
        // The topics come first, so that none inherits a shorter retention than its own for a moment.
        let topics: Vec<_> = namespace.postponed_of_topics.keys().cloned().collect();
        let release = async |topic: &TopicName| {
            for setting in &namespace.postponed_of_topics[topic] {
                self.set_policy(setting).await?;
            }
            Ok(())
        };
        if self.for_each(format!("setting the postponed policies of {name}"), &topics, release).await?.len()
            < topics.len()
        {
            return Err(Error::new("it stays held, because not all postponed policies are set"));
        }

        for setting in &namespace.postponed {
            self.set_policy(setting).await?;
        }
        if !namespace.postponed.iter().any(|setting| setting.name() == RETENTION.name()) {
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
}
