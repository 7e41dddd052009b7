//! Managed ledgers under a schedule that a seed gives: owners, readers, the cache and the stores take turns, things go wrong, and a sequential model looks at
//! each step.
//!
//! A run has two owners at most, each with three managed ledgers, over stores that all share. Each call of a store is done, and then answered, on steps
//! of its own; it may fail before or after it was done, or come late. Owners crash, with what they asked in flight, are fenced by each other, and are shut in
//! order. At the end all is opened once more, without a fault, and has to have what was acknowledged.
//!
//! `FOLIO_SEED=7` runs one seed; `FOLIO_SEEDS=100000` so many. A seed does the same each time.
// Its threads stand on the standard library's own, which report themselves under ThreadSanitizer.
#![cfg(not(any(loom, shuttle, tsan, asan)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod act;
mod counts;
mod cursors;
mod deleted;
mod deletes;
mod disk;
mod durable;
mod end;
mod event;
mod kept;
mod list;
mod look;
mod model;
mod numbers;
mod payload;
mod process;
mod reading;
mod run;
#[path = "../common/scoped_log.rs"]
mod scoped_log;
mod seen;
mod session;
mod told;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use folio_test_support::{count, env_number, quick_or_long};

use self::counts::Counts;
use self::run::Run;

/// How many managed ledgers there are.
const NAMES: usize = 3;
/// The number of seeds in a long run. The coverage floors apply from this number on.
const SEEDS: u64 = 2_000;
/// Seeds from this one on run on stores like a cluster's.
const FIRST_REMOTE_SEED: u64 = 1_000_000_000;

fn name_of(number: usize) -> &'static str {
    ["a", "b", "c"][number]
}

fn number_of(name: &str) -> usize {
    (0..NAMES).find(|&number| name_of(number) == name).expect("a name of this test")
}

/// How many durable cursors a managed ledger may have.
const CURSORS: usize = 2;

fn cursor_name(number: usize) -> &'static str {
    ["x", "y"][number]
}

fn cursor_number(name: &str) -> usize {
    (0..CURSORS).find(|&number| cursor_name(number) == name).expect("a name of this test")
}

/// Runs these seeds on two threads, up to the first that fails.
fn simulate(seeds: std::ops::Range<u64>) -> Counts {
    let next = AtomicU64::new(seeds.start);
    let (all, failed) = (Mutex::new(Counts::default()), AtomicU64::new(0));
    // To know how many seeds find a fault.
    let goes_on = env_number::<u64>("FOLIO_GO_ON").is_some();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut counts = Counts::default();
                while goes_on || failed.load(Ordering::Relaxed) == 0 {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let Ok((counted, _)) = std::panic::catch_unwind(|| Run::new(seed).all()) else {
                        failed.fetch_add(1, Ordering::Relaxed);
                        // In one piece, whatever the other thread says.
                        let how = format!("replay it with FOLIO_SEED={seed}\n");
                        eprint!("{how}");
                        continue;
                    };
                    counts.merge(&counted);
                }
                all.lock().unwrap().merge(&counts);
            });
        }
    });
    let (counts, failed) = (all.into_inner().unwrap(), failed.into_inner());
    counts.print();
    assert_eq!(failed, 0, "seeds failed: see above");
    counts
}

/// I24, I25, I26, I33, I38, I40, I42, I43, I44, I45, I46, I47, I48, I49, I50, I51, I53, I55, I56, I57, I59, I60, I61, I62, bug 45, bug 50, bug 52, bug 53: whatever the schedule and the faults are.
#[test]
fn acknowledged_appends_are_there_in_order_once_and_everything_is_given_back() {
    if let Some(seed) = env_number::<u64>("FOLIO_SEED") {
        let mut run = Run::new(seed);
        run.talks = env_number::<u64>("FOLIO_TALK").is_some();
        let (counts, trace) = run.all();
        counts.print();
        println!("seed {seed}: trace {trace:016x}");
        return;
    }
    let first = env_number::<u64>("FOLIO_FIRST_SEED").unwrap_or(0);
    let seeds = count("FOLIO_SEEDS", 150, SEEDS);
    let counts = simulate(first..first + seeds);
    if seeds >= SEEDS {
        counts.check(seeds);
    }
}

/// The same holds on a log that fences single ledgers and has a wide window, with small commits.
#[test]
fn acknowledged_appends_survive_on_stores_like_a_clusters() {
    if env_number::<u64>("FOLIO_SEED").is_none() {
        let first = FIRST_REMOTE_SEED + env_number::<u64>("FOLIO_FIRST_SEED").unwrap_or(0);
        simulate(first..first + count("FOLIO_SEEDS", 75, SEEDS / 2));
    }
}

/// A seed does the same each time, on any thread.
#[test]
fn a_seed_replays_exactly() {
    for seed in 0..quick_or_long(5, 20) {
        let (_, here) = Run::new(seed).all();
        let (_, there) = std::thread::spawn(move || Run::new(seed).all()).join().unwrap();
        assert_eq!(here, there, "seed {seed}");
    }
}
