//! Passes the ledger's append results to producers.

use std::fmt;

use folio_ledger::{AppendError, AppendSink, Appended, Position};
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::time::Instant;

use super::limits::BufferIndex;
use super::table::ProducerTable;
use super::{ProducerState, Published, Publisher};

/// The token that identifies an in-flight publish in a topic's ledger. Only the topic can create one.
pub struct PendingPublish {
    /// The producer's index in the [`ProducerTable`].
    pub(super) producer_index: u32,
    pub(super) sequence: u64,
    /// The highest sequence ID plus 1, or 0 if deduplication does not track the entry by that ID.
    pub(super) next_sequence: u64,
    /// Whether deduplication has queued a detail for the entry, which is a chunk or a batch.
    pub(super) has_detail: bool,
    /// The limiter that has counted `bytes`.
    pub(super) buffer: BufferIndex,
    pub(super) bytes: u32,
    pub(super) messages: u32,
}

impl fmt::Debug for PendingPublish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingPublish").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

/// Receives the append results of a topic and reports each to its producer's listener.
pub(crate) struct PublishSink(pub(crate) ProducerTable);

impl AppendSink<PendingPublish> for PublishSink {
    fn appended(&self, message: PendingPublish, result: Result<Position, AppendError>, at: Instant) {
        let snapshot = self.0.snapshot();
        // The producer stays in the table while it has a message in flight.
        let Some(producer) = snapshot.producer(message.producer_index) else { return };
        let mut guard = CompletionGuard::new(producer, message.buffer);
        let outcome = match result {
            Ok(position) => {
                guard.record_stored(&message, position);
                Ok(Published::At(position))
            }
            Err(error) => {
                guard.record_completed(&message);
                // Close all producers before reporting the error, so that none publishes after the gap.
                Err(producer.publisher.on_append_failed(error))
            }
        };
        producer.listener.published(message.sequence, outcome, at);
    }

    fn all_appended(&self, messages: &mut Appended<'_, PendingPublish>, at: Instant) {
        let snapshot = self.0.snapshot();
        while let Some(first) = messages.peek() {
            // The producer stays in the table while it has a message in flight.
            let Some(producer) = snapshot.producer(first.producer_index) else {
                messages.next();
                continue;
            };
            let guard = CompletionGuard::new(producer, first.buffer);
            let mut stored = Stored { messages, guard };
            producer.listener.all_published(&mut stored, at);
            // Messages that the listener did not consume count as reported.
            stored.for_each(drop);
        }
    }
}

/// An iterator over messages of one producer that were stored together.
///
/// Yields the sequence ID and position of each message, in publish order.
pub struct Stored<'a, 'm> {
    messages: &'a mut Appended<'m, PendingPublish>,
    guard: CompletionGuard<'a>,
}

impl Iterator for Stored<'_, '_> {
    type Item = (u64, Position);

    #[inline]
    fn next(&mut self) -> Option<(u64, Position)> {
        let next = self.messages.peek()?;
        if next.producer_index != self.guard.producer.index || next.buffer != self.guard.buffer {
            return None;
        }

        let (message, position) = self.messages.next()?;
        self.guard.record_stored(&message, position);
        Some((message.sequence, position))
    }
}

impl fmt::Debug for Stored<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stored").field("producer", &self.guard.producer.name).finish_non_exhaustive()
    }
}

/// Collects the completed messages of one producer, and removes them from the in-flight counts on drop.
///
/// The counts are therefore updated after the listener has run, even if it panics.
struct CompletionGuard<'a> {
    producer: &'a Arc<ProducerState>,
    messages: u64,
    /// The messages of stored batches beyond one for each entry. It wraps for an empty batch.
    extra_messages: u64,
    bytes: usize,
    /// The limiter that has counted all of these messages.
    buffer: BufferIndex,
    last_stored: Option<Position>,
}

impl<'a> CompletionGuard<'a> {
    fn new(producer: &'a Arc<ProducerState>, buffer: BufferIndex) -> Self {
        Self { producer, messages: 0, extra_messages: 0, bytes: 0, buffer, last_stored: None }
    }

    #[inline]
    fn record_stored(&mut self, message: &PendingPublish, position: Position) {
        let publisher = &self.producer.publisher;
        if let Some(sequences) = self.producer.sequences.get()
            && let Some(dedup) = publisher.dedup()
        {
            if message.next_sequence > 0 {
                sequences.record_stored(message.next_sequence);
            }
            if message.has_detail {
                sequences.record_stored_detail();
            }
            dedup.on_stored(position);
        }
        if message.messages != 1 {
            let extra = u64::from(message.messages).wrapping_sub(1);
            publisher.counters.extra_batch_messages.add(extra);
            self.extra_messages = self.extra_messages.wrapping_add(extra);
        }
        self.last_stored = Some(position);
        self.record_completed(message);
    }

    #[inline]
    fn record_completed(&mut self, message: &PendingPublish) {
        self.messages += 1;
        self.bytes += message.bytes as usize;
    }
}

impl Drop for CompletionGuard<'_> {
    fn drop(&mut self) {
        // The listener has recorded the source positions of these messages by now.
        if let (Some(sources), Some(last)) = (self.producer.publisher.sources.get(), self.last_stored) {
            sources.on_stored(self.messages, last);
        }
        if let Some(limiter) = self.producer.publisher.limiters.buffers.get(self.buffer) {
            limiter.release(self.bytes);
        }
        let publisher = &self.producer.publisher;
        // Relaxed: the flag publishes no data.
        if publisher.is_metered.load(Ordering::Relaxed) && self.last_stored.is_some() {
            let messages = self.messages.wrapping_add(self.extra_messages);
            publisher.delivery_limits.record_published(publisher.clock.now(), messages, self.bytes as u64);
        }
        // Before the producer resumes, so that it publishes nothing more if the quota is exceeded.
        if let (Some(enforcer), Some(_)) = (self.producer.publisher.quota.get(), self.last_stored) {
            Publisher::charge_quota(&self.producer.publisher, enforcer, self.bytes as u64);
        }
        ProducerState::finish(self.producer, self.messages);
    }
}
