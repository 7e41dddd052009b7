//! Describes a topic to `folio failback`, which compares it with its counterpart in Pulsar.

mod needs;

use std::collections::BTreeMap;

use folio_broker::ledger::LedgerState;
use folio_broker::{Position, RemoteState, Subscription, Topic};
use serde::{Deserialize, Serialize};

pub use self::needs::{MessageIdentity, Needs, NeedsPage};
use super::notes::Notes;
use super::{hold, refusal};
use crate::names::{COMPACTION_SUBSCRIPTION, TopicName};
use crate::refusal::Refusal;
pub use crate::replication::PulsarLog;
use crate::replication::markers::{log_end, pair};
use crate::service::Service;
use crate::stats::{PositionState, TopicSnapshot};

/// A position that is serialized as `[ledger, entry]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonPosition(#[serde(with = "pair")] pub Position);

/// The state of a topic or partition with regard to one other cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicStatus {
    /// The list that replaces the namespace's clusters, if the topic has one.
    pub own_clusters: Option<Vec<String>>,
    /// The position after the last entry, or `None` for a partition that has never been used.
    pub end: Option<JsonPosition>,
    pub is_terminated: bool,
    pub compaction: Compaction,
    /// Whether a restore or a repair may have lost entries, of which Pulsar then has the only copies.
    pub may_have_lost: bool,
    /// The producers and consumers of applications, including readers.
    pub clients: usize,
    pub open_transactions: usize,
    pub replicator: Option<ReplicatorStatus>,
    /// The durable subscriptions of applications.
    pub subscriptions: BTreeMap<String, SubscriptionStatus>,
}

/// Whether a topic is compacted, and where its values are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Compaction {
    #[default]
    Disabled,
    /// The log still has every value and tombstone.
    InLog,
    /// The log may lack entries that have been compacted.
    Trimmed,
}

impl Compaction {
    fn of(topic: &Topic) -> Self {
        let status = topic.compaction_status();
        if status.horizon.is_some() && !topic.ledger().has_first_ledger() {
            Self::Trimmed
        } else if status.is_enabled {
            Self::InLog
        } else {
            Self::Disabled
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicatorStatus {
    pub is_connected: bool,
    pub backlog: u64,
    pub last_error: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionStatus {
    pub is_replicated: bool,
    /// Whether the subscription has ever exchanged positions. Until then, nothing records what it discards.
    pub has_joined: bool,
    pub backlog: u64,
    /// The subscription may have passed the entries before this position without consuming them.
    pub start: JsonPosition,
    pub position: PositionState,
    /// Whether `position` takes the latest acknowledgements into account.
    pub is_current: bool,
    /// The last position in Pulsar that Pulsar has been asked to acknowledge.
    pub confirmed: Option<JsonPosition>,
}

impl Service {
    /// Returns the state of the topic or partition `name` with regard to the Pulsar `cluster`.
    pub async fn failback_status(&self, name: &TopicName, cluster: &str) -> Result<TopicStatus, Refusal> {
        let own_clusters = self.replication.own_clusters(name);
        let Some(topic) = self.topics.stored(name).await? else {
            return Ok(TopicStatus { own_clusters, ..TopicStatus::default() });
        };

        // The clients are counted first, so that the positions include the work of one that leaves meanwhile.
        let snapshot = TopicSnapshot::open(&self.stats, name.clone(), &topic);
        let producers =
            snapshot.producers.iter().filter(|producer| producer.source_cluster.is_none()).count();
        let end = log_end(&topic);
        let remote = topic.remotes().into_iter().find(|remote| remote.name == cluster);

        let mut subscriptions = BTreeMap::new();
        for (name, subscription) in self.application_subscriptions(&topic).await? {
            let status = self.subscription_status(&topic, &name, &subscription, cluster);
            subscriptions.insert(name, status);
        }

        Ok(TopicStatus {
            own_clusters,
            end: Some(JsonPosition(end)),
            is_terminated: topic.ledger().state() == LedgerState::Terminated,
            compaction: Compaction::of(&topic),
            may_have_lost: self.losses.may_affect(&topic),
            clients: producers + snapshot.consumers(),
            open_transactions: topic.transactions().open.len(),
            replicator: remote.map(|remote| ReplicatorStatus {
                is_connected: remote.state == RemoteState::Connected,
                backlog: remote.backlog,
                last_error: remote.last_error.map(|error| error.to_string()),
            }),
            subscriptions,
        })
    }

    async fn application_subscriptions(&self, topic: &Topic) -> Result<Vec<(String, Subscription)>, Refusal> {
        let mut subscriptions = Vec::new();
        for listed in topic.subscriptions() {
            if listed.name != COMPACTION_SUBSCRIPTION
                && let Some(subscription) = self.subscription(topic, &listed.name).await?
            {
                subscriptions.push((listed.name, subscription));
            }
        }
        Ok(subscriptions)
    }

    fn subscription_status(
        &self,
        topic: &Topic,
        name: &str,
        subscription: &Subscription,
        cluster: &str,
    ) -> SubscriptionStatus {
        let mut status = SubscriptionStatus {
            is_replicated: false,
            has_joined: false,
            backlog: subscription.statistics().backlog,
            start: JsonPosition(subscription.first_unacked()),
            position: PositionState::Starting,
            is_current: false,
            confirmed: None,
        };
        let Some(state) = subscription.replication() else { return status };

        status.is_replicated = state.is_enabled;
        status.has_joined = true;
        status.start = JsonPosition(state.start);
        status.confirmed = Notes::confirmed_place(&state, cluster).map(JsonPosition);

        // The controller notices a new hold, and the end of one, only in its next step.
        let mut report = self.stats.positions.get(topic, name).unwrap_or_default();
        if let Some(cause) = hold::cause(self, topic, &state) {
            status.position = PositionState::Held(cause.to_owned());
        } else if report.basis.as_ref().is_none_or(|(_, approval)| *approval == state.approval) {
            status.position = report.states.remove(cluster).unwrap_or(PositionState::Starting);
            status.is_current =
                report.basis.is_some_and(|(position, _)| position == subscription.first_unconsumed());
        }
        status
    }

    /// Makes a durable subscription replicated, and lets Pulsar pass what it has not consumed before `release`.
    ///
    /// The subscription is held if it has discarded later entries, which the caller has not examined.
    pub async fn prepare_failback(
        &self,
        topic: &Topic,
        name: &str,
        subscription: &Subscription,
        release: Option<Position>,
    ) -> Result<(), Refusal> {
        self.check_replicated_subscriptions()?;
        if self.transient.contains(topic, name) {
            return Err(Refusal::permanent(format!(
                "the subscription {name:?} must be durable to be replicated"
            )));
        }

        if let Some(end) = release {
            subscription.join_replication().map_err(refusal)?;
            hold::release_before(self, topic, subscription, end)?;
        }
        self.set_replicated(topic, subscription, true).await
    }
}
