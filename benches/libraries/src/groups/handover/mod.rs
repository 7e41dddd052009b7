//! Benchmarks of handing tasks to a single consumer.
//!
//! A *load* is a block that runs the same producers, tasks and consumer on Folio and on each peer. It reports the wall
//! time and the process's CPU time, divided by the number of tasks.
//!
//! - `tasks` has the 16 loads of async tasks, and `channels` their implementations.
//! - `threads` has the 8 loads of threads. They run on `ours`, `typed`, `locked`, `seg_queue` and `boxed`.
//! - `latency`, `replies` and `waits` measure what throughput costs in latency.
//! - `windowed` is Folio's side of the comparison with Pulsar.
#![allow(
    clippy::inline_always,
    reason = "a user's loop calls the library directly, and not through `Peer::send`"
)]

mod boxed;
mod channels;
mod latency;
mod locked;
mod ours;
mod replies;
mod seg_queue;
mod task;
mod tasks;
mod threads;
mod typed;
mod waits;
mod windowed;

pub use windowed::{Regime, Setting};

use crate::runner::{Against, Block, Group, Metric, Row, Target};

/// The case names that several modules use.
const EXECUTOR: &str = "BatchingExecutor";
const CROSSFIRE: &str = "crossfire";
const KANAL: &str = "kanal";

/// The `max_queued` of an executor without a bound. No load has this many tasks.
const UNBOUNDED: usize = 1 << 27;

/// Returns the `handover` group.
pub fn group() -> Group {
    let mut blocks = load_blocks();
    blocks.extend([latency::block(), waits::block()]);
    blocks.extend(replies::blocks());

    let mut targets = tasks::targets();
    targets.extend(threads::targets());
    targets.extend(replies::targets());
    targets.extend(latency::targets());
    targets.push(waits::target());

    Group { name: "handover", blocks, targets }
}

/// Returns the `handover` group with only its loads, and without targets.
pub fn loads() -> Group {
    Group { name: "handover", blocks: load_blocks(), targets: Vec::new() }
}

fn load_blocks() -> Vec<Block> {
    tasks::blocks().chain(threads::blocks()).collect()
}

/// Returns the ratios of a case's wall time and CPU time to those of the fastest of `peers`, without thresholds.
///
/// Each ratio selects its own peer, and the report names it.
fn compare(block: &str, case: &str, peers: &[&str]) -> [Target; 2] {
    let (label, against) = match peers {
        [peer] => (*peer, Against::Row(Row::case(block, *peer))),
        _ => ("the best", Against::BestOf(peers.iter().map(|peer| Row::case(block, *peer)).collect())),
    };

    [(Metric::Wall, "wall"), (Metric::Cpu, "CPU")].map(|(metric, clock)| {
        let name = format!("{block}, {clock} time of {case} vs {label}");
        Target::shown(name, Row::case(block, case), against.clone(), metric)
    })
}

/// Returns a target with thresholds for the ratio of a case's CPU time to that of `peer`.
fn limit_cpu(block: &str, case: &str, peer: &str, gate: f64, goal: f64) -> Target {
    let name = format!("{block}, CPU time of {case} vs {peer}");
    Target::lower(name, Row::case(block, case), Row::case(block, peer).into(), Metric::Cpu, gate, goal)
}
