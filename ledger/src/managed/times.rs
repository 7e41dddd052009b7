//! Records when the entries that were appended since the open were stored.
//!
//! The latest appends have exact times. Older ones are merged into runs, whose duration grows with their age. A pause
//! between appends stays visible for longest.

/// The number of runs at which some are merged.
const MAX_RUNS: usize = 32;
/// Runs are first merged if they then last no longer than this fraction of their age.
const PRECISION: u64 = 32;

/// The entries from `offset` up to the next run. The times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct Run {
    offset: i64,
    /// When the first of them was stored.
    first_ms: u64,
    /// When the last of them was stored.
    last_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct TimeIndex {
    /// In ascending order of their offsets.
    runs: Vec<Run>,
}

impl TimeIndex {
    /// Records that the entries from `offset` on are stored at `now_ms`, until the next call.
    pub(super) fn push(&mut self, offset: i64, now_ms: u64) {
        if self.runs.len() == MAX_RUNS {
            self.merge(now_ms);
        }
        self.runs.push(Run { offset, first_ms: now_ms, last_ms: now_ms });
    }

    /// Frees at least a quarter of the runs.
    fn merge(&mut self, now_ms: u64) {
        let mut tolerance = 1_u64;
        while self.runs.len() > MAX_RUNS / 4 * 3 {
            self.runs.dedup_by(|later, earlier| {
                // The clock may have been set back.
                let first_ms = earlier.first_ms.min(later.first_ms);
                let last_ms = earlier.last_ms.max(later.last_ms);
                let age_ms = now_ms.saturating_sub(last_ms).max(1);

                let is_merged =
                    (last_ms - first_ms).saturating_mul(PRECISION) <= age_ms.saturating_mul(tolerance);
                if is_merged {
                    *earlier = Run { first_ms, last_ms, ..*earlier };
                }
                is_merged
            });
            tolerance = tolerance.saturating_mul(2);
        }
    }

    /// Returns an offset before which all entries were stored at or before `cutoff_ms`. `end` follows the last entry.
    pub(super) fn stored_by(&self, cutoff_ms: u64, end: i64) -> Option<i64> {
        let older = self.runs.iter().take_while(|run| run.last_ms <= cutoff_ms).count();
        (older > 0).then(|| self.runs.get(older).map_or(end, |next| next.offset.min(end)))
    }

    /// Returns a time at or after which the entry at `offset` was stored.
    pub(super) fn stored_since(&self, offset: i64) -> Option<u64> {
        self.runs.iter().rfind(|run| run.offset <= offset).map(|run| run.first_ms)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn bounds_hold_and_a_pause_stays_exact_while_the_index_stays_small() {
        // An entry each millisecond, with a pause of a minute after the first half.
        let time_of = |offset: i64| 1_000 + offset.cast_unsigned() + if offset < 50_000 { 0 } else { 60_000 };
        let mut index = TimeIndex::default();
        for offset in 0..100_000 {
            index.push(offset, time_of(offset));
            assert!(index.runs.len() <= MAX_RUNS);
        }

        for offset in 0..100_000 {
            assert!(index.stored_since(offset).is_some_and(|time| time <= time_of(offset)));
            assert!(index.stored_by(time_of(offset), 100_000) <= Some(offset + 1));
        }
        assert_eq!(index.stored_since(-1), None);
        assert_eq!(index.stored_since(50_000), Some(time_of(50_000)));
        assert_eq!(index.stored_by(time_of(50_000) - 1, 100_000), Some(50_000));
        assert_eq!(index.stored_by(time_of(99_999), 100_000), Some(100_000));
    }
}
