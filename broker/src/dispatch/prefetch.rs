//! Keeps the reads for client consumers within one limit, which all topics of a broker share.
//!
//! A read reserves a fraction of the free room, so reads shrink as the queues grow. Once half of the limit is in use,
//! the dispatcher pauses each consumer unless its application is waiting for a message. The consumer resumes as after
//! a deferred write, at the latest when the application finds its queue empty. A read always returns one entry, so
//! no consumer waits for another to release memory.

use folio_ledger::ReadBounds;

use super::flow::ConsumerFlow;
use super::reader::Reader;
use crate::memory::{Charge, Purpose};

/// A read may take the free room divided by this.
const ROOM_DIVISOR: u64 = 16;
/// The memory of a queued message without its payload, rounded up. It limits the reads of small messages.
const MESSAGE_BYTES: u64 = 256;

impl Reader {
    /// Starts or stops counting the reads, depending on whether the subscription has client consumers.
    pub(super) fn count_prefetches(&mut self, has_clients: bool) {
        if !has_clients {
            self.prefetch = None;
        } else if self.prefetch.is_none() {
            self.prefetch = Some(Charge::new(&self.state.settings.queue_memory, Purpose::Prefetched, 0));
        }
    }

    /// Pauses the client consumers that are ready and not awaited, if their queues are too full to prefetch.
    ///
    /// No read may be in flight.
    #[inline]
    pub(super) fn pause_prefetching<'a>(&mut self, consumers: impl Iterator<Item = &'a ConsumerFlow>) {
        self.release_prefetch();
        if self.prefetch.as_ref().is_none_or(|charge| charge.memory().allows_prefetch()) {
            return;
        }

        for ConsumerFlow { consumer, .. } in consumers.filter(|flow| flow.is_ready()) {
            if consumer.embedded.as_ref().is_some_and(|client| (client.pause_unless_awaited)()) {
                consumer.defer_write();
            }
        }
    }

    /// Reduces `bounds` to a share of the free room, and reserves that for the read.
    #[inline]
    pub(super) fn reserve_prefetch(&mut self, mut bounds: ReadBounds) -> ReadBounds {
        let Some(charge) = &mut self.prefetch else { return bounds };
        let memory = charge.memory();
        let share =
            memory.prefetch_limit().saturating_sub(memory.charged(Purpose::Prefetched)) / ROOM_DIVISOR;

        let max_entries = usize::try_from(share / MESSAGE_BYTES).unwrap_or(usize::MAX);
        bounds.max_entries = bounds.max_entries.min(max_entries.max(1));
        bounds.max_bytes = bounds.max_bytes.min(share.max(1));
        charge.set(bounds.max_bytes);
        bounds
    }

    /// Releases the reservation, except for the records of a snapshot that have been read ahead.
    ///
    /// No read may be in flight.
    #[inline]
    pub(super) fn release_prefetch(&mut self) {
        if let Some(charge) = &mut self.prefetch {
            charge.set(self.compacted.as_ref().map_or(0, |source| source.buffered_bytes));
        }
    }
}
