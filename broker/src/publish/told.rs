//! What becomes of messages that are on their way, as the ledger tells it.

use std::fmt;

use folio_ledger::{AppendError, AppendSink, Appended, Position};
use folio_sync::Arc;
use folio_sync::time::Instant;

use super::seats::Seats;
use super::{Core, Published};
use crate::topic::Shared;

/// A message on its way to storage: the token of a topic's ledger, which only the topic makes.
pub struct OnItsWay {
    /// Its producer's seat.
    pub(super) seat: u32,
    pub(super) sequence: u64,
    /// One above the highest of its numbers; 0 if they do not count.
    pub(super) next: u64,
    pub(super) bytes: u32,
    pub(super) messages: u32,
}

impl fmt::Debug for OnItsWay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnItsWay").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

/// Hears of stored messages, for the topic.
pub(crate) struct Told(pub(crate) Seats);

impl AppendSink<OnItsWay> for Told {
    fn appended(&self, message: OnItsWay, result: Result<Position, AppendError>, at: Instant) {
        let seats = self.0.look();
        // It sits as long as this is on its way.
        let Some(producer) = seats.producer(message.seat) else { return };
        let mut leaving = Leaving::of(producer);
        let told = match result {
            Ok(position) => {
                leaving.stored(&message, position);
                Ok(Published::At(position))
            }
            Err(error) => {
                leaving.leaves(&message);
                // No message comes behind this one, whoever's it is, before its producer knows.
                Err(Shared::not_stored(&producer.topic, error))
            }
        };
        producer.receipts.published(message.sequence, told, at);
    }

    fn all_appended(&self, messages: &mut Appended<'_, OnItsWay>, at: Instant) {
        let seats = self.0.look();
        while let Some(first) = messages.peek() {
            // As above.
            let Some(producer) = seats.producer(first.seat) else {
                messages.next();
                continue;
            };
            let mut stored = Stored { messages, leaving: Leaving::of(producer) };
            producer.receipts.all_published(&mut stored, at);
            // What was not looked at counts as told.
            stored.for_each(drop);
        }
    }
}

/// Messages of one producer that were stored together, in their order: the number of each, and its position.
pub struct Stored<'a, 'm> {
    messages: &'a mut Appended<'m, OnItsWay>,
    leaving: Leaving<'a>,
}

impl Iterator for Stored<'_, '_> {
    type Item = (u64, Position);

    #[inline]
    fn next(&mut self) -> Option<(u64, Position)> {
        self.messages.peek().filter(|next| next.seat == self.leaving.producer.seat)?;
        let (message, position) = self.messages.next()?;
        self.leaving.stored(&message, position);
        Some((message.sequence, position))
    }
}

impl fmt::Debug for Stored<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stored").field("producer", &self.leaving.producer.name).finish_non_exhaustive()
    }
}

/// Messages of one producer that are taken off their way together when all of them have been told, whether that panics or not.
struct Leaving<'a> {
    producer: &'a Arc<Core>,
    messages: u64,
    bytes: usize,
}

impl<'a> Leaving<'a> {
    fn of(producer: &'a Arc<Core>) -> Self {
        Self { producer, messages: 0, bytes: 0 }
    }

    #[inline]
    fn stored(&mut self, message: &OnItsWay, position: Position) {
        let topic = &self.producer.topic;
        if let (Some(dedup), Some(sequences)) = (&topic.dedup, &self.producer.sequences) {
            dedup.stored(sequences, message.next, position);
        }
        if message.messages != 1 {
            topic.counts.messages_beside_entries.add(u64::from(message.messages).wrapping_sub(1));
        }
        self.leaves(message);
    }

    #[inline]
    fn leaves(&mut self, message: &OnItsWay) {
        self.messages += 1;
        self.bytes += message.bytes as usize;
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        if let Some(budget) = &self.producer.topic.limits.budget {
            budget.give_back(self.bytes);
        }
        self.producer.left(self.messages);
    }
}
