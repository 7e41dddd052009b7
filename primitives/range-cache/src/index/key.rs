//! The mapping of page keys to paths through the index.

use crate::range::PageKey;
use crate::size::{HINT_BITS, LANES, NODE_BITS};

/// The base-2 logarithm of the number of leaves per head. Leaves use the first half of a head's words.
const HEAD_BITS: u32 = NODE_BITS - 1;

/// The index of a head's first word that points to another head.
pub(super) const FURTHER: usize = 1 << HEAD_BITS;

/// The number of levels on which all regions of a lane have the same path.
pub(super) const LANE_LEVELS: u32 = 3;

/// Returns the lowest `bits` bits of `number` as an index.
#[expect(clippy::cast_sign_loss, clippy::cast_possible_truncation, reason = "masked to a few bits")]
const fn pick(number: i64, bits: u32) -> usize {
    (number & ((1 << bits) - 1)) as usize
}

/// Converts a word index to a component of a page number.
#[expect(clippy::cast_possible_wrap, reason = "word indexes are less than 64")]
const fn place(at: usize) -> i64 {
    at as i64
}

impl PageKey {
    /// Returns the number of the region that contains the page. Each region has its own head.
    #[inline]
    pub(super) fn region(self) -> i64 {
        self.number >> (NODE_BITS + HEAD_BITS)
    }

    /// Returns the index of the word in the head that points to the page's leaf.
    #[inline]
    pub(super) fn leaf_at(self) -> usize {
        pick(self.number >> NODE_BITS, HEAD_BITS)
    }

    /// Returns the index of the word in the leaf that points to the page.
    #[inline]
    pub(super) fn page_at(self) -> usize {
        pick(self.number, NODE_BITS)
    }

    /// Returns `true` if one leaf covers both pages.
    #[inline]
    pub(super) fn shares_leaf(self, other: Self) -> bool {
        self.ledger == other.ledger && self.number >> NODE_BITS == other.number >> NODE_BITS
    }

    /// Returns the index of the hint for the page's leaf. Consecutive leaves of a ledger have different hints.
    #[inline]
    pub(super) fn hint_at(self) -> usize {
        pick(self.ledger ^ self.number >> NODE_BITS, HINT_BITS)
    }

    /// Returns the keys of the first and last pages of a region.
    pub(super) fn bounds((ledger, region): (i64, i64)) -> (Self, Self) {
        let first = region << (NODE_BITS + HEAD_BITS);
        let last = first | ((1 << (NODE_BITS + HEAD_BITS)) - 1);
        (Self { ledger, number: first }, Self { ledger, number: last })
    }

    /// Builds a key from a region and the word indexes in its head and leaf.
    pub(super) fn at((ledger, region): (i64, i64), leaf_at: usize, page_at: usize) -> Self {
        let leaf = region << HEAD_BITS | place(leaf_at);
        Self { ledger, number: leaf << NODE_BITS | place(page_at) }
    }
}

/// The sequence of word indexes that leads from the root to a region's head.
///
/// It depends only on the ledger and the region, so all threads search the same words.
pub(super) struct Path {
    hash: u64,
    region: u64,
    /// The current level. The root is level 0.
    level: u32,
}

/// An odd multiplier with well-mixed bits: 2^64 divided by the golden ratio.
const MIX: u64 = 0x9E37_79B9_7F4A_7C15;

impl Path {
    #[inline]
    #[expect(clippy::cast_sign_loss, reason = "the values are only hashed")]
    pub(super) fn to((ledger, region): (i64, i64)) -> Self {
        let lane = region & (LANES - 1);

        // Mix the ledger before adding the lane, so that differences in the two do not cancel out.
        let mixed = (ledger as u64).wrapping_mul(MIX);
        let mixed = (mixed ^ mixed >> 32 ^ lane as u64).wrapping_mul(MIX);
        Self { hash: (mixed ^ mixed >> 32).wrapping_mul(MIX), region: region as u64, level: 0 }
    }

    /// Returns the index of the word to follow in the root.
    #[inline]
    pub(super) fn first(&self) -> usize {
        (self.hash >> (64 - NODE_BITS)) as usize
    }

    /// Descends one level and returns the index of the word to follow in that head.
    #[inline]
    pub(super) fn next(&mut self) -> usize {
        self.level += 1;
        if self.level == LANE_LEVELS {
            self.hash ^= self.region.wrapping_mul(MIX);
        }

        self.hash = (self.hash ^ self.hash >> 29).wrapping_mul(MIX).wrapping_add(1);
        FURTHER + (self.hash >> (64 - HEAD_BITS)) as usize
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn correlated_ledgers_and_regions_get_distinct_hash_paths() {
        let patterns: [fn(i64) -> (i64, i64); 6] = [
            |at| (at, 0),
            |at| (1, -at),
            |at| (at << 32, at),
            |at| (at, at << 32),
            |at| (at, at),
            |at| ((at & 31) << 32, at >> 5),
        ];
        for pattern in patterns {
            let paths: BTreeSet<_> = (0..1024)
                .map(|at| {
                    let mut path = Path::to(pattern(at));
                    (path.first(), [(); 5].map(|()| path.next()))
                })
                .collect();
            assert!(paths.len() > 1000, "only {} distinct paths for 1024 regions", paths.len());
        }
    }
}
