//! Sends the acknowledgements of one subscription to the other clusters.

use std::collections::BTreeMap;

use folio_broker::{Position, RemoteState, Subscription};
use tokio::time::Instant;

use super::audit::{self, Audit};
use super::controller::Context;
use super::hold;
use super::notes::{Notes, Progress};
use super::snapshots::{PATIENCE_INTERVALS, Snapshots};
use crate::refusal::Refusal;
use crate::replication::Baseline;
use crate::replication::markers::{
    Claim, Marker, Origin, Outlet, Place, Receipt, Source, Span, Update, has_advanced, remote_cursors,
};
use crate::stats::{PositionReport, PositionState};

/// The state from which one report derives the updates for all clusters.
struct Round<'a> {
    context: &'a Context,
    name: &'a str,
    snapshots: &'a Snapshots,
    notes: Notes,
    first_unacked: Position,
    sources: BTreeMap<String, Source>,
    /// The first entry that each cluster has not acknowledged.
    remotes: BTreeMap<String, Position>,
}

impl Round<'_> {
    /// Returns `true` if a consumer has acknowledged an entry that may be reported.
    fn has_acks(&self) -> bool {
        self.notes.has_acks && self.first_unacked > self.notes.acked.start
    }
}

#[derive(Default)]
pub(super) struct Reporter {
    /// The last update on each open connection.
    sent: BTreeMap<u64, Update>,
    /// The last update to each Pulsar cluster, until its receipt is recorded in the notes.
    in_flight: BTreeMap<String, (Progress, Receipt)>,
    /// The position of the subscription when every cluster was last up to date.
    pub(super) reported: Option<Position>,
    /// The cause of the hold that was last logged.
    logged_hold: Option<String>,
    /// The unfinished audit in each Pulsar cluster.
    audits: BTreeMap<String, Audit>,
    /// Since when each cluster has had no connection that carries markers.
    disconnected_at: BTreeMap<String, Instant>,
    pub(super) outcome: PositionReport,
}

impl Reporter {
    /// Sends an update on each connection for which it has changed.
    pub(super) async fn report(
        &mut self,
        context: &Context,
        name: &str,
        subscription: &Subscription,
        snapshots: &Snapshots,
    ) -> Result<(), Refusal> {
        hold::identify_store(&context.service, subscription)?;

        // A policy raises the start before it discards entries, and a seek lowers it after it has moved the
        // cursor. The position therefore belongs to a state that is the same before and after it is read.
        let before = subscription.replication();
        let first_unacked = subscription.first_unconsumed();
        let Some(state) = subscription.replication().filter(|state| Some(state) == before.as_ref()) else {
            return Ok(());
        };

        let topic = context.topic();
        let mut notes = Notes::load(context, &state);
        notes.advance(topic, first_unacked).await?;
        self.record_receipts(&mut notes);
        notes.store(subscription)?;

        // After the notes, because a source announces a gap before it sends the entries that follow the gap.
        let sources = context.exchange.sources();
        let remotes = remote_cursors(topic);
        let outlets = context.exchange.outlets();
        self.sent.retain(|id, _| outlets.values().any(|outlet| outlet.id == *id));
        self.disconnected_at
            .retain(|cluster, _| remotes.contains_key(cluster) && !outlets.contains_key(cluster));

        // An echo could recreate a subscription that was just deleted, or undo a seek in Pulsar.
        let is_following = notes.is_following(topic, first_unacked);

        let is_pulsar = |cluster: &String| {
            outlets.get(cluster).map_or_else(|| Baseline::stored(topic, cluster).is_some(), Outlet::is_pulsar)
        };
        let has_pulsar = remotes.keys().any(is_pulsar);
        let held = if has_pulsar { hold::cause(&context.service, topic, &state) } else { None };
        let needs_audit = has_pulsar && held.is_none() && hold::needs_audit(&state);
        self.audits.retain(|cluster, _| needs_audit && !is_following && outlets.contains_key(cluster));
        if needs_audit && !is_following {
            for outlet in outlets.values().filter(|outlet| outlet.is_pulsar()) {
                if !notes.audited.contains(&outlet.cluster)
                    && self.passes_audit(context, name, outlet, snapshots).await?
                {
                    self.audits.remove(&outlet.cluster);
                    notes.audited.insert(outlet.cluster.clone());
                    notes.store(subscription)?;
                }
            }
        }
        let cause = held.map(str::to_owned).or_else(|| self.audits.values().find_map(Audit::cause));
        self.log_hold(topic.name(), name, cause);

        let round = Round { context, name, snapshots, notes, first_unacked, sources, remotes };
        let mut states = BTreeMap::new();
        let mut is_complete = !is_following;
        for (cluster, &first_unsent) in &round.remotes {
            let position = match outlets.get(cluster) {
                None => {
                    is_complete = false;
                    self.disconnected_state(context, cluster)
                }
                Some(_) if is_following => PositionState::Sent,
                Some(outlet) if outlet.is_pulsar() => {
                    let may_move = held.is_none() && (!needs_audit || round.notes.audited.contains(cluster));
                    let is_sent = self.report_to_pulsar(&round, outlet, may_move);
                    is_complete &= is_sent;
                    self.pulsar_state(&round, outlet, may_move && is_sent)
                }
                Some(outlet) => {
                    let is_sent = self.report_to_folio(&round, outlet, state.start, first_unsent);
                    is_complete &= is_sent;
                    if is_sent { PositionState::Sent } else { PositionState::Sending }
                }
            };

            let cause = held.filter(|_| is_pulsar(cluster)).map(str::to_owned);
            let cause = cause.or_else(|| self.audits.get(cluster)?.cause());
            states.insert(cluster.clone(), cause.map_or(position, PositionState::Held));
        }

        self.outcome = PositionReport { basis: Some((first_unacked, state.approval)), states };
        if is_complete {
            self.reported = Some(first_unacked);
        }
        Ok(())
    }

    /// Records that `cause` keeps the position from all clusters.
    pub(super) fn on_stopped(&mut self, context: &Context, cause: &str) {
        let clusters = remote_cursors(context.topic()).into_keys();
        let states = clusters.map(|cluster| (cluster, PositionState::Stopped(cause.to_owned()))).collect();
        self.outcome = PositionReport { basis: None, states };
    }

    /// Queues the claims if they have changed. Returns `true` if they cover all acknowledgements.
    fn report_to_folio(
        &mut self,
        round: &Round<'_>,
        outlet: &Outlet,
        start: Position,
        first_unsent: Position,
    ) -> bool {
        let Round { context, name, notes, sources, .. } = round;

        // The marker may overtake the entries that the destination has not acknowledged.
        let span = Span { start: notes.acked.start, end: round.first_unacked.min(first_unsent) };
        let own = Claim { origin: context.cluster().to_owned(), span, via: None };
        let copies = sources.iter().flat_map(|(origin, source)| claims(notes, origin, source));

        // If a loss has moved the start, the subscription still wants the messages before it.
        let start = if span.start == start { start } else { Position::EARLIEST };
        let update = Update::Claims { start, claims: std::iter::once(own).chain(copies).collect() };
        let is_sent = self.sent.get(&outlet.id) == Some(&update) || self.send(outlet, name, update);
        is_sent && !has_advanced(context.topic(), first_unsent, round.first_unacked)
    }

    /// Queues the place if it has changed. Returns `false` if there is no snapshot yet, or the update is not queued.
    fn report_to_pulsar(&mut self, round: &Round<'_>, outlet: &Outlet, may_move: bool) -> bool {
        let Round { name, snapshots, notes, sources, remotes, .. } = round;
        let cluster = &outlet.cluster;

        let is_only_peer = remotes.keys().chain(sources.keys()).all(|other| other == cluster);
        let source = sources.get(cluster).filter(|_| is_only_peer);
        let copies = source.and_then(|source| notes.copies_of(source.stream)?.in_pulsar);
        let end = (may_move && round.has_acks()).then_some(round.first_unacked);
        let Some((place, latest)) =
            snapshots.place_for(outlet, end, copies).zip(snapshots.latest_place(outlet))
        else {
            return false;
        };

        let progress = Progress { first_unacked: round.first_unacked, place: place.position };
        let is_repeat =
            notes.confirmed.get(cluster).is_some_and(|confirmed| progress.repeats(*confirmed, latest));
        self.send_to_pulsar(outlet, name, progress, is_repeat)
    }

    fn pulsar_state(&self, round: &Round<'_>, outlet: &Outlet, has_started: bool) -> PositionState {
        let Round { context, snapshots, notes, .. } = round;
        let topic = context.topic();
        let confirmed =
            notes.confirmed.get(&outlet.cluster).map_or(notes.acked.start, |sent| sent.first_unacked);

        if let Some(cause) = snapshots.obstacle(context, outlet) {
            PositionState::Stopped(cause)
        } else if !has_started {
            PositionState::Starting
        } else if !outlet.receipts.latest().has_arrived() || !snapshots.is_current(topic) {
            PositionState::Sending
        } else if !round.has_acks() {
            PositionState::AwaitsAck
        } else if self.in_flight.get(&outlet.cluster).is_some_and(|(_, receipt)| receipt.has_arrived()) {
            // The notes get this receipt in the next round.
            PositionState::Sending
        } else if has_advanced(topic, confirmed, round.first_unacked)
            && snapshots.end_before(topic, round.first_unacked)
        {
            PositionState::AwaitsMessage
        } else {
            PositionState::Sent
        }
    }

    /// Returns the state for a cluster to which no connection carries markers.
    fn disconnected_state(&mut self, context: &Context, cluster: &str) -> PositionState {
        let since = self.disconnected_at.entry(cluster.to_owned()).or_insert_with(Instant::now);
        if since.elapsed() < context.service.settings.snapshot_interval.saturating_mul(PATIENCE_INTERVALS) {
            return PositionState::Starting;
        }

        let remote = context.topic().remotes().into_iter().find(|remote| remote.name == cluster);
        PositionState::Stopped(match remote.map(|remote| (remote.state, remote.last_error)) {
            Some((RemoteState::Connected, _)) => {
                "that cluster does not accept positions; upgrade it".to_owned()
            }
            Some((_, Some(error))) => format!("the replicator is not connected; {error}"),
            _ => "the replicator is not connected".to_owned(),
        })
    }

    async fn passes_audit(
        &mut self,
        context: &Context,
        name: &str,
        outlet: &Outlet,
        snapshots: &Snapshots,
    ) -> Result<bool, Refusal> {
        let Some(responded_at) = snapshots.latest_place(outlet) else { return Ok(false) };
        let end = audit::baseline(context.topic(), &outlet.cluster, responded_at)
            .await
            .map_err(Refusal::temporary)?;
        if end == Position::EARLIEST {
            return Ok(true);
        }
        Ok(self.audits.entry(outlet.cluster.clone()).or_default().poll(context, outlet, name, end))
    }

    /// Queues `update`. Returns `false` if the connection is congested or closed.
    fn send(&mut self, outlet: &Outlet, name: &str, update: Update) -> bool {
        let is_queued = outlet.send(Marker::Update { subscription: name.to_owned(), update: update.clone() });
        if is_queued {
            self.sent.insert(outlet.id, update);
        }
        is_queued
    }

    /// Queues an update if Pulsar needs one. Returns `false` if that fails.
    fn send_to_pulsar(&mut self, outlet: &Outlet, name: &str, progress: Progress, is_repeat: bool) -> bool {
        // A repeated place would undo a seek in Pulsar. A new connection only creates a missing subscription.
        let position = if is_repeat { Position::EARLIEST } else { progress.place };
        let update = Update::Places(vec![Place { cluster: outlet.cluster.clone(), position }]);
        if self.sent.get(&outlet.id).is_some_and(|sent| is_repeat || *sent == update) {
            return true;
        }

        let is_queued = self.send(outlet, name, update);
        if is_queued && position != Position::EARLIEST {
            self.in_flight.insert(outlet.cluster.clone(), (progress, outlet.receipts.latest()));
        }
        is_queued
    }

    fn record_receipts(&mut self, notes: &mut Notes) {
        self.in_flight.retain(|cluster, (progress, receipt)| {
            let has_arrived = receipt.has_arrived();
            if has_arrived {
                notes.confirmed.insert(cluster.clone(), *progress);
            }
            !has_arrived
        });
    }

    fn log_hold(&mut self, topic: &str, subscription: &str, held: Option<String>) {
        if let Some(cause) = held.as_deref().filter(|_| held != self.logged_hold) {
            tracing::warn!(
                topic,
                subscription,
                cause,
                "the subscription's position is withheld from Pulsar, which could skip unconsumed messages; consume \
                 those there, and then run `folio admin topics set-replicated-subscription-status --enable`"
            );
        }
        self.logged_hold = held;
    }
}

/// Returns the claims to the acknowledged copies from `origin`.
fn claims(notes: &Notes, origin: &str, source: &Source) -> Vec<Claim> {
    let Some(copies) = notes.copies_of(source.stream) else { return Vec::new() };
    let claim = |span, via| Claim { origin: origin.to_owned(), span, via };

    match &source.origin {
        Origin::Folio(announcement) => vec![claim(copies.span, Some(announcement.clone()))],
        Origin::Pulsar => copies.runs.iter().map(|run| claim(run.span, None)).collect(),
        Origin::Unannounced => Vec::new(),
    }
}
