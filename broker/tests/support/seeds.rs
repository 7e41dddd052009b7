//! Runs a simulation with reproducible seeds, and checks that every kind of fault occurred often enough.

use std::collections::BTreeMap;

use folio_test_support::{count, env_number};

/// The number of occurrences of each kind of event.
pub(crate) type Counts = BTreeMap<&'static str, u64>;

/// Runs the seed in `FOLIO_SEED`, or else the first `FOLIO_SEEDS` seeds.
///
/// A long run has `long` seeds and must see each of `kinds` 50 times. A quick run must see each once.
pub(crate) fn run_seeds(long: u64, kinds: &[&str], run: fn(u64) -> Counts) {
    let quick = long / 4;
    let seeds = match env_number::<u64>("FOLIO_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..count("FOLIO_SEEDS", quick, long),
    };
    let total = seeds.end - seeds.start;
    let floor = if total >= long { 50 } else { u64::from(total >= quick) };
    let mut counts = Counts::new();
    for seed in seeds {
        let run = std::panic::catch_unwind(|| run(seed));
        let run = run.unwrap_or_else(|_| panic!("replay it with FOLIO_SEED={seed}"));
        for (what, count) in run {
            *counts.entry(what).or_default() += count;
        }
    }
    println!("{counts:?}");
    for kind in kinds {
        assert!(counts.get(kind).copied().unwrap_or(0) >= floor, "too few: {kind}");
    }
}
