//! Takes the snapshots that translate local positions into Pulsar's. Topics without a Pulsar remote take none.

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use folio_broker::{Position, Topic};
use tokio::time::Instant;

use self::history::{History, Snapshot};
use super::controller::Context;
use crate::refusal::Refusal;
use crate::replication::markers::{
    Marker, Outlet, Place, Response, Span, has_advanced, log_end, remote_cursors,
};

/// A backlog of more snapshots than this is persisted, at most once per [`STORE_INTERVAL`].
const STORE_ABOVE: usize = 5;
const STORE_INTERVAL: Duration = Duration::from_secs(30);
/// The snapshot intervals after which a missing connection or response counts as a stall.
pub(super) const PATIENCE_INTERVALS: u32 = 5;

/// All that makes a new snapshot worth taking when it changes.
#[derive(PartialEq)]
struct Circumstances {
    log_end: Position,
    remotes: BTreeMap<String, Position>,
    connections: u64,
}

/// A snapshot that awaits responses.
struct Pending {
    outlets: BTreeMap<String, Outlet>,
    /// The ID of the current round. Each has its own, so that a resent response cannot complete a later round.
    id: String,
    missing: BTreeSet<String>,
    needs_another_round: bool,
    /// The first response of each Pulsar cluster.
    responses: BTreeMap<String, Response>,
}

impl Pending {
    fn start_round(&mut self) {
        self.id = format!("{:016x}", RandomState::new().hash_one(()));
        self.missing = self.outlets.keys().cloned().collect();
        for outlet in self.outlets.values() {
            // If this fails, the snapshot times out.
            outlet.send(Marker::Request { id: self.id.clone(), position: None });
        }
    }
}

pub(super) struct Snapshots {
    history: History,
    pending: Option<Pending>,
    /// When and why the latest snapshot was started.
    started: Option<(Instant, Circumstances)>,
    /// The response on each connection in the latest snapshot. A cluster that has reconnected may have been rebuilt.
    latest: BTreeMap<u64, Response>,
    /// When the first snapshot after the last completed one was started.
    unanswered_since: Option<Instant>,
    has_logged_timeout: bool,
    must_store: bool,
    stored_at: Option<Instant>,
}

impl Snapshots {
    pub(super) fn load(topic: &Topic) -> Self {
        Self {
            history: History::load(topic),
            pending: None,
            started: None,
            latest: BTreeMap::new(),
            unanswered_since: None,
            has_logged_timeout: false,
            must_store: false,
            stored_at: None,
        }
    }

    /// Starts a snapshot if one is due.
    pub(super) fn request(&mut self, context: &Context) {
        let connections = context.exchange.connections();
        let outlets = context.exchange.outlets();
        if !outlets.values().any(Outlet::is_pulsar) {
            return;
        }

        let settings = &context.service.settings;
        let topic = context.topic();
        let now = Circumstances { log_end: log_end(topic), remotes: remote_cursors(topic), connections };
        if let Some((started_at, then)) = &self.started
            && then.connections == connections
        {
            let has_timed_out = started_at.elapsed() >= settings.snapshot_timeout;
            if let Some(pending) = self.pending.as_ref().filter(|_| has_timed_out && !self.has_logged_timeout)
            {
                self.has_logged_timeout = true;
                tracing::warn!(
                    topic = topic.name(),
                    clusters = ?pending.missing,
                    "subscriptions are not replicated to Pulsar until these clusters respond; each must replicate \
                     to this one"
                );
            }

            // Without a change, no snapshot would replace the pending one, so a late response must still count.
            let is_waiting = self.pending.is_some() && !has_timed_out;
            if is_waiting || *then == now || started_at.elapsed() < settings.snapshot_interval {
                return;
            }
        }

        // A cluster without a connection never responds, and so prevents a snapshot that would omit its messages.
        let sources = context.exchange.sources().into_iter().filter(|(_, source)| source.is_connected());
        let clusters: BTreeSet<_> =
            sources.map(|(name, _)| name).chain(now.remotes.keys().cloned()).collect();
        let mut pending = Pending {
            outlets,
            id: String::new(),
            missing: BTreeSet::new(),
            needs_another_round: clusters.len() > 1,
            responses: BTreeMap::new(),
        };
        pending.start_round();
        pending.missing.extend(clusters);

        self.pending = Some(pending);
        self.unanswered_since.get_or_insert_with(Instant::now);
        self.started = Some((Instant::now(), now));
    }

    pub(super) fn on_response(&mut self, context: &Context, response: Response) {
        let topic = context.topic();
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.id == response.id) else { return };
        let cluster = response.place.cluster.clone();
        pending.missing.remove(&cluster);
        if let Some(outlet) = pending.outlets.get(&cluster).filter(|outlet| outlet.is_pulsar()) {
            if !response.has_positions && !self.latest.contains_key(&outlet.id) {
                tracing::warn!(
                    topic = topic.name(),
                    cluster = cluster.as_str(),
                    "subscriptions are not replicated to this release of Pulsar, which may create them at the \
                     latest message; upgrade it"
                );
            }
            pending.responses.entry(cluster).or_insert(response);
        }

        if !pending.missing.is_empty() {
            return;
        }
        if std::mem::take(&mut pending.needs_another_round) {
            return pending.start_round();
        }

        let responses = std::mem::take(&mut pending.responses).into_iter();
        self.latest = responses.map(|(cluster, response)| (pending.outlets[&cluster].id, response)).collect();
        self.pending = None;
        self.unanswered_since = None;
        self.has_logged_timeout = false;

        let places: Vec<_> = self.latest.values().map(|response| response.place.clone()).collect();
        if self.history.clear_if_restarted(&places) {
            self.must_store = true;
            self.stored_at = None;
        }

        // Pulsar may have messages from before its connection that this topic lacks. A subscription without a backlog
        // would pass them at once, before anyone could consume them there.
        let end = log_end(topic);
        if has_advanced(topic, context.exchange.pulsar_connected_at(), end) {
            self.history.push(Snapshot { end, places });
        }
        self.must_store |= self.history.len() > STORE_ABOVE;
    }

    /// Bounds the history, and persists it if a restart would otherwise leave a long backlog without snapshots.
    pub(super) async fn maintain(&mut self, context: &Context, slowest: Position) -> Result<(), Refusal> {
        self.history.thin(context.topic(), slowest, context.service.settings.max_snapshots as usize);

        if self.must_store && self.stored_at.is_none_or(|stored_at| stored_at.elapsed() >= STORE_INTERVAL) {
            self.stored_at = Some(Instant::now());
            self.history.store(context.topic()).await?;
            self.must_store = false;
        }
        Ok(())
    }

    /// Returns why no new places can be sent on `outlet`, if that is more than a short wait.
    pub(super) fn obstacle(&self, context: &Context, outlet: &Outlet) -> Option<String> {
        if self.latest.get(&outlet.id).is_some_and(|latest| !latest.has_positions) {
            return Some(
                "this release of Pulsar may create subscriptions at the latest message; upgrade it"
                    .to_owned(),
            );
        }

        let patience = context.service.settings.snapshot_interval.saturating_mul(PATIENCE_INTERVALS);
        self.unanswered_since.filter(|since| since.elapsed() >= patience)?;
        let cluster = self.pending.as_ref()?.missing.first()?;
        Some(format!(
            "the cluster {cluster:?} does not answer snapshot requests; it must replicate the topic to this one, \
             have `enableReplicatedSubscriptions`, and not require encryption"
        ))
    }

    /// Returns `true` if a snapshot has completed since the last entry was stored and replicated.
    pub(super) fn is_current(&self, topic: &Topic) -> bool {
        let is_unchanged =
            |then: &Circumstances| then.log_end == log_end(topic) && then.remotes == remote_cursors(topic);
        self.pending.is_none() && self.started.as_ref().is_some_and(|(_, then)| is_unchanged(then))
    }

    /// Returns `true` if a subscription at `first_unacked` has acknowledged entries that are newer than all snapshots.
    pub(super) fn end_before(&self, topic: &Topic, first_unacked: Position) -> bool {
        self.history.last().is_none_or(|last| has_advanced(topic, last.end, first_unacked))
    }

    /// Returns Pulsar's place in the latest snapshot, if that was taken on `outlet`.
    pub(super) fn latest_place(&self, outlet: &Outlet) -> Option<Position> {
        self.latest.get(&outlet.id).map(|latest| latest.place.position)
    }

    /// Returns the place to send on `outlet` for a subscription whose consumers have advanced it to `end`, if at all.
    ///
    /// `copies` are the positions in Pulsar of its acknowledged copies, and must be `None` if there is a third cluster.
    /// With two, a copy is as good as a response: it too arrives after all that precedes it in Pulsar.
    pub(super) fn place_for(
        &self,
        outlet: &Outlet,
        end: Option<Position>,
        copies: Option<Span>,
    ) -> Option<Place> {
        // An early release creates a missing subscription at the latest message, whatever the place.
        let latest = self.latest.get(&outlet.id).filter(|latest| latest.has_positions)?;
        let cluster = outlet.cluster.clone();
        // The earliest place only makes Pulsar create the subscription.
        let Some(end) = end else { return Some(Place { cluster, position: Position::EARLIEST }) };

        let of_snapshot = self.history.passed(end).and_then(|snapshot| snapshot.place_in(&cluster));
        let of_copy = copies
            .filter(|span| span.start < span.end && !self.history.has_restarted)
            .map(|span| Position { entry: span.end.entry - 1, ..span.end })
            .filter(|last| *last <= latest.place.position);

        Some(Place { cluster, position: of_snapshot.max(of_copy).unwrap_or(Position::EARLIEST) })
    }
}
