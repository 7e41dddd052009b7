//! Tracks entries that are assigned to a consumer and not yet acknowledged.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use folio_ledger::Position;

use super::{ConsumerIndex, EntryInfo, NO_HASH};

/// A fast hasher for positions. Clients cannot choose the stored keys, so it need not resist hash flooding.
#[derive(Default)]
pub(crate) struct PositionHasher(u64);

impl Hasher for PositionHasher {
    fn write_i64(&mut self, value: i64) {
        self.0 = (self.0.rotate_left(32) ^ value.cast_unsigned()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_i64((*byte).into());
        }
    }

    fn finish(&self) -> u64 {
        // The map indexes by the low bits, but only the product's high bits are well mixed. Without the
        // rotation, evenly spaced entries would collide.
        self.0.rotate_left(32)
    }
}

/// Maximum number of consecutive entries that a window spans.
const MAX_WINDOW_LEN: usize = 1 << 16;
/// Maximum capacity, in slots, that an empty window retains.
const MAX_IDLE_CAPACITY: usize = 1 << 12;
/// Maximum number of windows. Pending entries may span several small ledgers.
const MAX_WINDOWS: usize = 8;
/// An empty window starts at a multiple of this entry ID, because entries may be assigned out of order.
const WINDOW_ALIGNMENT: u32 = 1 << 10;

/// The state of one entry. `consumer` is the consumer's index plus 1, or 0 if the entry is not pending.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    consumer: ConsumerIndex,
    info: EntryInfo,
}

/// Slots for consecutive entries of one ledger, starting at entry ID `first`.
#[derive(Debug)]
struct Window {
    ledger: i64,
    first: i64,
    slots: VecDeque<Slot>,
    /// Number of slots that hold a pending entry.
    occupied: usize,
}

type Overflow = HashMap<Position, Slot, BuildHasherDefault<PositionHasher>>;

impl Window {
    fn new(Position { ledger, entry }: Position) -> Self {
        Self { ledger, first: entry, slots: VecDeque::new(), occupied: 0 }
    }

    /// Stores `slot`, advancing the window if necessary. Returns `false` if `entry` precedes the window.
    fn insert(&mut self, entry: i64, slot: Slot, overflow: &mut Overflow) -> bool {
        if self.slots.is_empty() {
            self.first = entry - entry % i64::from(WINDOW_ALIGNMENT);
        }
        let Ok(mut index) = usize::try_from(entry - self.first) else { return false };
        if index >= MAX_WINDOW_LEN {
            // Advance by at least half a window, so that spills are rare.
            self.spill((index - MAX_WINDOW_LEN / 2).min(self.slots.len()), overflow);
            if self.slots.is_empty() {
                self.first = entry;
            }
            index = usize::try_from(entry - self.first).unwrap_or(0);
        }
        if index > self.slots.len() {
            self.slots.resize(index, Slot::default());
        }
        if index == self.slots.len() {
            self.slots.push_back(slot);
        } else {
            self.slots[index] = slot;
        }
        self.occupied += 1;
        true
    }

    /// Removes the first `count` slots and moves their pending entries to `overflow`.
    fn spill(&mut self, count: usize, overflow: &mut Overflow) {
        for slot in self.slots.drain(..count) {
            if slot.consumer > 0 {
                overflow.insert(Position { ledger: self.ledger, entry: self.first }, slot);
                self.occupied -= 1;
            }
            self.first += 1;
        }
    }

    fn entries(&self) -> impl Iterator<Item = (Position, &Slot)> {
        (self.first..).map(|entry| Position { ledger: self.ledger, entry }).zip(&self.slots)
    }

    /// Returns the slot of `entry` if it is pending.
    fn get(&mut self, entry: i64) -> Option<&mut Slot> {
        // The position comes from a consumer and can have any value.
        let index = usize::try_from(entry.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(index).filter(|slot| slot.consumer > 0)
    }
}

/// Maps each assigned, unacknowledged entry to the one consumer that has it.
#[derive(Debug, Default)]
pub(crate) struct PendingAcks {
    /// Windows over the newest ledgers, oldest first. Most entries are acknowledged before they spill.
    windows: VecDeque<Window>,
    overflow: Overflow,
    /// Number of pending entries, by consumer index.
    counts: Vec<usize>,
}

impl PendingAcks {
    /// Records that an entry is assigned to `consumer`. The entry must not already be pending.
    pub(crate) fn add(&mut self, position: Position, consumer: ConsumerIndex, info: EntryInfo) {
        debug_assert_eq!(self.consumer_of(position), None, "{position} is already pending");
        let slot = Slot { consumer: consumer + 1, info };
        if self.windows.back().is_none_or(|last| last.ledger < position.ledger) {
            if self.windows.len() == MAX_WINDOWS
                && let Some(mut oldest) = self.windows.pop_front()
            {
                oldest.spill(oldest.slots.len(), &mut self.overflow);
            }
            self.windows.push_back(Window::new(position));
        }
        let overflow = &mut self.overflow;
        let window = self.windows.iter_mut().rev().find(|window| window.ledger == position.ledger);
        if !window.is_some_and(|window| window.insert(position.entry, slot, overflow)) {
            overflow.insert(position, slot);
        }
        let index = usize::from(consumer);
        if index >= self.counts.len() {
            self.counts.resize(index + 1, 0);
        }
        self.counts[index] += 1;
    }

    /// Returns the slot of the entry at `position` if it is pending.
    fn slot(&mut self, position: Position) -> Option<&mut Slot> {
        let window = self.windows.iter_mut().rev().find(|window| window.ledger == position.ledger);
        match window.and_then(|window| window.get(position.entry)) {
            None if self.overflow.is_empty() => None,
            None => self.overflow.get_mut(&position),
            found => found,
        }
    }

    /// Removes an entry and returns its consumer and information. Returns `None` if it is not pending.
    pub(crate) fn remove(&mut self, position: Position) -> Option<(ConsumerIndex, EntryInfo)> {
        let index = self.windows.iter().rposition(|window| window.ledger == position.ledger);
        let from_window = index.and_then(|index| {
            let window = &mut self.windows[index];
            let occupied = window.get(position.entry)?;
            let slot = Slot { consumer: std::mem::take(&mut occupied.consumer), info: occupied.info };
            window.occupied -= 1;
            if window.occupied == 0 {
                // Only the newest window is reused, and only if its allocation is small.
                window.slots.clear();
                if window.slots.capacity() > MAX_IDLE_CAPACITY || index + 1 < self.windows.len() {
                    self.windows.remove(index);
                }
            }
            Some(slot)
        });
        let Slot { consumer, info } = match from_window {
            None if self.overflow.is_empty() => return None,
            None => self.overflow.remove(&position)?,
            Some(slot) => slot,
        };
        self.counts[usize::from(consumer - 1)] -= 1;
        Some((consumer - 1, info))
    }

    /// Lowers the entry's count of unacknowledged messages to `remaining`.
    ///
    /// Returns its consumer and the number of newly acknowledged messages, or `None` if it is not pending.
    pub(crate) fn set_remaining(
        &mut self,
        position: Position,
        remaining: u32,
    ) -> Option<(ConsumerIndex, u32)> {
        let slot = self.slot(position)?;
        // Concurrent batch index acks may be reported out of order, so the count must only decrease.
        let acked = slot.info.messages.saturating_sub(remaining);
        slot.info.messages -= acked;
        Some((slot.consumer - 1, acked))
    }

    /// Returns the consumer that has the entry, or `None` if it is not pending.
    pub(crate) fn consumer_of(&mut self, position: Position) -> Option<ConsumerIndex> {
        self.slot(position).map(|slot| slot.consumer - 1)
    }

    /// Returns the consumer and hash of every pending entry that has a hash.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = (ConsumerIndex, u16)> {
        let slots = self.windows.iter().flat_map(|window| &window.slots).chain(self.overflow.values());
        slots
            .filter(|slot| slot.consumer > 0 && slot.info.hash != NO_HASH)
            .map(|slot| (slot.consumer - 1, slot.info.hash))
    }

    /// Returns the positions that are pending at `consumers`, in ascending order.
    ///
    /// `consumers` must be sorted. This may scan the pending entries of all consumers.
    pub(crate) fn positions_of(&self, consumers: &[ConsumerIndex]) -> Vec<Position> {
        let count = consumers.iter().filter_map(|consumer| self.counts.get(usize::from(*consumer))).sum();
        let is_selected = |slot: &Slot| {
            slot.consumer.checked_sub(1).is_some_and(|consumer| consumers.binary_search(&consumer).is_ok())
        };
        let overflow = self.overflow.iter().map(|(position, slot)| (*position, slot));
        let positions = self
            .windows
            .iter()
            .flat_map(Window::entries)
            .chain(overflow)
            .filter(|(_, slot)| is_selected(slot));
        let mut positions: Vec<_> = positions.map(|(position, _)| position).take(count).collect();
        positions.sort_unstable();
        positions
    }
}
