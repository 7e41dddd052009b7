//! `folio failback check`: decides whether Pulsar would deliver all that Folio would, in the same order.

use std::collections::BTreeMap;

use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::service::failback::{Compaction, Needs, PulsarLog, TopicStatus};
use folio_service::stats::PositionState;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Run;
use super::backlog::{Comparison, Sent};
use super::entries::{Entries, Positions};
use super::findings::{Findings, Severity};
use super::options::{Check, Difference};
use super::topics::{clusters_of, subject};
use crate::cli::migrate::api::{Error, Result, topic_path};

/// The number of additional entries in Pulsar's backlog above which the command warns of repeated messages.
const MAX_QUIET_SURPLUS: u64 = 1_000;

#[derive(Deserialize)]
struct PulsarStats {
    publishers: Vec<IgnoredAny>,
    subscriptions: BTreeMap<String, PulsarSubscription>,
}

#[derive(Deserialize)]
struct PulsarSubscription {
    consumers: Vec<IgnoredAny>,
}

/// The state of each topic or partition when it was compared.
type Compared = BTreeMap<TopicName, TopicStatus>;

impl Run<'_> {
    pub(super) async fn check(&self, options: &Check) -> &'static str {
        let mut compared = Compared::new();
        for namespace in self.namespaces() {
            match self.check_namespace(namespace, options).await {
                Ok(parts) => compared.extend(parts),
                Err(error) => self.report.fail(namespace, error),
            }
        }

        for namespace in self.namespaces() {
            if self.report.is_good()
                && let Err(error) = self.check_unchanged(namespace, &compared).await
            {
                self.report.fail(namespace, error);
            }
        }

        if self.report.is_good() {
            "The clients may move from Folio to Pulsar."
        } else {
            "Do not move the clients to Pulsar yet: see the lines that start with `unsafe` or `error`."
        }
    }

    async fn check_namespace(
        &self,
        namespace: &str,
        options: &Check,
    ) -> Result<Vec<(TopicName, TopicStatus)>> {
        if !clusters_of(&self.folio, namespace).await?.contains(&self.pulsar.cluster) {
            self.report
                .hazard(namespace, "it is not replicated to Pulsar; run `folio failback prepare --apply`");
            return Ok(Vec::new());
        }
        self.compare_partitions(namespace, false).await?;
        self.report_surplus_topics(namespace).await?;

        let check = async |part: &TopicName| {
            let status = self.status(part).await?;
            let mut topic = TopicCheck {
                run: self,
                part,
                status: &status,
                sent: Sent::default(),
                entries: Entries::new(self, part),
                findings: Findings::accepting(&options.accepted),
            };
            topic.run().await?;
            Ok((topic.findings, status))
        };
        self.settle(
            &format!("checking {namespace}"),
            Vec::from_iter(self.list_parts(namespace).await?),
            check,
        )
        .await
    }

    /// Reports the topics that have been created or used on Folio since their comparison.
    async fn check_unchanged(&self, namespace: &str, compared: &Compared) -> Result<()> {
        let backlogs = |status: &TopicStatus| -> Vec<_> {
            status.subscriptions.iter().map(|(name, each)| (name.clone(), each.backlog)).collect()
        };
        let check = async |part: &TopicName| {
            let now = self.status(part).await?;
            let is_same = |then: &TopicStatus| then.end == now.end && backlogs(then) == backlogs(&now);
            if now.clients > 0 || !compared.get(part).is_some_and(is_same) {
                self.report.hazard(
                    part,
                    "it has changed on Folio during the check; stop its clients, and check again",
                );
            }
            Ok(())
        };

        let parts = Vec::from_iter(self.list_parts(namespace).await?);
        self.for_each(&format!("confirming that {namespace} is idle"), parts, check).await?;
        Ok(())
    }
}

/// One attempt to check a topic without partitions, or a partition.
struct TopicCheck<'a> {
    run: &'a Run<'a>,
    part: &'a TopicName,
    status: &'a TopicStatus,
    sent: Sent,
    entries: Entries<'a>,
    findings: Findings,
}

impl TopicCheck<'_> {
    /// Stops after the first step that finds a hazard, because each step relies on the earlier ones and costs more.
    async fn run(&mut self) -> Result<()> {
        self.findings.add_obstacles(self.part, self.status);
        self.check_drained();
        if self.status.end.is_none() || !self.findings.is_safe() {
            return Ok(());
        }

        let Some(log) = self.run.pulsar_log(self.part).await? else {
            self.findings.add(Severity::Transient, self.part, "Pulsar does not have it");
            return Ok(());
        };
        let backlogs = self.read_pulsar_backlogs(&log)?;
        self.check_pulsar_clients().await?;
        if !self.findings.is_safe() {
            return Ok(());
        }
        if self.status.is_terminated && !log.is_terminated() {
            self.findings.add(Severity::Warning, self.part, "it is terminated only on Folio");
        }
        self.check_compaction(&log);

        let mut page = self.run.needs(self.part).await?;
        self.sent = Sent { fingerprints: page.fingerprints, newest_ledger: log.newest_ledger() };
        let retained = log.entries();
        for (name, backlog) in &backlogs {
            let needs = page.subscriptions.remove(name).unwrap_or_default();
            self.compare_subscription(name, &needs, &Comparison::new(&needs, backlog, &retained)).await?;
        }
        if let Some(needs) = &page.retained {
            self.check_withheld(&self.part.to_string(), needs);
            if let Some(loss) = self.find_loss(needs, &Comparison::new(needs, &retained, &retained)).await? {
                let text = format!("its readers may miss retained messages: {loss}");
                self.findings.add_difference(Difference::Retained, Severity::Unsafe, self.part, text);
            }
        }
        Ok(())
    }

    /// Reports the compacted values that Pulsar would not retain, or that a comparison of the logs does not cover.
    fn check_compaction(&mut self, log: &PulsarLog) {
        let compaction = self.status.compaction;
        if compaction != Compaction::Disabled && !log.has_cursor(COMPACTION_SUBSCRIPTION) {
            let text =
                "it is compacted only on Folio, so Pulsar's retention deletes its values; compact it there";
            self.findings.add_difference(Difference::Retained, Severity::Unsafe, self.part, text);
        }

        if compaction == Compaction::Trimmed {
            let text = "its log on Folio is trimmed, so Pulsar may lack compacted values or their deletions; compare \
                        what a compacted reader receives on each side";
            self.findings.add_difference(Difference::Compacted, Severity::Unsafe, self.part, text);
        }
    }

    /// Checks that Folio has nothing more to send.
    fn check_drained(&mut self) {
        let Self { part, status, findings, .. } = self;
        if status.open_transactions > 0 {
            findings.add(Severity::Unsafe, &part, "it has open transactions on Folio; commit or abort them");
        }
        if status.clients > 0 {
            let text =
                format!("producers or consumers are connected to Folio ({}); stop them", status.clients);
            return findings.add(Severity::Unsafe, part, text);
        }

        if let Some(replicator) =
            status.replicator.as_ref().filter(|each| each.is_connected && each.backlog > 0)
        {
            findings.unsent_entries = replicator.backlog;
            findings.add(
                Severity::Transient,
                &part,
                format!("its replication backlog is {}", replicator.backlog),
            );
        }
        if !findings.is_safe() || status.is_terminated {
            return;
        }

        for (name, subscription) in &status.subscriptions {
            let is_in_flight = match subscription.position {
                PositionState::Stopped(_) => false,
                PositionState::Sending => true,
                _ => !subscription.is_current,
            };
            if is_in_flight {
                findings.add(
                    Severity::Transient,
                    subject(part, name),
                    "its latest position has not reached Pulsar",
                );
            }
        }
    }

    /// Returns the backlog of each subscription on Pulsar, and checks that Pulsar has applied its position.
    fn read_pulsar_backlogs(&mut self, log: &PulsarLog) -> Result<BTreeMap<String, Positions>> {
        let mut backlogs = BTreeMap::new();
        for (name, subscription) in &self.status.subscriptions {
            let subject = subject(self.part, name);
            let Some(backlog) = log.unacked(name).map_err(Error::new)? else {
                let text = "Pulsar does not have this subscription; create it there, at the earliest message";
                self.findings.add(Severity::Transient, subject, text);
                continue;
            };

            if let Some((first, confirmed)) = backlog.first().zip(subscription.confirmed)
                && first.start <= confirmed.0
            {
                let text = "Pulsar has not applied its position, or a seek there has undone it";
                self.findings.add_difference(Difference::Repeats, Severity::Transient, subject, text);
            }
            backlogs.insert(name.clone(), backlog);
        }
        Ok(backlogs)
    }

    async fn check_pulsar_clients(&mut self) -> Result<()> {
        let path = format!("{}/stats?subscriptionBacklogSize=false", topic_path(self.part));
        let mut stats: PulsarStats = self.run.pulsar.get(&path).await?;
        stats.subscriptions.remove(COMPACTION_SUBSCRIPTION);

        if !stats.publishers.is_empty() || stats.subscriptions.values().any(|each| !each.consumers.is_empty())
        {
            let text = "clients are already connected to Pulsar, and may have overtaken messages from Folio";
            self.findings.add(Severity::Unsafe, self.part, text);
        }
        for name in stats.subscriptions.keys().filter(|name| !self.status.subscriptions.contains_key(*name)) {
            self.findings.add(
                Severity::Warning,
                subject(self.part, name),
                "only Pulsar has this subscription",
            );
        }
        Ok(())
    }

    async fn compare_subscription(
        &mut self,
        name: &str,
        needs: &Needs,
        comparison: &Comparison<'_>,
    ) -> Result<()> {
        let subject = subject(self.part, name);
        self.check_withheld(&subject, needs);
        if let Some(loss) = self.find_loss(needs, comparison).await? {
            self.findings.add(
                Severity::Unsafe,
                subject,
                format!("{loss}. Consume the backlog on Folio first"),
            );
            return Ok(());
        }

        // Within a backlog, a position that follows is only as exact as the snapshots.
        let subscription = &self.status.subscriptions[name];
        let (may_lag, cause) = match subscription.position {
            _ if self.status.is_terminated => (false, "a terminated topic sends no positions"),
            PositionState::AwaitsAck => {
                (false, "it moves once a consumer on Folio acknowledges a later message")
            }
            PositionState::AwaitsMessage => (false, "it moves once a new message is consumed on Folio"),
            PositionState::Sent => (subscription.backlog > 0, "Pulsar has messages that no position covers"),
            _ => (false, "no position is being sent"),
        };

        let surplus = comparison.surplus();
        if !may_lag && comparison.is_behind(&mut self.entries).await? {
            let text = format!("its position on Pulsar is behind by up to {surplus} entries: {cause}");
            self.findings.add_difference(Difference::Repeats, Severity::Unsafe, subject, text);
        } else if surplus > MAX_QUIET_SURPLUS {
            let text =
                format!("Pulsar's backlog has {surplus} more entries, which are markers or will be repeated");
            self.findings.add(Severity::Warning, subject, text);
        }
        Ok(())
    }

    fn check_withheld(&mut self, subject: &str, needs: &Needs) {
        if needs.withheld > 0 {
            let text = format!(
                "Folio does not send {} of its entries: their producers have disabled replication, or they are \
                 copies from a third cluster",
                needs.withheld
            );
            self.findings.add_difference(Difference::Withheld, Severity::Unsafe, subject, text);
        }
    }

    async fn find_loss(&mut self, needs: &Needs, comparison: &Comparison<'_>) -> Result<Option<String>> {
        if needs.early > 0 {
            return Ok(Some(format!(
                "Pulsar lacks {} of its entries, from before the replication began",
                needs.early
            )));
        }

        // A terminated topic gets here even if its replicator is disconnected.
        if needs.sent > 0 && self.status.replicator.as_ref().is_some_and(|replicator| replicator.backlog > 0)
        {
            return Ok(Some("the replicator has a backlog, and is not connected".to_owned()));
        }
        comparison.find_loss(&self.sent, &mut self.entries).await
    }
}
