//! Blocks a thread until its waker is woken.
//!
//! Cloning, waking and dropping a waker run user code, so none of them may happen under a lock.

#![allow(clippy::disallowed_types, reason = "only the standard `Arc` converts into a waker")]

use std::cell::OnceCell;
use std::sync::Arc;
use std::task::{Wake, Waker};

use folio_sync::thread::{self, Thread};

use crate::inline;
use crate::pacing::Deadline;

folio_sync::thread_local! {
    static THREAD_WAKER: OnceCell<Waker> = OnceCell::new();
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Returns a waker that ends a [`park`] of the current thread.
pub(crate) fn thread_waker() -> Waker {
    let create = || Waker::from(Arc::new(Unpark(thread::current())));
    THREAD_WAKER.try_with(|waker| waker.get_or_init(create).clone()).unwrap_or_else(|_| create())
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
