//! Criterion benchmarks of Folio and its peers, on a selection of the ratio runner's workloads.
//!
//! Benchmarks are named `group/block (clock)/case` and report the time per operation. The modules of
//! [`folio_benches_libraries::groups`] define each operation. `CPU` is the CPU time of the whole process, except in the
//! catch-up and one-log blocks, which time each thread separately. `wall` is elapsed time.
//!
//! Criterion runs the cases one after another and checks no targets. To compare close results, use the ratio
//! runner, which interleaves them.
#![forbid(unsafe_code)]

mod adapter;

use std::env;
use std::time::Duration;

use criterion::Criterion;
use folio_benches_libraries::groups;
use folio_benches_libraries::runner::Effort;

use self::adapter::{Adapter, Clock, PerOperation};

fn main() {
    // At the workspace root, the other crates' dev-dependencies enable `folio-sync/test-util`.
    if folio_sync::pause::COMPILED_IN {
        eprintln!("note: built with test pause points; `-p folio-benches-compare` builds without them");
    }
    // Criterion does not expose its mode. `cargo bench` passes `--bench`, and `cargo test` does not.
    let has_flag = |flag: &str| env::args_os().any(|argument| argument == flag);
    let effort = if has_flag("--bench") && !has_flag("--test") { Effort::Full } else { Effort::Smoke };
    let criterion = Criterion::default()
        .with_measurement(PerOperation)
        .sample_size(10)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_secs(2))
        .configure_from_args();

    let mut adapter = Adapter::new(criterion, effort);
    handover(&mut adapter);
    completion(&mut adapter);
    turn(&mut adapter);
    cache(&mut adapter);
    ledger(&mut adapter);
    wal(&mut adapter);
    adapter.finish();
}

fn handover(adapter: &mut Adapter) {
    for clock in [Clock::Wall, Clock::Cpu] {
        adapter.bench_all(groups::handover::loads(), clock);
    }
}

fn completion(adapter: &mut Adapter) {
    let mut group = groups::completion::group();
    let inline = ["InlineCompleter", "plain boxed call", "typed call, hand-written guard"];
    adapter.bench(&mut group, "inline, plain value", Clock::Cpu, &inline);
    let chained = [
        "InlineCompleter, limit 10",
        "hand-written guard, limit 10",
        "InlineCompleter, trampoline, limit 10",
        "hand-written trampoline, limit 10",
        "hand-written trampoline, limit 1",
    ];
    adapter.bench(&mut group, "chain of 20,000", Clock::Wall, &chained);
}

fn turn(adapter: &mut Adapter) {
    let mut group = groups::turn::group();
    for block in ["uncontended", "2 threads", "8 threads"] {
        adapter.bench(&mut group, block, Clock::Cpu, &["Turn", "Mutex", "atomic drain loop"]);
    }
}

fn cache(adapter: &mut Adapter) {
    const IN_SLOT: &str = "RangeCache";
    const IN_ARC: &str = "RangeCache, Arc entries";
    const QUICK_CACHE: &str = "quick_cache";
    const INSERTER: &str = "RangeCache::with_budget";
    const PUT: &str = "RangeCache::put";
    const DEQUE: &str = "RwLock<VecDeque>";

    let mut group = groups::cache::group();
    let mut bench = |block, cases: &[&str]| adapter.bench(&mut group, block, Clock::Cpu, cases);
    for block in ["one log: insert", "one log: insert beside a reader"] {
        bench(block, &[INSERTER, PUT, DEQUE]);
    }
    for block in ["one log: contiguous of 64", "one log: contiguous of 1"] {
        bench(block, &[INSERTER, DEQUE]);
    }
    for block in ["tail, 1k cached", "catch-up: tail", "catch-up: run of 100", "insert and evict 1000"] {
        bench(block, &[IN_SLOT, QUICK_CACHE]);
    }
    bench("get", &[IN_ARC, QUICK_CACHE]);
    bench("budget of 1 MiB, 1 KiB entries", &[INSERTER, PUT, QUICK_CACHE]);
    for logs in ["1 log", "1,000 logs"] {
        for (run, load) in [(32, "static payloads"), (32, "two followers"), (1, "two followers")] {
            let block = format!("runs of {run}, {logs}, {load}");
            adapter.bench(&mut group, &block, Clock::Cpu, &["LogWriter and LogReader", DEQUE]);
        }
    }
    adapter.bench(&mut group, "one log: insert beside four readers", Clock::Wall, &[INSERTER, DEQUE]);
}

fn ledger(adapter: &mut Adapter) {
    let cases = ["1 thread", "64 threads"];
    adapter.bench(&mut groups::ledger::group(), "appends in memory", Clock::Wall, &cases);
}

fn wal(adapter: &mut Adapter) {
    match groups::wal::group() {
        Ok(group) => adapter.bench_all(group, Clock::Wall),
        Err(reason) => eprintln!("note: skipping group \"wal\": {reason}"),
    }
}
