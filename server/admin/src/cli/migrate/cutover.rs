//! The checks and changes of the final run, after all topics of a namespace have been compared.

use std::collections::BTreeMap;
use std::fmt;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::policy::table::{BACKLOG_AGE_QUOTA, BACKLOG_QUOTA};
use serde_json::Value;

use super::Migration;
use super::api::{Result, topic_path};
use super::change::Change;
use super::compacted::GUARD;
use super::policies::Setting;
use super::replication::REPLICATOR_PREFIX;
use super::source::{Ledger, Observed, Positions, without};

/// The postponed policies, by their namespace or topic and their name.
type Policies<'a> = BTreeMap<(&'a str, &'a str), &'a Value>;

/// The state of a topic or partition on Pulsar when it was compared.
pub(super) struct Compared {
    part: TopicName,
    /// `None` if it did not exist.
    last: Option<Position>,
    backlogs: BTreeMap<String, Positions>,
    /// Whether each durable subscription is replicated.
    subscriptions: BTreeMap<String, bool>,
    is_terminated: bool,
    /// Whether it had clients or new acknowledgements.
    pub(super) is_in_use: bool,
}

/// Returns the backlogs through `last` of the subscriptions and readers of applications.
fn backlogs(ledger: &Ledger, last: Position) -> BTreeMap<String, Positions> {
    let is_internal = |name: &str| {
        [COMPACTION_SUBSCRIPTION, GUARD, "pulsar.dedup"].contains(&name)
            || name.starts_with(REPLICATOR_PREFIX)
    };
    let names = ledger.cursors.keys().filter(|name| !is_internal(name));
    names.map(|name| (name.clone(), ledger.backlog(name, last).unwrap_or_default())).collect()
}

impl Compared {
    pub(super) fn new(Observed { name, stats, ledger }: &Observed) -> Self {
        let ledger = ledger.as_ref();
        Self {
            part: name.clone(),
            last: ledger.map(|ledger| ledger.last),
            backlogs: ledger.map_or_default(|ledger| backlogs(ledger, ledger.last)),
            subscriptions: stats.durable().map(|(name, each)| (name.clone(), each.is_replicated)).collect(),
            is_terminated: ledger.is_some_and(|ledger| ledger.state == "Terminated"),
            is_in_use: stats.has_clients(),
        }
    }

    pub(super) fn has_subscription(&self, name: &str) -> bool {
        self.subscriptions.contains_key(name)
    }
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.part.fmt(f)
    }
}

impl Migration<'_> {
    /// Reports the `parts` that are still in use on Pulsar, or exceed a `postponed` quota on Folio.
    pub(super) async fn check_cutover(
        &self,
        namespace: &str,
        parts: &[Compared],
        postponed: &[&Setting],
    ) -> Result<()> {
        let policies: Policies<'_> =
            postponed.iter().map(|each| ((each.subject.as_str(), each.name()), &each.value)).collect();
        let check = async |compared: &Compared| {
            self.check_postponed_quotas(&compared.part, &policies).await?;
            self.check_idle(compared).await
        };
        self.for_each(format!("checking {namespace}"), parts, check).await?;
        Ok(())
    }

    async fn check_idle(&self, compared: &Compared) -> Result<()> {
        let part = &compared.part;
        let Some(ledger) = self.ledger(part).await? else {
            if compared.last.is_some() {
                self.report.differ(part, "it was deleted on Pulsar during this run, so repeat the command");
            }
            return Ok(());
        };
        let last = compared.last.unwrap_or(Position::EARLIEST);
        let newer = without(&ledger.entries(), &ledger.entries_through(last));
        let backlogs = backlogs(&ledger, last);

        // Only the statistics tell a new subscription from the cursor that a closed reader has left.
        let has_new_subscriptions = backlogs.keys().any(|name| !compared.has_subscription(name)) && {
            let stats = self.stats(part).await?;
            stats.has_clients() || stats.durable().any(|(name, _)| !compared.has_subscription(name))
        };

        let cause = if compared.is_in_use {
            "it is still in use on Pulsar"
        } else if has_new_subscriptions {
            "it has gained subscriptions on Pulsar during this run"
        } else if compared.subscriptions.keys().any(|name| backlogs.get(name) != compared.backlogs.get(name))
        {
            "its subscriptions have changed on Pulsar during this run"
        } else if compared.is_terminated != (ledger.state == "Terminated") {
            "it was terminated on Pulsar during this run"
        } else if self.explain_gaps(part, &newer).await?.describe(&newer).is_empty() {
            return Ok(());
        } else {
            "it has gained messages on Pulsar during this run"
        };
        self.report.differ(part, format!("{cause}, so stop its clients and repeat the command"));
        Ok(())
    }

    /// Reports a backlog that exceeds its quota on Folio. It may fit on Pulsar, because copies have more metadata.
    async fn check_postponed_quotas(&self, part: &TopicName, policies: &Policies<'_>) -> Result<()> {
        let topic = part.parent().map_or_else(|| part.to_string(), |(parent, _)| parent.to_string());
        for (name, field, statistic, unit) in [
            (BACKLOG_QUOTA.name(), "limitSize", "backlogSize", "bytes"),
            (BACKLOG_AGE_QUOTA.name(), "limitTime", "oldestBacklogMessageAgeSeconds", "seconds"),
        ] {
            let owners = [topic.as_str(), part.namespace.as_str()];
            let quota = owners.into_iter().find_map(|owner| policies.get(&(owner, name)).copied());
            let Some(limit) = quota.and_then(|quota| quota[field].as_u64()) else { continue };
            // An age of 0 means no limit, unlike a size of 0.
            if limit == 0 && name == BACKLOG_AGE_QUOTA.name() {
                continue;
            }

            let stats: Value = self.folio.find(&format!("{}/stats", topic_path(part))).await?;
            let backlog = stats[statistic].as_u64().unwrap_or_default();
            // The size is an estimate, and the age grows until the consumers start.
            if backlog > limit - limit / 20 {
                let text = format!(
                    "its backlog of {backlog} {unit} on Folio is near or over its quota of {limit}, so raise the \
                     quota on Pulsar, or consume the backlog there"
                );
                self.report.differ(part, text);
            }
        }
        Ok(())
    }

    /// Makes the changes that are safe only if Folio lacks nothing.
    ///
    /// A replicated position would make Pulsar acknowledge missing entries, and a termination cannot be undone.
    pub(super) async fn finish_topic(&self, compared: &Compared) -> Result<()> {
        let part = &compared.part;
        for (name, is_replicated) in &compared.subscriptions {
            if *is_replicated {
                self.set_replicated(part, name, true).await?;
            }
        }

        if compared.is_terminated {
            let path = topic_path(part);
            let change = Change::new(part, "terminate it", "POST", &format!("{path}/terminate"));
            self.ensure(&change, &format!("{path}/internalStats"), &|found| found["state"] == "Terminated")
                .await?;
        }
        Ok(())
    }
}
