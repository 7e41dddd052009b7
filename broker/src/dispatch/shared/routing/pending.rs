//! Entries that consumers have and have not acknowledged.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use folio_ledger::Position;

use super::{Facts, Seat};

/// Mixes the numbers of a position, which nobody outside chooses.
#[derive(Default)]
pub(crate) struct Mix(u64);

impl Hasher for Mix {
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
const MOST_IN_ROW: usize = 1 << 16;
/// How much room a row keeps while nobody has anything of it.
const MOST_IDLE: usize = 1 << 12;
/// How many rows there are at most: consumers may have entries of several small ledgers.
const MOST_ROWS: usize = 8;
/// A row begins with a multiple of this: consumers need not get its entries in order.
const STEP: u32 = 1 << 10;

/// Who has an entry: one more than the seat, or 0 for nobody.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    seat: Seat,
    facts: Facts,
}

/// Entries of a ledger that follow each other.
#[derive(Debug)]
struct Row {
    ledger: i64,
    first: i64,
    slots: VecDeque<Slot>,
    /// How many of them somebody has.
    taken: usize,
}

type Others = HashMap<Position, Slot, BuildHasherDefault<Mix>>;

impl Row {
    fn new(Position { ledger, entry }: Position) -> Self {
        Self { ledger, first: entry, slots: VecDeque::new(), taken: 0 }
    }

    /// Puts an entry in its place; false if that is before the row.
    fn put(&mut self, entry: i64, slot: Slot, others: &mut Others) -> bool {
        if self.slots.is_empty() {
            self.first = entry - entry % i64::from(STEP);
        }
        let Ok(mut at) = usize::try_from(entry - self.first) else { return false };
        if at >= MOST_IN_ROW {
            // Half of it, so that this is seldom.
            self.put_away((at - MOST_IN_ROW / 2).min(self.slots.len()), others);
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
        self.taken += 1;
        true
    }

    /// Puts the first entries to the others.
    fn put_away(&mut self, count: usize, others: &mut Others) {
        for slot in self.slots.drain(..count) {
            if slot.seat > 0 {
                others.insert(Position { ledger: self.ledger, entry: self.first }, slot);
                self.taken -= 1;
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
        self.slots.get_mut(at).filter(|slot| slot.seat > 0)
    }
}

/// Entries that consumers have and have not acknowledged, each with one of them.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Those of the last ledgers, in their order: most are acknowledged while they are here.
    rows: VecDeque<Row>,
    others: Others,
    /// How many each consumer has.
    counts: Vec<usize>,
}

impl Pending {
    /// A consumer is given an entry that nobody has.
    pub(crate) fn add(&mut self, position: Position, seat: Seat, facts: Facts) {
        debug_assert_eq!(self.with(position), None, "{position} is with two consumers");
        let slot = Slot { seat: seat + 1, facts };
        if self.rows.back().is_none_or(|last| last.ledger < position.ledger) {
            if self.rows.len() == MOST_ROWS
                && let Some(mut oldest) = self.rows.pop_front()
            {
                oldest.put_away(oldest.slots.len(), &mut self.others);
            }
            self.rows.push_back(Row::new(position));
        }
        let others = &mut self.others;
        let row = self.rows.iter_mut().rev().find(|row| row.ledger == position.ledger);
        if !row.is_some_and(|row| row.put(position.entry, slot, others)) {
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
        let row = self.rows.iter_mut().rev().find(|row| row.ledger == position.ledger);
        match row.and_then(|row| row.get(position.entry)) {
            None if self.others.is_empty() => None,
            None => self.others.get_mut(&position),
            found => found,
        }
    }

    /// An entry is nobody's any more: whose it was, once.
    pub(crate) fn settle(&mut self, position: Position) -> Option<(Seat, Facts)> {
        let at = self.rows.iter().rposition(|row| row.ledger == position.ledger);
        let of_row = at.and_then(|at| {
            let row = &mut self.rows[at];
            let place = row.get(position.entry)?;
            let slot = Slot { seat: std::mem::take(&mut place.seat), facts: place.facts };
            row.taken -= 1;
            if row.taken == 0 {
                // The next ones begin anew, in the same room unless that is much.
                row.slots.clear();
                if row.slots.capacity() > MOST_IDLE || at + 1 < self.rows.len() {
                    self.rows.remove(at);
                }
            }
            Some(slot)
        });
        let Slot { seat, facts } = match of_row {
            None if self.others.is_empty() => return None,
            None => self.others.remove(&position)?,
            Some(slot) => slot,
        };
        self.counts[usize::from(seat - 1)] -= 1;
        Some((seat - 1, facts))
    }

    /// Of an entry so many messages are left: who has it, and how many they are fewer.
    pub(crate) fn lessen(&mut self, position: Position, left: u32) -> Option<(Seat, u32)> {
        let slot = self.slot(position)?;
        // What was said of two parts at once may come in any order.
        let less = slot.facts.messages.saturating_sub(left);
        slot.facts.messages -= less;
        Some((slot.seat - 1, less))
    }

    /// Who has an entry.
    pub(crate) fn with(&mut self, position: Position) -> Option<Seat> {
        self.slot(position).map(|slot| slot.seat - 1)
    }

    /// Who has an entry of which hash, for each that has one.
    pub(crate) fn hashes(&self) -> impl Iterator<Item = (Seat, u16)> {
        let slots = self.rows.iter().flat_map(|row| &row.slots).chain(self.others.values());
        slots
            .filter(|slot| slot.seat > 0 && slot.facts.hash != 0)
            .map(|slot| (slot.seat - 1, slot.facts.hash))
    }

    /// What these consumers have, in order, as they are: it looks at what all have.
    pub(crate) fn of(&self, seats: &[Seat]) -> Vec<Position> {
        let count = seats.iter().filter_map(|seat| self.counts.get(usize::from(*seat))).sum();
        let is_theirs =
            |slot: &Slot| slot.seat.checked_sub(1).is_some_and(|seat| seats.binary_search(&seat).is_ok());
        let others = self.others.iter().map(|(position, slot)| (*position, slot));
        let own = self.rows.iter().flat_map(Row::entries).chain(others).filter(|(_, slot)| is_theirs(slot));
        let mut own: Vec<_> = own.map(|(position, _)| position).take(count).collect();
        own.sort_unstable();
        own
    }
}
