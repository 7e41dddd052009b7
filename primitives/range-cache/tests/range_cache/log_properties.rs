//! Property tests that compare writers and readers of logs with a vector for each log.

use folio_range_cache::{EvictionQueue, Instant, LogError, LogReader, LogWriter, NextEntry, RangeCache};
use proptest::prelude::*;

use crate::common::{Value, ValueTracker, assert_cache_empty};

const LOGS: u64 = 2;
const BUDGET: u64 = 1_000;
const MAX_STEPS: usize = 60;
const MAX_RUN: usize = 100;

#[derive(Clone, Debug)]
enum Step {
    /// Appends entries of these weights.
    Append(Vec<u64>),
    /// Removes this many entries from the end.
    Truncate(usize),
    Read {
        max_entries: usize,
        max_weight: u64,
    },
    /// Seeks to this many entries before the end.
    Seek(usize),
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let step = prop_oneof![
        4 => prop::collection::vec(0..5_u64, 0..MAX_RUN).prop_map(Step::Append),
        2 => (0..5_u64).prop_map(|weight| Step::Append(vec![weight])),
        2 => (0..80_usize).prop_map(Step::Truncate),
        6 => (0..150_usize, 0..400_u64).prop_map(|(max_entries, max_weight)| Step::Read { max_entries, max_weight }),
        2 => (0..100_usize).prop_map(Step::Seek),
    ];
    prop::collection::vec((0..LOGS, step), 0..MAX_STEPS)
}

/// The handles of a log, and their model.
struct Log {
    ledger: i64,
    writer: LogWriter<Value>,
    reader: LogReader<Value>,
    /// The ID and the weight of each entry.
    entries: Vec<(usize, u64)>,
    position: usize,
    /// The first index of each truncation since the last successful read or seek.
    truncations: Vec<usize>,
}

impl Log {
    fn position_of(&self, index: usize) -> (i64, i64) {
        (self.ledger, i64::try_from(index).unwrap())
    }

    fn step(&mut self, cache: &RangeCache<Value>, tracker: &ValueTracker, step: Step) {
        let end = self.entries.len();
        match step {
            Step::Append(weights) => {
                let value = |(index, weight): (usize, &u64)| tracker.value(self.position_of(index), *weight);
                let run: Vec<_> = (end..).zip(&weights).map(value).collect();
                self.entries.extend(run.iter().map(|value| value.id).zip(weights));
                self.writer.append(end as u64, run).unwrap();
            }
            Step::Truncate(count) => {
                let from = end.saturating_sub(count);
                self.writer.truncate(from as u64).unwrap();
                self.entries.truncate(from);
                self.truncations.push(from);
            }
            Step::Read { max_entries, max_weight } => self.read(cache, max_entries, max_weight),
            Step::Seek(count) => {
                self.position = end.saturating_sub(count);
                self.reader.seek(self.position as u64).unwrap();
                self.truncations.clear();
            }
        }
        assert_eq!(self.reader.position(), self.position as u64);

        let cached = (0..self.entries.len()).map(|index| cache.contains(self.position_of(index)));
        assert!(cached.is_sorted(), "the cached entries are not the newest of their log");
    }

    fn read(&mut self, cache: &RangeCache<Value>, max_entries: usize, max_weight: u64) {
        let mut values = Vec::new();
        let result = self.reader.read(&mut values, max_entries, max_weight);
        let is_truncated = self.truncations.iter().any(|from| *from < self.position);
        if result == Err(LogError::Truncated) {
            assert!(is_truncated, "the report has no cause");
            return;
        }
        assert!(!is_truncated, "a truncation was not reported");
        self.truncations.clear();

        let mut expected = Vec::new();
        let mut left = max_weight;
        for (index, &(id, weight)) in self.entries.iter().enumerate().skip(self.position).take(max_entries) {
            if !cache.contains(self.position_of(index)) || (weight > left && !expected.is_empty()) {
                break;
            }
            left = left.saturating_sub(weight);
            expected.push(id);
        }
        assert_eq!(values.iter().map(|value| value.id).collect::<Vec<_>>(), expected);
        self.position += expected.len();

        let next = if cache.contains(self.position_of(self.position)) {
            NextEntry::Cached
        } else if self.position < self.entries.len() {
            NextEntry::Evicted
        } else {
            NextEntry::Unwritten
        };
        assert_eq!(self.reader.next_entry(), next);

        let end = self.entries.len();
        let first = (0..end).find(|index| cache.contains(self.position_of(*index)));
        assert_eq!(
            cache.cached_range(self.ledger.cast_unsigned()),
            first.map(|first| first as u64..end as u64)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(folio_test_support::count("PROPTEST_CASES", 100, 2_000)))]

    #[test]
    fn handles_match_a_vector_for_each_log(steps in steps(), trims in any::<bool>()) {
        let queue = EvictionQueue::default();
        let cache = if trims { RangeCache::with_budget(BUDGET) } else { RangeCache::new(&queue) };
        let tracker = ValueTracker::new(MAX_STEPS * MAX_RUN);
        let open = |log: u64| Log {
            ledger: log.cast_signed(),
            writer: cache.writer(log),
            reader: cache.reader(log, 0).unwrap(),
            entries: Vec::new(),
            position: 0,
            truncations: Vec::new(),
        };
        let mut logs: Vec<_> = (0..LOGS).map(open).collect();

        for (log, step) in steps {
            logs[usize::try_from(log).unwrap()].step(&cache, &tracker, step);
            prop_assert!(!trims || cache.weight() <= BUDGET);
            prop_assert_eq!(tracker.copies(), cache.len());
        }

        drop(logs);
        queue.evict_before(Instant::from_nanos(1), Instant::ORIGIN).unwrap();
        prop_assert!(trims || cache.is_empty(), "the queue misses a page");
        cache.clear();
        assert_cache_empty(&cache);
        tracker.assert_all_dropped();
    }
}
