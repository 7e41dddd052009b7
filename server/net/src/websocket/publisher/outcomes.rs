//! Returns outcomes in the order of their messages, although partitions answer independently.

use std::collections::VecDeque;
use std::task::Context;
use std::time::Duration;

use folio_service::refusal::Refusal;
use tokio::time::Instant;

use super::Outcome;
use crate::websocket::Timer;

/// Identifies a slot by the number of slots that were added before it.
#[derive(Clone, Copy)]
pub(super) struct SlotId(u64);

/// The place in the queue for the outcome of one message.
struct Slot<T> {
    tag: T,
    bytes: usize,
    added_at: Instant,
    outcome: Option<Outcome>,
}

pub(super) struct OutcomeQueue<T> {
    slots: VecDeque<Slot<T>>,
    /// The number of slots that have been removed from the front.
    removed: u64,
    /// The memory that all slots hold.
    bytes: usize,
    expiry_timer: Timer,
}

impl<T> OutcomeQueue<T> {
    pub(super) fn new() -> Self {
        Self { slots: VecDeque::new(), removed: 0, bytes: 0, expiry_timer: Timer::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a slot without an outcome, which counts as `bytes` of memory.
    pub(super) fn push(&mut self, tag: T, bytes: usize) -> SlotId {
        let id = SlotId(self.removed + self.slots.len() as u64);
        self.slots.push_back(Slot { tag, bytes, added_at: Instant::now(), outcome: None });
        self.bytes += bytes;
        id
    }

    /// Removes the oldest slot if it has an outcome.
    pub(super) fn pop(&mut self) -> Option<(T, Outcome)> {
        let outcome = self.slots.front_mut()?.outcome.take()?;
        let slot = self.slots.pop_front()?;

        self.removed += 1;
        self.bytes -= slot.bytes;
        Some((slot.tag, outcome))
    }

    /// Returns `true` until the slot is completed or times out.
    pub(super) fn is_waiting(&self, id: SlotId) -> bool {
        self.waiting_index(id).is_some()
    }

    /// Sets the outcome of a slot. Does nothing if the slot has timed out.
    pub(super) fn complete(&mut self, id: SlotId, outcome: Outcome) {
        if let Some(index) = self.waiting_index(id) {
            self.slots[index].outcome = Some(outcome);
        }
    }

    /// Fails the slots that have waited for `limit`. Returns `true` if there were any.
    pub(super) fn expire(&mut self, limit: Duration, context: &mut Context<'_>) -> bool {
        let mut has_expired = false;
        for slot in self.slots.iter_mut().filter(|slot| slot.outcome.is_none()) {
            // Later slots are younger, so this leaves the timer at the earliest deadline.
            if !self.expiry_timer.has_passed(slot.added_at + limit, context) {
                break;
            }

            let cause =
                format!("the message was not confirmed within {} ms, but may be stored", limit.as_millis());
            slot.outcome = Some(Err(Refusal::temporary(cause)));
            has_expired = true;
        }
        has_expired
    }

    fn waiting_index(&self, id: SlotId) -> Option<usize> {
        let index = usize::try_from(id.0.checked_sub(self.removed)?).ok()?;
        self.slots.get(index)?.outcome.is_none().then_some(index)
    }
}
