//! `folio failback prepare`: plans all changes, makes them if nothing was refused, and waits for their effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::service::failback::{JsonPosition, SubscriptionStatus, TopicStatus};
use folio_service::stats::PositionState;
use serde_json::{Value, json};

use super::Run;
use super::backlog::Comparison;
use super::entries::{Entries, Positions, Search};
use super::findings::{Findings, describe_hold, describe_likely_hold};
use super::options::Prepare;
use super::topics::{clusters_of, subject, whole_topic};
use crate::cli::migrate::api::{Api, Error, Result, encode, subscription_path, topic_path};

/// The namespace property in which `folio migrate` records how far it has got.
const MIGRATION_STAGE: &str = "folio.migrate.stage";

/// A request that changes one side.
pub(super) struct Change<'a> {
    pub(super) side: &'a Api<'a>,
    pub(super) subject: String,
    /// What the request does. It must not contain a secret.
    pub(super) text: String,
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: Value,
    /// Whether GET on `path` must return `body` afterwards. The replicators show the effect of the other changes.
    pub(super) is_read_back: bool,
}

impl<'a> Change<'a> {
    pub(super) fn post(
        side: &'a Api<'a>,
        subject: impl Display,
        text: String,
        path: String,
        body: Value,
    ) -> Self {
        Self { side, subject: subject.to_string(), text, method: "POST", path, body, is_read_back: false }
    }

    async fn apply(&self) -> Result<()> {
        self.side.send(self.method, &self.path, &self.body).await?;
        if self.is_read_back && !self.side.read_back(&self.path, &|found| *found == self.body).await? {
            return Err(Error::new(format!("{} differs after the request to {}", self.side.name, self.text)));
        }
        Ok(())
    }
}

/// The effect of letting Pulsar follow a subscription without a hold.
#[derive(Clone, Copy)]
enum Release {
    /// Pulsar loses no message, unless the subscription discards entries from this position on.
    Harmless(Position),
    /// Pulsar's backlog has messages that may not be in Folio's, and that no consumer may have received.
    Risky,
}

#[derive(Default)]
struct Plan<'a> {
    /// The changes to the cluster, the tenants and the namespaces, in order.
    settings: Vec<Change<'a>>,
    topics: BTreeMap<TopicName, Vec<Change<'a>>>,
}

impl Run<'_> {
    pub(super) async fn prepare(&self, options: &Prepare) -> Result<&'static str> {
        self.check_settings()?;
        let mut plan = Plan::default();
        plan.settings.extend(self.plan_registration(options).await?);
        self.plan_tenants(&mut plan).await?;
        for namespace in self.namespaces() {
            if let Err(error) = self.plan_namespace(namespace, options, &mut plan).await {
                self.report.fail(namespace, error);
            }
        }
        if options.apply && !self.report.is_good() {
            return Ok("Nothing was changed: see the lines that start with `unsafe` or `error`.");
        }

        if let Err(error) = self.execute(&plan, options).await {
            self.report.fail(self.scope.namespaces.join(", "), error);
        }

        // The limits come last, because the clients wait for the changes, and because a limit on one topic must not
        // keep the others from being prepared.
        for namespace in self.namespaces() {
            if let Err(error) = Box::pin(self.report_limits(namespace)).await {
                self.report.fail(namespace, error);
            }
        }
        Ok(match (options.apply, self.report.is_good()) {
            (false, true) => "Nothing was changed. Repeat the command with --apply to make these changes.",
            (false, false) => "Nothing was changed. This plan cannot be applied in full.",
            (true, true) => {
                "Folio replicates to Pulsar. Before the clients move back, run `folio failback check`."
            }
            (true, false) => "The way back is incomplete: see the lines that start with `unsafe` or `error`.",
        })
    }

    /// Returns `clusters` with Pulsar added, or `None` if the list has Pulsar or is not set.
    fn extended(&self, mut clusters: Vec<String>) -> Option<Value> {
        if clusters.is_empty() || clusters.contains(&self.pulsar.cluster) {
            return None;
        }
        clusters.push(self.pulsar.cluster.clone());
        Some(json!(clusters))
    }

    /// Returns the change that adds Pulsar to the `clusters` of the namespace or topic at `path`, if they lack it.
    fn plan_clusters(&self, subject: impl Display, path: &str, clusters: Vec<String>) -> Option<Change<'_>> {
        let list = self.extended(clusters)?;
        let text = format!("set the replication clusters to {list}");
        Some(Change::post(&self.folio, subject, text, format!("{path}/replication"), list))
    }

    async fn plan_tenants<'a>(&'a self, plan: &mut Plan<'a>) -> Result<()> {
        let tenants: BTreeSet<_> =
            self.namespaces().into_iter().filter_map(|name| name.split('/').next()).collect();
        for tenant in tenants {
            let path = format!("tenants/{}", encode(tenant));
            let mut info: Value = self.folio.get(&path).await?;
            let allowed = serde_json::from_value(info["allowedClusters"].clone()).unwrap_or_default();

            if let Some(list) = self.extended(allowed) {
                let text = format!("set the allowed clusters to {list}");
                info["allowedClusters"] = list;
                plan.settings.push(Change::post(&self.folio, tenant, text, path, info));
            }
        }
        Ok(())
    }

    async fn plan_namespace<'a>(
        &'a self,
        namespace: &str,
        options: &Prepare,
        plan: &mut Plan<'a>,
    ) -> Result<()> {
        let path = format!("namespaces/{namespace}");
        let properties: BTreeMap<String, String> = self.folio.find(&format!("{path}/properties")).await?;
        if properties.get(MIGRATION_STAGE).is_some_and(|stage| stage != r#""finished""#) {
            return Err(Error::new("its migration is unfinished; run `folio migrate --apply --final` first"));
        }
        if !clusters_of(&self.pulsar, namespace).await?.contains(&self.folio.cluster) {
            return Err(Error::new(format!(
                "Pulsar follows positions only if it replicates to Folio; add {} to the namespace's clusters there",
                self.folio.cluster
            )));
        }
        self.compare_partitions(namespace, true).await?;

        plan.settings.extend(self.plan_retention(namespace, options.retention_minutes).await?);
        plan.settings.extend(self.plan_clusters(
            namespace,
            &path,
            clusters_of(&self.folio, namespace).await?,
        ));

        let examine = async |part: &TopicName| {
            let status = self.status(part).await?;
            Ok((self.plan_subscriptions(part, &status, options).await?, status.own_clusters))
        };
        let parts = Vec::from_iter(self.list_parts(namespace).await?);
        let mut own_lists = BTreeMap::new();
        for (part, (changes, own_clusters)) in
            self.for_each(&format!("examining {namespace}"), parts, examine).await?
        {
            own_lists.insert(whole_topic(&part), own_clusters.unwrap_or_default());
            plan.topics.insert(part, changes);
        }

        for (topic, clusters) in own_lists {
            if let Some(change) = self.plan_clusters(&topic, &topic_path(&topic), clusters) {
                plan.topics.entry(topic).or_default().insert(0, change);
            }
        }
        Ok(())
    }

    async fn plan_subscriptions(
        &self,
        part: &TopicName,
        status: &TopicStatus,
        options: &Prepare,
    ) -> Result<Vec<Change<'_>>> {
        if status.is_terminated {
            self.report.warn(part, "it is terminated, so its positions cannot be sent to Pulsar");
            return Ok(Vec::new());
        }

        // A subscription that is not connected yet may still be held for its backlog on Pulsar.
        let is_prepared = |subscription: &SubscriptionStatus| {
            subscription.is_replicated
                && status.replicator.is_some()
                && !matches!(subscription.position, PositionState::Held(_))
        };
        if status.subscriptions.values().all(is_prepared) {
            return Ok(Vec::new());
        }

        let is_sending = status.replicator.as_ref().is_some_and(|replicator| replicator.backlog > 0);
        let log = self.pulsar_log(part).await?;
        let mut page = self.needs(part).await?;
        let mut entries = Entries::new(self, part);
        let mut changes = Vec::new();
        for (name, subscription) in status.subscriptions.iter().filter(|(_, each)| !is_prepared(each)) {
            let needs = page.subscriptions.remove(name).unwrap_or_default();
            if needs.early > 0 {
                let text = format!(
                    "{} of its entries predate the replication. A single server does not copy those, so consume them \
                     before moving back",
                    needs.early
                );
                self.report.warn(subject(part, name), text);
            }

            // A subscription that is new to both sides has no claim to the messages before its start.
            let is_new = !subscription.has_joined && !status.may_have_lost;
            let backlog = match &log {
                Some(log) => {
                    log.unacked(name).map_err(Error::new)?.or_else(|| (!is_new).then(|| log.entries()))
                }
                None => None,
            };
            let release = match backlog {
                // The messages that the hold protects may have yet to reach Pulsar.
                _ if is_sending && subscription.has_joined => Release::Risky,
                None if is_new => Release::Harmless(Position::LATEST),
                None => Release::Harmless(subscription.start.0),
                Some(backlog) => {
                    let unmatched = Comparison::new(&needs, &backlog, &Positions::new()).unmatched;
                    match entries.first_message(&unmatched).await? {
                        Search::NotFound => Release::Harmless(subscription.start.0),
                        Search::Found(..) | Search::Abandoned => Release::Risky,
                    }
                }
            };
            changes.extend(self.plan_subscription(part, name, subscription, release, options));
        }
        Ok(changes)
    }

    fn plan_subscription(
        &self,
        part: &TopicName,
        name: &str,
        subscription: &SubscriptionStatus,
        release: Release,
        options: &Prepare,
    ) -> Option<Change<'_>> {
        let subject = subject(part, name);
        let (text, end) = match (release, &subscription.position) {
            (Release::Harmless(end), PositionState::Held(_)) if subscription.is_replicated => {
                ("end its hold, which protects no message on Pulsar", Some(end))
            }
            (Release::Harmless(end), _) => ("replicate its position", Some(end)),
            (Release::Risky, _) if options.release_holds => (
                "replicate its position without a hold, so that Pulsar passes what Folio has passed or lacks",
                Some(Position::LATEST),
            ),
            (Release::Risky, position) => {
                // With --apply, the hold does not prevent the other changes, and is reported after them.
                match position {
                    _ if options.apply => {}
                    PositionState::Held(cause) => self.report.hazard(&subject, describe_hold(cause)),
                    _ => self.report.hazard(&subject, describe_likely_hold()),
                }
                if subscription.is_replicated {
                    return None;
                }
                ("replicate its position, unless a hold prevents that", None)
            }
        };

        let path = format!("{}/failback", subscription_path(part, name));
        Some(Change::post(
            &self.folio,
            subject,
            text.to_owned(),
            path,
            json!({ "release": end.map(JsonPosition) }),
        ))
    }

    /// Prints the changes. With --apply, also makes them, and waits until each topic exchanges positions.
    async fn execute(&self, plan: &Plan<'_>, options: &Prepare) -> Result<()> {
        let make = async |changes: &[Change<'_>]| {
            for change in changes {
                self.report.change(change.side.name, &change.subject, &change.text);
                if options.apply {
                    change.apply().await?;
                }
            }
            Ok(())
        };
        self.report.begin_stage("starting the replicators", 0);
        make(&plan.settings).await?;

        let topics = plan.topics.keys().cloned().collect();
        self.for_each("replicating the subscriptions", topics, async |topic: &TopicName| {
            make(&plan.topics[topic]).await
        })
        .await?;
        if !options.apply {
            return Ok(());
        }

        if self.report.is_good() {
            self.report
                .print("The changes are made. Clients may use Folio while the replication is verified.");
        }

        // The topics are listed again, so that one that was created meanwhile is not taken for prepared.
        let mut parts = Vec::new();
        for namespace in self.namespaces() {
            parts.extend(self.list_parts(namespace).await?);
        }
        let verify = async |part: &TopicName| {
            let mut findings = Findings::default();
            findings.add_obstacles(part, &self.status(part).await?);
            Ok((findings, ()))
        };
        self.settle("verifying the replication", parts, verify).await?;
        Ok(())
    }
}
