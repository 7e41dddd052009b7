//! The loads of threads.
//!
//! Producer threads send tasks to one consumer thread, and block at each library's own bound if the load has one. The
//! measurement starts once the threads are spawned, and ends when the consumer has handled the last task.

use std::sync::Barrier;
use std::thread;

use super::task::{Sink, Task, WORK_STEPS};
use super::{CROSSFIRE, EXECUTOR, KANAL, boxed, compare, limit_cpu, locked, ours, seg_queue, typed};
use crate::runner::{
    Against, Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between, to_f64,
};

/// The case names.
const STD: &str = "std";
const CROSSBEAM: &str = "crossbeam-channel";
const DRAINED_KANAL: &str = "kanal, drained";
const LOCKED: &str = "locked Vec";
const SEG_QUEUE: &str = "SegQueue and a flag";
const BOXED: &str = "boxed jobs";

const BOUND: Option<usize> = Some(1024);

/// The load that also runs boxed jobs, and whose number of batches has a target.
const SATURATED: &str = "unbounded-4";

/// The handles of a running consumer.
pub(super) struct Open<S> {
    /// The sender that each producer clones.
    pub(super) sender: S,
    /// Stops the consumer after the last task. Returns the number of batches, if they are counted.
    pub(super) close: Box<dyn FnOnce() -> Option<u64>>,
}

impl<S> Open<S> {
    /// Runs `consume` on a new thread, which `close` joins.
    pub(super) fn spawn(sender: S, consume: impl FnOnce() + Send + 'static) -> Self {
        let consumer = thread::spawn(consume);
        let close = Box::new(move || {
            consumer.join().expect("the consumer panicked");
            None
        });
        Self { sender, close }
    }
}

/// An implementation of task handover from several threads to one.
pub(super) trait Peer {
    /// A producer's handle for submitting tasks.
    type Sender: Clone + Send + 'static;

    /// Starts a consumer that passes each task to `sink`. The peer must support `bound`, or the lack of one.
    fn open(sink: Sink, bound: Option<usize>) -> Open<Self::Sender>;

    /// Waits for capacity and submits `task`.
    fn send(sender: &Self::Sender, task: Task);
}

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    producers: usize,
    bound: Option<usize>,
    /// The number of tasks of each producer.
    each: u64,
    /// The work of a producer before each task.
    steps: u64,
}

const LOADS: [Load; 8] = [
    Load { name: "bounded-1", producers: 1, bound: BOUND, each: 1_024_000, steps: 0 },
    Load { name: "bounded-4", producers: 4, bound: BOUND, each: 256_000, steps: 0 },
    Load { name: "bounded-64", producers: 64, bound: BOUND, each: 16_000, steps: 0 },
    Load { name: "bounded-work-4", producers: 4, bound: BOUND, each: 40_000, steps: WORK_STEPS },
    Load { name: "unbounded-1", producers: 1, bound: None, each: 1_024_000, steps: 0 },
    Load { name: SATURATED, producers: 4, bound: None, each: 256_000, steps: 0 },
    Load { name: "unbounded-64", producers: 64, bound: None, each: 16_000, steps: 0 },
    Load { name: "unbounded-work-4", producers: 4, bound: None, each: 40_000, steps: WORK_STEPS },
];

impl Load {
    /// Runs one trial on `P`, and returns the cost per task.
    fn trial<P: Peer>(self, effort: Effort) -> Sample {
        let each = effort.scale(self.each);
        let (sink, finished) = Sink::new(self.producers, each);
        let open = P::open(sink, self.bound);
        let start_line = &Barrier::new(self.producers + 1);

        let (start, end) = thread::scope(|scope| {
            for producer in 0..self.producers {
                let sender = open.sender.clone();
                scope.spawn(move || {
                    start_line.wait();
                    for sequence in 0..each {
                        P::send(&sender, Task::produce(producer, sequence, self.steps));
                    }
                });
            }

            let start = Mark::now();
            start_line.wait();
            (start, finished.recv().expect("the consumer should handle every task"))
        });

        let tasks = self.producers as u64 * each;
        let sample = sample_between(start, end, tasks);
        match (open.close)() {
            Some(batches) => sample.with(Metric::Batches, 1_000.0 * to_f64(batches) / to_f64(tasks)),
            None => sample,
        }
    }

    fn case<P: Peer>(self, name: &str) -> Case {
        Case::new(name, move |effort| self.trial::<P>(effort))
    }

    fn block(self) -> Block {
        let mut cases = vec![
            self.case::<ours::Executor>(EXECUTOR),
            self.case::<typed::Crossbeam>(CROSSBEAM),
            self.case::<typed::Kanal>(KANAL),
            self.case::<typed::DrainedKanal>(DRAINED_KANAL),
            self.case::<locked::LockedVec>(LOCKED),
        ];

        if self.bound.is_some() {
            cases.push(self.case::<typed::BoundedStd>(STD));
            cases.push(self.case::<typed::BoundedCrossfire>(CROSSFIRE));
        } else {
            cases.push(self.case::<typed::UnboundedStd>(STD));
            cases.push(self.case::<typed::UnboundedCrossfire>(CROSSFIRE));
            cases.push(self.case::<seg_queue::FlaggedSegQueue>(SEG_QUEUE));
        }
        if self.name == SATURATED {
            cases.push(self.case::<boxed::MutexCondvar>(BOXED));
        }

        Block::new(self.name, cases)
    }

    fn targets(self) -> Vec<Target> {
        let mut peers = vec![STD, CROSSBEAM, CROSSFIRE, KANAL, DRAINED_KANAL, LOCKED];
        if self.bound.is_none() {
            peers.push(SEG_QUEUE);
        }

        let mut targets = Vec::new();
        for peers in [&[CROSSBEAM], &peers[..], &[KANAL], &[DRAINED_KANAL]] {
            targets.extend(compare(self.name, EXECUTOR, peers));
        }

        // The producers' work would hide a change in the cost of the handover.
        if self.steps == 0 {
            targets.push(match self.bound {
                Some(_) => limit_cpu(self.name, EXECUTOR, CROSSFIRE, 1.5, 0.8),
                None => limit_cpu(self.name, EXECUTOR, CROSSBEAM, 0.8, 0.6),
            });
        }
        targets
    }
}

pub(super) fn blocks() -> impl Iterator<Item = Block> {
    LOADS.into_iter().map(Load::block)
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets: Vec<Target> = LOADS.into_iter().flat_map(Load::targets).collect();
    targets.push(limit_cpu(SATURATED, EXECUTOR, BOXED, 0.25, 0.15));

    targets.push(Target::lower(
        "allocations per task, worst load of threads",
        Row::Worst(EXECUTOR.into()),
        Against::Nothing,
        Metric::Allocations,
        0.05,
        0.01,
    ));
    targets.push(Target::lower(
        format!("{SATURATED}, batches per 1,000 tasks"),
        Row::case(SATURATED, EXECUTOR),
        Against::Nothing,
        Metric::Batches,
        5.0,
        2.0,
    ));
    targets
}
