//! Benchmarks of concurrent appends.
//!
//! There are no readers, and entries are not cached. Like the producers of the end-to-end scenarios, each
//! thread has at most [`UNDER_WAY`] appends of 128 bytes in flight. It parks at that limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};

use bytes::Bytes;
use folio_ledger::{AppendError, AppendSink, ManagedLedger, Position};
use folio_sync::time::Instant;

use super::beside;
use super::world::{Storage, World};
use crate::runner::{Block, Case, Effort, Mark, Sample, Target, sample_between, with_rate};

const THREADS: [usize; 4] = [1, 8, 64, 500];
const UNDER_WAY: u64 = 40;
/// The storage backend, name and entries per full trial of each block.
const ENTRIES: [(Storage, &str, u64); 2] =
    [(Storage::Memory, "appends in memory", 2_000_000), (Storage::Synced, "appends, synced", 400_000)];

fn name(threads: usize) -> String {
    if threads == 1 { "1 thread".to_owned() } else { format!("{threads} threads") }
}

pub(super) fn blocks() -> Vec<Block> {
    ENTRIES
        .into_iter()
        .map(|(storage, block, entries)| {
            let case =
                |threads| Case::new(name(threads), move |effort| trial(storage, threads, entries, effort));
            Block::new(block, THREADS.map(case).into())
        })
        .collect()
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for (_, block, _) in ENTRIES {
        targets.extend(THREADS[1..].iter().map(|&threads| beside(block, &name(threads), &name(1))));
    }
    targets
}

/// The completion count and wake-up state of an appending thread.
#[derive(Debug)]
pub(super) struct Producer {
    told: AtomicU64,
    sleeps: AtomicBool,
    thread: Thread,
}

impl Producer {
    /// Counts one completed append and unparks the thread if it is waiting.
    fn acknowledge(&self) {
        // SeqCst here and in `produce_with`: either the producer sees the new count, or this thread sees its
        // `sleeps` flag.
        self.told.fetch_add(1, Ordering::SeqCst);
        if self.sleeps.load(Ordering::SeqCst) && self.sleeps.swap(false, Ordering::SeqCst) {
            self.thread.unpark();
        }
    }
}

/// An append sink that counts a producer's completions and unparks it if necessary.
pub(super) struct Told;

impl AppendSink<Arc<Producer>> for Told {
    fn appended(&self, producer: Arc<Producer>, result: Result<Position, AppendError>, _at: Instant) {
        assert!(result.is_ok(), "the append should succeed");
        producer.acknowledge();
    }
}

/// Appends `entries` entries from the calling thread and waits for all of them to complete.
pub(super) fn produce(ledger: &ManagedLedger<Arc<Producer>>, payload: &Bytes, entries: u64) {
    produce_with(entries, |producer| ledger.append(payload.clone(), producer));
}

/// Calls `append` once per entry, within the in-flight limit, and waits until all are acknowledged.
fn produce_with(entries: u64, append: impl Fn(Arc<Producer>)) {
    let producer = Arc::new(Producer {
        told: AtomicU64::new(0),
        sleeps: AtomicBool::new(false),
        thread: thread::current(),
    });
    let wait_for = |told: u64| {
        while producer.told.load(Ordering::SeqCst) < told {
            producer.sleeps.store(true, Ordering::SeqCst);
            if producer.told.load(Ordering::SeqCst) < told {
                thread::park();
            }
            producer.sleeps.store(false, Ordering::SeqCst);
        }
    };
    for entry in 0..entries {
        wait_for((entry + 1).saturating_sub(UNDER_WAY));
        append(Arc::clone(&producer));
    }
    wait_for(entries);
}

fn trial(storage: Storage, threads: usize, entries: u64, effort: Effort) -> Sample {
    // With few threads, each sync covers few entries, so shorten the trial.
    let slow = if storage == Storage::Synced && threads < 64 { 8 } else { 1 };
    let world = World::open(storage, 0, effort, Told);
    let sample = measure(threads, effort.scale(entries) / slow, |payload, producer| {
        world.ledger.append(payload, producer);
    });
    world.shut();
    sample
}

/// Warms up, divides `entries` appends among `threads` threads, and returns the cost per acknowledged append.
fn measure(threads: usize, entries: u64, append: impl Fn(Bytes, Arc<Producer>) + Sync) -> Sample {
    let each = entries.div_ceil(threads as u64);
    let payload = Bytes::from(vec![7; 128]);
    let run = |entries| produce_with(entries, |producer| append(payload.clone(), producer));
    run(each.div_ceil(8).min(10_000));
    let start = Mark::now();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| run(each));
        }
    });
    with_rate(sample_between(start, Mark::now(), each * threads as u64))
}
