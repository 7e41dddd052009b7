//! Redelivers the messages of aborted transactions, and those whose acknowledgement was not applied.
//!
//! A redelivery has all deliverable messages of its batch. Sent at once, it would repeat the messages that the
//! consumer has yet to process. So it waits until the consumer has finished the batch, or stops making progress in it.
//!
//! A batch has one redelivery count, which follows the message that has failed most often. If it counted every
//! failure, a few aborts of different messages would send all of them to the dead letter topic.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::Position;
use folio_sync::Arc;

use super::SharedDispatcher;
use super::routing::{EntryInfo, QueuedEntry};
use crate::dispatch::reader::Reader;
use crate::dispatch::{DispatchState, Indexes, RETURN_TICK, Returned};
use crate::util::mask;
use crate::util::retry::schedule;

const TICK: Duration = Duration::from_millis(500);
/// The number of ticks without an acknowledgement after which a waiting batch is redelivered.
const MAX_IDLE_TICKS: u8 = 2;

/// A pending batch whose redelivery waits for its consumer.
#[derive(Default)]
struct Waiting {
    /// The messages that the consumer has returned from its current copy.
    returned: Indexes,
    idle_ticks: u8,
}

impl Waiting {
    /// Returns `true` if each message of the batch is acknowledged or returned.
    fn is_finished(&self, state: &DispatchState, position: Position) -> bool {
        let Indexes { batch_size, mask: returned } = &self.returned;
        !mask::is_empty(returned)
            && mask::is_subset(&state.unacked(position, false).to_mask(*batch_size), returned)
    }
}

#[derive(Default)]
pub(super) struct ReturnedBatches {
    waiting: BTreeMap<Position, Waiting>,
    /// For each batch, the indexes whose failure its redelivery count already includes.
    counted: BTreeMap<Position, Vec<u64>>,
    is_timer_set: bool,
}

impl ReturnedBatches {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Ends the wait of an entry that leaves its consumer. Returns `true` if this redelivery is already counted.
    pub(super) fn stop_waiting(&mut self, position: Position) -> bool {
        self.waiting.remove(&position).is_some()
    }

    /// Forgets the batches that have been acknowledged.
    #[inline]
    pub(super) fn forget(&mut self, positions: &[Position]) {
        if self.counted.is_empty() && self.waiting.is_empty() {
            return;
        }
        for position in positions {
            self.waiting.remove(position);
            self.counted.remove(position);
        }
    }

    /// Forgets the counts of the batches before `first_unacked`, which may have expired or been skipped.
    fn forget_before(&mut self, first_unacked: Position) {
        while let Some(first) = self.counted.first_entry().filter(|first| *first.key() < first_unacked) {
            first.remove();
        }
    }

    /// Raises the redelivery count in `info`, unless it has already been raised for other messages of the batch.
    fn count_failure(&mut self, state: &DispatchState, returned: &Returned, info: &mut EntryInfo) {
        if let Some(Indexes { mask: failed, .. }) = &returned.indexes {
            let counted = self.counted.entry(returned.position).or_default();
            let is_included = !mask::is_empty(counted) && !mask::overlap(counted, failed);
            if is_included || mask::is_empty(failed) {
                *counted = mask::union(counted, failed);
                return;
            }
            counted.clone_from(failed);
        }
        info.redeliveries = info.redeliveries.saturating_add(1);
        state.record_redelivery_count(returned.position, info.redeliveries);
    }

    /// Sets the timer for the next tick, unless it is set. Returns `false` if it cannot be set.
    fn set_timer(&mut self, state: &DispatchState) -> bool {
        if !self.is_timer_set {
            let notifier = Arc::clone(&state.notifier);
            self.is_timer_set =
                schedule(&*state.timers, TICK, move || notifier.notify(RETURN_TICK)).is_some();
        }
        self.is_timer_set
    }
}

impl SharedDispatcher {
    /// Redelivers the entry of `returned` now, or once its consumer has finished with the other messages.
    #[cold]
    pub(super) fn on_returned(&mut self, reader: &Reader, returned: &Returned) {
        let state = &*reader.state;
        let position = returned.position;
        let holder = self.pending.consumer_of(position);
        if returned.consumer.as_ref().is_some_and(|consumer| holder.is_none() || consumer.index() != holder) {
            return;
        }
        self.returned.forget_before(state.cursor.first_unacked());

        if let Some(mut info) = self.withheld.remove(&position) {
            self.returned.count_failure(state, returned, &mut info);
            return self.enqueue(QueuedEntry {
                position,
                info,
                payload: None,
                was_delivered: true,
                was_read: false,
            });
        }

        // An entry that is queued or unread is delivered with these messages anyway.
        let Some((consumer, mut info)) = self.pending.remove(position) else { return };
        self.returned.count_failure(state, returned, &mut info);
        self.pending.add(position, consumer, info);

        let waiting = self.returned.waiting.entry(position).or_default();
        waiting.idle_ticks = 0;
        if let Some(Indexes { batch_size, mask }) = &returned.indexes {
            waiting.returned.batch_size = waiting.returned.batch_size.max(*batch_size);
            waiting.returned.mask = mask::union(&waiting.returned.mask, mask);
        }

        let is_finished = returned.indexes.is_none() || waiting.is_finished(state, position);
        if is_finished || !self.returned.set_timer(state) {
            self.redeliver_returned(reader, position);
        }
    }

    /// Records that a message of the batch at `position` has been acknowledged or held.
    #[inline]
    pub(super) fn on_batch_progress(&mut self, reader: &Reader, position: Position) {
        let Some(waiting) = self.returned.waiting.get_mut(&position) else { return };
        waiting.idle_ticks = 0;
        if waiting.is_finished(&reader.state, position) {
            self.redeliver_returned(reader, position);
        }
    }

    /// Redelivers the waiting batches whose consumers have stopped making progress in them.
    #[cold]
    pub(super) fn on_return_tick(&mut self, reader: &Reader) {
        self.returned.is_timer_set = false;
        let can_wait = self.returned.has_waiting() && self.returned.set_timer(&reader.state);

        let mut due = Vec::new();
        for (position, waiting) in &mut self.returned.waiting {
            waiting.idle_ticks += 1;
            if waiting.idle_ticks >= MAX_IDLE_TICKS || !can_wait {
                due.push(*position);
            }
        }
        for position in due {
            self.redeliver_returned(reader, position);
        }
    }

    fn redeliver_returned(&mut self, reader: &Reader, position: Position) {
        if let Some(consumer) = self.pending.consumer_of(position) {
            self.take_back(reader, consumer, position, false);
        } else {
            self.returned.stop_waiting(position);
        }
    }
}
