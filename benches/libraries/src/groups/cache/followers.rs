//! Benchmarks of the time that one log takes to append a run, while other threads follow its tail.
//!
//! A run is 32 static payloads of 256 bytes. Each follower reads up to 64 entries at a time in a loop, and skips to
//! the tail if it has fallen behind the cache. Only the appends are timed, each on its own.

use std::hint::black_box;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{iter, thread};

use bytes::Bytes;
use crossbeam_utils::CachePadded;
use folio_range_cache::RangeCache;
use hdrhistogram::Histogram;

use super::logs::{DEQUES, Deques, HANDLES, Logs};
use crate::runner::{Block, Case, Effort, Metric, Row, Sample, Target, to_f64};

const PAYLOAD: &[u8] = &[1; 256];
const RUN: u16 = 32;
const MAX_READ: usize = 64;

/// The number of runs that are appended before a trial, by which both caches have touched all their memory.
const FILLING_RUNS: u64 = 4_400;
/// Runs per full trial.
const RUNS: u64 = 30_000;
/// The time after which a writer ends its trial early. Preempted readers of a lock can stall it for seconds.
const MAX_TIME: Duration = Duration::from_millis(200);

/// The number of empty reads after which a follower checks whether it has fallen behind, or must stop.
const EMPTY_READS_PER_CHECK: u32 = 64;

/// Block names, with the number of followers.
const SETTINGS: [(&str, usize); 2] =
    [("run latency beside one follower", 1), ("run latency beside four followers", 4)];

/// Reads log 0 from its `tail` until that is 0.
fn follow(cache: &impl Logs, tail: &AtomicU64) {
    let mut buffer = Vec::new();
    while let mut position @ 1.. = tail.load(Ordering::Acquire) {
        let mut reader = cache.reader(0, position);
        let mut empty_reads = 0;
        loop {
            // The entries before `end` have been appended, so an empty read below it is a miss.
            let end = (empty_reads == EMPTY_READS_PER_CHECK).then(|| tail.load(Ordering::Acquire));
            cache.read(&mut reader, MAX_READ, &mut buffer);
            if buffer.is_empty() && end.is_some_and(|end| end == 0 || position < end) {
                break;
            }

            position += black_box(&buffer).len() as u64;
            empty_reads = if buffer.is_empty() && end.is_none() { empty_reads + 1 } else { 0 };
            buffer.clear();
        }
    }
}

fn trial<C: Logs>(followers: usize, effort: Effort) -> Sample {
    let cache = C::open(1);
    let mut writer = cache.writer(0);
    let mut append = |run: u64| {
        let payloads = iter::repeat_n(Bytes::from_static(PAYLOAD), RUN.into());
        cache.append(&mut writer, run * u64::from(RUN), payloads);
    };
    (0..FILLING_RUNS).for_each(&mut append);

    let tail = CachePadded::new(AtomicU64::new(FILLING_RUNS * u64::from(RUN)));
    let started = Barrier::new(followers + 1);
    let mut latencies = Histogram::<u64>::new_with_max(1 << 36, 2).expect("the bounds are valid");

    thread::scope(|scope| {
        for _ in 0..followers {
            scope.spawn(|| {
                started.wait();
                follow(&cache, &tail);
            });
        }
        started.wait();

        let deadline = Instant::now() + MAX_TIME;
        for run in FILLING_RUNS..FILLING_RUNS + effort.scale(RUNS) {
            let start = Instant::now();
            append(run);
            latencies.saturating_record(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));

            tail.store((run + 1) * u64::from(RUN), Ordering::Release);
            if start > deadline {
                break;
            }
        }
        tail.store(0, Ordering::Release);
    });

    let at = |quantile| to_f64(latencies.value_at_quantile(quantile));
    Sample::new().with(Metric::P50, at(0.5)).with(Metric::P99, at(0.99)).with(Metric::P999, at(0.999))
}

pub(super) fn blocks() -> [Block; 2] {
    SETTINGS.map(|(name, followers)| {
        let ours = Case::new(HANDLES, move |effort| trial::<RangeCache<Bytes>>(followers, effort));
        let peer = Case::new(DEQUES, move |effort| trial::<Deques>(followers, effort));
        Block::new(name, vec![ours, peer])
    })
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for (block, _) in SETTINGS {
        for metric in [Metric::P50, Metric::P99, Metric::P999] {
            let name = format!("{block} vs {DEQUES}, {}", metric.label());
            targets.push(Target::shown(name, Row::case(block, HANDLES), Row::case(block, DEQUES), metric));
        }
    }
    targets
}
