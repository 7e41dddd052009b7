//! Works out which messages of a batch an acknowledgement means, where clients name more than that.
//!
//! Naming a message that is already acknowledged is harmless. Naming one that a transaction holds, or has held until
//! its abort, would lose it.

use std::collections::{BTreeMap, VecDeque};

use folio_broker::Position;

/// The size of the batches that each of the two collections remembers, in words. An entry counts as 8 more.
const MAX_WORDS: usize = 16 << 10;
const ENTRY_WORDS: usize = 8;

/// Returns the indexes below `size` that are cleared in `ack_set`, as set bits.
fn complement(ack_set: &[u64], size: u32) -> Vec<u64> {
    let all = |word: u32| u64::MAX >> (64 - (size - word * 64).min(64));
    (0..size.div_ceil(64)).map(|word| all(word) & !ack_set.get(word as usize).unwrap_or(&0)).collect()
}

/// The messages that were left out when a batch was last delivered to a consumer.
///
/// The Java client takes them for acknowledged, and names them in its plain acknowledgements of that batch.
#[derive(Default)]
pub(super) struct Omitted {
    by_position: BTreeMap<Position, Vec<u64>>,
    words: usize,
}

impl Omitted {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_position.is_empty()
    }

    /// Records a delivery of only the set indexes of `ack_set`.
    pub(super) fn insert(&mut self, position: Position, ack_set: &[u64], size: u32) {
        self.remove(position);
        let omitted = complement(ack_set, size);
        self.words += omitted.len() + ENTRY_WORDS;
        self.by_position.insert(position, omitted);
        while let Some(first) = self.by_position.keys().next().copied().filter(|_| self.words > MAX_WORDS) {
            self.remove(first);
        }
    }

    pub(super) fn remove(&mut self, position: Position) -> Option<Vec<u64>> {
        self.by_position.remove(&position).inspect(|omitted| self.words -= omitted.len() + ENTRY_WORDS)
    }

    /// Returns `ack_set` with the omitted messages unacknowledged, if there are any. An empty one ends the batch.
    pub(super) fn spare(&mut self, position: Position, ack_set: &[u64]) -> Option<Vec<u64>> {
        let mut spared = if ack_set.is_empty() {
            self.remove(position)
        } else {
            self.by_position.get(&position).cloned()
        }?;
        spared.iter_mut().zip(ack_set).for_each(|(word, unacked)| *word |= unacked);
        Some(spared)
    }
}

/// What a consumer has acknowledged in transactions of each delivery of a batch.
///
/// The Go client sends all indexes that it has acknowledged of one delivery so far, and finally the whole entry. Only
/// the newest belongs to the transaction. After concurrent acknowledgements, a request can add several indexes, and
/// the later requests of that delivery need not be for the index that they add.
#[derive(Default)]
pub(super) struct Deliveries {
    /// The entry, its batch size, and the acknowledged indexes as set bits. The oldest is first.
    named: VecDeque<(Position, u32, Vec<u64>)>,
    words: usize,
    sends_ack_sets: bool,
}

/// Returns the index that `named` adds to `earlier`, if it adds just one and lacks none.
fn added(earlier: &[u64], named: &[u64]) -> Option<u32> {
    let changes = || named.iter().enumerate().map(|(at, word)| word ^ earlier.get(at).unwrap_or(&0));
    let at = changes().position(|change| change != 0)?;
    let change = changes().nth(at)? & named[at];
    (changes().map(u64::count_ones).sum::<u32>() == 1 && change != 0)
        .then(|| u32::try_from(at).map(|at| at * 64 + change.ilog2()).ok())?
}

impl Deliveries {
    /// Returns `true` if the consumer sends ack sets, so that a whole entry stands for only one of its messages.
    pub(super) fn sends_ack_sets(&self) -> bool {
        self.sends_ack_sets
    }

    /// Returns the batch size if the consumer has acknowledged a part of the entry at `position`.
    pub(super) fn size(&self, position: Position) -> Option<u32> {
        self.named.iter().find(|(known, ..)| *known == position).map(|(_, size, _)| *size)
    }

    /// Records `ack_set`, and returns one that has only its newest index cleared.
    ///
    /// Returns `None` if that is unknown: the delivery was on another connection, two deliveries fit, or several
    /// indexes are new. Those deliveries are forgotten, so their later acknowledgements have no newest index either.
    pub(super) fn newest(&mut self, position: Position, ack_set: &[u64], size: u32) -> Option<Vec<u64>> {
        self.sends_ack_sets = true;
        let named = complement(ack_set, size);
        let of_entry = self.named.iter().enumerate().filter(|(_, (known, ..))| *known == position);
        let fits: Vec<_> =
            of_entry.filter_map(|(at, (.., earlier))| Some((at, added(earlier, &named)?))).collect();
        let index = match fits[..] {
            [] => added(&[], &named)?,
            [(at, index), ..] if fits.iter().all(|(_, other)| *other == index) => {
                self.forget(at);
                index
            }
            _ => {
                fits.iter().rev().for_each(|(at, _)| self.forget(*at));
                return None;
            }
        };
        if !ack_set.is_empty() {
            self.words += named.len() + ENTRY_WORDS;
            self.named.push_back((position, size, named));
            while self.words > MAX_WORDS {
                self.forget(0);
            }
        }
        let mut only = complement(&[], size);
        only[index as usize / 64] &= !(1 << (index % 64));
        Some(only)
    }

    fn forget(&mut self, at: usize) {
        self.words -= self.named.remove(at).map_or(0, |(.., named)| named.len() + ENTRY_WORDS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Position = Position { ledger: 1, entry: 0 };

    #[test]
    fn the_newest_index_is_found_in_interleaved_deliveries() {
        let mut deliveries = Deliveries::default();
        let mut newest = |ack_set: &[u64]| deliveries.newest(FIRST, ack_set, 3).map(|only| only[0] ^ 0b111);
        let acks: [&[u64]; 6] = [&[0b110], &[0b100], &[0b110], &[], &[0b010], &[]];
        assert_eq!(acks.map(&mut newest), [0b001, 0b010, 0b001, 0b100, 0b100, 0b010].map(Some));
        assert_eq!((deliveries.size(FIRST), deliveries.words), (None, 0));
    }

    #[test]
    fn an_unknown_or_ambiguous_delivery_has_no_newest_index() {
        let mut deliveries = Deliveries::default();
        let mut newest = |ack_set| deliveries.newest(FIRST, &[ack_set], 4).map(|only| only[0] ^ 0b1111);
        assert_eq!([0b0011, 0b0010].map(&mut newest), [None, None]);
        assert_eq!([0b1110, 0b1101, 0b1100].map(&mut newest), [Some(0b0001), Some(0b0010), None]);
        // The next delivery is not ambiguous again.
        assert_eq!([0b1110, 0b1100].map(&mut newest), [Some(0b0001), Some(0b0010)]);
    }

    #[test]
    fn an_index_beyond_the_first_word_is_found() {
        let mut deliveries = Deliveries::default();
        deliveries.newest(FIRST, &[!1, 0b11], 66);
        assert_eq!(deliveries.newest(FIRST, &[!1, 0b01], 66), Some(vec![!0, 0b01]));
    }

    #[test]
    fn the_oldest_batches_are_forgotten() {
        let (mut deliveries, mut omitted) = (Deliveries::default(), Omitted::default());
        for entry in 0..2_000 {
            deliveries.newest(Position { entry, ..FIRST }, &[0b10], 2);
            omitted.insert(Position { entry, ..FIRST }, &[0b10], 2);
        }
        let last = Position { entry: 1_999, ..FIRST };
        assert_eq!([deliveries.size(FIRST), deliveries.size(last)], [None, Some(2)]);
        assert_eq!([omitted.spare(FIRST, &[]), omitted.spare(last, &[])], [None, Some(vec![0b01])]);
    }
}
