//! Keeps the replicated topics open, because only an open topic sends its backlog.
//!
//! In a cluster, each broker does that for its own topics, and looks for more whenever topics may have moved.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use folio_broker::ledger::StoredLedger;
use tokio::sync::watch;

use super::Replication;
use super::remotes::managed;
use crate::catalog::Kind;
use crate::config::Settings;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::util::run_blocking;

#[derive(Default)]
pub(crate) struct Supervisor {
    /// The topics whose remotes could not be updated by the last check.
    failed: BTreeSet<String>,
    /// The generation of the ownership at which the stored topics were last listed.
    listed: Option<u64>,
    /// The namespaces that may have replicated topics, as of the last change of the catalogue.
    namespaces: BTreeSet<String>,
    changes: Option<watch::Receiver<()>>,
    /// The server's settings at the last check.
    settings: Option<Arc<Settings>>,
}

impl Supervisor {
    /// The time between two checks.
    pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

    /// Opens the replicated topics that are closed, and updates their remotes.
    ///
    /// Returns the partitions that the caller must open, and create if necessary: the last of each topic,
    /// whose stream announces the number of partitions.
    pub(crate) async fn check(&mut self, replication: &Arc<Replication>) -> Vec<TopicName> {
        replication.follow_resume().await;

        let (member, reported) = (&replication.topics.member, std::mem::take(&mut self.failed));
        let (mut topics, generation) = (reported.clone(), Some(member.ownership_generation()));
        if self.listed != generation && member.has_lease() {
            match replication.stored_topics(self.listed.is_none()).await {
                Ok(stored) => {
                    topics.extend(stored);
                    self.listed = generation;
                }
                Err(refusal) => tracing::warn!(error = refusal.message, "cannot list the replicated topics"),
            }
        }
        if self.changes.as_ref().is_none_or(|changes| changes.has_changed().unwrap_or(true)) {
            self.changes = Some(replication.catalog.changes());
            self.namespaces = replication.replicated_namespaces();
        }

        // The dynamic settings include the default rate of remotes, and the credentials for other clusters.
        let settings = replication.topics.live.current();
        if self.settings.as_ref().is_none_or(|previous| !Arc::ptr_eq(previous, &settings)) {
            self.settings = Some(settings);
            replication.register_all().await;
            topics.extend(replication.replicated.lock().iter().cloned());
        }

        topics.extend(replication.unattended_topics(&self.namespaces));
        for topic in topics {
            if let Err(refusal) = replication.update_topic(&topic).await {
                // A topic that is not owned yet is still being handed over.
                let is_owned = TopicName::from_stored(&topic).is_some_and(|name| member.owns(&name));
                if is_owned && !reported.contains(&topic) {
                    tracing::warn!(topic, error = refusal.message, "cannot replicate a topic");
                }
                self.failed.insert(topic);
            }
        }
        let partitioned =
            self.namespaces.iter().flat_map(|namespace| replication.topics.partitioned_topics(namespace));
        let is_needed = |last: &TopicName| {
            member.is_assigned(&last.stored())
                && !replication.replicated.lock().contains(&last.stored())
                && replication.has_destinations(last)
        };
        partitioned.map(|(name, count)| name.partition(count - 1)).filter(is_needed).collect()
    }
}

impl Replication {
    fn replicated_namespaces(&self) -> BTreeSet<String> {
        let namespaces = self.catalog.names(Kind::Namespace, "").into_iter();
        let namespaces = namespaces.map(|name| (self.clusters_of(&name), name));
        let topics = self.topics_with_clusters("").into_iter().map(|(name, list)| (list, name.namespace));
        let replicated = |(list, namespace)| (!self.remote_clusters(list).is_empty()).then_some(namespace);
        namespaces.chain(topics).filter_map(replicated).collect()
    }

    /// Returns the stored topics that have or need remotes. The first listing also logs the unreadable ledgers.
    async fn stored_topics(self: &Arc<Self>, is_first_listing: bool) -> Result<Vec<String>, Refusal> {
        let replication = Arc::clone(self);
        let list = async move {
            let mut names = Vec::new();
            let visit = |stored: StoredLedger| {
                if let Some(error) = stored.error.as_ref().filter(|_| is_first_listing) {
                    let name = &stored.name;
                    tracing::error!(name, %error, "unreadable ledger; run `folio inspect` and `folio repair`");
                }
                if !managed(&stored.properties).is_empty()
                    || TopicName::from_stored(&stored.name)
                        .is_some_and(|name| replication.has_destinations(&name))
                {
                    names.push(stored.name);
                }
            };
            let is_assigned = |stored: &str| replication.topics.member.is_assigned(stored);
            replication.topics.broker.ledger_factory().visit_selected("", is_assigned, visit).await?;
            Ok(names)
        };

        // A store on disk is read on the calling thread. A cluster's can wait indefinitely, and would block a stop.
        if !self.topics.member.is_single() {
            return list.await;
        }
        run_blocking(|| folio_broker::wait(list)).await.map_err(Refusal::temporary)?
    }

    /// Returns the replicated topics that are closed, and the open ones that were not opened through [`attach`](Self::attach).
    fn unattended_topics(&self, namespaces: &BTreeSet<String>) -> Vec<String> {
        let replicated = self.replicated.lock().clone();
        if replicated.is_empty() && namespaces.is_empty() {
            return Vec::new();
        }
        let open = BTreeSet::from_iter(self.topics.broker.open_topics());
        let is_replicated = |topic: &&String| {
            TopicName::from_stored(topic)
                .is_some_and(|name| namespaces.contains(&name.namespace) && self.has_destinations(&name))
        };
        replicated
            .difference(&open)
            .chain(open.difference(&replicated).filter(is_replicated))
            .cloned()
            .collect()
    }
}
