//! What batches and flushes need to know of a queue's consumer, without the type of its tasks.

use std::ops::Range;
use std::panic::RefUnwindSafe;

use folio_sync::{SerialExecutor, unwind};

use super::{Action, Progress};
use crate::delegate::Delegate;
use crate::failure::{Failure, Part};
use crate::frame::Frame;

/// The callback that receives the panics of user code.
pub(crate) type FailureSink = Box<dyn Fn(Failure) + Send + Sync>;

/// See the [module documentation](self).
pub(crate) struct Consumer {
    pub(crate) progress: Progress,
    /// A channel has none. It is released on shutdown, because a job that is queued there would form a reference cycle.
    delegate: Delegate,
    on_failure: FailureSink,
}

// User code never runs while a field is inconsistent.
impl RefUnwindSafe for Consumer {}

impl Consumer {
    pub(crate) fn new(delegate: Option<Box<dyn SerialExecutor>>, on_failure: FailureSink) -> Self {
        let delegate = Delegate::new(delegate);
        Self { progress: Progress::default(), delegate, on_failure }
    }

    /// Returns the identity of this consumer's [frames](Frame).
    #[inline]
    pub(crate) fn identity(&self) -> *const () {
        std::ptr::from_ref(self).cast()
    }

    /// Returns `true` if this thread is running or rejecting tasks, or is running a job on the delegate.
    ///
    /// This includes jobs that are blocked while the thread runs a stolen job.
    pub(crate) fn is_inside(&self) -> bool {
        Frame::is_inside(self.identity())
            || self.use_delegate(|delegate| Frame::ignoring_isolation(|| delegate.is_current())) == Some(true)
    }

    /// Calls `f` with the delegate. Returns `None` if there is none, or if `f` panics.
    pub(crate) fn use_delegate<R>(&self, f: impl FnOnce(&dyn SerialExecutor) -> R) -> Option<R> {
        let used = self.delegate.using(f, |payload| self.report(Part::Delegate, payload))?;
        used.map_err(|payload| self.report(Part::Delegate, payload)).ok()
    }

    pub(crate) fn release_delegate(&self) {
        self.delegate.let_go(|payload| self.report(Part::Delegate, payload));
    }

    /// Calls user code. Returns `None` if it panics, which is reported.
    #[inline]
    pub(crate) fn catch<R>(&self, part: Part, f: impl FnOnce() -> R) -> Option<R> {
        unwind::catch(f).map_err(|payload| self.report(part, payload)).ok()
    }

    /// Passes a panic to the failure callback. A panic in the callback itself is discarded.
    #[cold]
    pub(crate) fn report(&self, part: Part, payload: unwind::Payload) {
        unwind::contained(|| (self.on_failure)(Failure { part, payload }));
    }

    /// Counts the tasks at `positions` as finished, and completes the flushes that have waited for them.
    #[inline]
    pub(crate) fn finish(&self, positions: Range<u64>) {
        if !positions.is_empty() && !self.progress.word.try_finish(&positions) {
            self.run(self.progress.finish_locked(positions));
        }
    }

    /// Calls `callback` once the count of finished tasks has reached `goal`, which may be at once.
    pub(crate) fn call_at(&self, goal: u64, callback: impl FnOnce() + Send + 'static) {
        self.run(self.progress.add(goal, Action::Call(Box::new(callback))).err());
    }

    #[cold]
    pub(crate) fn run(&self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.catch(Part::Flush, || action.run());
        }
    }
}
