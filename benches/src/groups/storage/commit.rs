//! Benchmarks of a single writer that waits for each commit to become durable.
//!
//! One operation is one entry. A commit appends consecutive entries from preallocated buffers, and returns
//! once they would survive a power loss. The latency of each commit is also recorded.
//!
//! Each trial writes a new ledger. It starts with an untimed warm-up of one eighth as many commits, and ends
//! with an untimed check of a sample of the entries. Trimmed logs first run extra trials, so that the
//! measured trials reuse space.

use std::time::Instant;

use bytes::Bytes;
use hdrhistogram::Histogram;

use crate::fixtures::Random;
use crate::runner::{Case, Effort, Mark, Metric, Sample, sample_between, to_f64, with_rate};

/// The common interface of the benchmarked stores.
pub(super) trait Log: 'static {
    /// Creates an empty store.
    fn open(effort: Effort) -> Self;

    /// Starts writing to `ledger`. If `trimmed` is set, deletes the previous ledger first.
    fn begin(&mut self, ledger: i64, trimmed: bool);

    /// Appends `entries` to the current ledger and blocks until they are durable. May empty the vector.
    fn commit(&mut self, first: i64, entries: &mut Vec<Bytes>);

    /// Returns an entry of the current ledger, or `None` if it is unavailable.
    fn read(&mut self, entry: i64) -> Option<Vec<u8>>;
}

/// The parameters of a commit workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    /// The block name.
    pub(super) name: &'static str,
    /// Bytes per entry.
    pub(super) bytes: usize,
    /// Entries per commit.
    pub(super) entries: usize,
    /// Commits per full trial.
    pub(super) commits: u64,
    /// Whether each trial first deletes the previous trial's entries.
    pub(super) trimmed: bool,
}

/// Returns a big-endian key that sorts in append order.
pub(super) fn key(ledger: i64, entry: i64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&ledger.to_be_bytes());
    key[8..].copy_from_slice(&entry.to_be_bytes());
    key
}

/// Converts an entry count to the type of entry IDs.
pub(super) fn count(entries: usize) -> i64 {
    i64::try_from(entries).expect("the entry count should fit in i64")
}

/// Returns `count` random, incompressible payloads of `bytes` bytes, each in its own buffer.
pub(super) fn payloads(bytes: usize, count: usize) -> Vec<Bytes> {
    let mut random = Random::new(7);
    let mut one = || (0..bytes).map(|_| u8::try_from(random.below(256)).unwrap_or(0)).collect::<Vec<u8>>();
    (0..count).map(|_| Bytes::from(one())).collect()
}

/// A histogram of latencies, in nanoseconds.
pub(super) struct Times(Histogram<u64>);

impl Times {
    pub(super) fn new() -> Self {
        Self(
            Histogram::new_with_bounds(1, 60_000_000_000, 3)
                .expect("the histogram bounds and precision should be valid"),
        )
    }

    pub(super) fn took(&mut self, began: Instant) {
        self.0.saturating_record(u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns `sample` with the p50 and p99 latency added.
    pub(super) fn add_to(&self, sample: Sample) -> Sample {
        let at = |quantile| to_f64(self.0.value_at_quantile(quantile));
        sample.with(Metric::P50, at(0.5)).with(Metric::P99, at(0.99))
    }
}

/// The number of discarded warm-up trials for a trimmed log.
const BEFORE: u64 = 3;

/// Returns a case for the store `L`, which is opened in the first trial.
pub(super) fn case<L: Log>(name: &'static str, setting: Setting) -> Case {
    let entries = payloads(setting.bytes, setting.entries);
    let mut log = None;
    let mut ledger = 0;
    Case::new(name, move |effort| {
        let log = log.get_or_insert_with(|| L::open(effort));
        let mut next = || {
            ledger += 1;
            log.begin(ledger, setting.trimmed);
            (ledger, trial(log, &entries, effort.pick(setting.commits, 2)))
        };
        let (number, mut sample) = next();
        if setting.trimmed && number == 1 {
            (0..effort.pick(BEFORE, 1)).for_each(|_| (_, sample) = next());
        }
        sample
    })
}

fn trial(log: &mut impl Log, entries: &[Bytes], commits: u64) -> Sample {
    let mut first = 0;
    let mut times = Times::new();
    let before = commits.div_ceil(8);
    let mut batches: Vec<_> = (0..before + commits).map(|_| entries.to_vec()).collect();
    let mut batches = batches.iter_mut();
    let mut commit = |times: Option<&mut Times>| {
        let batch = batches.next().expect("every commit should have a prepared batch");
        let began = Instant::now();
        log.commit(first, batch);
        if let Some(times) = times {
            times.took(began);
        }
        first += count(entries.len());
    };
    for _ in 0..before {
        commit(None);
    }
    let start = Mark::now();
    for _ in 0..commits {
        commit(Some(&mut times));
    }
    let sample = sample_between(start, Mark::now(), commits * entries.len() as u64);
    for (entry, expected) in (0..first).zip(entries.iter().cycle()).step_by(997) {
        if let Some(read) = log.read(entry) {
            assert_eq!(read, **expected, "entry {entry}");
        }
    }
    times.add_to(with_rate(sample))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_order_of_entries() {
        let keys = [key(1, 255), key(1, 256), key(2, 0), key(256, 0)];
        assert!(keys.is_sorted());
    }

    /// An in-memory log.
    struct MemoryLog(Vec<Bytes>, i64);

    impl Log for MemoryLog {
        fn open(_effort: Effort) -> Self {
            Self(Vec::new(), 0)
        }

        fn begin(&mut self, ledger: i64, trimmed: bool) {
            assert!(ledger == self.1 + 1 && trimmed);
            *self = Self(Vec::new(), ledger);
        }

        fn commit(&mut self, first: i64, entries: &mut Vec<Bytes>) {
            assert_eq!(first, count(self.0.len()), "entry IDs should be consecutive");
            self.0.append(entries);
        }

        fn read(&mut self, entry: i64) -> Option<Vec<u8>> {
            usize::try_from(entry).ok().map(|entry| self.0[entry].to_vec())
        }
    }

    #[test]
    fn trial_commits_consecutive_entries_and_reports_a_rate() {
        let setting = Setting { name: "planted", bytes: 5, entries: 7, commits: 9, trimmed: true };
        let mut case = case::<MemoryLog>("kept", setting);
        for effort in [Effort::Smoke, Effort::Full] {
            let sample = case.trial(effort);
            let rate = sample.get(Metric::Rate).zip(sample.get(Metric::Wall));
            assert!(rate.is_some_and(|(rate, wall)| (rate * wall / 1e9 - 1.0).abs() < 1e-9), "{sample:?}");
            assert!(sample.get(Metric::P50) <= sample.get(Metric::P99));
        }
    }

    #[test]
    fn payloads_differ() {
        let payloads = payloads(128, 100);
        assert!(payloads.windows(2).all(|pair| pair[0] != pair[1] && pair[0].len() == 128));
    }
}
