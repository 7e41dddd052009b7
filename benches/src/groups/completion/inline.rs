//! Benchmarks of a single inline completion.
//!
//! A completion that captures a plain value isolates the call overhead, and has the time target. A second
//! variant captures an `Arc` and increments a counter, which adds the same atomic operations to every case.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use folio_completer::InlineCompleter;

use super::executors::{ChannelExecutor, Level};
use crate::runner::{Against, Block, Case, Metric, Row, Target};

const PLAIN: &str = "inline, plain value";
const COUNTED: &str = "inline, Arc and counter";
const OURS: &str = "InlineCompleter";
const BOXED: &str = "plain boxed call";
const BOXED_GUARDED: &str = "boxed call, hand-written guard";
const TYPED_GUARDED: &str = "typed call, hand-written guard";

/// Completions per full trial.
const MANY: u64 = 500_000;

/// The depth limit of the baseline guard.
const LIMIT: u32 = 10;

/// Creates and consumes the state that each completion captures.
pub trait Payload: Send + Sync + 'static {
    /// The state captured by one completion.
    type Held: Send + 'static;

    /// Returns the state for completion number `turn`.
    fn hold(&self, turn: u64) -> Self::Held;

    /// Consumes the state. This is the body of the completion.
    fn deliver(held: Self::Held);
}

/// A payload of three integers.
#[derive(Debug)]
pub struct Plain;

impl Payload for Plain {
    type Held = [u64; 3];

    #[inline]
    fn hold(&self, turn: u64) -> [u64; 3] {
        [turn; 3]
    }

    #[inline]
    fn deliver(held: [u64; 3]) {
        black_box(held);
    }
}

/// A payload that clones an `Arc` and increments the counter in it.
#[derive(Debug, Default)]
pub struct Counted(Arc<AtomicU64>);

impl Payload for Counted {
    type Held = Arc<AtomicU64>;

    #[inline]
    fn hold(&self, _: u64) -> Arc<AtomicU64> {
        Arc::clone(black_box(&self.0))
    }

    #[inline]
    fn deliver(held: Arc<AtomicU64>) {
        held.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns a workload that boxes and calls one closure per operation.
pub fn boxed_call<P: Payload>(payload: P) -> impl FnMut(u64) {
    move |turns| {
        for turn in 0..turns {
            let held = payload.hold(turn);
            let completion: Box<dyn FnOnce() + Send> = Box::new(move || P::deliver(held));
            black_box(completion)();
        }
    }
}

/// Returns a workload that boxes a closure and calls it under the baseline depth guard.
fn boxed_guarded_call<P: Payload>(payload: P) -> impl FnMut(u64) {
    move |turns| {
        for turn in 0..turns {
            let held = payload.hold(turn);
            let completion: Box<dyn FnOnce() + Send> = Box::new(move || P::deliver(held));
            if let Some(_level) = Level::enter(black_box(LIMIT)) {
                black_box(completion)();
            }
        }
    }
}

/// Returns a workload that makes unboxed calls under the baseline depth guard.
pub fn guarded_call<P: Payload>(payload: P) -> impl FnMut(u64) {
    move |turns| {
        for turn in 0..turns {
            let held = payload.hold(turn);
            if let Some(_level) = Level::enter(black_box(LIMIT)) {
                P::deliver(held);
            }
        }
    }
}

/// Returns a workload that completes through an `InlineCompleter`, without ever using its executor.
pub fn inline_completer<P: Payload>(payload: P) -> impl FnMut(u64) {
    let completer = InlineCompleter::inline(ChannelExecutor::start());
    move |turns| {
        for turn in 0..turns {
            let held = payload.hold(turn);
            let outcome = black_box(&completer).complete(move || P::deliver(held));
            black_box(outcome.is_ok());
        }
    }
}

/// Returns one block per payload type.
pub(super) fn blocks() -> [Block; 2] {
    let plain = vec![
        Case::looped(OURS, MANY, inline_completer(Plain)),
        Case::looped(BOXED, MANY, boxed_call(Plain)).documented(Metric::Cpu, 13.0),
        Case::looped(BOXED_GUARDED, MANY, boxed_guarded_call(Plain)).documented(Metric::Cpu, 14.9),
        Case::looped(TYPED_GUARDED, MANY, guarded_call(Plain)),
    ];
    let counted = vec![
        Case::looped(OURS, MANY, inline_completer(Counted::default())),
        Case::looped(BOXED, MANY, boxed_call(Counted::default())),
        Case::looped(BOXED_GUARDED, MANY, boxed_guarded_call(Counted::default())),
        Case::looped(TYPED_GUARDED, MANY, guarded_call(Counted::default())).documented(Metric::Cpu, 8.0),
    ];
    [Block::new(PLAIN, plain), Block::new(COUNTED, counted)]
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
            "allocations per inline completion, worst case",
            Row::Worst(OURS.into()),
            Against::Nothing,
            Metric::Allocations,
            0.0,
            0.0,
        )
    };
    vec![time, allocations]
}
