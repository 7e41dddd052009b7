//! Answers as futures, for any executor, and for threads that have none.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use folio_sync::time::Instant;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::append::AppendSink;
use crate::done::{Done, Unanswered};
use crate::error::AppendError;
use crate::position::Position;

enum State<T, E> {
    Waiting(Option<Waker>),
    Ready(Result<T, E>),
    Taken,
}

/// Tells its [`Answer`] one result: by default what becomes of an entry that is appended.
///
/// A token for appends, of the sink [`Promises`], or of one with tokens of its own that are made [`From`] it. Dropped untold it tells
/// [`Unanswered::unanswered`]: of an append, that the worker did not take the entry.
pub struct Promise<T = Position, E: Unanswered = AppendError>(Arc<Mutex<State<T, E>>>);

impl<T, E: Unanswered> Promise<T, E> {
    /// One, and the answer that it tells.
    pub fn new() -> (Self, Answer<T, E>) {
        let state = Arc::new(Mutex::new(State::Waiting(None)));
        (Self(Arc::clone(&state)), Answer(state))
    }

    /// Tells it; wakes who waits.
    pub fn complete(self, result: Result<T, E>) {
        self.set_result(result);
    }

    /// Tells it, unless it was told before.
    fn set_result(&self, told: Result<T, E>) {
        let mut state = self.0.lock();
        let State::Waiting(waker) = &mut *state else { return };
        let waker = waker.take();
        *state = State::Ready(told);
        drop(state);
        if let Some(waker) = waker {
            contained(|| waker.wake());
        }
    }
}

impl<T, E: Unanswered> Drop for Promise<T, E> {
    fn drop(&mut self) {
        self.set_result(Err(E::unanswered()));
    }
}

impl<T, E: Unanswered> fmt::Debug for Promise<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Promise").finish_non_exhaustive()
    }
}

/// A sink for tokens that are promises, for a ledger whose appends are all futures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Promises;

impl AppendSink<Promise> for Promises {
    fn appended(&self, promise: Promise, result: Result<Position, AppendError>, _at: Instant) {
        promise.complete(result);
    }
}

/// Gives the position of an appended entry, or why it has none. It is woken on the ledger's worker.
pub type AppendFuture = Answer<Position, AppendError>;

/// Gives the result of what was asked for, to any executor; [`wait`](crate::wait()) is for threads that have none.
///
/// Dropping it changes nothing: what was asked for is done.
///
/// # Panics
/// When it is polled again after it was ready.
#[must_use = "it is asked for, but nobody hears what became of it"]
pub struct Answer<T, E>(Arc<Mutex<State<T, E>>>);

impl<T, E> Future for Answer<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // What a waker does as it is cloned or dropped is its maker's: not under the lock.
        let mut waker = None;
        loop {
            let mut state = self.0.lock();
            match &mut *state {
                State::Waiting(kept) => {
                    if kept.as_ref().is_some_and(|kept| kept.will_wake(context.waker())) {
                        return Poll::Pending;
                    }
                    let Some(waker) = waker.take() else {
                        drop(state);
                        waker = Some(context.waker().clone());
                        continue;
                    };
                    let old = kept.replace(waker);
                    drop(state);
                    drop(old);
                    return Poll::Pending;
                }
                State::Ready(_) => {
                    let State::Ready(told) = std::mem::replace(&mut *state, State::Taken) else { continue };
                    drop(state);
                    return Poll::Ready(told);
                }
                State::Taken => panic!("an answer is polled again after it was ready"),
            }
        }
    }
}

impl<T, E> fmt::Debug for Answer<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answer").finish_non_exhaustive()
    }
}

/// Makes a future of a call that answers by a [callback](crate::Done).
///
/// ```
/// use folio_ledger::storage::{MemoryMetadata, MetadataStore};
/// use folio_ledger::{ask, wait};
///
/// let store = MemoryMetadata::new();
/// assert_eq!(wait(ask(|done| store.get("orders", done))), Ok(None));
/// ```
pub fn ask<T: Send + 'static, E: Unanswered + Send + 'static>(call: impl FnOnce(Done<T, E>)) -> Answer<T, E> {
    let (promise, answer) = Promise::new();
    call(Done::new(move |told| promise.complete(told)));
    answer
}
