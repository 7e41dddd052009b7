//! Who gets what.

use folio_ledger::Replayed;
use folio_sync::unwind::contained;

use super::routing::{Facts, Found, Holders, Seat, Waiting};
use super::{Many, Place, due_by};
use crate::consumer::{Filtered, Message};
use crate::dispatch::reads::Reads;

/// How many messages a consumer gets before it is another one's turn.
const ROUND: u32 = 20;

/// How long it takes at least until a message is looked at again that the filter would have later.
const LATER_MS: u64 = 1_000;

impl Many {
    /// What an entry is that says this, if it is for a consumer now; else it is done with, or comes later.
    fn sift(&mut self, reads: &Reads, message: &Message, found: Found, redeliveries: u32) -> Option<Facts> {
        let Found { hash, mut messages, deliver_at_ms } = found;
        if messages > 1 {
            messages = reads.shared.left_of(message, messages);
        }
        let bytes = u32::try_from(message.payload.len()).unwrap_or(u32::MAX);
        let facts = Facts { hash, messages, bytes, redeliveries };
        if self.owners.is_none() && hash != 0 && self.holders.is_none() {
            self.holders = Some(Holders::new());
        }
        if let Some(at) = deliver_at_ms
            && at > due_by(reads)
        {
            self.delayed.add(at, message.position, facts);
            return None;
        }
        let mut filtered = Filtered::Accept;
        if let Some(filter) = reads.options.filter {
            contained(|| filtered = filter(message));
        }
        match filtered {
            Filtered::Accept => Some(facts),
            Filtered::Drop => {
                // If it cannot be deleted now it comes again, and is dropped then.
                let deleted = reads.shared.cursor.delete([message.position]);
                reads.shared.counts.filtered.add(deleted.unwrap_or(0));
                None
            }
            Filtered::Later => {
                // Not with what is due now.
                self.delayed.add(due_by(reads).saturating_add(LATER_MS), message.position, facts);
                None
            }
        }
    }

    /// Shares out the next entries.
    pub(super) fn hand_out(&mut self, reads: &Reads, messages: &mut Vec<Message>) {
        // All payloads are looked at first: so the processor waits for several of them at a time.
        let mut found = std::mem::take(&mut self.found);
        found.clear();
        found.extend(messages.iter().map(|message| self.keys.look(&message.payload)));
        for (at, message) in messages.drain(..).enumerate() {
            let Some(facts) = self.sift(reads, &message, found[at], 0) else {
                contained(|| drop(message));
                continue;
            };
            let seat = match self.destination(facts.hash) {
                Some(seat) => {
                    let place = self.places[usize::from(seat)].as_ref();
                    place.filter(|place| place.lane.is_empty() && place.is_ready()).map(|_| seat)
                }
                None if self.owners.is_none() && self.common.is_empty() => self.next(),
                None => None,
            };
            if let Some(seat) = seat
                && self.may_have(seat, facts)
            {
                self.put(reads, seat, message, facts);
                continue;
            }
            // Without what counts it as being read: others' reads do not wait for it.
            let Message { position, payload, .. } = message;
            let waiting = Waiting { position, facts, payload: Some(payload), was_given: false };
            if seat.is_some() { self.bar(waiting) } else { self.keep(waiting) }
        }
        self.found = found;
    }

    /// Gives their payloads back to entries that wait for them.
    pub(super) fn take_again(&mut self, reads: &Reads, replayed: Replayed) {
        let hashes = std::mem::take(&mut self.rereading);
        let hash = |position| {
            let at = hashes.binary_search_by_key(&position, |(position, _)| *position);
            at.map_or(0, |at| hashes[at].1)
        };
        for position in replayed.deleted {
            self.take_out(position, hash(position));
        }
        for message in replayed.entries {
            let (position, hash) = (message.position, hash(message.position));
            let redeliveries = self.find(position, hash).map(|waiting| waiting.facts.redeliveries);
            let found = self.keys.look(&message.payload);
            let Some(facts) = redeliveries.and_then(|count| self.sift(reads, &message, found, count)) else {
                self.take_out(position, hash);
                contained(|| drop(message));
                continue;
            };
            if let Some(waiting) = self.find(position, hash) {
                let bytes = message.payload.len();
                (waiting.facts, waiting.payload) = (facts, Some(message.payload));
                self.unread -= 1;
                self.held_bytes += bytes;
            }
            self.wake_owner(hash);
        }
    }

    /// Whether a consumer may have an entry: nobody else has messages of its hash. Then it holds that.
    pub(super) fn may_have(&mut self, seat: Seat, facts: Facts) -> bool {
        match &mut self.holders {
            Some(holders) if facts.hash != 0 => holders.hold(facts.hash, seat),
            _ => true,
        }
    }

    /// Has a consumer get an entry in this step that it may have.
    pub(super) fn put(&mut self, reads: &Reads, seat: Seat, message: Message, facts: Facts) {
        let Some(Some(place)) = self.places.get_mut(usize::from(seat)) else { return };
        let messages = u64::from(facts.messages);
        // Before it is called: if it leaves now, this is known to have been its own.
        self.pending.add(message.position, seat, facts);
        place.unacked += messages;
        self.unacked += messages;
        if !place.is_full && place.unacked >= reads.options.max_unacked_per_consumer.max(1) {
            place.is_full = true;
            self.full += 1;
        }
        place.outlet.permits -= i64::from(facts.messages);
        self.permits -= i64::from(facts.messages);
        place.used += i64::from(facts.messages);
        if place.out.is_empty() {
            self.outgoing.push(seat);
        }
        if facts.redeliveries > 0 || !place.redeliveries.is_empty() {
            place.redeliveries.resize(place.out.len(), 0);
            place.redeliveries.push(facts.redeliveries);
        }
        place.out.push(message);
        if let Some((of, left)) = &mut self.round
            && *of == seat
        {
            *left = left.saturating_sub(facts.messages.max(1));
        }
    }

    /// Gives an entry that has waited to a consumer, unless it is done with meanwhile, or another one holds its hash.
    pub(super) fn give(&mut self, reads: &Reads, seat: Seat, waiting: Waiting) {
        self.forget(&waiting);
        let Waiting { position, facts, payload, was_given } = waiting;
        let Some(payload) = payload else { return };
        if (was_given || self.strays > 0) && reads.shared.cursor.is_deleted(position) {
            return contained(|| drop(payload));
        }
        if self.may_have(seat, facts) {
            self.put(reads, seat, Message::new(position, payload), facts);
        } else {
            self.bar(Waiting { position, facts, payload: Some(payload), was_given });
        }
    }

    /// Gives what waits to those who are ready.
    pub(super) fn serve(&mut self, reads: &Reads) {
        loop {
            while let Some(seat) = self.to_serve.pop() {
                if let Some(place) = self.place(seat) {
                    place.is_listed = false;
                }
                while self.is_ready(seat)
                    && let Some(waiting) = self.place(seat).and_then(|place| place.lane.pop())
                {
                    self.give(reads, seat, waiting);
                }
            }
            while self.owners.is_none()
                && !self.common.is_empty()
                && let Some(seat) = self.next()
                && let Some(waiting) = self.common.pop()
            {
                self.give(reads, seat, waiting);
            }
            if self.to_serve.is_empty() {
                return;
            }
        }
    }

    /// Whose turn it is, where whoever has permits gets a message.
    pub(super) fn next(&mut self) -> Option<Seat> {
        if self.round.is_some_and(|(_, left)| left == 0) {
            self.pass();
        }
        let places = &self.places;
        let is_ready = |seat: Seat| places[usize::from(seat)].as_ref().is_some_and(Place::is_ready);
        let seat = self.rota.next(is_ready)?;
        if self.round.is_none_or(|(before, _)| before != seat) {
            self.round = Some((seat, ROUND));
        }
        Some(seat)
    }

    pub(super) fn pass(&mut self) {
        if self.round.take().is_some() {
            self.rota.pass();
        }
    }

    /// Calls the consumers.
    pub(super) fn deliver(&mut self, reads: &Reads) {
        self.pass();
        let (mut delivered, mut given_back) = (0, 0);
        let mut outgoing = std::mem::take(&mut self.outgoing);
        for seat in outgoing.drain(..) {
            let Some(place) = self.place(seat) else { continue };
            place.outlet.member.unacked.set(place.unacked);
            let used = std::mem::take(&mut place.used);
            let before = place.outlet.permits;
            delivered += place.outlet.deliver(&mut place.out, used, &place.redeliveries);
            given_back += place.outlet.permits - before;
            place.redeliveries.clear();
        }
        self.outgoing = outgoing;
        self.permits += given_back;
        reads.shared.counts.delivered.add(delivered);
    }
}
