//! Tracks which consumer has unacknowledged entries with each hash.

use super::{ConsumerIndex, HASH_RANGE, NO_HASH};

/// Maps each hash to its *holder*, the only consumer that has unacknowledged entries with it.
///
/// No other consumer can claim a held hash, even if the hash has been reassigned to that consumer.
#[derive(Debug)]
pub(crate) struct UnackedHashes {
    /// For each hash, the entry count in the low 32 bits and the holder above them, so one load reads both.
    words: Vec<u64>,
}

impl UnackedHashes {
    pub(crate) const BYTES: usize = HASH_RANGE * size_of::<u64>();

    /// Creates an empty table. It is allocated zeroed, so its pages are touched only as hashes are used.
    pub(crate) fn new() -> Self {
        Self { words: vec![0; HASH_RANGE] }
    }

    /// Returns the consumer that has unacknowledged entries with `hash`, if any.
    pub(crate) fn holder(&self, hash: u16) -> Option<ConsumerIndex> {
        let word = self.words[usize::from(hash)];
        if word & COUNT == 0 { None } else { ConsumerIndex::try_from(word >> 32).ok() }
    }

    /// Claims `hash` for one more entry of `consumer`. Returns `false` if another consumer holds it.
    #[must_use]
    #[inline]
    pub(crate) fn try_claim(&mut self, hash: u16, consumer: ConsumerIndex) -> bool {
        debug_assert_ne!(hash, NO_HASH);
        let (word, holder_bits) = (&mut self.words[usize::from(hash)], u64::from(consumer) << 32);
        if *word & COUNT == 0 {
            *word = holder_bits | 1;
            return true;
        }
        let is_holder = *word & !COUNT == holder_bits;
        *word += u64::from(is_holder);
        is_holder
    }

    /// Releases the claim of one entry. Returns `true` if it was the last claim on `hash`.
    #[must_use]
    #[inline]
    pub(crate) fn release(&mut self, hash: u16) -> bool {
        let word = &mut self.words[usize::from(hash)];
        debug_assert!(*word & COUNT > 0, "hash {hash} was released without a claim");
        *word -= u64::from(*word & COUNT > 0);
        *word & COUNT == 0
    }
}

/// Mask of the entry count in a word. A hash never has enough pending entries to overflow it.
const COUNT: u64 = u32::MAX as u64;
