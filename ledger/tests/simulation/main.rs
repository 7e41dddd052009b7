//! Deterministic simulation of managed ledgers. A seed schedules owners, readers, the cache and the stores,
//! and injects faults. After each step, every event is checked against a sequential model.
//!
//! A run has at most two owners (simulated processes), which compete for three managed ledgers on shared
//! stores. A store call is applied in one step and may complete in a later one. It can be delayed, or fail
//! before or after it is applied. Owners crash with calls in flight, fence each other and shut down. Finally,
//! every managed ledger is reopened without faults and must contain all acknowledged entries.
//!
//! The `*_ops` modules generate operations, the `*_checks` modules check their results against `model` and
//! the `*_model` modules, and the `*_record` modules decode stored metadata.
//!
//! - `FOLIO_SEED=7` replays one seed. Add `FOLIO_TALK=1` to print every event.
//! - `FOLIO_SEEDS=100000` sets the number of seeds, and `FOLIO_FIRST_SEED` the first one.
//! - `FOLIO_GO_ON=1` continues after a seed fails.
// ThreadSanitizer reports races inside the standard library's thread primitives, which these tests use.
#![cfg(not(any(loom, shuttle, tsan, asan)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod ack_model;
mod ack_ops;
mod coverage;
mod cursor_checks;
mod cursor_ops;
mod cursor_record;
mod disk;
mod durable_model;
mod event;
mod final_checks;
mod ledger_checks;
mod ledger_ops;
mod ledger_record;
mod model;
mod offsets;
mod payload;
mod process;
mod read_checks;
mod reader_model;
mod run;
#[path = "../common/scoped_log.rs"]
mod scoped_log;
mod store_client;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use folio_test_support::{count, env_number, quick_or_long};

use self::coverage::Counts;
use self::run::Run;

/// The number of managed ledgers.
const NAMES: usize = 3;
/// The number of seeds in a long run. The coverage floors apply from this number on.
const SEEDS: u64 = 2_000;
/// Seeds from this one on run on stores like a cluster's.
const FIRST_REMOTE_SEED: u64 = 1_000_000_000;

fn name_of(number: usize) -> &'static str {
    ["a", "b", "c"][number]
}

fn number_of(name: &str) -> usize {
    (0..NAMES).find(|&number| name_of(number) == name).expect("unknown managed ledger name")
}

/// The maximum number of durable cursors per managed ledger.
const CURSORS: usize = 2;

fn cursor_name(number: usize) -> &'static str {
    ["x", "y"][number]
}

fn cursor_number(name: &str) -> usize {
    (0..CURSORS).find(|&number| cursor_name(number) == name).expect("unknown cursor name")
}

/// Runs `seeds` on two threads, stopping at the first failure.
fn simulate(seeds: std::ops::Range<u64>) -> Counts {
    let next = AtomicU64::new(seeds.start);
    let (all, failed) = (Mutex::new(Counts::default()), AtomicU64::new(0));
    // Continuing after a failure shows how many seeds detect a bug.
    let keep_going = env_number::<u64>("FOLIO_GO_ON").is_some();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut counts = Counts::default();
                while keep_going || failed.load(Ordering::Relaxed) == 0 {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let Ok((counted, _)) = std::panic::catch_unwind(|| Run::new(seed).run_to_end()) else {
                        failed.fetch_add(1, Ordering::Relaxed);
                        // Format first, so that the other thread's output cannot split the line.
                        let hint = format!("replay it with FOLIO_SEED={seed}\n");
                        eprint!("{hint}");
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

/// Under any schedule and faults, acknowledged entries are stored once and in order, cursors match the model,
/// and all resources are released.
#[test]
fn random_schedules_and_faults_match_the_model() {
    if let Some(seed) = env_number::<u64>("FOLIO_SEED") {
        let mut run = Run::new(seed);
        run.verbose = env_number::<u64>("FOLIO_TALK").is_some();
        let (counts, trace) = run.run_to_end();
        counts.print();
        println!("seed {seed}: trace {trace:016x}");
        return;
    }
    let first = env_number::<u64>("FOLIO_FIRST_SEED").unwrap_or(0);
    let seeds = count("FOLIO_SEEDS", 50, SEEDS);
    let counts = simulate(first..first + seeds);
    if seeds >= SEEDS {
        counts.check(seeds);
    }
}

/// Uses a log that fences single ledgers and has an append window, and a metadata store that limits the size
/// of commits.
#[test]
fn random_schedules_match_the_model_on_cluster_like_stores() {
    if env_number::<u64>("FOLIO_SEED").is_none() {
        let first = FIRST_REMOTE_SEED + env_number::<u64>("FOLIO_FIRST_SEED").unwrap_or(0);
        simulate(first..first + count("FOLIO_SEEDS", 75, SEEDS / 2));
    }
}

/// Replays schedules that are too rare for the other tests to meet.
#[test]
fn rare_schedules_match_the_model() {
    let seeds = [
        // A crash drops the timer of a backoff before a close begins, or after that.
        FIRST_REMOTE_SEED + 254,
        FIRST_REMOTE_SEED + 3_741,
        FIRST_REMOTE_SEED + 7_038,
        // A failed reset is written late.
        FIRST_REMOTE_SEED + 1_634,
        // An entry is trimmed, and its managed ledger deleted, during its replay.
        FIRST_REMOTE_SEED + 9_324,
        // A fenced cursor rewinds after another owner has created the name again, with a lower ledger ID.
        8_687,
    ];
    for seed in seeds {
        Run::new(seed).run_to_end();
    }
}

/// A seed produces the same trace on any thread.
#[test]
fn a_seed_replays_exactly() {
    for seed in 0..quick_or_long(5, 20) {
        let (_, here) = Run::new(seed).run_to_end();
        let (_, there) = std::thread::spawn(move || Run::new(seed).run_to_end()).join().unwrap();
        assert_eq!(here, there, "seed {seed}");
    }
}
