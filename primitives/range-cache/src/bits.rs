//! Bit mask helpers.

use std::ops::Range;

/// An iterator over the indexes of the set bits in a word, lowest first.
pub(crate) struct Bits(pub(crate) u64);

impl Iterator for Bits {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        if self.0 == 0 {
            return None;
        }
        let lowest = self.0.trailing_zeros();
        self.0 &= self.0 - 1;
        Some(lowest)
    }
}

/// An iterator over the ranges of consecutive set bits in a word, lowest first.
///
/// The entries of a log are mostly consecutive, and a loop over a range is cheaper than one over [`Bits`].
pub(crate) struct Runs(pub(crate) u64);

impl Iterator for Runs {
    type Item = Range<u32>;

    #[inline]
    fn next(&mut self) -> Option<Range<u32>> {
        if self.0 == 0 {
            return None;
        }
        let first = self.0.trailing_zeros();
        // The carry clears the run and sets the bit after it, unless the run ends the word.
        let carried = self.0.wrapping_add(1 << first);
        self.0 &= carried;
        Some(first..carried.trailing_zeros())
    }
}

/// Returns a mask with the bits `first..=last` set.
pub(crate) const fn between(first: u32, last: u32) -> u64 {
    (u64::MAX << first) & (u64::MAX >> (63 - last))
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn runs_are_maximal_and_cover_exactly_the_set_bits() {
        // Rotating puts each pattern at both ends of the word, and across them.
        let patterns = (0..1 << 8).flat_map(|pattern: u64| [pattern, !pattern]);
        for word in patterns.flat_map(|pattern| (0..64).map(move |by| pattern.rotate_left(by))) {
            let runs: Vec<_> = Runs(word).collect();
            assert!(runs.is_sorted_by(|run, next| run.end < next.start), "{word:#x}: {runs:?}");
            assert!(runs.into_iter().flatten().eq(Bits(word)), "{word:#x}");
        }
    }
}
