//! Benchmarks of a chain in which each completion triggers the next.
//!
//! The whole chain runs and is timed inside the rayon pool, so the initial wake-up of the pool is excluded.

use std::sync::mpsc;

use folio_completer::{InlineCompleter, Policy};
use folio_sync::{Arc, Job, SerialExecutor};

use super::executors::{ChannelExecutor, Level};
use crate::runner::{Against, Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between};

const BLOCK: &str = "chain of 20,000";

/// Completions per chain.
const HOPS: u64 = 20_000;

/// Runs a completion inline, or submits it to an executor if the thread is at its depth limit.
pub(super) trait Completer: Send + Sync + 'static {
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static);
}

impl Completer for InlineCompleter {
    #[inline]
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static) {
        let completed = Self::complete(self, completion);
        assert!(completed.is_ok(), "the executor should accept the job");
    }
}

/// The executor that the baseline completer uses at the depth limit.
pub(super) enum Overflow {
    Rayon,
    Serial(Arc<dyn SerialExecutor>),
}

/// A minimal baseline completer built on a thread-local depth counter.
pub(super) struct HandWritten {
    pub(super) limit: u32,
    pub(super) overflow: Overflow,
}

impl Completer for HandWritten {
    #[inline]
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static) {
        let Some(_level) = Level::enter(self.limit) else {
            match &self.overflow {
                Overflow::Rayon => rayon::spawn_fifo(move || self.complete_landed(completion)),
                Overflow::Serial(executor) => executor
                    .submit(Job::new(move || self.complete_landed(completion)))
                    .expect("the executor should accept the job"),
            }
            return;
        };
        completion();
    }
}

impl HandWritten {
    /// Runs a queued completion on the overflow thread, at depth 1.
    fn complete_landed(&self, completion: impl FnOnce()) {
        let level = Level::enter(self.limit);
        assert!(level.is_some(), "a queued completion should start below the depth limit");
        completion();
    }
}

/// Triggers the next completion, or calls `end` if `left` is 0.
pub(super) fn hop<C: Completer>(completer: &'static C, left: u64, end: impl FnOnce() + Send + 'static) {
    if left == 0 {
        end();
    } else {
        completer.complete(move || hop(completer, left - 1, end));
    }
}

/// Leaks `completer` and returns a reference to it, so that hops need no reference counting.
pub(super) fn forever<C>(completer: C) -> &'static C {
    Box::leak(Box::new(completer))
}

fn trial<C: Completer>(completer: &'static C, effort: Effort) -> Sample {
    let hops = effort.scale(HOPS);
    let (tell, told) = mpsc::channel();
    rayon::spawn_fifo(move || {
        let start = Mark::now();
        hop(completer, hops, move || tell.send((start, Mark::now())).expect("the receiver should be alive"));
    });
    let (start, end) = told.recv().expect("the chain should finish");
    sample_between(start, end, hops)
}

fn ours(limit: u32) -> Case {
    let completer = forever(
        InlineCompleter::builder(Policy::Inline, ChannelExecutor::start()).depth_limit(limit).build(),
    );
    Case::new(format!("InlineCompleter, limit {limit}"), move |effort| trial(completer, effort))
}

fn hand_written(limit: u32, documented: f64) -> Case {
    let completer = forever(HandWritten { limit, overflow: Overflow::Rayon });
    Case::new(format!("hand-written guard, limit {limit}"), move |effort| trial(completer, effort))
        .documented(Metric::Wall, documented)
}

/// Returns the block of completion chains at depth limits 1, 10 and 64.
pub(super) fn block() -> Block {
    Block::new(
        BLOCK,
        vec![
            ours(10),
            ours(64),
            ours(1),
            hand_written(10, 10.4),
            hand_written(64, 6.5),
            hand_written(1, 37.0),
        ],
    )
}

/// Returns the target for depth limit 10 relative to depth limit 1.
pub(super) fn targets() -> Vec<Target> {
    let limit = |limit: u32| Row::case(BLOCK, format!("InlineCompleter, limit {limit}"));
    let one = Against::Row(limit(1));
    vec![Target::lower("chain at limit 10 vs limit 1", limit(10), one, Metric::Wall, 0.4, 0.3)]
}
