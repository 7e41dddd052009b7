//! Who gets what.

use folio_ledger::Replayed;
use folio_sync::unwind::contained;

use super::routing::{ConsumerIndex, EntryInfo, QueuedEntry, RoutingMetadata, UnackedHashes};
use super::{ConsumerSlot, SharedDispatcher, due_by};
use crate::consumer::{Filtered, Message};
use crate::dispatch::reader::Reader;

/// How many messages a consumer gets before it is another one's turn.
const ROUND: u32 = 20;

/// How long it takes at least until a message is looked at again that the filter would have later.
const LATER_MS: u64 = 1_000;

impl SharedDispatcher {
    /// What an entry is that says this, if it is for a consumer now; else it is done with, or comes later.
    fn sift(
        &mut self,
        reads: &Reader,
        message: &Message,
        found: RoutingMetadata,
        redeliveries: u32,
    ) -> Option<EntryInfo> {
        let RoutingMetadata { hash, mut messages, deliver_at_ms } = found;
        if messages > 1 {
            messages = reads.state.unacked_messages(message, messages);
        }
        let bytes = u32::try_from(message.payload.len()).unwrap_or(u32::MAX);
        let facts = EntryInfo { hash, messages, bytes, redeliveries };
        if self.owners.is_none() && hash != 0 && self.holders.is_none() {
            self.holders = Some(UnackedHashes::new());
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
                let deleted = reads.state.cursor.delete([message.position]);
                reads.state.counters.filtered.add(deleted.unwrap_or(0));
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
    pub(super) fn hand_out(&mut self, reads: &Reader, messages: &mut Vec<Message>) {
        // All payloads are looked at first: so the processor waits for several of them at a time.
        let mut found = std::mem::take(&mut self.found);
        found.clear();
        found.extend(messages.iter().map(|message| self.keys.parse(&message.payload)));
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
            let waiting = QueuedEntry { position, info: facts, payload: Some(payload), was_delivered: false };
            if seat.is_some() { self.bar(waiting) } else { self.keep(waiting) }
        }
        self.found = found;
    }

    /// Gives their payloads back to entries that wait for them.
    pub(super) fn take_again(&mut self, reads: &Reader, replayed: Replayed) {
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
            let redeliveries = self.find(position, hash).map(|waiting| waiting.info.redeliveries);
            let found = self.keys.parse(&message.payload);
            let Some(facts) = redeliveries.and_then(|count| self.sift(reads, &message, found, count)) else {
                self.take_out(position, hash);
                contained(|| drop(message));
                continue;
            };
            if let Some(waiting) = self.find(position, hash) {
                let bytes = message.payload.len();
                (waiting.info, waiting.payload) = (facts, Some(message.payload));
                self.unread -= 1;
                self.held_bytes += bytes;
            }
            self.wake_owner(hash);
        }
    }

    /// Whether a consumer may have an entry: nobody else has messages of its hash. Then it holds that.
    pub(super) fn may_have(&mut self, seat: ConsumerIndex, facts: EntryInfo) -> bool {
        match &mut self.holders {
            Some(holders) if facts.hash != 0 => holders.try_claim(facts.hash, seat),
            _ => true,
        }
    }

    /// Has a consumer get an entry in this step that it may have.
    pub(super) fn put(&mut self, reads: &Reader, seat: ConsumerIndex, message: Message, facts: EntryInfo) {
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
    pub(super) fn give(&mut self, reads: &Reader, seat: ConsumerIndex, waiting: QueuedEntry) {
        self.forget(&waiting);
        let QueuedEntry { position, info: facts, payload, was_delivered: was_given } = waiting;
        let Some(payload) = payload else { return };
        if (was_given || self.strays > 0) && reads.state.cursor.is_deleted(position) {
            return contained(|| drop(payload));
        }
        if self.may_have(seat, facts) {
            self.put(reads, seat, Message::new(position, payload), facts);
        } else {
            self.bar(QueuedEntry { position, info: facts, payload: Some(payload), was_delivered: was_given });
        }
    }

    /// Gives what waits to those who are ready.
    pub(super) fn serve(&mut self, reads: &Reader) {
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
    pub(super) fn next(&mut self) -> Option<ConsumerIndex> {
        if self.round.is_some_and(|(_, left)| left == 0) {
            self.pass();
        }
        let places = &self.places;
        let is_ready =
            |seat: ConsumerIndex| places[usize::from(seat)].as_ref().is_some_and(ConsumerSlot::is_ready);
        let seat = self.rota.next(is_ready)?;
        if self.round.is_none_or(|(before, _)| before != seat) {
            self.round = Some((seat, ROUND));
        }
        Some(seat)
    }

    pub(super) fn pass(&mut self) {
        if self.round.take().is_some() {
            self.rota.advance();
        }
    }

    /// Calls the consumers.
    pub(super) fn deliver(&mut self, reads: &Reader) {
        self.pass();
        let (mut delivered, mut given_back) = (0, 0);
        let mut outgoing = std::mem::take(&mut self.outgoing);
        for seat in outgoing.drain(..) {
            let Some(place) = self.place(seat) else { continue };
            place.outlet.consumer.unacked.set(place.unacked);
            let used = std::mem::take(&mut place.used);
            let before = place.outlet.permits;
            delivered += place.outlet.deliver(&mut place.out, used, &place.redeliveries);
            given_back += place.outlet.permits - before;
            place.redeliveries.clear();
        }
        self.outgoing = outgoing;
        self.permits += given_back;
        reads.state.counters.delivered.add(delivered);
    }
}
