//! Benchmarks of one log in `RangeCache::with_budget`, against a `VecDeque` behind a lock.
//!
//! Each trial starts with a new, full cache of 16 MiB. Payloads are 256 static bytes, which leaves out the
//! allocations and reference counts that cost every cache the same. One operation inserts or reads one entry, and
//! only the thread that does so is timed. Concurrent readers clone the newest 64 entries in a loop.

use std::hint::black_box;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_utils::CachePadded;
use folio_range_cache::RangeCache;
use hdrhistogram::Histogram;

use super::deque::LockedDeque;
use crate::runner::{Against, Block, Case, Effort, Metric, Row, Sample, Target, ThreadMark, to_f64};

const INSERTER: &str = "RangeCache::with_budget";
const PUT: &str = "RangeCache::put";
const DEQUE: &str = "RwLock<VecDeque>";

const INSERT: &str = "one log: insert";
const BESIDE_ONE: &str = "one log: insert beside a reader";
const BESIDE_FOUR: &str = "one log: insert beside four readers";
const LATENCY: &str = "one log: insert latency beside four readers";
const READ_MANY: &str = "one log: contiguous of 64";
const READ_ONE: &str = "one log: contiguous of 1";

const BUDGET: u64 = 16 << 20;
const PAYLOAD: &[u8] = &[1; 256];

/// The number of entries that are inserted before a trial, by which both caches have touched all their memory.
const FILLED: u64 = 140_000;

/// The number of newest entries over which timed reads cycle.
const READ_WINDOW: u64 = 20_000;

/// The number of entries that a concurrent reader clones at a time.
const BATCH: u16 = 64;

/// Operations per full trial.
const OPERATIONS: u64 = 500_000;

/// The time after which a writer ends its trial early. Preempted readers of a lock can stall it for seconds.
const MAX_TIME: Duration = Duration::from_millis(200);

/// The number of inserts between two checks of [`MAX_TIME`].
const CHECK_INTERVAL: u64 = 1_000;

/// A cache of the newest entries of one log.
trait LogCache: Sync + 'static {
    fn open() -> Self;

    /// Returns a function that appends the entry with the next index.
    fn writer(&self) -> impl FnMut(u64, Bytes);

    fn read(&self, from: u64, max: usize) -> Vec<Bytes>;
}

impl LogCache for LockedDeque {
    fn open() -> Self {
        Self::with_budget(BUDGET)
    }

    fn writer(&self) -> impl FnMut(u64, Bytes) {
        |_, value| self.append([value])
    }

    fn read(&self, from: u64, max: usize) -> Vec<Bytes> {
        self.contiguous(from, max)
    }
}

struct Ours<const HAS_INSERTER: bool>(RangeCache<Bytes>);

impl<const HAS_INSERTER: bool> LogCache for Ours<HAS_INSERTER> {
    fn open() -> Self {
        Self(RangeCache::with_budget(BUDGET))
    }

    fn writer(&self) -> impl FnMut(u64, Bytes) {
        let mut tail = self.0.inserter();
        move |index, value| {
            let position = (0, index.cast_signed());
            let inserted = if HAS_INSERTER { tail.put(position, value) } else { self.0.put(position, value) };
            inserted.expect("the cache should make space for every entry");
        }
    }

    fn read(&self, from: u64, max: usize) -> Vec<Bytes> {
        self.0.contiguous((0, from.cast_signed()), max)
    }
}

#[derive(Clone, Copy)]
enum Workload {
    Insert {
        readers: usize,
    },
    /// Reads the clock around each insert, so it reports only percentiles.
    InsertLatency {
        readers: usize,
    },
    Read {
        entries: u16,
    },
}

impl Workload {
    fn trial<C: LogCache>(self, effort: Effort) -> Sample {
        let cache = C::open();
        let payload = Bytes::from_static(PAYLOAD);
        let mut put = cache.writer();
        (0..FILLED).for_each(|index| put(index, payload.clone()));

        let operations = effort.scale(OPERATIONS);
        match self {
            Self::Insert { readers } => {
                append(&cache, readers, operations, |index| put(index, payload.clone()))
            }
            Self::InsertLatency { readers } => {
                let mut latencies = Histogram::<u64>::new_with_max(1 << 36, 2).expect("the bounds are valid");
                append(&cache, readers, operations, |index| {
                    let start = Instant::now();
                    put(index, payload.clone());
                    latencies
                        .saturating_record(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
                });

                let at = |quantile| to_f64(latencies.value_at_quantile(quantile));
                Sample::new()
                    .with(Metric::P50, at(0.5))
                    .with(Metric::P99, at(0.99))
                    .with(Metric::P999, at(0.999))
            }
            Self::Read { entries } => read(&cache, entries, operations),
        }
    }

    fn case<C: LogCache>(self, name: &str) -> Case {
        Case::new(name, move |effort| self.trial::<C>(effort))
    }
}

/// Times up to `operations` calls of `put` while `readers` threads follow the tail.
fn append(cache: &impl LogCache, readers: usize, operations: u64, mut put: impl FnMut(u64)) -> Sample {
    // The index up to which readers read, or 0 once they must stop.
    let tail = CachePadded::new(AtomicU64::new(FILLED));
    let started = Barrier::new(readers + 1);

    thread::scope(|scope| {
        for _ in 0..readers {
            scope.spawn(|| {
                started.wait();
                while let end @ 1.. = tail.load(Ordering::Acquire) {
                    black_box(cache.read(end - u64::from(BATCH), BATCH.into()));
                }
            });
        }
        started.wait();

        let deadline = Instant::now() + MAX_TIME;
        let start = ThreadMark::now();
        let mut inserted = 0;
        while inserted == 0 || inserted < operations && Instant::now() < deadline {
            for index in FILLED + inserted..FILLED + inserted + CHECK_INTERVAL {
                put(index);
                if index % u64::from(BATCH) == 0 {
                    tail.store(index, Ordering::Release);
                }
            }
            inserted += CHECK_INTERVAL;
        }
        let time = start.elapsed();

        tail.store(0, Ordering::Release);
        time.sample(inserted)
    })
}

/// Times reads of `entries` at a time, until about `operations` entries have been read.
fn read(cache: &impl LogCache, entries: u16, operations: u64) -> Sample {
    let step = u64::from(entries);
    let reads = operations / step;

    let start = ThreadMark::now();
    for turn in 0..reads {
        let from = FILLED - READ_WINDOW - step + turn * step % READ_WINDOW;
        assert_eq!(black_box(cache.read(from, entries.into())).len(), usize::from(entries));
    }
    start.elapsed().sample(reads * step)
}

pub(super) fn blocks() -> Vec<Block> {
    let block = |(name, workload): (&str, Workload)| {
        let mut cases = vec![workload.case::<Ours<true>>(INSERTER)];
        if !matches!(workload, Workload::Read { .. }) {
            cases.push(workload.case::<Ours<false>>(PUT));
        }
        cases.push(workload.case::<LockedDeque>(DEQUE));
        Block::new(name, cases)
    };
    [
        (INSERT, Workload::Insert { readers: 0 }),
        (BESIDE_ONE, Workload::Insert { readers: 1 }),
        (BESIDE_FOUR, Workload::Insert { readers: 4 }),
        (LATENCY, Workload::InsertLatency { readers: 4 }),
        (READ_MANY, Workload::Read { entries: 64 }),
        (READ_ONE, Workload::Read { entries: 1 }),
    ]
    .map(block)
    .into()
}

pub(super) fn targets() -> Vec<Target> {
    let name = |block: &str, case: &str| format!("{block}, {case} vs {DEQUE}");
    let limited =
        [(READ_MANY, INSERTER, 1.2, 1.0), (READ_ONE, INSERTER, 1.5, 1.0)].map(|(block, case, gate, goal)| {
            let against = Against::Row(Row::case(block, DEQUE));
            Target::lower(name(block, case), Row::case(block, case), against, Metric::Cpu, gate, goal)
        });

    let shown = [
        (INSERT, INSERTER, Metric::Cpu),
        (INSERT, PUT, Metric::Cpu),
        (BESIDE_ONE, INSERTER, Metric::Cpu),
        (BESIDE_ONE, PUT, Metric::Cpu),
        (BESIDE_ONE, INSERTER, Metric::Wall),
        (BESIDE_FOUR, INSERTER, Metric::Wall),
        (LATENCY, INSERTER, Metric::P999),
    ]
    .map(|(block, case, metric)| {
        let name = format!("{}, {}", name(block, case), metric.label());
        Target::shown(name, Row::case(block, case), Row::case(block, DEQUE), metric)
    });
    limited.into_iter().chain(shown).collect()
}
