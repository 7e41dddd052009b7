//! Entries that consumers have and have not acknowledged.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use folio_ledger::Position;

use super::{ConsumerIndex, EntryInfo, NO_HASH};

/// Mixes the numbers of a position, which nobody outside chooses.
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
        // A table goes by the lower bits, and the upper ones are mixed: others are alike for entries at regular distances.
        self.0.rotate_left(32)
    }
}

/// How many entries that follow each other a row has at most.
const MAX_WINDOW_LEN: usize = 1 << 16;
/// How much room a row keeps while nobody has anything of it.
const MAX_IDLE_CAPACITY: usize = 1 << 12;
/// How many rows there are at most: consumers may have entries of several small ledgers.
const MAX_WINDOWS: usize = 8;
/// A row begins with a multiple of this: consumers need not get its entries in order.
const WINDOW_ALIGNMENT: u32 = 1 << 10;

/// Who has an entry: one more than the seat, or 0 for nobody.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    consumer: ConsumerIndex,
    info: EntryInfo,
}

/// Entries of a ledger that follow each other.
#[derive(Debug)]
struct Window {
    ledger: i64,
    first: i64,
    slots: VecDeque<Slot>,
    /// How many of them somebody has.
    occupied: usize,
}

type Overflow = HashMap<Position, Slot, BuildHasherDefault<PositionHasher>>;

impl Window {
    fn new(Position { ledger, entry }: Position) -> Self {
        Self { ledger, first: entry, slots: VecDeque::new(), occupied: 0 }
    }

    /// Puts an entry in its place; false if that is before the row.
    fn insert(&mut self, entry: i64, slot: Slot, others: &mut Overflow) -> bool {
        if self.slots.is_empty() {
            self.first = entry - entry % i64::from(WINDOW_ALIGNMENT);
        }
        let Ok(mut at) = usize::try_from(entry - self.first) else { return false };
        if at >= MAX_WINDOW_LEN {
            // Half of it, so that this is seldom.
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

    /// Puts the first entries to the others.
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

    /// An entry that somebody has.
    fn get(&mut self, entry: i64) -> Option<&mut Slot> {
        // Anybody may ask for any position.
        let at = usize::try_from(entry.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(at).filter(|slot| slot.consumer > 0)
    }
}

/// Entries that consumers have and have not acknowledged, each with one of them.
#[derive(Debug, Default)]
pub(crate) struct PendingAcks {
    /// Those of the last ledgers, in their order: most are acknowledged while they are here.
    windows: VecDeque<Window>,
    overflow: Overflow,
    /// How many each consumer has.
    counts: Vec<usize>,
}

impl PendingAcks {
    /// A consumer is given an entry that nobody has.
    pub(crate) fn add(&mut self, position: Position, seat: ConsumerIndex, facts: EntryInfo) {
        debug_assert_eq!(self.consumer_of(position), None, "{position} is with two consumers");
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

    /// Where an entry is that somebody has.
    fn slot(&mut self, position: Position) -> Option<&mut Slot> {
        let row = self.windows.iter_mut().rev().find(|row| row.ledger == position.ledger);
        match row.and_then(|row| row.get(position.entry)) {
            None if self.overflow.is_empty() => None,
            None => self.overflow.get_mut(&position),
            found => found,
        }
    }

    /// An entry is nobody's any more: whose it was, once.
    pub(crate) fn remove(&mut self, position: Position) -> Option<(ConsumerIndex, EntryInfo)> {
        let at = self.windows.iter().rposition(|row| row.ledger == position.ledger);
        let of_row = at.and_then(|at| {
            let row = &mut self.windows[at];
            let place = row.get(position.entry)?;
            let slot = Slot { consumer: std::mem::take(&mut place.consumer), info: place.info };
            row.occupied -= 1;
            if row.occupied == 0 {
                // The next ones begin anew, in the same room unless that is much.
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

    /// Of an entry so many messages are left: who has it, and how many they are fewer.
    pub(crate) fn set_remaining(&mut self, position: Position, left: u32) -> Option<(ConsumerIndex, u32)> {
        let slot = self.slot(position)?;
        // What was said of two parts at once may come in any order.
        let less = slot.info.messages.saturating_sub(left);
        slot.info.messages -= less;
        Some((slot.consumer - 1, less))
    }

    /// Who has an entry.
    pub(crate) fn consumer_of(&mut self, position: Position) -> Option<ConsumerIndex> {
        self.slot(position).map(|slot| slot.consumer - 1)
    }

    /// Who has an entry of which hash, for each that has one.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = (ConsumerIndex, u16)> {
        let slots = self.windows.iter().flat_map(|row| &row.slots).chain(self.overflow.values());
        slots
            .filter(|slot| slot.consumer > 0 && slot.info.hash != NO_HASH)
            .map(|slot| (slot.consumer - 1, slot.info.hash))
    }

    /// What these consumers have, in order, as they are: it looks at what all have.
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
