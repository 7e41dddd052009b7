//! What consumers say.

use folio_ledger::Position;
use folio_sync::atomic::Ordering;

use super::Many;
use super::routing::{Seat, Waiting};
use crate::dispatch::reads::Reads;

impl Many {
    /// Reads what consumers have said.
    pub(super) fn open_mail(&mut self, reads: &Reads) {
        let mut mail = std::mem::take(&mut self.mail);
        std::mem::swap(&mut *reads.shared.mail.lock(), &mut mail);
        // Most of what one consumer has done with is here together.
        let mut together = None;
        for position in mail.done.drain(..) {
            let Some((seat, facts)) = self.pending.settle(position) else {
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
        for (position, left) in mail.less.drain(..) {
            if let Some((seat, less)) = self.pending.lessen(position, left) {
                self.settled(reads, seat, less.into());
            }
        }
        for (member, positions) in mail.back.drain(..) {
            if let Some(seat) = member.seat() {
                self.give_back(reads, seat, positions);
            }
        }
        // What those who have left gave last is never counted, and not taken off as they are looked at.
        for member in mail.ready.drain(..).filter(|member| !member.is_gone()) {
            if let Some(seat) = member.seat()
                && let Some(place) = self.place(seat)
            {
                let granted = place.outlet.take_permits();
                self.permits += granted;
                self.wake(seat);
            }
        }
        mail.is_awaited = false;
        self.mail = mail;
    }

    /// Messages of a consumer are done with, or to come again.
    pub(super) fn settled(&mut self, reads: &Reads, seat: Seat, messages: u64) {
        self.unacked -= messages;
        let most = reads.options.max_unacked_per_consumer.max(1);
        let Some(place) = self.place(seat) else { return };
        place.unacked -= messages;
        let unacked = place.unacked;
        place.outlet.member.unacked.set(unacked);
        if place.is_full && unacked <= most / 2 {
            place.is_full = false;
            self.full -= 1;
            self.wake(seat);
        }
    }

    /// A consumer would have these come again, or all that it has.
    pub(super) fn give_back(&mut self, reads: &Reads, seat: Seat, positions: Option<Vec<Position>>) {
        let Some(place) = self.place(seat) else { return };
        if positions.is_none() {
            place.outlet.epoch = place.outlet.member.epoch.load(Ordering::Relaxed);
        }
        for position in positions.unwrap_or_else(|| self.pending.of(&[seat])) {
            if self.pending.with(position) == Some(seat)
                && let Some((_, mut facts)) = self.pending.settle(position)
            {
                self.settled(reads, seat, facts.messages.into());
                self.release(seat, facts.hash);
                facts.redeliveries = facts.redeliveries.saturating_add(1);
                self.keep(Waiting { position, facts, payload: None, was_given: true });
            } else {
                reads.shared.counts.ignored.add(1);
            }
        }
    }
}
