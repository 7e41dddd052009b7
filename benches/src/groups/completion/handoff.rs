//! Benchmarks of completing a read inline or on the ledger's thread (the `B5` blocks).
//!
//! The ledger and the dispatcher each have a serial executor. In one operation, the benchmark thread submits
//! a read to the dispatcher and waits for the result. The read completes inline or on the ledger's executor.
//! Its continuation then wakes the benchmark thread, directly or through another dispatcher task.

use std::sync::{Arc, Mutex, PoisonError};

use folio_completer::InlineCompleter;
use folio_sync::{Executor, Job, SerialExecutor};

use super::executors::{ChannelExecutor, OrderedWorker, Waiter};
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

/// Selects the thread that completes a read.
#[derive(Clone)]
enum Completes {
    /// The calling thread, without a depth limit.
    AtOnce,
    /// The ledger's thread: inline if already on it, otherwise queued.
    Ledger(Arc<dyn SerialExecutor>),
    /// The thread chosen by the completer's policy.
    Completer(InlineCompleter),
}

impl Completes {
    fn complete(&self, read: Arc<Read>) {
        let completion = move || read.complete(7);
        let taken = match self {
            Self::AtOnce => {
                completion();
                true
            }
            Self::Ledger(ledger) if ledger.is_current() => {
                completion();
                true
            }
            Self::Ledger(ledger) => ledger.submit(Job::new(completion)).is_ok(),
            Self::Completer(completer) => completer.complete(completion).is_ok(),
        };
        assert!(taken, "the executor should accept the job");
    }
}

/// The executors and policies of a case.
#[derive(Clone)]
struct Shape {
    dispatcher: Arc<dyn SerialExecutor>,
    completes: Completes,
    dispatcher_handoff: bool,
}

impl Shape {
    fn operation(self: &Arc<Self>, waiter: &Arc<Waiter>) {
        let (shape, waiter) = (Arc::clone(self), Arc::clone(waiter));
        let task = Job::new(move || {
            let read = Arc::new(Read::default());
            shape.completes.complete(Arc::clone(&read));
            read.then(move |_| {
                if shape.dispatcher_handoff {
                    submit(&*shape.dispatcher, Job::new(move || waiter.complete()));
                } else {
                    waiter.complete();
                }
            });
        });
        submit(&*self.dispatcher, task);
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
    format!("B5, dispatcher {}", if dispatcher_handoff { "hand-off" } else { "direct" })
}

const OURS_INLINE: &str = "InlineCompleter, inline";
const OURS_AFFINE: &str = "InlineCompleter, affine to the ledger";

fn block(dispatcher_handoff: bool) -> Block {
    let shape =
        |dispatcher: Arc<dyn SerialExecutor>, completes| Shape { dispatcher, completes, dispatcher_handoff };
    let ordered = || Arc::new(OrderedWorker::start());
    let channel = || Arc::new(ChannelExecutor::start());
    let inline = Completes::Completer(InlineCompleter::inline(OrderedWorker::start()));
    let affine = Completes::Completer(InlineCompleter::affine(OrderedWorker::start()));
    let mut at_once = case("channel executors, inline", shape(channel(), Completes::AtOnce));
    let mut by_ledger =
        case("channel executors, through the ledger", shape(channel(), Completes::Ledger(channel())));
    if !dispatcher_handoff {
        at_once = at_once.documented(Metric::Wall, 555.0);
        by_ledger = by_ledger.documented(Metric::Wall, 13_600.0);
    }
    Block::new(
        block_name(dispatcher_handoff),
        vec![
            case(OURS_INLINE, shape(ordered(), inline)),
            case(OURS_AFFINE, shape(ordered(), affine)),
            at_once,
            by_ledger,
        ],
    )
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
