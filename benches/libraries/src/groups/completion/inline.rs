//! Benchmarks of a single inline completion.
//!
//! The completion captures three integers and does nothing with them, which isolates the call overhead.

use std::hint::black_box;

use folio_completer::InlineCompleter;

use super::executors::{ChannelExecutor, Level};
use crate::runner::{Against, Block, Case, Metric, Row, Target};

const PLAIN: &str = "inline, plain value";
const OURS: &str = "InlineCompleter";
const BOXED: &str = "plain boxed call";
const TYPED_GUARDED: &str = "typed call, hand-written guard";

/// Completions per full trial.
const MANY: u64 = 500_000;

/// The depth limit of the baseline guard.
const LIMIT: u32 = 10;

/// The body of a completion.
#[inline]
fn deliver(held: [u64; 3]) {
    black_box(held);
}

/// Returns a workload that boxes and calls one closure per operation.
fn boxed_call() -> impl FnMut(u64) {
    move |turns| {
        for turn in 0..turns {
            let held = [turn; 3];
            let completion: Box<dyn FnOnce() + Send> = Box::new(move || deliver(held));
            black_box(completion)();
        }
    }
}

/// Returns a workload that makes unboxed calls under the baseline depth guard.
fn guarded_call() -> impl FnMut(u64) {
    move |turns| {
        for turn in 0..turns {
            let held = [turn; 3];
            if let Some(_level) = Level::enter(black_box(LIMIT)) {
                deliver(held);
            }
        }
    }
}

/// Returns a workload that completes through an `InlineCompleter`, without ever using its executor.
fn inline_completer() -> impl FnMut(u64) {
    let completer = InlineCompleter::inline(ChannelExecutor::start());
    move |turns| {
        for turn in 0..turns {
            let held = [turn; 3];
            let outcome = black_box(&completer).complete(move || deliver(held));
            black_box(outcome.is_ok());
        }
    }
}

/// Returns the block of single completions.
pub(super) fn block() -> Block {
    let cases = vec![
        Case::looped(OURS, MANY, inline_completer()),
        Case::looped(BOXED, MANY, boxed_call()),
        Case::looped(TYPED_GUARDED, MANY, guarded_call()),
    ];
    Block::new(PLAIN, cases)
}

/// Returns the CPU time and allocation targets for inline completion.
pub(super) fn targets() -> Vec<Target> {
    let boxed = Against::Row(Row::case(PLAIN, BOXED));
    let time = Target::lower(
        "inline completion vs a plain boxed call",
        Row::case(PLAIN, OURS),
        boxed,
        Metric::Cpu,
        0.8,
        0.65,
    );
    let allocations = Target {
        goal: None,
        ..Target::lower(
            "allocations per inline completion",
            Row::case(PLAIN, OURS),
            Against::Nothing,
            Metric::Allocations,
            0.0,
            0.0,
        )
    };
    let (ours, guarded) = (Row::case(PLAIN, OURS), Row::case(PLAIN, TYPED_GUARDED));
    vec![
        time,
        Target::shown("inline completion vs a hand-written guard", ours, guarded, Metric::Cpu),
        allocations,
    ]
}
