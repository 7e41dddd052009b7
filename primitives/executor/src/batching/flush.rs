//! Waiting for previously submitted tasks to finish.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use folio_sync::{Arc, Mutex, thread};

use super::FinishError;
use super::callbacks::CallbackId;
use super::core::Core;
use super::flush_list::Done;
use super::waiter::Waiter;
use crate::stopwatch::{Stopwatch, park_timeout};

/// The place of a [`Flush`]'s callback in one of the executor's lists.
#[derive(Clone, Copy)]
pub(super) enum Entry {
    Flush(CallbackId),
    Finish(CallbackId),
}

/// The executor of a [`Flush`], without its type parameters.
trait Source: Send + Sync {
    /// Returns `true` if blocking the current thread would deadlock.
    fn would_deadlock(&self) -> bool;

    /// Removes and returns a callback. It may own a waker, so it must be dropped outside the list's lock.
    fn cancel(&self, entry: Entry) -> Option<Done>;

    fn outcome(&self) -> Result<(), FinishError>;
}

impl<T: Send + 'static, const N: usize> Source for Arc<Core<T, N>> {
    fn would_deadlock(&self) -> bool {
        self.is_inside()
    }

    fn cancel(&self, entry: Entry) -> Option<Done> {
        match entry {
            Entry::Flush(id) => self.flushes.cancel(id),
            Entry::Finish(id) => self.finish.cancel(id),
        }
    }

    fn outcome(&self) -> Result<(), FinishError> {
        self.finish.outcome()
    }
}

#[derive(Default)]
struct State {
    done: bool,
    waiter: Option<Waiter>,
}

/// A future that completes once all tasks submitted before its creation have run or been rejected.
///
/// If it comes from [`finish`](crate::BatchingExecutor::finish), it also waits until the handler has been
/// dropped. For a [`channel`](crate::channel), it waits until the tasks' batches have been dropped, in any order, so
/// the consumer must not wait for it.
///
/// Await it on any async runtime, or block on it with [`wait`](Self::wait). Dropping it does not affect the tasks.
/// To limit the wait, use [`wait_timeout`](Self::wait_timeout) or the timeout of the async runtime.
#[must_use = "`flush` and `finish` do not block; use `.await` or `wait` to wait for the tasks"]
pub struct Flush {
    state: Arc<Mutex<State>>,
    source: Box<dyn Source>,
    /// `None` once the callback is known to have left its list.
    entry: Option<Entry>,
}

impl Flush {
    /// Creates a future, and passes the callback that completes it to `register`.
    pub(super) fn new<T: Send + 'static, const N: usize>(
        core: &Arc<Core<T, N>>,
        register: impl FnOnce(Done) -> Option<Entry>,
    ) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let told = Arc::clone(&state);
        let done = Box::new(move || {
            let waiter = {
                let mut state = told.lock();
                state.done = true;
                state.waiter.take()
            };
            if let Some(waiter) = waiter {
                waiter.wake();
            }
        });
        Self { state, source: Box::new(Arc::clone(core)), entry: register(done) }
    }

    /// Returns `true` if the flush has completed.
    pub fn is_done(&self) -> bool {
        self.state.lock().done
    }

    /// Blocks the current thread until the flush completes.
    ///
    /// `Ok` does not mean that every task ran. Some may have been passed to
    /// [`on_rejected`](crate::Builder::on_rejected).
    ///
    /// # Errors
    /// Returns [`WouldDeadlock`] if the flush is incomplete and the current thread is needed to run its
    /// tasks.
    pub fn wait(mut self) -> Result<(), WouldDeadlock> {
        self.block(None).map_err(|_| WouldDeadlock)
    }

    /// Like [`wait`](Self::wait), but gives up after `limit`. The tasks go on, and the caller may wait again.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use folio_executor::{BatchingExecutor, WaitError};
    ///
    /// let (resume, stalled) = std::sync::mpsc::channel();
    /// let writer = BatchingExecutor::builder(move |()| stalled.recv().unwrap()).spawn()?;
    /// writer.submit(())?;
    ///
    /// let mut finish = writer.finish();
    /// assert_eq!(finish.wait_timeout(Duration::from_millis(10)), Err(WaitError::TimedOut));
    /// resume.send(())?;
    /// finish.wait_timeout(Duration::from_secs(60))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`WaitError::TimedOut`] if the flush is still incomplete after `limit`, and
    /// [`WaitError::WouldDeadlock`] where `wait` fails.
    pub fn wait_timeout(&mut self, limit: Duration) -> Result<(), WaitError> {
        self.block(Some(limit))
    }

    /// Returns the result of the executor's work. This must be a `finish` that has completed.
    pub(super) fn outcome(&self) -> Result<(), FinishError> {
        self.source.outcome()
    }

    pub(super) fn block(&mut self, limit: Option<Duration>) -> Result<(), WaitError> {
        if self.wait_as(|| Waiter::Thread(thread::current())) {
            return Ok(());
        }
        if self.source.would_deadlock() {
            return Err(WaitError::WouldDeadlock);
        }

        crate::inline::hand_off();
        let stopwatch = Stopwatch::start();
        while !self.is_done() {
            match limit {
                Some(limit) => park_timeout(stopwatch.time_left(limit).ok_or(WaitError::TimedOut)?),
                None => thread::park(),
            }
        }
        self.entry = None;
        Ok(())
    }

    /// Returns `true` if the flush has completed. Otherwise registers `waiter`, replacing any previous one.
    fn wait_as(&mut self, waiter: impl FnOnce() -> Waiter) -> bool {
        // Cloning or dropping a waker runs user code, so do both outside the lock.
        let waiter = waiter();
        let before = {
            let mut state = self.state.lock();
            if state.done {
                self.entry = None;
                return true;
            }
            state.waiter.replace(waiter)
        };
        drop(before);
        false
    }
}

impl Future for Flush {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.wait_as(|| Waiter::Task(context.waker().clone())) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        if let Some(entry) = self.entry {
            drop(self.source.cancel(entry));
        }
    }
}

impl fmt::Debug for Flush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flush").field("done", &self.is_done()).finish_non_exhaustive()
    }
}

/// The error returned when a thread tries to block on work that it has to run itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WouldDeadlock;

impl fmt::Display for WouldDeadlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting on the executor's own thread would deadlock")
    }
}

impl Error for WouldDeadlock {}

/// The error returned by [`Flush::wait_timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitError {
    /// The time limit has passed.
    TimedOut,
    /// The current thread is needed to run the tasks.
    WouldDeadlock,
}

impl fmt::Display for WaitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("the tasks did not finish within the time limit"),
            Self::WouldDeadlock => WouldDeadlock.fmt(f),
        }
    }
}

impl Error for WaitError {}
