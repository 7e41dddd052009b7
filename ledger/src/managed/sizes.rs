//! Records how the payload bytes are distributed over the entries that were appended since the open.
//!
//! A ledger's average entry size misjudges a part of it by orders of magnitude if entry sizes vary. Sparse
//! checkpoints bound that error instead.

/// The minimum number of bytes between two new checkpoints.
pub(super) const SPACING_BYTES: u64 = 16 << 10;
/// Older checkpoints are merged while the gap stays below this fraction of the bytes after it.
const PRECISION: u64 = 32;
/// The checkpoints are thinned when there are this many, or twice as many as after the last thinning.
const MIN_THINNING_LEN: usize = 64;

/// An offset, and the number of bytes that were appended before it since the open.
pub(super) type Checkpoint = (i64, u64);

#[derive(Debug)]
pub(super) struct SizeIndex {
    /// In ascending order, and never empty.
    checkpoints: Vec<Checkpoint>,
    thin_at: usize,
}

impl SizeIndex {
    /// Creates the index of a managed ledger whose first append has the offset `first`.
    pub(super) fn new(first: i64) -> Self {
        Self { checkpoints: vec![(first, 0)], thin_at: MIN_THINNING_LEN }
    }

    /// Adds a checkpoint, unless it is not after the last one.
    pub(super) fn push(&mut self, checkpoint: Checkpoint) {
        if self.checkpoints.last().is_some_and(|last| last.0 < checkpoint.0) {
            self.checkpoints.push(checkpoint);
        }
        if self.checkpoints.len() >= self.thin_at {
            self.thin(checkpoint.1);
        }
    }

    fn thin(&mut self, total: u64) {
        let mut kept = vec![self.checkpoints[0]];
        for pair in self.checkpoints[1..].windows(2) {
            let previous_bytes = kept[kept.len() - 1].1;
            let next_bytes = pair[1].1;
            if next_bytes - previous_bytes > (total - next_bytes) / PRECISION {
                kept.push(pair[0]);
            }
        }

        kept.extend(self.checkpoints.last());
        self.thin_at = (2 * kept.len()).max(MIN_THINNING_LEN);
        self.checkpoints = kept;
    }

    /// Returns the estimated bytes from `offset` to `end`, or `None` if `offset` was appended before the
    /// open.
    pub(super) fn bytes_from(&self, offset: i64, end: Checkpoint) -> Option<u64> {
        let index = self.checkpoints.partition_point(|checkpoint| checkpoint.0 <= offset);
        let before = self.checkpoints[index.checked_sub(1)?];
        let after = *self.checkpoints.get(index).unwrap_or(&end);

        let remaining = u128::try_from(after.0 - offset).unwrap_or(0);
        let entries = u128::try_from(after.0 - before.0).unwrap_or(0);
        let within =
            (u128::from(after.1.saturating_sub(before.1)) * remaining).checked_div(entries).unwrap_or(0);
        Some(end.1.saturating_sub(after.1).saturating_add(u64::try_from(within).unwrap_or(u64::MAX)))
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn estimates_stay_close_while_the_index_stays_small() {
        // Long runs of small entries alternate with single large ones.
        let batch = |number: u64| if number % 7 < 2 { (1, 1 << 20) } else { (1_000, SPACING_BYTES) };
        let mut index = SizeIndex::new(5);
        let mut exact = vec![(5, 0)];
        for number in 0..100_000 {
            let (entries, bytes) = batch(number);
            let (offset, total) = exact[exact.len() - 1];
            exact.push((offset + entries, total + bytes));
            index.push((offset + entries, total + bytes));
            assert!(index.checkpoints.len() < 1_500);
        }

        let end = exact[exact.len() - 1];
        for (offset, before) in exact {
            let estimate = index.bytes_from(offset, end).unwrap();
            let actual = end.1 - before;
            assert!(estimate.abs_diff(actual) <= actual / PRECISION, "{estimate} for {actual}");
        }
        assert_eq!(index.bytes_from(4, end), None);
    }
}
