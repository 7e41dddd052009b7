//! The consumers of a shared dispatcher: permits, unacknowledged counts and outgoing batches.

use folio_sync::Arc;
use folio_sync::time::Instant;

use super::routing::{ConsumerIndex, EntryInfo, PriorityRoundRobin};
use crate::consumer::Message;
use crate::dispatch::batches::Outgoing;
use crate::dispatch::flow::ConsumerFlow;
use crate::dispatch::{ConsumerState, DispatchState};

/// Number of messages that a consumer receives before the round robin advances.
const MESSAGES_PER_ROUND: u32 = 20;

/// One attached consumer.
struct ConsumerSlot {
    flow: ConsumerFlow,
    /// Entries to deliver at the end of this step.
    batch: Vec<Message>,
    /// Redelivery count of each entry in `batch`, or empty if all are 0.
    redeliveries: Vec<u32>,
    /// Permits that `batch` uses.
    batch_permits: i64,
    /// Messages that were delivered and not acknowledged.
    unacked: u64,
    /// Set when `unacked` reaches the per-consumer limit, and cleared at half of it.
    is_blocked: bool,
    /// Whether the consumer is listed in [`Consumers::woken`].
    is_woken: bool,
}

impl ConsumerSlot {
    fn is_ready(&self) -> bool {
        !self.is_blocked && self.flow.is_ready()
    }

    fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
        self.flow.consumer.set_blocked(is_blocked);
    }
}

/// The attached consumers by index, and their totals.
///
/// A consumer is *ready* if it has permits, is writable, and is not blocked by unacknowledged messages.
#[derive(Default)]
pub(super) struct Consumers {
    slots: Vec<Option<ConsumerSlot>>,
    free: Vec<ConsumerIndex>,
    round_robin: PriorityRoundRobin,
    /// The consumer that the round robin selected, and the messages left in its round.
    round: Option<(ConsumerIndex, u32)>,
    /// Consumers whose queues must be checked for deliverable entries.
    woken: Vec<ConsumerIndex>,
    /// Consumers with a non-empty batch.
    outgoing: Vec<ConsumerIndex>,
    totals: Totals,
}

/// Sums over all attached consumers. A batch counts once it is delivered.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) attached: usize,
    /// Number of consumers that are blocked by unacknowledged messages.
    pub(super) blocked: usize,
    pub(super) permits: i64,
    pub(super) unacked: u64,
}

impl Consumers {
    pub(super) fn totals(&self) -> &Totals {
        &self.totals
    }

    fn slot(&self, index: ConsumerIndex) -> Option<&ConsumerSlot> {
        self.slots.get(usize::from(index))?.as_ref()
    }

    pub(super) fn contains(&self, index: ConsumerIndex) -> bool {
        self.slot(index).is_some()
    }

    #[inline]
    pub(super) fn is_ready(&self, index: ConsumerIndex) -> bool {
        self.slot(index).is_some_and(ConsumerSlot::is_ready)
    }

    pub(super) fn flow_mut(&mut self, index: ConsumerIndex) -> Option<&mut ConsumerFlow> {
        Some(&mut self.slots.get_mut(usize::from(index))?.as_mut()?.flow)
    }

    /// Returns the attached consumers in index order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConsumerIndex, &ConsumerFlow)> {
        (0..).zip(&self.slots).filter_map(|(index, slot)| Some((index, &slot.as_ref()?.flow)))
    }

    /// Takes an unused index for [`insert`](Self::insert). Returns `None` if all are in use.
    pub(super) fn allocate_index(&mut self) -> Option<ConsumerIndex> {
        let next = ConsumerIndex::try_from(self.slots.len()).ok().filter(|index| *index < ConsumerIndex::MAX);
        self.free.pop().or(next)
    }

    /// Makes the index of a removed consumer available for reuse.
    pub(super) fn free_index(&mut self, index: ConsumerIndex) {
        self.free.push(index);
    }

    /// Attaches `consumer` at a vacant index. Does not assign hashes.
    pub(super) fn insert(&mut self, index: ConsumerIndex, consumer: &Arc<ConsumerState>) {
        consumer.set_index(Some(index));
        let slot = ConsumerSlot {
            flow: ConsumerFlow::new(Arc::clone(consumer)),
            batch: Vec::new(),
            redeliveries: Vec::new(),
            batch_permits: 0,
            unacked: 0,
            is_blocked: false,
            is_woken: false,
        };
        if self.slots.is_empty() {
            // A first push would allocate four slots, but many subscriptions have one consumer.
            self.slots.reserve_exact(1);
        }
        match self.slots.get_mut(usize::from(index)) {
            Some(vacant) => *vacant = Some(slot),
            None => self.slots.push(Some(slot)),
        }
        self.totals.attached += 1;
        self.take_permits(index);
    }

    /// Detaches consumers and returns them. Each index stays reserved until it is reused or freed.
    pub(super) fn remove_all(
        &mut self,
        indexes: &[ConsumerIndex],
    ) -> Vec<(ConsumerIndex, Arc<ConsumerState>)> {
        let mut removed = Vec::new();
        for &index in indexes {
            let Some(slot) = self.slots.get_mut(usize::from(index)).and_then(Option::take) else { continue };
            slot.flow.consumer.set_index(None);
            self.totals.attached -= 1;
            self.totals.blocked -= usize::from(slot.is_blocked);
            self.totals.permits -= slot.flow.permits;
            self.totals.unacked -= slot.unacked;
            removed.push((index, slot.flow.consumer));
        }
        if !removed.is_empty() {
            self.round_robin.retain(|index| self.slots[usize::from(index)].is_some());
        }
        removed
    }

    /// Collects the permits that the consumer has granted, and wakes it.
    pub(super) fn take_permits(&mut self, index: ConsumerIndex) {
        self.totals.permits += self.flow_mut(index).map_or(0, ConsumerFlow::take_permits);
        self.wake(index);
    }

    /// Marks the consumer's queue for checking, and adds the consumer to the round robin if it is ready.
    pub(super) fn wake(&mut self, index: ConsumerIndex) {
        let Some(Some(slot)) = self.slots.get_mut(usize::from(index)) else { return };
        if slot.is_ready() {
            self.round_robin.insert(slot.flow.consumer.options.priority, index);
        }
        if !std::mem::replace(&mut slot.is_woken, true) {
            self.woken.push(index);
        }
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Takes the next consumer whose queue must be checked.
    pub(super) fn pop_woken(&mut self) -> Option<ConsumerIndex> {
        let index = self.woken.pop()?;
        if let Some(Some(slot)) = self.slots.get_mut(usize::from(index)) {
            slot.is_woken = false;
        }
        Some(index)
    }

    /// Returns the first ready consumer of the round robin, without starting its round.
    pub(super) fn first_ready(&mut self) -> Option<ConsumerIndex> {
        self.round_robin
            .next(|index| self.slots[usize::from(index)].as_ref().is_some_and(ConsumerSlot::is_ready))
    }

    /// Selects the consumer for the next entry of a Shared subscription. Returns `None` if none is ready.
    #[inline]
    pub(super) fn select_round_robin(&mut self) -> Option<ConsumerIndex> {
        match self.round {
            Some((current, 1..)) if self.is_ready(current) => Some(current),
            _ => self.start_round(),
        }
    }

    fn start_round(&mut self) -> Option<ConsumerIndex> {
        if self.round.is_some_and(|(_, remaining)| remaining == 0) {
            self.end_round();
        }
        let index = self.first_ready()?;
        if self.round.is_none_or(|(current, _)| current != index) {
            self.round = Some((index, MESSAGES_PER_ROUND));
        }
        Some(index)
    }

    /// Ends the current round. A consumer keeps its turn if it has received nothing, as while a replay is awaited.
    pub(super) fn end_round(&mut self) {
        if self.round.take().is_some_and(|(_, remaining)| remaining < MESSAGES_PER_ROUND) {
            self.round_robin.advance();
        }
    }

    /// Moves the consumer to the back of its priority level if it is next in the round robin.
    ///
    /// A consumer that requests redelivery has failed to process the messages, so another should try first.
    pub(super) fn yield_turn(&mut self, index: ConsumerIndex) {
        if self.first_ready() == Some(index) {
            self.round_robin.advance();
        }
    }

    /// Adds an entry to the consumer's batch and charges its permits. Blocks the consumer at `max_unacked`.
    #[expect(clippy::inline_always, reason = "avoids passing each entry through memory")]
    #[inline(always)]
    pub(super) fn add_to_batch(
        &mut self,
        index: ConsumerIndex,
        message: Message,
        info: EntryInfo,
        max_unacked: u64,
    ) {
        let Some(Some(slot)) = self.slots.get_mut(usize::from(index)) else { return };
        slot.unacked += u64::from(info.messages);
        if !slot.is_blocked && slot.unacked >= max_unacked.max(1) {
            slot.set_blocked(true);
            self.totals.blocked += 1;
        }
        slot.flow.permits -= i64::from(info.messages);
        slot.batch_permits += i64::from(info.messages);
        if slot.batch.is_empty() {
            self.outgoing.push(index);
        }
        if info.redeliveries > 0 || !slot.redeliveries.is_empty() {
            slot.redeliveries.resize(slot.batch.len(), 0);
            slot.redeliveries.push(info.redeliveries);
        }
        slot.batch.push(message);
        if let Some((current, remaining)) = &mut self.round
            && *current == index
        {
            *remaining = remaining.saturating_sub(info.messages.max(1));
        }
    }

    /// Lowers the consumer's unacknowledged count by `messages`. Unblocks it at half of `max_unacked`.
    pub(super) fn subtract_unacked(&mut self, index: ConsumerIndex, messages: u64, max_unacked: u64) {
        let Some(Some(slot)) = self.slots.get_mut(usize::from(index)) else { return };
        self.totals.unacked -= messages;
        slot.unacked -= messages;
        slot.flow.consumer.unacked.set(slot.unacked);
        if slot.is_blocked && slot.unacked <= max_unacked / 2 {
            slot.set_blocked(false);
            self.totals.blocked -= 1;
            self.wake(index);
        }
    }

    /// Blocks the consumers that have reached a changed limit, and wakes the others.
    pub(super) fn set_max_unacked(&mut self, max_unacked: u64) {
        for slot in self.slots.iter_mut().flatten() {
            slot.set_blocked(slot.unacked >= max_unacked.max(1));
        }
        self.totals.blocked = self.slots.iter().flatten().filter(|slot| slot.is_blocked).count();
        for index in (0..ConsumerIndex::MAX).take(self.slots.len()) {
            self.wake(index);
        }
    }

    /// Frees the unused capacity of the batches.
    pub(super) fn shrink(&mut self) {
        for slot in self.slots.iter_mut().flatten() {
            slot.batch.shrink_to_fit();
            slot.redeliveries.shrink_to_fit();
        }
    }

    pub(super) fn has_batches(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Calls each consumer with its batch.
    pub(super) fn deliver_batches(&mut self, state: &DispatchState, now: Instant) {
        self.end_round();
        for index in self.outgoing.drain(..) {
            let Some(Some(slot)) = self.slots.get_mut(usize::from(index)) else { continue };
            slot.flow.consumer.note_delivery(now);
            slot.flow.consumer.unacked.set(slot.unacked);
            let (used, permits_before) = (std::mem::take(&mut slot.batch_permits), slot.flow.permits);
            let outgoing = Outgoing {
                messages: &mut slot.batch,
                redeliveries: &mut slot.redeliveries,
                ack_sets: Vec::new(),
                permits: used,
                needs_flush: false,
            };
            slot.flow.deliver(state, outgoing);

            // Delivery can correct the number of permits that it uses.
            self.totals.permits += slot.flow.permits - permits_before - used;
            self.totals.unacked += used.unsigned_abs();
            slot.redeliveries.clear();
        }
    }
}
