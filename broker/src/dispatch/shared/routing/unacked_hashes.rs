//! Who has messages of which keys.

use super::{ConsumerIndex, HASH_RANGE, NO_HASH};

/// For each hash the one consumer that has messages of it which are not done with.
///
/// As long as it has some nobody else is given any, whoever the hash belongs to meanwhile.
#[derive(Debug)]
pub(crate) struct UnackedHashes {
    /// How many it has, in the lower half, and its seat in the upper one: one look for both.
    words: Vec<u64>,
}

impl UnackedHashes {
    /// Its memory is touched as hashes are used.
    pub(crate) fn new() -> Self {
        Self { words: vec![0; HASH_RANGE] }
    }

    /// Who has messages of this hash.
    pub(crate) fn holder(&self, hash: u16) -> Option<ConsumerIndex> {
        let word = self.words[usize::from(hash)];
        if word & COUNT == 0 { None } else { ConsumerIndex::try_from(word >> 32).ok() }
    }

    /// A consumer is to have one more; false if another one has some.
    #[must_use]
    #[inline]
    pub(crate) fn try_claim(&mut self, hash: u16, seat: ConsumerIndex) -> bool {
        debug_assert_ne!(hash, NO_HASH);
        let (word, seat) = (&mut self.words[usize::from(hash)], u64::from(seat) << 32);
        if *word & COUNT == 0 {
            *word = seat | 1;
            return true;
        }
        let is_its_own = *word & !COUNT == seat;
        *word += u64::from(is_its_own);
        is_its_own
    }

    /// One is done with; whether nobody has any more.
    #[must_use]
    #[inline]
    pub(crate) fn release(&mut self, hash: u16) -> bool {
        let word = &mut self.words[usize::from(hash)];
        debug_assert!(*word & COUNT > 0, "hash {hash} is released more often than it is held");
        *word -= u64::from(*word & COUNT > 0);
        *word & COUNT == 0
    }
}

/// The half of a word that is a count: there are never as many messages.
const COUNT: u64 = u32::MAX as u64;
