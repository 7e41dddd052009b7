//! Concurrent reads through an entry cache, including tailing and catch-up workloads.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant as StdInstant};

use crate::common::{TIMEOUT, Value, run_threads, wait_until};
use crate::fixture::{Fixture, cache_options, request};
use crate::storage::WEIGHT;
use bytes::Bytes;
use folio_cache::pending::{ReadDone, ReadStorage, StorageFailure, Stored};
use folio_cache::{
    ActiveCursors, CacheManager, CacheOptions, EntryCache, EntryCacheOptions, ReadEntry, ReadError,
    ReadRequest,
};
use folio_sync::test_util::{ManualClock, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, Rejected, arc_dyn};
use folio_test_support::Random;

/// The number of entry IDs that are read, appended and invalidated.
const ENTRIES: i64 = 200;

/// The number of reads per reader.
const READS: usize = 400;

/// The number of reader threads.
const READERS: usize = 3;

/// Counts completed reads by outcome.
#[derive(Default)]
struct Outcomes {
    callbacks: AtomicUsize,
    read: AtomicUsize,
    missing: AtomicUsize,
    failed: AtomicUsize,
    too_many: AtomicUsize,
}

impl Outcomes {
    /// Returns the number of reads whose result passed its checks.
    fn all(&self) -> usize {
        let outcomes = [&self.read, &self.missing, &self.failed, &self.too_many];
        outcomes.iter().map(|outcomes| outcomes.load(Ordering::Acquire)).sum()
    }

    /// Returns whether every callback has run. Panics after a timeout.
    fn is_over(&self, began: StdInstant) -> bool {
        assert!(began.elapsed() < 2 * TIMEOUT, "a read never completed, or a reader panicked");
        self.callbacks.load(Ordering::Acquire) == READERS * READS
    }

    /// Checks and counts the result of a read.
    fn add(
        &self,
        cache: &EntryCache<Value>,
        first: i64,
        count: i64,
        outcome: Result<Vec<ReadEntry<Value>>, ReadError>,
    ) {
        let counter = match outcome {
            Ok(entries) => {
                assert!(!entries.is_empty() && entries.len() <= usize::try_from(count).unwrap());
                assert!(entries.iter().all(|entry| entry.position == entry.value.position));
                let positions = entries.iter().map(|entry| entry.position.1);
                assert!(positions.eq((first..).take(entries.len())), "in order, without a gap");
                cache.mark_read(&entries);
                &self.read
            }
            Err(ReadError::Missing(_)) => &self.missing,
            Err(ReadError::Storage(_)) => &self.failed,
            Err(ReadError::TooManyReads(_)) => &self.too_many,
            Err(error) => panic!("{error}"),
        };
        counter.fetch_add(1, Ordering::Release);
    }
}

/// Counts a callback when dropped, even if checking its result panicked.
struct CountCallback<'a>(&'a Outcomes);

impl Drop for CountCallback<'_> {
    fn drop(&mut self) {
        self.0.callbacks.fetch_add(1, Ordering::Release);
    }
}

/// Makes `READS` random reads, with up to eight in flight.
fn run_reader(fixture: &Fixture, outcomes: &Arc<Outcomes>, random: &mut Random) {
    let completed = Arc::new(AtomicUsize::new(0));
    for read in 0..READS {
        let (first, count) = (random.below(ENTRIES), 1 + random.below(24));
        let (outcomes, cache, callbacks) =
            (Arc::clone(outcomes), fixture.cache.clone(), Arc::clone(&completed));
        fixture.cache.read(request(first, first + count - 1), Vec::new(), move |outcome| {
            callbacks.fetch_add(1, Ordering::Release);
            let _count = CountCallback(&outcomes);
            outcomes.add(&cache, first, count, outcome);
        });
        wait_until("earlier reads have completed", || read < completed.load(Ordering::Acquire) + 8);
    }
}

/// Randomly appends, invalidates, evicts and advances time.
fn mutate(fixture: &Fixture, random: &mut Random, is_over: impl Fn() -> bool) {
    let mut inserter = fixture.cache.inserter();
    while !is_over() {
        if fixture.tracker.created() < 100_000 {
            let position = (1, random.below(ENTRIES));
            inserter.insert(position, fixture.tracker.value(position, WEIGHT), 1, fixture.manager.now());
        }
        match random.below(80) {
            0 => drop(fixture.cache.invalidate_all(1)),
            1 => drop(fixture.cache.invalidate_before((1, random.below(ENTRIES)))),
            2 => drop(fixture.timers.advance(Duration::from_millis(3))),
            3..8 => drop(fixture.executor.run_all()),
            _ => {}
        }
        thread::yield_now();
    }
}

/// Completes storage reads in random order, with every kind of result.
fn complete_reads(fixture: &Fixture, random: &mut Random, is_over: impl Fn() -> bool) {
    while !is_over() {
        let waiting = fixture.storage.waiting();
        let read = fixture.storage.try_take(random.below(waiting.max(1)));
        let Some(read) = read else {
            thread::yield_now();
            continue;
        };
        let wanted = read.range.2;
        match random.below(8) {
            0 => read.fail(),
            1 => drop(read),
            2 => read.complete_with(wanted + 2),
            3 => read.complete_with(random.below(wanted)),
            4 => read.complete_sliced(),
            5 => read.done.fail(StorageFailure::Closed),
            _ => read.complete(),
        }
    }
}

/// Readers race with appends, invalidations, eviction, timeouts and storage that misbehaves in every way. At
/// the end, all permits are released and every value is dropped once.
///
/// Which paths a run covers depends on scheduling, so the test repeats until one run covers them all.
#[test]
fn concurrent_reads_complete_once_in_order_and_without_gaps() {
    let runs = (0..50).take_while(|_| !run_workload()).count();
    assert!(runs < 50, "no run covered every path");
}

/// Runs the workload once, and returns whether it covered every path.
fn run_workload() -> bool {
    let mut options = cache_options(160 * (WEIGHT + 64));
    options.budget = 120 * WEIGHT;
    options.reads.max_queued = 12;
    options.reads.timeout = Some(Duration::from_millis(5));
    let fixture = Fixture::with_values(options, EntryCacheOptions::default(), 1, 200_000);
    fixture.append(0..1);
    let (outcomes, began) = (Arc::new(Outcomes::default()), StdInstant::now());
    run_threads(READERS + 3, |thread| {
        let mut random = Random::new(thread as u64);
        match thread {
            0..READERS => run_reader(&fixture, &outcomes, &mut random),
            READERS => mutate(&fixture, &mut random, || outcomes.is_over(began)),
            _ => complete_reads(&fixture, &mut random, || outcomes.is_over(began)),
        }
    });
    let (all, read) = (outcomes.all(), outcomes.read.load(Ordering::Relaxed));
    assert_eq!(all, READERS * READS, "each read must complete once");
    let counts = fixture.counts();
    assert_eq!(counts.failures, (all - read) as u64);
    fixture.assert_no_leaks();
    let covered =
        [counts.hits, counts.partial, counts.fallbacks, outcomes.failed.load(Ordering::Relaxed) as u64];
    read > READS / 4 && covered.iter().all(|&count| count > 0)
}

/// Runs each job at once, on the thread that submits it.
struct CallerRuns;

impl Executor for CallerRuns {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        job.run();
        Ok(())
    }
}

/// The size of an entry in bytes.
const BYTES: usize = 128;

/// Returns a payload that starts with the entry ID.
fn payload(entry: i64) -> Bytes {
    let mut payload = vec![0; BYTES];
    payload[..8].copy_from_slice(&entry.to_le_bytes());
    payload.into()
}

/// Storage that counts the reads of each entry, and completes them on its own thread.
struct CountingStorage {
    reads: Arc<Vec<AtomicU64>>,
    work: Arc<Work>,
}

/// The reads queued for the storage thread. `None` stops the thread.
type Work = Mutex<VecDeque<Option<(i64, u32, ReadDone<Bytes>)>>>;

impl CountingStorage {
    fn new(entries: i64) -> (Self, Arc<Vec<AtomicU64>>) {
        let reads: Arc<Vec<_>> = Arc::new((0..entries).map(|_| AtomicU64::new(0)).collect());
        let work = Arc::new(Work::default());
        let queue = Arc::clone(&work);
        thread::spawn(move || {
            loop {
                let next = queue.lock().pop_front();
                match next {
                    Some(Some((first, count, done))) => {
                        let entries = first..first + i64::from(count);
                        done.succeed(Stored::new(entries.map(payload).collect()));
                    }
                    Some(None) => break,
                    None => thread::yield_now(),
                }
            }
        });
        (Self { reads: Arc::clone(&reads), work }, reads)
    }
}

impl ReadStorage<Bytes> for CountingStorage {
    fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<Bytes>) {
        for entry in first..first + i64::from(count) {
            self.reads[usize::try_from(entry).unwrap()].fetch_add(1, Ordering::Relaxed);
        }
        self.work.lock().push_back(Some((first, count, done)));
    }
}

impl Drop for CountingStorage {
    fn drop(&mut self) {
        self.work.lock().push_back(None);
    }
}

/// A ledger with one writer and any number of readers.
struct Log {
    manager: CacheManager<Bytes>,
    cache: EntryCache<Bytes>,
    cursors: ActiveCursors,
    confirmed: AtomicI64,
    reads: Arc<Vec<AtomicU64>>,
}

impl Log {
    fn new(entries: i64, confirmed: i64, budget: u64) -> Self {
        let clock = ManualClock::new();
        let mut options = CacheOptions::default();
        options.budget = budget;
        options.reads.budget = budget / 4;
        let manager =
            CacheManager::new(options, CallerRuns, ManualTimers::new(&clock), clock.clone()).unwrap();
        let cursors = ActiveCursors::new(Duration::ZERO, arc_dyn!(clock => dyn Clock));
        let (storage, reads) = CountingStorage::new(entries);
        let cache = EntryCache::new(&manager, storage, cursors.clone(), EntryCacheOptions::default());
        Self { manager, cache, cursors, confirmed: AtomicI64::new(confirmed), reads }
    }

    /// Appends `old..end`, staying at most `ahead` entries ahead of the slowest reader. Returns how often it
    /// waited.
    fn append(&self, old: i64, end: i64, ahead: i64, slowest: impl Fn() -> i64) -> u64 {
        let mut inserter = self.cache.inserter();
        let max = self.manager.options().budget / 4 * 5;
        let (mut allowed, mut waits) = (old, 0);
        for entry in old..end {
            if entry >= allowed {
                waits += u64::from(entry >= slowest() + ahead);
                wait_until("the readers catch up", || entry < slowest() + ahead);
                allowed = slowest() + ahead;
            }
            inserter.insert((1, entry), payload(entry), self.cursors.len(), Instant::ORIGIN);
            self.confirmed.store(entry + 1, Ordering::Release);
            assert!(self.manager.snapshot().charged_weight <= max, "the hard limit was exceeded");
        }
        waits
    }

    /// Reads `first..end` in batches of up to `max` entries, and publishes its position in `progress`.
    fn follow(&self, first: i64, end: i64, max: i64, progress: Option<&AtomicI64>) {
        let mut cursor = self.cursors.add((1, first));
        let mut next = first;
        while next < end {
            wait_until("more is appended", || self.confirmed.load(Ordering::Acquire) > next);
            next = self.read(next, max.min(end - next));
            cursor.advance_to((1, next));
            if let Some(progress) = progress {
                progress.store(next, Ordering::Relaxed);
            }
        }
    }

    /// Reads and checks up to `max` confirmed entries from `next` on. Returns the entry after them.
    fn read(&self, mut next: i64, max: i64) -> i64 {
        let confirmed = self.confirmed.load(Ordering::Acquire);
        let count = u32::try_from((confirmed - next).min(max)).unwrap();
        let request = ReadRequest { ledger: 1, first: next, count, last_confirmed: (1, confirmed - 1) };
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        self.cache.read(request, Vec::new(), move |entries| *slot.lock() = Some(entries.unwrap()));
        wait_until("the read completes", || result.lock().is_some());
        let entries: Vec<_> = result.lock().take().expect("the read has completed");
        for entry in &entries {
            assert_eq!(entry.position, (1, next));
            assert_eq!(entry.value[..8], next.to_le_bytes());
            next += 1;
        }
        self.cache.mark_read(&entries);
        next
    }

    /// Returns the total number of storage reads of these entries, and the max for any one entry.
    fn storage_reads(&self, entries: std::ops::Range<usize>) -> (u64, u64) {
        let reads = self.reads[entries].iter().map(|reads| reads.load(Ordering::Relaxed));
        (reads.clone().sum(), reads.max().unwrap_or(0))
    }
}

/// Twenty tailing readers hit a small cache at least 99% of the time, while another reader is far behind.
///
/// The hit rate depends on the order in which they run, so they take turns on one thread.
#[test]
fn catch_up_reader_does_not_evict_the_tail() {
    const READERS: i64 = 20;
    const OLD: i64 = 20_000;
    const END: i64 = OLD + 12_000;
    const ROUND: i64 = 1_000;
    let log = Log::new(END, OLD, 400 << 10);
    let mut slow = (log.cursors.add((1, 0)), 0);
    let mut readers: Vec<_> = (0..READERS).map(|_| (log.cursors.add((1, OLD)), OLD)).collect();
    for end in (OLD + ROUND..=END).step_by(usize::try_from(ROUND).unwrap()) {
        log.append(end - ROUND, end, ROUND, || end - ROUND);
        while slow.1 < OLD.min(2 * (end - OLD)) {
            slow.1 = log.read(slow.1, 100);
            slow.0.advance_to((1, slow.1));
        }
        for (reader, (cursor, next)) in (1..).zip(&mut readers) {
            while *next < end {
                *next = log.read(*next, 1 + reader * 10);
                cursor.advance_to((1, *next));
            }
        }
    }
    let (missed, _) = log.storage_reads(usize::try_from(OLD).unwrap()..usize::try_from(END).unwrap());
    let read = (READERS * (END - OLD)).unsigned_abs();
    assert!(missed * 100 <= read, "{missed} of {read} were not cached");
}

#[test]
fn concurrent_tailing_and_catch_up_readers_stay_within_the_budget() {
    const READERS: usize = 20;
    const OLD: i64 = 20_000;
    const END: i64 = OLD + 12_000;
    let log = Log::new(END, OLD, 400 << 10);
    let positions: Vec<_> = (0..READERS).map(|_| AtomicI64::new(OLD)).collect();
    let slowest = || positions.iter().map(|progress| progress.load(Ordering::Relaxed)).min().unwrap();
    run_threads(READERS + 2, |thread| match thread {
        0 => _ = log.append(OLD, END, 1_000, slowest),
        1 => log.follow(0, OLD, 100, None),
        reader => log.follow(OLD, END, 1 + (reader * 10).cast_signed() as i64, Some(&positions[reader - 2])),
    });
    assert_eq!(
        log.storage_reads(0..usize::try_from(OLD).unwrap()),
        (OLD.unsigned_abs(), 1),
        "the catch-up reader reads each old entry once"
    );
    assert_eq!(log.manager.permits().in_use(), 0);
    let cached = log.manager.snapshot();
    assert!(cached.charged_weight <= log.manager.options().budget);
}

#[test]
fn concurrent_readers_of_a_cold_range_read_each_entry_from_storage_once() {
    const READERS: usize = 20;
    const ENTRIES: i64 = 3_000;
    let log = Log::new(ENTRIES, ENTRIES, 2 << 20);
    let waits: Vec<_> = (0..READERS).map(|_| log.cursors.add((1, 0))).collect();
    run_threads(READERS, |reader| log.follow(0, ENTRIES, 20 + (reader * 7).cast_signed() as i64, None));
    assert_eq!(log.storage_reads(0..usize::try_from(ENTRIES).unwrap()), (ENTRIES.unsigned_abs(), 1));
    let counts = log.cache.snapshot();
    assert_eq!(counts.entries_hit + counts.entries_missed, READERS as u64 * ENTRIES.unsigned_abs());
    drop(waits);
    assert_eq!(log.manager.permits().in_use(), 0);
}

/// Peak memory usage and gaps in the tail, as sampled during a run.
#[derive(Debug, Default)]
struct Samples {
    count: u64,
    charged: u64,
    retired: u64,
    pages: u64,
    /// The number of samples in which one of the last 1,000 confirmed entries was not cached.
    holes: u64,
}

impl Log {
    /// Samples the memory usage and the tail until `others` reaches zero.
    fn watch(&self, old: i64, others: &AtomicUsize) -> Samples {
        let mut samples = Samples::default();
        while others.load(Ordering::Acquire) > 0 {
            let now = self.manager.snapshot();
            samples.count += 1;
            samples.charged = samples.charged.max(now.charged_weight);
            samples.retired = samples.retired.max(now.retired_weight);
            samples.pages = samples.pages.max(now.pages);
            let end = self.confirmed.load(Ordering::Acquire);
            let (first, mut found) = (old.max(end - 1_000), 0);
            self.cache.range_cache().for_each_in_range((1, first)..(1, end), |_, _| found += 1);
            samples.holes += u64::from(found < end - first);
            thread::sleep(Duration::from_micros(200));
        }
        samples
    }
}

/// Decrements the count of running threads when dropped, even on a panic.
struct Running<'a>(&'a AtomicUsize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

/// Runs 20 tailing readers and one catch-up reader with a budget of 64 MiB, and samples the memory usage.
///
/// The writer waits only if a tailing reader lags by a quarter of the budget.
#[test]
#[ignore = "takes long: run by hand"]
fn reader_a_million_entries_behind_does_not_evict_the_tail() {
    const READERS: usize = 20;
    const BUDGET: u64 = 64 << 20;
    const OLD: i64 = 1_000_000;
    const TAIL: i64 = 2_000_000;
    const AHEAD: i64 = (BUDGET / BYTES as u64 / 4).cast_signed();
    /// The number of entries per page.
    const PAGE_SLOTS: u64 = 64;
    let (log, began) = (Log::new(OLD + TAIL, OLD, BUDGET), StdInstant::now());
    let positions: Vec<_> = (0..READERS).map(|_| AtomicI64::new(OLD)).collect();
    let slowest = || positions.iter().map(|progress| progress.load(Ordering::Relaxed)).min().unwrap();
    let others = AtomicUsize::new(READERS + 2);
    // How often the writer waited, when the writer and the catch-up reader finished, and the samples.
    let report: Mutex<(u64, [Duration; 2], Samples)> = Mutex::default();
    run_threads(READERS + 3, |thread| {
        let running = (thread > 0).then(|| Running(&others));
        match thread {
            0 => {
                let samples = log.watch(OLD, &others);
                report.lock().2 = samples;
            }
            1 => {
                let waits = log.append(OLD, OLD + TAIL, AHEAD, slowest);
                let mut report = report.lock();
                (report.0, report.1[0]) = (waits, began.elapsed());
            }
            2 => {
                log.follow(0, OLD, 100, None);
                report.lock().1[1] = began.elapsed();
            }
            reader => {
                let max = 10 * (reader - 2).cast_signed() as i64;
                log.follow(OLD, OLD + TAIL, max, Some(&positions[reader - 3]));
            }
        }
        drop(running);
    });
    let (counts, end) = (log.cache.snapshot(), log.manager.snapshot());
    let (waits, [written, slow], samples) = std::mem::take(&mut *report.lock());
    let (old, tail) = (OLD.unsigned_abs(), TAIL.unsigned_abs());
    let cold = log.storage_reads(0..usize::try_from(OLD).unwrap());
    let of_tail = log.storage_reads(usize::try_from(OLD).unwrap()..usize::try_from(OLD + TAIL).unwrap());
    // Only the catch-up reader reads the old entries, so each of them is missed exactly once.
    let (read, missed) = (READERS as u64 * tail, counts.entries_missed - old);
    println!("{counts:?}\n{end:?}\n{samples:?}");
    println!(
        "{TAIL} appended in {written:?}, with {waits} waits; the slow reader took {slow:?}, all {:?}",
        began.elapsed()
    );
    println!(
        "tail: {missed} of {read} entry reads missed; storage reads (total, max per entry): {of_tail:?}"
    );
    println!("{} storage reads for {cold:?} cold entries", counts.storage_reads);
    assert_eq!(counts.entries_hit + missed, read, "every reader must read the whole tail");
    assert!(missed * 100 <= read, "{missed} of {read} were not cached");
    assert_eq!(cold, (old, 1), "each old entry must be read once");
    assert!(of_tail.1 <= 1, "an entry of the tail was read more than once");
    assert!(counts.storage_reads <= old / 100 + of_tail.0, "each range must need only one storage read");
    assert!(samples.count > 1_000 && samples.charged <= BUDGET / 4 * 5, "{samples:?}");
    assert!(
        samples.pages * PAGE_SLOTS * BYTES as u64 <= BUDGET / 4 * 5 / 10 * 11,
        "a full cache must use at least 90% of its slots: {samples:?}"
    );
    assert!(end.pressed.weight > BUDGET, "the budget was used up: {end:?}");
    assert_eq!(samples.holes, 0, "the tail is cached");
    assert_eq!(end.reads.in_use, 0);
}
