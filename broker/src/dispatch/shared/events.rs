//! What consumers say.

use folio_ledger::Position;
use folio_sync::atomic::Ordering;

use super::SharedDispatcher;
use super::routing::{ConsumerIndex, QueuedEntry};
use crate::dispatch::reader::Reader;

impl SharedDispatcher {
    /// Reads what consumers have said.
    pub(super) fn open_mail(&mut self, reads: &Reader) {
        let mut mail = std::mem::take(&mut self.mail);
        std::mem::swap(&mut *reads.state.events.lock(), &mut mail);
        // Most of what one consumer has done with is here together.
        let mut together = None;
        for position in mail.acked.drain(..) {
            let Some((seat, facts)) = self.pending.remove(position) else {
                self.strays += 1;
                continue;
            };
            self.release(seat, facts.hash);
            match &mut together {
                Some((of, messages)) if *of == seat => *messages += u64::from(facts.messages),
                others => {
                    if let Some((seat, messages)) = others.replace((seat, u64::from(facts.messages))) {
                        self.settled(reads, seat, messages);
                    }
                }
            }
        }
        if let Some((seat, messages)) = together {
            self.settled(reads, seat, messages);
        }
        for (position, left) in mail.partially_acked.drain(..) {
            if let Some((seat, less)) = self.pending.set_remaining(position, left) {
                self.settled(reads, seat, less.into());
            }
        }
        for (member, positions) in mail.redeliver.drain(..) {
            if let Some(seat) = member.index() {
                self.give_back(reads, seat, positions);
            }
        }
        // What those who have left gave last is never counted, and not taken off as they are looked at.
        for member in mail.ready.drain(..).filter(|member| !member.is_closed()) {
            if let Some(seat) = member.index()
                && let Some(place) = self.place(seat)
            {
                let granted = place.outlet.take_permits();
                self.permits += granted;
                self.wake(seat);
            }
        }
        mail.wake_on_ack = false;
        self.mail = mail;
    }

    /// Messages of a consumer are done with, or to come again.
    pub(super) fn settled(&mut self, reads: &Reader, seat: ConsumerIndex, messages: u64) {
        self.unacked -= messages;
        let most = reads.options.max_unacked_per_consumer.max(1);
        let Some(place) = self.place(seat) else { return };
        place.unacked -= messages;
        let unacked = place.unacked;
        place.outlet.consumer.unacked.set(unacked);
        if place.is_full && unacked <= most / 2 {
            place.is_full = false;
            self.full -= 1;
            self.wake(seat);
        }
    }

    /// A consumer would have these come again, or all that it has.
    pub(super) fn give_back(
        &mut self,
        reads: &Reader,
        seat: ConsumerIndex,
        positions: Option<Vec<Position>>,
    ) {
        let Some(place) = self.place(seat) else { return };
        if positions.is_none() {
            place.outlet.epoch = place.outlet.consumer.epoch.load(Ordering::Relaxed);
        }
        for position in positions.unwrap_or_else(|| self.pending.positions_of(&[seat])) {
            if self.pending.consumer_of(position) == Some(seat)
                && let Some((_, mut facts)) = self.pending.remove(position)
            {
                self.settled(reads, seat, facts.messages.into());
                self.release(seat, facts.hash);
                facts.redeliveries = facts.redeliveries.saturating_add(1);
                self.keep(QueuedEntry { position, info: facts, payload: None, was_delivered: true });
            } else {
                reads.state.counters.ignored.add(1);
            }
        }
    }
}
