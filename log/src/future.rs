//! Executor-independent futures for the results of asynchronous operations.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::done::{Done, Unanswered};
use crate::failures::Receipt;
use crate::task::detach;

enum State<T, E> {
    Waiting(Option<Waker>),
    Ready(Result<T, E>),
    /// An error that is tracked until the future returns it.
    Failed(Box<(E, Vec<Receipt<E>>)>),
    Taken,
}

/// The sending half of a one-shot channel, which completes an [`Answer`].
///
/// Dropping an uncompleted promise completes it with [`Unanswered::unanswered`].
pub struct Promise<T, E: Unanswered>(Arc<Mutex<State<T, E>>>);

impl<T, E: Unanswered> Promise<T, E> {
    /// Returns a new promise and the future that it completes.
    pub fn new() -> (Self, Answer<T, E>) {
        let state = Arc::new(Mutex::new(State::Waiting(None)));
        (Self(Arc::clone(&state)), Answer(state))
    }

    /// Completes the future with `result` and wakes the task that awaits it.
    pub fn complete(self, result: Result<T, E>) {
        self.offer(result);
    }

    /// Returns `true` if the future has returned its result.
    pub fn is_received(&self) -> bool {
        matches!(*self.0.lock(), State::Taken)
    }

    /// Returns `true` if the future was dropped without having returned a result.
    pub fn is_cancelled(&self) -> bool {
        Arc::strong_count(&self.0) == 1 && !self.is_received()
    }

    /// Completes the future like [`complete`](Self::complete), but keeps the promise, which can then tell
    /// whether the result [was received](Self::is_received). Does nothing if it is already completed.
    pub fn offer(&self, result: Result<T, E>) {
        self.finish(State::Ready(result));
    }

    /// Completes the future with `error`. The `receipts` are received when the future returns it.
    pub fn fail(self, error: E, receipts: Vec<Receipt<E>>) {
        self.finish(State::Failed(Box::new((error, receipts))));
    }

    fn finish(&self, finished: State<T, E>) {
        let mut state = self.0.lock();
        let State::Waiting(waker) = &mut *state else { return };
        let waker = waker.take();
        *state = finished;
        drop(state);
        if let Some(waker) = waker {
            contained(|| waker.wake());
        }
    }
}

impl<T, E: Unanswered> Drop for Promise<T, E> {
    fn drop(&mut self) {
        self.offer(Err(E::unanswered()));
    }
}

impl<T, E: Unanswered> fmt::Debug for Promise<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Promise").finish_non_exhaustive()
    }
}

/// A future that resolves to the result of an operation that has already started.
///
/// It works with any executor. Without one, use [`wait`](crate::wait()).
///
/// # Cancel safety
/// Dropping the future does not cancel the operation, but discards its result. If a write fails, the failure then
/// [stays](crate::Log#failed-appends) until you clear it. To wait again after a timeout, await `&mut answer`.
///
/// # Panics
/// Panics if polled after it has completed.
#[must_use = "the operation has started, but its result is lost unless this future is awaited"]
pub struct Answer<T, E>(Arc<Mutex<State<T, E>>>);

impl<T: Send + 'static, E: Send + 'static> Answer<T, E> {
    /// Passes the result to `callback`, instead of awaiting it.
    ///
    /// The callback runs once: on the thread that completes the operation, or within this call if the result is
    /// already there. It must not block. A panic in it is caught and discarded. Do not retry a failed operation from
    /// it: an error that is ready at once would make the callbacks nest without bound.
    ///
    /// ```
    /// # let directory = tempfile::tempdir()?;
    /// # let log = folio_log::Log::open(&directory)?;
    /// let (sender, receiver) = std::sync::mpsc::channel();
    /// log.append("entry").on_complete(move |index| sender.send(index).unwrap());
    /// assert_eq!(receiver.recv()??, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn on_complete(self, callback: impl FnOnce(Result<T, E>) + Send + 'static) {
        detach(async move { callback(self.await) });
    }
}

impl<T, E> Future for Answer<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Cloning or dropping a waker runs arbitrary code, so do both outside the lock.
        let mut waker = None;
        loop {
            let mut state = self.0.lock();
            match &mut *state {
                State::Waiting(registered) => {
                    if registered.as_ref().is_some_and(|registered| registered.will_wake(context.waker())) {
                        return Poll::Pending;
                    }
                    let Some(waker) = waker.take() else {
                        drop(state);
                        waker = Some(context.waker().clone());
                        continue;
                    };
                    let old = registered.replace(waker);
                    drop(state);
                    drop(old);
                    return Poll::Pending;
                }
                State::Ready(_) => {
                    let State::Ready(result) = std::mem::replace(&mut *state, State::Taken) else { continue };
                    drop(state);
                    return Poll::Ready(result);
                }
                State::Failed(_) => {
                    let State::Failed(failed) = std::mem::replace(&mut *state, State::Taken) else {
                        continue;
                    };
                    drop(state);

                    let (error, receipts) = *failed;
                    receipts.into_iter().for_each(Receipt::receive);
                    return Poll::Ready(Err(error));
                }
                State::Taken => panic!("`Answer` polled after completion"),
            }
        }
    }
}

impl<T, E> fmt::Debug for Answer<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answer").finish_non_exhaustive()
    }
}

/// Starts an operation that takes a [`Done`] callback, and returns a future of its result.
///
/// ```
/// use folio_log::storage::{Done, ask};
/// use folio_log::wait;
///
/// let answer = ask(|done: Done<i64>| done.complete(Ok(7)));
/// assert_eq!(wait(answer), Ok(7));
/// ```
pub fn ask<T: Send + 'static, E: Unanswered + Send + 'static>(
    start: impl FnOnce(Done<T, E>),
) -> Answer<T, E> {
    let (promise, future) = Promise::new();
    start(Done::new(move |result| promise.complete(result)));
    future
}
