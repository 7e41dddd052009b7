//! Works out which message a transactional acknowledgement of the Go client is for.
//!
//! Its requests also name the earlier messages of the batch. Naming a message that is already acknowledged is
//! harmless, but naming one whose transaction was aborted would lose it. This module only decodes the requests: the
//! broker decides which messages are outstanding.

use std::collections::VecDeque;

use folio_broker::Position;

/// The total size of the remembered deliveries, in words. Requests for a forgotten delivery are refused.
const MAX_WORDS: usize = 16 << 10;
/// The size of a delivery without its indexes, in words.
const ENTRY_WORDS: usize = 8;

/// Returns the indexes below `size` that are cleared in `ack_set`, as set bits.
fn complement(ack_set: &[u64], size: u32) -> Vec<u64> {
    let all = |word: u32| u64::MAX >> (64 - (size - word * 64).min(64));
    (0..size.div_ceil(64)).map(|word| all(word) & !ack_set.get(word as usize).unwrap_or(&0)).collect()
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
        let of_entry = self
            .named
            .iter()
            .enumerate()
            .filter(|(_, (known, known_size, _))| (*known, *known_size) == (position, size));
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

    /// Returns the `ack_set` of a plain acknowledgement with the indexes set again that belong to transactions.
    ///
    /// Returns `None` unless the request can continue a delivery of which a transaction has acknowledged a part.
    pub(super) fn spare_transactional(&mut self, position: Position, ack_set: &[u64]) -> Option<Vec<u64>> {
        let mut spared: Option<Vec<u64>> = None;
        let mut oldest = None;
        for (at, (known, size, earlier)) in self.named.iter().enumerate() {
            let is_repeated = || earlier.iter().zip(ack_set).all(|(earlier, unacked)| earlier & unacked == 0);
            if *known != position || !is_repeated() || *earlier == complement(ack_set, *size) {
                continue;
            }

            oldest.get_or_insert(at);
            let spared = spared.get_or_insert_with(|| ack_set.to_vec());
            spared.resize(spared.len().max(earlier.len()), 0);
            spared.iter_mut().zip(earlier).for_each(|(word, earlier)| *word |= earlier);
        }

        // An acknowledgement of the whole entry ends a delivery.
        if let Some(at) = oldest.filter(|_| ack_set.is_empty()) {
            self.forget(at);
        }
        spared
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
        let mut deliveries = Deliveries::default();
        for entry in 0..2_000 {
            deliveries.newest(Position { entry, ..FIRST }, &[0b10], 2);
        }
        let last = Position { entry: 1_999, ..FIRST };
        assert_eq!([deliveries.size(FIRST), deliveries.size(last)], [None, Some(2)]);
    }
}
