//! Replicated subscriptions. See `docs/server/replicated-subscriptions.md`.
//!
//! A topic that has such a subscription, or has received a marker, has a [`controller`] task. It [`report`]s what
//! each subscription has acknowledged, and makes subscriptions [`follow`] the reports of other clusters.
//!
//! # Why no message is skipped
//!
//! The invariant is that an update acknowledges an entry only if the sender's subscription has acknowledged the same
//! message. Updates state facts about the past, so a late or repeated one is as true as a new one.
//!
//! **Between Folio servers**, a message is named by its *origin*, the cluster in which it was published, and its
//! position there. Each copy is stamped with that position, and no producer can forge a stamp.
//!
//! 1. The sender reports only the entries from the subscription's `start` to its first unacknowledged entry. That
//!    excludes what a policy or an operator has discarded, and ends before a delayed message or an open transaction.
//! 2. A stream keeps its order, so each origin's messages among those entries form one span of positions: a *claim*.
//!    It does not matter how clusters interleave the origins, or how many clusters there are.
//! 3. The sender has every message of the span, except those that their producers withheld from it and those outside
//!    the stream's *coverage*, which predate the stream, expired unsent or were lost in a restore. The receiver tests
//!    each entry for both, and acknowledges entries individually. No span begins before a possible loss. Pulsar's
//!    streams have no coverage, so each of their connections has a span of its own.
//! 4. A topic that reuses positions, after a restore, a repair or a deletion, gets a new stream before it sends them.
//!    A claim applies only to entries of its own stream, or of one from the same session of the origin, and never to
//!    entries that the receiver has yet to send. It is void once its stream has been replaced, connected or not.
//!
//! **With Pulsar**, an update names a *place*: the last entry that the receiver had when it answered a request.
//!
//! 1. A response follows the responder's earlier messages on its stream. The requester therefore has those, and its
//!    own, before the end of its log at that moment. With more clusters, a second round of requests flushes the
//!    messages of third origins. Once a subscription has passed that end, the places of the first round are sent.
//! 2. Folio's [`place`] includes a hash of the entry, so it is void if the position has come to name another entry.
//! 3. Folio again spares the entries that Pulsar cannot have received. Pulsar spares nothing, so a subscription that
//!    may have passed an unconsumed message is on [`hold`], as is one whose backlog in Pulsar fails its [`audit`]. The
//!    manual lists the losses that Folio cannot detect.
//!
//! **A seek backwards** makes old facts unwelcome. It records the end of the log, and updates leave the entries before
//! that alone until one covers a later entry after the subscription has had no consumers here for a while. Such an
//! update was made after the seek, and shows that the consumers are elsewhere.

mod audit;
mod controller;
pub mod failback;
mod follow;
mod hold;
mod losses;
mod notes;
mod place;
mod report;
mod snapshots;
mod turns;

use std::sync::Arc;

use folio_broker::ledger::CursorError;
use folio_broker::{SubscribeError, Subscription, Topic};

pub(super) use self::losses::Losses;
use self::turns::Turns;
use super::Service;
use super::steps::persist;
use crate::names::TopicName;
use crate::refusal::Refusal;

fn refusal(error: CursorError) -> Refusal {
    SubscribeError::Cursor(error).into()
}

impl Service {
    /// Fails if the server's settings rule out replicated subscriptions.
    pub fn check_replicated_subscriptions(&self) -> Result<(), Refusal> {
        if !self.settings.replicates_subscriptions {
            return Err(Refusal::permanent(
                "a replicated subscription needs `enableReplicatedSubscriptions`",
            ));
        }
        Ok(())
    }

    /// Persists whether the durable `subscription` of `topic` sends its acknowledgements to other clusters.
    pub async fn set_replicated(
        &self,
        topic: &Topic,
        subscription: &Subscription,
        is_enabled: bool,
    ) -> Result<(), Refusal> {
        if is_enabled {
            hold::join(self, topic, subscription, None)?;
        }
        subscription.set_replicated(is_enabled).map_err(refusal)?;
        self.replication.exchanges.of(topic).wake();
        persist(subscription, Ok(0)).await
    }

    /// Performs [`Step::SetReplicated`](super::steps::Step::SetReplicated).
    pub(super) async fn set_replicated_by_name(
        &self,
        topic: &TopicName,
        name: &str,
        is_enabled: bool,
        releases_hold: bool,
    ) -> Result<bool, Refusal> {
        let Some(topic) = self.topics.stored(topic).await? else { return Ok(false) };
        let Some(subscription) = self.subscription(&topic, name).await? else { return Ok(false) };

        if !self.transient.contains(&topic, name) {
            if releases_hold {
                subscription.join_replication().map_err(refusal)?;
                hold::release(self, &topic, &subscription)?;
            }
            self.set_replicated(&topic, &subscription, is_enabled).await?;
        } else if is_enabled {
            return Err(Refusal::permanent(format!(
                "the subscription {name:?} must be durable to be replicated"
            )));
        }
        Ok(true)
    }

    /// Starts a controller for each topic that needs one, until the server stops.
    pub(super) async fn run_controllers(self: Arc<Self>) {
        let Some(mut unattended) = self.replication.exchanges.unattended.lock().take() else { return };
        let turns = Arc::new(Turns::new());
        while let Some(exchange) = unattended.recv().await {
            tokio::spawn(controller::run(Arc::clone(&self), exchange, Arc::clone(&turns)));
        }
    }
}
