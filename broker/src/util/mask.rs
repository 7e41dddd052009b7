//! Sets of batch indexes. Bit `i % 64` of word `i / 64` stands for index `i`, and missing words are 0.

use std::fmt;

/// The size of the largest batch whose messages the clients of a server can acknowledge separately.
pub(crate) const MAX_INDEXES: u32 = 524_288;

pub(crate) fn contains(mask: &[u64], index: u32) -> bool {
    mask.get(index as usize / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
}

pub(crate) fn insert(mask: &mut Vec<u64>, index: u32) {
    let word = index as usize / 64;
    if mask.len() <= word {
        mask.resize(word + 1, 0);
    }
    mask[word] |= 1 << (index % 64);
}

pub(crate) fn remove(mask: &mut [u64], index: u32) {
    if let Some(word) = mask.get_mut(index as usize / 64) {
        *word &= !(1 << (index % 64));
    }
}

pub(crate) fn count(mask: &[u64]) -> u32 {
    mask.iter().map(|word| word.count_ones()).sum()
}

pub(crate) fn last(mask: &[u64]) -> Option<u32> {
    let index = mask.iter().rposition(|word| *word != 0)?;
    Some(u32::try_from(index).ok()? * 64 + mask[index].ilog2())
}

pub(crate) fn union(left: &[u64], right: &[u64]) -> Vec<u64> {
    let word = |mask: &[u64], index: usize| mask.get(index).copied().unwrap_or(0);
    (0..left.len().max(right.len())).map(|index| word(left, index) | word(right, index)).collect()
}

pub(crate) fn overlap(left: &[u64], right: &[u64]) -> bool {
    left.iter().zip(right).any(|(left, right)| left & right != 0)
}

/// Removes the indexes that `other` lacks.
pub(crate) fn intersect(mask: &mut Vec<u64>, other: &[u64]) {
    mask.truncate(other.len());
    mask.iter_mut().zip(other).for_each(|(word, other)| *word &= other);
}

/// Removes the indexes that `other` has.
pub(crate) fn subtract(mask: &mut [u64], other: &[u64]) {
    mask.iter_mut().zip(other).for_each(|(word, other)| *word &= !other);
}

/// Returns the indexes below `count`.
pub(crate) fn first(count: u32) -> Vec<u64> {
    (0..count.div_ceil(64)).map(|word| u64::MAX >> (64 - (count - word * 64).min(64))).collect()
}

/// Returns the indexes below `count` that `mask` lacks.
pub(crate) fn complement(mask: &[u64], count: u32) -> Vec<u64> {
    let mut rest = first(count);
    subtract(&mut rest, mask);
    rest
}

pub(crate) fn is_empty(mask: &[u64]) -> bool {
    mask.iter().all(|word| *word == 0)
}

/// Returns `true` if `other` has every index of `mask`.
pub(crate) fn is_subset(mask: &[u64], other: &[u64]) -> bool {
    mask.iter().enumerate().all(|(at, word)| word & !other.get(at).unwrap_or(&0) == 0)
}

/// Displays a mask as hexadecimal words that are separated by dots.
pub(crate) struct Hex<'a>(pub(crate) &'a [u64]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, word) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { "." };
            write!(f, "{separator}{word:x}")?;
        }
        Ok(())
    }
}

/// Parses what [`Hex`] displays.
pub(crate) fn parse(text: &str) -> Option<Vec<u64>> {
    text.split_terminator('.').map(|word| u64::from_str_radix(word, 16).ok()).collect()
}
