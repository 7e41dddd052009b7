//! Benchmarks of the CPU time and latency of handing tasks to a single consumer.
//!
//! # Workload
//!
//! Each trial spawns producer threads that submit 24-byte no-op tasks as fast as possible, and ends when the
//! consumer has handled the last one. The result is the process's CPU time divided by the number of tasks.
//! All implementations use the same producers, tasks, flow control and handler.
//!
//! - `unbounded`: producers never wait.
//! - `512 outstanding`: at most 512 tasks are in flight, divided equally among the producers. A producer at
//!   its limit spins briefly and then yields.
//!
//! # Peers
//!
//! - `boxed`: one boxed closure per task, sent through a locked queue.
//! - `typed`: a channel of tasks, drained by a dedicated thread.
//!
//! The `tasks` module has a workload of async producers, and `latency` one of an idle consumer.

mod boxed;
mod delegate;
mod latency;
mod ours;
mod tasks;
mod trial;
mod typed;

pub use trial::{Open, Peer, Regime, Setting, Sink, Task, trial};

use crate::runner::{Against, Block, Case, Group, Metric, Row, Sample, Target};

/// The case names.
const OURS: &str = "BatchingExecutor";
const CROSSBEAM: &str = "typed crossbeam-channel";
const CROSSFIRE: &str = "typed crossfire";
const KANAL: &str = "typed kanal";
const BOXED_MUTEX: &str = "boxed, Mutex and Condvar";

/// The typed channels. The target for the mean CPU time compares with the fastest of them.
const TYPED: [&str; 3] = [KANAL, CROSSFIRE, CROSSBEAM];

/// The setting in which batch sizes and the boxed peer are reported.
const SATURATED: Setting = Setting { producers: 8, regime: Regime::Unbounded };

/// Returns the `handover` group.
pub fn group() -> Group {
    let mut blocks: Vec<Block> = Setting::ALL.map(block).into();
    blocks.extend([tasks::block(), latency::block()]);
    Group { name: "handover", blocks, targets: targets() }
}

/// A function that runs one trial, given a setting and an approximate number of tasks.
pub type Run = fn(Setting, u64) -> Sample;

/// All implementations, by case name.
const WAYS: [(&str, Run); 5] = [
    (OURS, trial::<ours::Batching>),
    (KANAL, trial::<typed::Kanal>),
    (CROSSFIRE, trial::<typed::Crossfire>),
    (CROSSBEAM, trial::<typed::Crossbeam>),
    (BOXED_MUTEX, trial::<boxed::MutexCondvar>),
];

/// Returns the implementations that the Criterion benchmark runs.
pub fn explored() -> impl Iterator<Item = (&'static str, Run)> {
    WAYS.into_iter().filter(|(name, _)| [OURS, KANAL, CROSSFIRE, CROSSBEAM].contains(name))
}

fn block(setting: Setting) -> Block {
    let case =
        |(name, run): (&str, Run)| Case::new(name, move |effort| run(setting, effort.scale(setting.tasks())));
    let ways = WAYS.into_iter().filter(|(name, _)| *name != BOXED_MUTEX || setting == SATURATED);
    Block::new(setting.name(), ways.map(case).collect())
}

fn targets() -> Vec<Target> {
    let mean = |name: &str| Row::Mean(name.into());
    let best = Against::BestOf(TYPED.iter().map(|name| mean(name)).collect());
    let saturated = SATURATED.name();
    let mut targets = vec![Target::lower(
        "mean of eight settings vs the best typed channel",
        mean(OURS),
        best,
        Metric::Cpu,
        0.8,
        0.6,
    )];
    let oversubscribed = Setting { producers: 64, regime: Regime::Outstanding512 };
    for setting in Setting::ALL {
        let name = setting.name();
        targets.push(Target::lower(
            format!("{name} vs {CROSSBEAM}"),
            Row::case(&name, OURS),
            Against::Row(Row::case(&name, CROSSBEAM)),
            Metric::Cpu,
            if setting == oversubscribed { 1.0 } else { 1.25 },
            0.8,
        ));
    }
    targets.push(Target::lower(
        format!("{saturated} vs {BOXED_MUTEX}"),
        Row::case(&saturated, OURS),
        Against::Row(Row::case(&saturated, BOXED_MUTEX)),
        Metric::Cpu,
        0.25,
        0.15,
    ));
    targets.push(Target::lower(
        "allocations per task, worst setting",
        Row::Worst(OURS.into()),
        Against::Nothing,
        Metric::Allocations,
        0.05,
        0.01,
    ));
    targets.push(Target::lower(
        format!("batches per 1,000 tasks, {saturated}"),
        Row::case(&saturated, OURS),
        Against::Nothing,
        Metric::Batches,
        5.0,
        2.0,
    ));
    targets.push(tasks::target());
    targets.extend(latency::targets());
    targets
}
