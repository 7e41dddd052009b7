//! Waiting for previously submitted tasks to finish.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use folio_sync::{Arc, Mutex, thread};

use super::FinishError;
use super::callbacks::{CallbackId, Callbacks};
use super::core::Core;
use super::waiter::Waiter;
use crate::queue::Queue;
use crate::queue::word::{FLUSH, reached};

/// A callback that completes a flush.
pub(super) type Done = Box<dyn FnOnce() + Send>;

/// A callback to run once all tasks before `ticket` have finished.
struct Waiting {
    ticket: u32,
    done: Done,
}

/// The pending flushes of one executor.
///
/// The queue's `FLUSH` flag is set whenever the list is non-empty, and changes only under the list's lock.
/// Tickets are read under that lock, so the list is in ticket order.
#[derive(Default)]
pub(super) struct Flushes(Mutex<Callbacks<Waiting>>);

impl Flushes {
    /// Registers `done` to run once all currently pending tasks have finished.
    ///
    /// If no tasks are pending, returns `done` in the error, for the caller to run.
    pub(super) fn add<T, const N: usize>(&self, queue: &Queue<T, N>, done: Done) -> Result<CallbackId, Done> {
        let mut list = self.0.lock();
        let word = queue.set(FLUSH);
        if word.pending() == 0 {
            if list.is_empty() {
                queue.clear_flush();
            }
            return Err(done);
        }
        Ok(list.push(Waiting { ticket: word.ticket(), done }))
    }

    /// Removes and returns the callback `id`, unless it has been taken to be called.
    ///
    /// `FLUSH` stays set. The flush found tasks pending, so a turn has yet to end, and will clear the flag.
    fn cancel(&self, id: CallbackId) -> Option<Done> {
        self.0.lock().remove(id).map(|waiting| waiting.done)
    }

    /// Removes and returns the callbacks whose tasks have finished.
    ///
    /// Called after a turn ends with `FLUSH` set.
    pub(super) fn take_done<T, const N: usize>(&self, queue: &Queue<T, N>) -> Vec<Done> {
        let mut list = self.0.lock();
        let done = queue.word().done();
        let mut ready = Vec::new();
        while let Some(waiting) = list.pop_if(|waiting| reached(done, waiting.ticket)) {
            ready.push(waiting.done);
        }

        if list.is_empty() {
            queue.clear_flush();
        }
        drop(list);
        ready
    }
}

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
/// dropped. Await it on any async runtime, or block on it with [`wait`](Self::wait). Dropping it does not
/// affect the tasks.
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
        self.block()
    }

    /// Returns the result of the executor's work. This must be a `finish` that has completed.
    pub(super) fn outcome(&self) -> Result<(), FinishError> {
        self.source.outcome()
    }

    pub(super) fn block(&mut self) -> Result<(), WouldDeadlock> {
        if self.wait_as(|| Waiter::Thread(thread::current())) {
            return Ok(());
        }
        if self.source.would_deadlock() {
            return Err(WouldDeadlock);
        }
        crate::inline::hand_off();
        while !self.is_done() {
            thread::park();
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
