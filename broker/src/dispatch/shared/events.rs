//! Applies the acknowledgements, redelivery requests and permits that consumers have sent.

use folio_ledger::Position;
use folio_sync::atomic::Ordering;

use super::SharedDispatcher;
use super::routing::{ConsumerIndex, QueuedEntry};
use crate::dispatch::reader::Reader;

impl SharedDispatcher {
    /// Takes all buffered consumer events and applies them.
    pub(super) fn process_events(&mut self, reader: &Reader) {
        let mut events = std::mem::take(&mut self.spare_events);
        std::mem::swap(&mut *reader.state.events.lock(), &mut events);
        let max_unacked = reader.options.max_unacked_per_consumer;
        self.apply_acks(events.acked.drain(..), max_unacked);
        for (position, remaining) in events.partially_acked.drain(..) {
            if let Some((consumer, acked)) = self.pending.set_remaining(position, remaining) {
                self.consumers.subtract_unacked(consumer, acked.into(), max_unacked);
            }
        }
        for (consumer, positions) in events.redeliver.drain(..) {
            if let Some(index) = consumer.index() {
                self.redeliver(reader, index, positions);
            }
        }
        // The last permits of a closed consumer never enter the total, so its removal does not subtract them.
        for consumer in events.ready.drain(..).filter(|consumer| !consumer.is_closed()) {
            if let Some(index) = consumer.index() {
                self.consumers.take_permits(index);
            }
        }
        events.wake_on_ack = false;
        self.spare_events = events;
    }

    fn apply_acks(&mut self, positions: impl Iterator<Item = Position>, max_unacked: u64) {
        // Consecutive acknowledgements mostly come from one consumer, whose count is updated once per run.
        let mut run = None;
        for position in positions {
            let Some((consumer, info)) = self.pending.remove(position) else {
                self.has_unmatched_acks = true;
                continue;
            };
            self.release_hash(consumer, info.hash);
            match &mut run {
                Some((current, messages)) if *current == consumer => *messages += u64::from(info.messages),
                run => {
                    if let Some((previous, messages)) = run.replace((consumer, u64::from(info.messages))) {
                        self.consumers.subtract_unacked(previous, messages, max_unacked);
                    }
                }
            }
        }
        if let Some((consumer, messages)) = run {
            self.consumers.subtract_unacked(consumer, messages, max_unacked);
        }
    }

    /// Queues the consumer's pending entries at `positions` for redelivery, or all of them for `None`.
    fn redeliver(&mut self, reader: &Reader, consumer: ConsumerIndex, positions: Option<Vec<Position>>) {
        let Some(flow) = self.consumers.flow_mut(consumer) else { return };
        if positions.is_none() {
            flow.epoch = flow.consumer.epoch.load(Ordering::Relaxed);
        }
        let max_unacked = reader.options.max_unacked_per_consumer;
        for position in positions.unwrap_or_else(|| self.pending.positions_of(&[consumer])) {
            if self.pending.consumer_of(position) == Some(consumer)
                && let Some((_, mut info)) = self.pending.remove(position)
            {
                self.consumers.subtract_unacked(consumer, info.messages.into(), max_unacked);
                self.release_hash(consumer, info.hash);
                info.redeliveries = info.redeliveries.saturating_add(1);
                self.enqueue(QueuedEntry { position, info, payload: None, was_delivered: true });
            } else {
                reader.state.counters.ignored.add(1);
            }
        }
    }
}
