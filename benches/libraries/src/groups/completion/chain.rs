//! Benchmarks of a chain in which each completion triggers the next.
//!
//! The whole chain runs and is timed inside the rayon pool, so the initial wake-up of the pool is excluded.

use std::sync::mpsc;

use folio_completer::{InlineCompleter, Policy};

use super::executors::{ChannelExecutor, Level};
use super::trampoline::Trampoline;
use crate::runner::{Against, Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between};

const BLOCK: &str = "chain of 20,000";
const HAND_WRITTEN: &str = "hand-written guard, limit 10";
const OUR_TRAMPOLINE: &str = "InlineCompleter, trampoline, limit 10";
const NESTING_TRAMPOLINE: &str = "hand-written trampoline, limit 10";
const FLAT_TRAMPOLINE: &str = "hand-written trampoline, limit 1";

/// Completions per chain.
const HOPS: u64 = 20_000;

/// Runs a completion inline, or passes it on if the thread is at its depth limit.
trait Completer: Send + Sync + 'static {
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static);
}

impl Completer for InlineCompleter {
    #[inline]
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static) {
        let completed = Self::complete(self, completion);
        assert!(completed.is_ok(), "the completion should be accepted");
    }
}

impl<const LIMIT: u32> Completer for Trampoline<LIMIT> {
    #[inline]
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static) {
        Self::call(completion);
    }
}

/// A minimal baseline completer built on a thread-local depth counter.
struct HandWritten {
    limit: u32,
}

impl Completer for HandWritten {
    #[inline]
    fn complete(&'static self, completion: impl FnOnce() + Send + 'static) {
        let Some(_level) = Level::enter(self.limit) else {
            rayon::spawn_fifo(move || self.complete_landed(completion));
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
fn hop<C: Completer>(completer: &'static C, left: u64, end: impl FnOnce() + Send + 'static) {
    if left == 0 {
        end();
    } else {
        completer.complete(move || hop(completer, left - 1, end));
    }
}

/// Leaks `completer` and returns a reference to it, so that hops need no reference counting.
fn forever<C>(completer: C) -> &'static C {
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

fn case(name: impl Into<String>, completer: impl Completer) -> Case {
    let completer = forever(completer);
    Case::new(name, move |effort| trial(completer, effort))
}

fn ours(limit: u32) -> Case {
    let builder = InlineCompleter::builder(Policy::Inline, ChannelExecutor::start());
    case(format!("InlineCompleter, limit {limit}"), builder.depth_limit(limit).build())
}

/// Returns the block of completion chains at depth limits 10 and 1.
pub(super) fn block() -> Block {
    let cases = vec![
        ours(10),
        ours(1),
        case(HAND_WRITTEN, HandWritten { limit: 10 }),
        case(OUR_TRAMPOLINE, InlineCompleter::builder_with_trampoline().depth_limit(10).build()),
        case(NESTING_TRAMPOLINE, Trampoline::<10>),
        case(FLAT_TRAMPOLINE, Trampoline::<1>),
    ];
    Block::new(BLOCK, cases)
}

/// Returns the targets for depth limit 10, relative to depth limit 1 and to the baselines.
pub(super) fn targets() -> Vec<Target> {
    let limit = |limit: u32| Row::case(BLOCK, format!("InlineCompleter, limit {limit}"));
    let one = Against::Row(limit(1));
    let baseline = Row::case(BLOCK, HAND_WRITTEN);
    let trampolines = vec![Row::case(BLOCK, NESTING_TRAMPOLINE), Row::case(BLOCK, FLAT_TRAMPOLINE)];

    vec![
        Target::lower("chain at limit 10 vs limit 1", limit(10), one, Metric::Wall, 0.4, 0.3),
        Target::shown("chain at limit 10 vs a hand-written guard", limit(10), baseline, Metric::Wall),
        Target::lower(
            "chain with a trampoline vs the best hand-written one",
            Row::case(BLOCK, OUR_TRAMPOLINE),
            Against::BestOf(trampolines),
            Metric::Wall,
            1.5,
            1.0,
        ),
    ]
}
