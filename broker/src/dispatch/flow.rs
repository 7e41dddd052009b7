//! Flow control and delivery for one consumer.

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::unwind::contained;

use super::batches::Outgoing;
use super::{ConsumerState, DispatchState, FLOW};
use crate::consumer::{Batch, WriteStatus};

/// The dispatcher's private flow-control state for one consumer.
pub(super) struct ConsumerFlow {
    pub(super) consumer: Arc<ConsumerState>,
    /// Available permits. Negative if batched entries contained more messages than the consumer had permits.
    pub(super) permits: i64,
    /// The consumer's epoch when it was attached or its last full redelivery began.
    pub(super) epoch: u64,
    /// Moving average of the messages per entry, multiplied by [`SCALE`]. 0 before the first delivery.
    messages_per_entry: u64,
}

/// Fixed-point scale of [`ConsumerFlow::messages_per_entry`].
const SCALE: u64 = 1 << 10;

impl ConsumerFlow {
    pub(super) fn new(consumer: Arc<ConsumerState>) -> Self {
        let epoch = consumer.epoch.load(Ordering::Relaxed);
        Self { consumer, permits: 0, epoch, messages_per_entry: 0 }
    }

    /// Returns `true` if the consumer has permits and is writable.
    pub(super) fn is_ready(&self) -> bool {
        self.permits > 0 && self.consumer.is_writable()
    }

    /// Collects the permits that were granted since the last call, and returns their number.
    pub(super) fn take_permits(&mut self) -> i64 {
        let granted = self.consumer.take_granted();
        if granted != 0 {
            self.permits = self.permits.saturating_add(granted);
            self.consumer.permits.set(self.permits.cast_unsigned());
        }
        granted
    }

    /// Returns an estimate, rounded up, of how many entries contain `permits` messages.
    pub(super) fn entries_for(&self, permits: i64) -> usize {
        let permits = u64::try_from(permits).unwrap_or(0);
        usize::try_from(permits.saturating_mul(SCALE).div_ceil(self.messages_per_entry.max(SCALE)))
            .unwrap_or(usize::MAX)
    }

    /// Delivers the entries to the consumer and clears their vector. The caller has charged their permits.
    ///
    /// A consumer replenishes only what [`Batch::permits`] reports, so any excess over `u32::MAX` is refunded.
    pub(super) fn deliver(&mut self, state: &DispatchState, mut outgoing: Outgoing<'_>) {
        let charged = outgoing.permits;
        state.make_copies(&self.consumer, &mut outgoing);
        let Outgoing { messages, redeliveries, ack_sets, permits: used, needs_flush } = outgoing;
        if used != charged {
            self.correct_charge(state, used - charged);
        }
        if messages.is_empty() {
            return;
        }

        let entries = messages.len() as u64;
        state.counters.delivered.add(entries);
        let sample = used.unsigned_abs().saturating_mul(SCALE) / entries.max(1);
        self.messages_per_entry =
            if self.messages_per_entry == 0 { sample } else { (9 * self.messages_per_entry + sample) / 10 };
        self.consumer.delivered.add(used.unsigned_abs());
        let permits = u32::try_from(used).unwrap_or(u32::MAX);
        self.permits += used - i64::from(permits);
        self.consumer.permits.set(self.permits.cast_unsigned());
        let epoch = self.epoch;
        let mut status = WriteStatus::On;
        self.consumer.call(|consumer| {
            status = consumer.deliver(Batch {
                messages,
                permits,
                epoch,
                redeliveries,
                ack_sets: &ack_sets,
                needs_flush,
            });
        });
        if status == WriteStatus::Later {
            self.consumer.defer_write();
        }
        contained(|| messages.clear());
    }

    /// Charges `extra` more permits, or refunds them if that is negative.
    #[cold]
    fn correct_charge(&mut self, state: &DispatchState, extra: i64) {
        if extra > 0 {
            self.permits -= extra;
            return;
        }

        // A refund can make the consumer ready, so it must wake the dispatcher as a grant does.
        if self.consumer.grant(-extra) && self.consumer.is_shared {
            state.push_ready(&self.consumer);
        }
        state.notifier.notify(FLOW);
    }
}
