//! What batches and flushes need to know of a queue's consumer, without the type of its tasks.

use std::ops::Range;
use std::panic::RefUnwindSafe;

use folio_sync::cell::UnsafeCell;
use folio_sync::{SerialExecutor, unwind};

use super::spare::Spare;
use super::{Action, Progress};
use crate::delegate::Delegate;
use crate::failure::{Failure, Part};
use crate::frame::Frame;

/// The callback that receives the panics of user code.
pub(crate) type FailureSink = Box<dyn Fn(Failure) + Send + Sync>;

/// See the [module documentation](self).
#[repr(C)]
pub(crate) struct Consumer {
    pub(crate) progress: Progress,
    /// The buffer of a dropped batch. It belongs to the oldest unfinished batch, or to the receiver if there is none.
    spare: UnsafeCell<Option<Spare>>,
    /// A channel has none. It is released on shutdown, because a job that is queued there would form a reference cycle.
    delegate: Delegate,
    on_failure: FailureSink,
}

// SAFETY: the count of finished tasks gives `spare` to one thread at a time, and all other fields are `Sync`.
unsafe impl Sync for Consumer {}

// User code never runs while a field is inconsistent.
impl RefUnwindSafe for Consumer {}

impl Consumer {
    pub(crate) fn new(delegate: Option<Box<dyn SerialExecutor>>, on_failure: FailureSink) -> Self {
        let delegate = Delegate::new(delegate);
        Self { progress: Progress::default(), spare: UnsafeCell::new(None), delegate, on_failure }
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
        if positions.is_empty() {
            return;
        }

        let actions = self.progress.finish(positions);
        if !actions.is_empty() {
            self.run(actions);
        }
    }

    #[cold]
    pub(crate) fn run(&self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.catch(Part::Flush, || action.run());
        }
    }

    /// Retains an empty `buffer` for the next batch, if all tasks before `position` have finished.
    ///
    /// # Safety
    /// The caller must have the exclusive right to finish the task at `position`, and must not have done so.
    #[inline]
    pub(crate) unsafe fn retain_buffer<T>(&self, position: u64, buffer: Vec<T>) {
        if self.progress.count() == position {
            // SAFETY: the caller has the oldest unfinished batch.
            drop(self.spare.with_mut(|cell| unsafe { cell.replace(Spare::new(buffer)) }));
        }
    }

    /// Returns an empty buffer, which is the retained one if all tasks before `position` have finished.
    ///
    /// # Safety
    /// The caller must be the receiver, and `position` that of the next task to be taken.
    #[inline]
    pub(crate) unsafe fn take_buffer<T>(&self, position: u64) -> Vec<T> {
        if self.progress.count() != position {
            return Vec::new();
        }

        // SAFETY: no batch is unfinished, and only the caller creates one.
        self.spare.with_mut(|cell| unsafe { cell.replace(None) }).map_or_else(Vec::new, Spare::into_vec)
    }
}
