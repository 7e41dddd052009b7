//! Records how the payload bytes are distributed over the entries that were appended since the open.
//!
//! A ledger's average entry size misjudges a part of it by orders of magnitude if entry sizes vary. Sparse
//! checkpoints bound that error instead. Their times likewise bound where a search by time must start.

/// The minimum number of bytes between two new checkpoints.
pub(super) const SPACING_BYTES: u64 = 16 << 10;
/// Older checkpoints are merged while the gap stays below this fraction of the bytes after it.
const PRECISION: u64 = 32;
/// The checkpoints are thinned when there are this many, or twice as many as after the last thinning.
const MIN_THINNING_LEN: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Checkpoint {
    pub(super) offset: i64,
    /// The number of bytes that were appended before `offset` since the open.
    pub(super) bytes: u64,
    /// A time by which the entries before `offset` were stored, in milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
}

#[derive(Debug)]
pub(super) struct SizeIndex {
    /// In ascending order, and never empty.
    checkpoints: Vec<Checkpoint>,
    thin_at: usize,
}

impl SizeIndex {
    /// Creates the index of a managed ledger whose first append has the offset `first`.
    pub(super) fn new(first: i64, time_ms: u64) -> Self {
        Self { checkpoints: vec![Checkpoint { offset: first, bytes: 0, time_ms }], thin_at: MIN_THINNING_LEN }
    }

    /// Adds a checkpoint, unless it is not after the last one.
    pub(super) fn push(&mut self, checkpoint: Checkpoint) {
        if self.checkpoints.last().is_some_and(|last| last.offset < checkpoint.offset) {
            self.checkpoints.push(checkpoint);
        }
        if self.checkpoints.len() >= self.thin_at {
            self.thin(checkpoint.bytes);
        }
    }

    fn thin(&mut self, total: u64) {
        let mut kept = vec![self.checkpoints[0]];
        for pair in self.checkpoints[1..].windows(2) {
            let previous_bytes = kept[kept.len() - 1].bytes;
            let next_bytes = pair[1].bytes;
            if next_bytes - previous_bytes > (total - next_bytes) / PRECISION {
                kept.push(pair[0]);
            }
        }

        kept.extend(self.checkpoints.last());
        self.thin_at = (2 * kept.len()).max(MIN_THINNING_LEN);
        self.checkpoints = kept;
    }

    /// Returns the estimated bytes from `offset` to `end`, or `None` if `offset` was appended before the
    /// open. `total` is the number of bytes that were appended before `end`.
    pub(super) fn bytes_from(&self, offset: i64, end: i64, total: u64) -> Option<u64> {
        let index = self.checkpoints.partition_point(|checkpoint| checkpoint.offset <= offset);
        let before = self.checkpoints[index.checked_sub(1)?];
        let (next_offset, next_bytes) =
            self.checkpoints.get(index).map_or((end, total), |next| (next.offset, next.bytes));

        let remaining = u128::try_from(next_offset - offset).unwrap_or(0);
        let entries = u128::try_from(next_offset - before.offset).unwrap_or(0);
        let within = (u128::from(next_bytes.saturating_sub(before.bytes)) * remaining)
            .checked_div(entries)
            .unwrap_or(0);
        Some(total.saturating_sub(next_bytes).saturating_add(u64::try_from(within).unwrap_or(u64::MAX)))
    }

    /// Returns the offset of the last checkpoint before which all entries were stored at or before `cutoff_ms`.
    pub(super) fn stored_by(&self, cutoff_ms: u64) -> Option<i64> {
        let older = self.checkpoints.iter().take_while(|checkpoint| checkpoint.time_ms <= cutoff_ms);
        older.last().map(|checkpoint| checkpoint.offset)
    }

    /// Returns a time at or after which the entry at `offset` was stored.
    pub(super) fn stored_since(&self, offset: i64) -> Option<u64> {
        // The first checkpoint is made together with the second, after the entries between them.
        let checkpoints = &self.checkpoints[1..];
        let index = checkpoints.partition_point(|checkpoint| checkpoint.offset <= offset);
        Some(checkpoints[index.checked_sub(1)?].time_ms)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn estimates_stay_close_while_the_index_stays_small() {
        // Long runs of small entries alternate with single large ones.
        let batch = |number: u64| if number % 7 < 2 { (1, 1 << 20) } else { (1_000, SPACING_BYTES) };
        let mut index = SizeIndex::new(5, 0);
        let mut exact = vec![(5, 0)];
        for number in 0..100_000 {
            let (entries, bytes) = batch(number);
            let (offset, total) = exact[exact.len() - 1];
            exact.push((offset + entries, total + bytes));
            index.push(Checkpoint { offset: offset + entries, bytes: total + bytes, time_ms: number });
            assert!(index.checkpoints.len() < 1_500);
        }

        let (end, total) = exact[exact.len() - 1];
        for (offset, before) in exact {
            let estimate = index.bytes_from(offset, end, total).unwrap();
            let actual = total - before;
            assert!(estimate.abs_diff(actual) <= actual / PRECISION, "{estimate} for {actual}");
        }
        assert_eq!(index.bytes_from(4, end, total), None);
    }
}
