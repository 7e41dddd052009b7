//! Benchmarks of completing a read inline or on the ledger's thread.
//!
//! The ledger and the dispatcher each have a serial executor. In one operation, the benchmark thread submits
//! a read to the dispatcher and waits for the result. The read completes inline or on the ledger's executor.
//! Its continuation then wakes the benchmark thread, directly or through another dispatcher task.

use std::sync::{Arc, Mutex, PoisonError};

use folio_completer::InlineCompleter;
use folio_sync::{Executor, Job};

use super::executors::{OrderedWorker, Waiter};
use crate::runner::{Against, Block, Case, Metric, Row, Target};

const OPERATIONS: u64 = 2_000;

/// The state of a read, which holds its value or its continuation, whichever arrives first.
#[derive(Default)]
enum State {
    #[default]
    Empty,
    Value(u64),
    Then(Box<dyn FnOnce(u64) + Send>),
}

#[derive(Default)]
struct Read(Mutex<State>);

impl Read {
    fn swap(&self, state: State) -> State {
        std::mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), state)
    }

    fn complete(&self, value: u64) {
        if let State::Then(then) = self.swap(State::Value(value)) {
            then(value);
        }
    }

    fn then(&self, then: impl FnOnce(u64) + Send + 'static) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let State::Value(value) = *state {
            drop(state);
            then(value);
        } else {
            *state = State::Then(Box::new(then));
        }
    }
}

/// The executors and policies of a case.
struct Shape {
    dispatcher: OrderedWorker,
    completer: InlineCompleter,
    dispatcher_handoff: bool,
}

impl Shape {
    fn operation(self: &Arc<Self>, waiter: &Arc<Waiter>) {
        let (shape, waiter) = (Arc::clone(self), Arc::clone(waiter));
        let task = Job::new(move || {
            let read = Arc::new(Read::default());
            let pending = Arc::clone(&read);
            let accepted = shape.completer.complete(move || pending.complete(7));
            assert!(accepted.is_ok(), "the executor should accept the job");
            read.then(move |_| {
                if shape.dispatcher_handoff {
                    submit(&shape.dispatcher, Job::new(move || waiter.complete()));
                } else {
                    waiter.complete();
                }
            });
        });
        submit(&self.dispatcher, task);
    }
}

fn submit(executor: &dyn Executor, job: Job) {
    executor.submit(job).expect("the executor should accept the job");
}

fn case(name: &str, shape: Shape) -> Case {
    let shape = Arc::new(shape);
    Case::looped(name, OPERATIONS, move |turns| {
        let waiter = Arc::new(Waiter::new());
        for turn in 1..=turns {
            shape.operation(&waiter);
            waiter.wait(turn);
        }
    })
}

fn block_name(dispatcher_handoff: bool) -> String {
    format!("read, dispatcher {}", if dispatcher_handoff { "hand-off" } else { "direct" })
}

const OURS_INLINE: &str = "InlineCompleter, inline";
const OURS_AFFINE: &str = "InlineCompleter, affine to the ledger";

fn block(dispatcher_handoff: bool) -> Block {
    let shape = |completer| Shape { dispatcher: OrderedWorker::start(), completer, dispatcher_handoff };
    let inline = case(OURS_INLINE, shape(InlineCompleter::inline(OrderedWorker::start())));
    let affine = case(OURS_AFFINE, shape(InlineCompleter::affine(OrderedWorker::start())));
    Block::new(block_name(dispatcher_handoff), vec![inline, affine])
}

/// Returns the blocks without and with an extra dispatcher task.
pub(super) fn blocks() -> [Block; 2] {
    [block(false), block(true)]
}

/// Returns the targets for inline completion relative to completion on the ledger's thread.
pub(super) fn targets() -> [Target; 2] {
    [false, true].map(|dispatcher_handoff| {
        let block = block_name(dispatcher_handoff);
        Target::lower(
            format!("{block}: inline vs on the ledger's thread"),
            Row::case(&block, OURS_INLINE),
            Against::Row(Row::case(&block, OURS_AFFINE)),
            Metric::Wall,
            0.7,
            0.5,
        )
    })
}
