//! A suspended caller.

use std::task::{Context, Waker};

use folio_sync::thread::{self, Thread};

use crate::inline;
use crate::pacing::Deadline;

/// An async task or a thread to wake.
///
/// Cloning, waking and dropping a waker run user code, so none of them may happen under a lock.
pub(crate) enum Waiter {
    Task(Waker),
    Thread(Thread),
}

impl Waiter {
    #[inline]
    pub(crate) fn task(context: &Context<'_>) -> Self {
        Self::Task(context.waker().clone())
    }

    pub(crate) fn current_thread() -> Self {
        Self::Thread(thread::current())
    }

    #[inline]
    pub(crate) fn wake(self) {
        match self {
            Self::Task(waker) => waker.wake(),
            Self::Thread(thread) => thread.unpark(),
        }
    }
}

/// Parks the current thread, which may return spuriously. Returns `false` instead if `deadline` has passed.
pub(crate) fn park(deadline: Option<Deadline>) -> bool {
    // The thread may be waiting for a job that it has deferred.
    inline::hand_off();

    match deadline.map(Deadline::time_left) {
        Some(None) => return false,
        // Loom has no timeouts.
        #[cfg(not(loom))]
        Some(Some(time_left)) => thread::park_timeout(time_left),
        _ => thread::park(),
    }
    true
}
