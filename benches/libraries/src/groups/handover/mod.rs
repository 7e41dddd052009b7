//! Benchmarks of the CPU time and latency of handing tasks to a single consumer.
//!
//! # Workload
//!
//! Each trial spawns producer threads that submit 24-byte no-op tasks as fast as possible, and ends when the
//! consumer has handled the last one. The result is the process's CPU time divided by the number of tasks.
//! All implementations use the same producers, tasks and handler.
//!
//! - `unbounded`: producers never wait.
//! - `bound of 512`: producers block at each library's own bound. All lanes share that bound.
//!
//! # Peers
//!
//! - `boxed`: one boxed closure per task, sent through a locked queue.
//! - `seg_queue`: crossbeam's unbounded queue, with a flag that schedules the consumer.
//! - `typed`: a channel of tasks, drained by a dedicated thread.
//!
//! `tasks` and `calls` have the workloads of async services. `latency`, `replies` and `waits` measure what throughput
//! costs in latency.
#![allow(
    clippy::inline_always,
    reason = "a user's loop calls the library directly, and not through `Peer::send`"
)]

mod boxed;
mod calls;
mod latency;
mod ours;
mod replies;
mod seg_queue;
mod tasks;
mod trial;
mod typed;
mod waits;

pub use trial::{Open, Peer, Regime, Setting, Sink, Task, trial};

use crate::runner::{Against, Block, Case, Group, Metric, Row, Sample, Target};

/// The case names.
const OURS: &str = "BatchingExecutor";
const LANES: &str = "BatchingExecutor, lanes";
const STD: &str = "typed std";
const CROSSBEAM: &str = "typed crossbeam-channel";
const CROSSFIRE: &str = "typed crossfire";
const KANAL: &str = "typed kanal";
const DRAINED_KANAL: &str = "typed kanal, drained";
const SEG_QUEUE: &str = "SegQueue and a flag";
const BOXED_MUTEX: &str = "boxed, Mutex and Condvar";

/// The typed channels. Lanes are compared with the fastest of them in each setting.
const TYPED: [&str; 5] = [KANAL, DRAINED_KANAL, CROSSFIRE, CROSSBEAM, STD];

const BOUND: usize = 512;
/// The bound in the workloads of async services.
const ASYNC_BOUND: usize = 1024;

/// The setting in which batch sizes and the boxed peer are reported.
const SATURATED: Setting = Setting { producers: 8, regime: Regime::Unbounded };

/// Returns the `handover` group.
pub fn group() -> Group {
    let mut blocks: Vec<Block> = Setting::ALL.map(block).into();
    blocks.extend(async_blocks());
    blocks.extend([latency::block(), waits::block()]);
    blocks.extend(replies::blocks());
    Group { name: "handover", blocks, targets: targets() }
}

/// Returns the cases that the Criterion benchmark runs in a setting.
pub fn compared(setting: Setting) -> Vec<&'static str> {
    let mut cases = vec![OURS, LANES, KANAL, DRAINED_KANAL, CROSSFIRE, CROSSBEAM];
    if setting.regime == Regime::Unbounded {
        cases.push(SEG_QUEUE);
    }
    cases
}

/// Returns the blocks of async services.
pub fn async_blocks() -> impl Iterator<Item = Block> {
    calls::blocks().into_iter().chain(tasks::blocks())
}

/// A function that runs one trial, given a setting and an approximate number of tasks.
type Run = fn(Setting, u64) -> Sample;

/// The implementations without a bound, by case name.
const UNBOUNDED: [(&str, Run); 7] = [
    (OURS, trial::<ours::Senders<false>>),
    (LANES, trial::<ours::Lanes<false>>),
    (KANAL, trial::<typed::Kanal>),
    (DRAINED_KANAL, trial::<typed::DrainedKanal<false>>),
    (CROSSFIRE, trial::<typed::Crossfire>),
    (CROSSBEAM, trial::<typed::Crossbeam>),
    (STD, trial::<typed::Std>),
];

/// The implementations with their own bound, by case name.
const BOUNDED: [(&str, Run); 7] = [
    (OURS, trial::<ours::Senders<true>>),
    (LANES, trial::<ours::Lanes<true>>),
    (KANAL, trial::<typed::BoundedKanal>),
    (DRAINED_KANAL, trial::<typed::DrainedKanal<true>>),
    (CROSSFIRE, trial::<typed::BoundedCrossfire>),
    (CROSSBEAM, trial::<typed::BoundedCrossbeam>),
    (STD, trial::<typed::BoundedStd>),
];

fn case(setting: Setting, (name, run): (&str, Run)) -> Case {
    Case::new(name, move |effort| run(setting, effort.scale(setting.tasks())))
}

/// Returns the case of senders to an executor without a bound.
pub fn unbounded_senders(setting: Setting) -> Case {
    case(setting, (OURS, trial::<ours::Senders<false>>))
}

fn block(setting: Setting) -> Block {
    let mut ways = Vec::from(if setting.regime == Regime::Bounded { BOUNDED } else { UNBOUNDED });
    if setting.regime == Regime::Unbounded {
        ways.push((SEG_QUEUE, trial::<seg_queue::FlaggedSegQueue>));
    }
    if setting == SATURATED {
        ways.push((BOXED_MUTEX, trial::<boxed::MutexCondvar>));
    }
    Block::new(setting.name(), ways.into_iter().map(|way| case(setting, way)).collect())
}

/// Returns a target for the CPU time, and the same comparison of the wall time without thresholds.
fn cpu_and_wall(name: &str, row: Row, against: Against, gate: f64, goal: f64) -> [Target; 2] {
    let cpu = Target::lower(name, row, against, Metric::Cpu, gate, goal);
    let wall = Target {
        name: format!("{name}, wall time"),
        metric: Metric::Wall,
        gate: None,
        goal: None,
        ..cpu.clone()
    };
    [cpu, wall]
}

/// Returns comparisons of the CPU time and of the wall time, without thresholds.
fn shown_cpu_and_wall(name: &str, row: &Row, against: &Row) -> [Target; 2] {
    [(name.to_owned(), Metric::Cpu), (format!("{name}, wall time"), Metric::Wall)]
        .map(|(name, metric)| Target::shown(name, row.clone(), against.clone(), metric))
}

/// Returns the target that a lane costs at most about as much as a sender, however distant the cores are.
fn lane_against_sender(setting: Setting) -> Target {
    let block = setting.name();
    let senders = Against::Row(Row::case(&block, OURS));
    Target::lower(
        format!("lanes, {block} vs senders"),
        Row::case(&block, LANES),
        senders,
        Metric::Cpu,
        1.2,
        0.6,
    )
}

fn sender_targets(setting: Setting) -> [Target; 2] {
    let block = setting.name();
    let (peer, gate, goal) =
        if setting.regime == Regime::Bounded { (CROSSFIRE, 1.5, 0.8) } else { (CROSSBEAM, 0.8, 0.6) };
    let against = Against::Row(Row::case(&block, peer));
    cpu_and_wall(&format!("{block} vs {peer}"), Row::case(&block, OURS), against, gate, goal)
}

/// Returns the comparisons of senders with the fastest channel and, without a bound, with the hand-written queue.
fn sender_comparisons(setting: Setting) -> Vec<Target> {
    let block = setting.name();
    let senders = Row::case(&block, OURS);
    let best = Against::BestOf(TYPED.map(|peer| Row::case(&block, peer)).into());
    let name = format!("{block} vs the best channel");
    let mut targets = vec![Target::shown(name, senders.clone(), best, Metric::Cpu)];

    if setting.regime == Regime::Unbounded {
        let name = format!("{block} vs {SEG_QUEUE}");
        targets.extend(shown_cpu_and_wall(&name, &senders, &Row::case(&block, SEG_QUEUE)));
    }
    targets
}

fn lane_targets(setting: Setting) -> [Target; 2] {
    let block = setting.name();
    let best = Against::BestOf(TYPED.map(|peer| Row::case(&block, peer)).into());
    cpu_and_wall(&format!("lanes, {block} vs the best channel"), Row::case(&block, LANES), best, 1.1, 0.5)
}

fn targets() -> Vec<Target> {
    let name = "lanes, mean of eight settings vs the best channel of each";
    let best = Against::Row(Row::MeanOfBest(TYPED.map(String::from).into()));
    let mut targets = Vec::from(cpu_and_wall(name, Row::Mean(LANES.into()), best, 0.8, 0.5));
    targets.extend(Setting::ALL.into_iter().flat_map(lane_targets));
    targets.extend(Setting::ALL.map(lane_against_sender));
    targets.extend(Setting::ALL.into_iter().flat_map(sender_targets));
    targets.extend(Setting::ALL.into_iter().flat_map(sender_comparisons));

    let saturated = SATURATED.name();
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
    targets.extend(calls::targets());
    targets.extend(tasks::targets());
    targets.extend(replies::targets());
    targets.extend(latency::targets());
    targets
}
