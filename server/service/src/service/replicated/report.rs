//! Sends the acknowledgements of one subscription to the other clusters.

use std::collections::BTreeMap;

use folio_broker::{Position, Subscription};

use super::controller::Context;
use super::hold;
use super::notes::Notes;
use super::snapshots::Snapshots;
use crate::refusal::Refusal;
use crate::replication::markers::{
    Claim, Marker, Origin, Source, Span, Update, has_advanced, remote_cursors,
};

#[derive(Default)]
pub(super) struct Reporter {
    /// The last update on each open connection.
    sent: BTreeMap<u64, Update>,
    /// The position of the subscription when every cluster was last up to date.
    pub(super) reported: Option<Position>,
    /// The cause of the hold that was last logged.
    logged_hold: Option<&'static str>,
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
        // A policy raises the start before it discards entries, and a seek lowers it after it has moved the
        // cursor. The position therefore belongs to a state that is the same before and after it is read.
        let before = subscription.replication();
        let first_unacked = subscription.first_unconsumed();
        let Some(state) = subscription.replication().filter(|state| Some(state) == before.as_ref()) else {
            return Ok(());
        };

        let topic = context.topic();
        let mut notes = Notes::load(topic, &state);
        notes.advance(topic, first_unacked).await?;
        notes.store(subscription)?;

        // An echo could recreate a subscription that was just deleted, or undo a seek in Pulsar.
        if notes.is_following(topic, first_unacked) {
            return Ok(());
        }

        // After the notes, because a source announces a gap before it sends the entries that follow the gap.
        let sources = context.exchange.sources();
        let remotes = remote_cursors(topic);
        let outlets = context.exchange.outlets();
        self.sent.retain(|id, _| outlets.values().any(|outlet| outlet.id == *id));

        let has_pulsar = outlets.values().any(|outlet| outlet.is_pulsar);
        let held = if has_pulsar { hold::cause(&context.service, topic, &state) } else { None };
        self.log_hold(topic.name(), name, held);

        let mut is_complete = true;
        for (cluster, &first_unsent) in &remotes {
            let Some(outlet) = outlets.get(cluster) else {
                is_complete = false;
                continue;
            };

            let update = if outlet.is_pulsar {
                let is_only_peer = remotes.keys().chain(sources.keys()).all(|other| other == cluster);
                let source = sources.get(cluster).filter(|_| is_only_peer);
                let copies = source.and_then(|source| notes.copies_of(source.stream)?.in_pulsar);
                let end = Some(first_unacked)
                    .filter(|end| held.is_none() && notes.has_acks && *end > notes.acked.start);
                let Some(place) = snapshots.place_for(outlet, end, copies) else {
                    is_complete = false;
                    continue;
                };
                Update::Places(vec![place])
            } else {
                // The marker may overtake the entries that the destination has not acknowledged.
                is_complete &= !has_advanced(topic, first_unsent, first_unacked);
                let span = Span { start: notes.acked.start, end: first_unacked.min(first_unsent) };
                let own = Claim { origin: context.cluster().to_owned(), span, via: None };
                let copies = sources.iter().flat_map(|(origin, source)| claims(&notes, origin, source));

                // If a repair has moved the start, the subscription still wants the messages before it.
                let start = if span.start == state.start { state.start } else { Position::EARLIEST };
                Update::Claims { start, claims: std::iter::once(own).chain(copies).collect() }
            };

            if self.sent.get(&outlet.id) == Some(&update) {
                continue;
            }
            if outlet.send(Marker::Update { subscription: name.to_owned(), update: update.clone() }) {
                self.sent.insert(outlet.id, update);
            } else {
                is_complete = false;
            }
        }

        if is_complete {
            self.reported = Some(first_unacked);
        }
        Ok(())
    }

    fn log_hold(&mut self, topic: &str, subscription: &str, held: Option<&'static str>) {
        if let Some(cause) = held.filter(|_| held != self.logged_hold) {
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
