//! Per-thread re-entrancy detection for batching executors.

use std::cell::Cell;
use std::ptr;

use folio_sync::Job;

/// The executor identity of the marker frame that `Frame::ignoring_isolation` links.
const IGNORE_ISOLATION: *const () = ptr::null();

folio_sync::thread_local! {
    /// This thread's innermost frame, or null if there is none.
    static INNERMOST: Cell<*const Frame> = Cell::new(ptr::null());
}

/// A stack-allocated marker that the thread is running or rejecting an executor's tasks.
///
/// Frames prevent recursion when the delegate runs jobs inline or a waker releases capacity, and detect submissions
/// from inside the reject handler. A worker has a frame while one of its jobs runs a job of another worker
/// [inline](crate::inline).
pub(crate) struct Frame {
    executor: *const (),
    outer: *const Frame,
    /// The value of [`Job::isolation_depth`] when the frame was created.
    depth: u32,
    /// Set while tasks are being rejected. Re-entrant submissions fail.
    rejecting: bool,
    /// Set when a re-entrant call has been deferred to this frame's owner.
    again: Cell<bool>,
}

impl Frame {
    /// Runs `body` in a new frame for `executor` and returns its result.
    ///
    /// The frame is unlinked even if `body` unwinds, although callers catch all panics in user code.
    pub(crate) fn within<R>(executor: *const (), rejecting: bool, body: impl FnOnce(&Self) -> R) -> R {
        struct Leave(*const Frame);

        impl Drop for Leave {
            fn drop(&mut self) {
                let _gone = INNERMOST.try_with(|innermost| innermost.set(self.0));
            }
        }

        let outer = INNERMOST.try_with(Cell::get).unwrap_or(ptr::null());
        let depth = Job::isolation_depth();
        let frame = Self { executor, outer, depth, rejecting, again: Cell::new(false) };
        let leave = Leave(outer);
        let _gone = INNERMOST.try_with(|innermost| innermost.set(&raw const frame));
        let result = body(&frame);
        drop(leave);
        result
    }

    /// Returns `true` if `f` accepts one of this thread's frames for `executor`.
    ///
    /// Visits the innermost frame first and stops at the first match.
    fn find(executor: *const (), mut f: impl FnMut(&Self) -> bool) -> bool {
        // The thread-local is unavailable during thread exit, which counts as having no frames.
        let mut frame = INNERMOST.try_with(Cell::get).unwrap_or(ptr::null());
        while !frame.is_null() {
            // SAFETY: a linked frame is live on this thread's stack, because `within` unlinks it before
            // returning or unwinding.
            let here = unsafe { &*frame };
            if here.executor == executor && f(here) {
                return true;
            }
            frame = here.outer;
        }
        false
    }

    /// Makes this thread's innermost frame for `executor` [repeat](Self::repeat). Returns `false` if there is none.
    #[inline]
    pub(crate) fn leave_to_outer(executor: *const ()) -> bool {
        Self::find(executor, |frame| {
            frame.again.set(true);
            true
        })
    }

    /// Runs `body` in a new frame for `executor`, and again whenever a call within it has left its work to that frame.
    #[inline]
    pub(crate) fn repeat(executor: *const (), mut body: impl FnMut()) {
        Self::within(executor, false, |frame| {
            loop {
                body();
                if !frame.again.take() {
                    break;
                }
            }
        });
    }

    /// Returns `true` if this thread has any frame.
    pub(crate) fn exists() -> bool {
        INNERMOST.try_with(Cell::get).is_ok_and(|frame| !frame.is_null())
    }

    /// Returns `true` if this thread is rejecting tasks of `executor`.
    #[inline]
    pub(crate) fn is_rejecting(executor: *const ()) -> bool {
        Self::find(executor, |frame| frame.rejecting)
    }

    /// Returns `true` if this thread is running or rejecting tasks of `executor`.
    pub(crate) fn is_inside(executor: *const ()) -> bool {
        Self::find(executor, |_| true)
    }

    /// Returns `true` if this thread has a frame for `executor` that [`Job::isolate`] does not hide.
    pub(crate) fn is_current(executor: *const ()) -> bool {
        Self::find(executor, |frame| {
            frame.depth == Job::isolation_depth() || Self::is_inside(IGNORE_ISOLATION)
        })
    }

    /// Returns `true` if this thread has a frame for `worker`, and is in a query that ignores isolation.
    #[inline]
    pub(crate) fn is_hosting(worker: *const ()) -> bool {
        Self::is_inside(IGNORE_ISOLATION) && Self::is_inside(worker)
    }

    /// Calls `query` with all of this thread's frames visible to [`is_current`](Self::is_current) and
    /// [`is_hosting`](Self::is_hosting).
    ///
    /// The marker is per thread, so it also reaches a `Serial` inside a user's `SerialExecutor` wrapper.
    pub(crate) fn ignoring_isolation(query: impl FnOnce() -> bool) -> bool {
        Self::within(IGNORE_ISOLATION, false, |_| query())
    }
}
