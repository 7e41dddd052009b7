//! Tracks entries that are assigned to a consumer and not yet acknowledged.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use folio_ledger::Position;

use super::{ConsumerIndex, EntryInfo, NO_HASH};

/// A fast hasher for positions. Clients cannot choose the stored keys, so it need not resist hash flooding.
#[derive(Default)]
pub(crate) struct PositionHasher(u64);

impl Hasher for PositionHasher {
    fn write_i64(&mut self, number: i64) {
        self.0 = (self.0.rotate_left(32) ^ number.cast_unsigned()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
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
    fn insert(&mut self, entry: i64, slot: Slot, others: &mut Overflow) -> bool {
        if self.slots.is_empty() {
            self.first = entry - entry % i64::from(WINDOW_ALIGNMENT);
        }
        let Ok(mut at) = usize::try_from(entry - self.first) else { return false };
        if at >= MAX_WINDOW_LEN {
            // Advance by at least half a window, so that spills are rare.
            self.spill((at - MAX_WINDOW_LEN / 2).min(self.slots.len()), others);
            if self.slots.is_empty() {
                self.first = entry;
            }
            at = usize::try_from(entry - self.first).unwrap_or(0);
        }
        if at > self.slots.len() {
            self.slots.resize(at, Slot::default());
        }
        if at == self.slots.len() {
            self.slots.push_back(slot);
        } else {
            self.slots[at] = slot;
        }
        self.occupied += 1;
        true
    }

    /// Removes the first `count` slots and moves their pending entries to `overflow`.
    fn spill(&mut self, count: usize, others: &mut Overflow) {
        for slot in self.slots.drain(..count) {
            if slot.consumer > 0 {
                others.insert(Position { ledger: self.ledger, entry: self.first }, slot);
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
        let at = usize::try_from(entry.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(at).filter(|slot| slot.consumer > 0)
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
    pub(crate) fn add(&mut self, position: Position, seat: ConsumerIndex, facts: EntryInfo) {
        debug_assert_eq!(self.consumer_of(position), None, "{position} is already pending");
        let slot = Slot { consumer: seat + 1, info: facts };
        if self.windows.back().is_none_or(|last| last.ledger < position.ledger) {
            if self.windows.len() == MAX_WINDOWS
                && let Some(mut oldest) = self.windows.pop_front()
            {
                oldest.spill(oldest.slots.len(), &mut self.overflow);
            }
            self.windows.push_back(Window::new(position));
        }
        let others = &mut self.overflow;
        let row = self.windows.iter_mut().rev().find(|row| row.ledger == position.ledger);
        if !row.is_some_and(|row| row.insert(position.entry, slot, others)) {
            others.insert(position, slot);
        }
        let number = usize::from(seat);
        if number >= self.counts.len() {
            self.counts.resize(number + 1, 0);
        }
        self.counts[number] += 1;
    }

    /// Returns the slot of the entry at `position` if it is pending.
    fn slot(&mut self, position: Position) -> Option<&mut Slot> {
        let row = self.windows.iter_mut().rev().find(|row| row.ledger == position.ledger);
        match row.and_then(|row| row.get(position.entry)) {
            None if self.overflow.is_empty() => None,
            None => self.overflow.get_mut(&position),
            found => found,
        }
    }

    /// Removes an entry and returns its consumer and information. Returns `None` if it is not pending.
    pub(crate) fn remove(&mut self, position: Position) -> Option<(ConsumerIndex, EntryInfo)> {
        let at = self.windows.iter().rposition(|row| row.ledger == position.ledger);
        let of_row = at.and_then(|at| {
            let row = &mut self.windows[at];
            let place = row.get(position.entry)?;
            let slot = Slot { consumer: std::mem::take(&mut place.consumer), info: place.info };
            row.occupied -= 1;
            if row.occupied == 0 {
                // Only the newest window is reused, and only if its allocation is small.
                row.slots.clear();
                if row.slots.capacity() > MAX_IDLE_CAPACITY || at + 1 < self.windows.len() {
                    self.windows.remove(at);
                }
            }
            Some(slot)
        });
        let Slot { consumer: seat, info: facts } = match of_row {
            None if self.overflow.is_empty() => return None,
            None => self.overflow.remove(&position)?,
            Some(slot) => slot,
        };
        self.counts[usize::from(seat - 1)] -= 1;
        Some((seat - 1, facts))
    }

    /// Lowers the entry's count of unacknowledged messages to `remaining`.
    ///
    /// Returns its consumer and the number of newly acknowledged messages, or `None` if it is not pending.
    pub(crate) fn set_remaining(&mut self, position: Position, left: u32) -> Option<(ConsumerIndex, u32)> {
        let slot = self.slot(position)?;
        // Concurrent batch index acks may be reported out of order, so the count must only decrease.
        let less = slot.info.messages.saturating_sub(left);
        slot.info.messages -= less;
        Some((slot.consumer - 1, less))
    }

    /// Returns the consumer that has the entry, or `None` if it is not pending.
    pub(crate) fn consumer_of(&mut self, position: Position) -> Option<ConsumerIndex> {
        self.slot(position).map(|slot| slot.consumer - 1)
    }

    /// Returns the consumer and hash of every pending entry that has a hash.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = (ConsumerIndex, u16)> {
        let slots = self.windows.iter().flat_map(|row| &row.slots).chain(self.overflow.values());
        slots
            .filter(|slot| slot.consumer > 0 && slot.info.hash != NO_HASH)
            .map(|slot| (slot.consumer - 1, slot.info.hash))
    }

    /// Returns the positions that are pending at `consumers`, in ascending order.
    ///
    /// `consumers` must be sorted. This may scan the pending entries of all consumers.
    pub(crate) fn positions_of(&self, seats: &[ConsumerIndex]) -> Vec<Position> {
        let count = seats.iter().filter_map(|seat| self.counts.get(usize::from(*seat))).sum();
        let is_theirs =
            |slot: &Slot| slot.consumer.checked_sub(1).is_some_and(|seat| seats.binary_search(&seat).is_ok());
        let others = self.overflow.iter().map(|(position, slot)| (*position, slot));
        let own =
            self.windows.iter().flat_map(Window::entries).chain(others).filter(|(_, slot)| is_theirs(slot));
        let mut own: Vec<_> = own.map(|(position, _)| position).take(count).collect();
        own.sort_unstable();
        own
    }
}
