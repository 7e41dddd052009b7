//! Passes one value from the consumer to a caller.
//!
//! The [`Reply`] may write the value, and raises a [signal](crate::signal) when it is dropped. The [`Response`]
//! owns that signal, never lowers it, and reads the value only once it is raised.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, unwind};

use crate::budget::Spend;
use crate::signal::Signal;
use crate::waiter;

struct Slot<R> {
    signal: Signal,
    value: UnsafeCell<Option<R>>,
}

// SAFETY: the value moves between threads but is never shared. The reply has it until the signal is raised, and the
// response afterwards.
unsafe impl<R: Send> Sync for Slot<R> {}

/// The means to answer one [`Call`](crate::Call). If it is dropped instead, the caller gets
/// [`CallError::Unanswered`](crate::CallError::Unanswered).
pub struct Reply<R>(Arc<Slot<R>>);

impl<R> Reply<R> {
    pub(super) fn new() -> (Self, Response<R>) {
        let slot = Arc::new(Slot { signal: Signal::new(), value: UnsafeCell::new(None) });
        (Self(Arc::clone(&slot)), Response { slot, has_waited: false, spend: Spend::default() })
    }

    /// Gives `value` to the caller, or drops it if the caller has left.
    pub fn send(mut self, value: R) {
        self.replace_value(Some(value));
    }

    /// Sets what the caller gets when this reply is dropped, and returns the previous value.
    pub(super) fn replace_value(&mut self, value: Option<R>) -> Option<R> {
        // SAFETY: only the destructor of `self` raises the signal, so the response does not read the cell yet.
        self.0.value.with_mut(|cell| unsafe { cell.replace(value) })
    }
}

impl<R> Drop for Reply<R> {
    fn drop(&mut self) {
        if let Some(waiter) = self.0.signal.raise() {
            // This also runs while a consumer's panic unwinds, where a second panic would abort the process.
            unwind::contained(|| waiter.wake());
        }
    }
}

impl<R> fmt::Debug for Reply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

/// The caller's end of a [`Reply`]. Its result is `None` if the reply was dropped without a value.
pub(super) struct Response<R> {
    slot: Arc<Slot<R>>,
    /// Set while the last poll has found no reply.
    has_waited: bool,
    spend: Spend,
}

impl<R> Response<R> {
    /// Blocks the current thread until the reply has been sent or dropped.
    pub(super) fn wait(mut self) -> Option<R> {
        loop {
            if let Poll::Ready(value) = self.poll_as(&waiter::thread_waker()) {
                return value;
            }
            waiter::park(None);
        }
    }

    fn poll_as(&mut self, waker: &Waker) -> Poll<Option<R>> {
        let Slot { signal, value } = &*self.slot;
        while !signal.is_raised() {
            // SAFETY: the response owns the signal, and `&mut self` excludes concurrent calls.
            if unsafe { signal.wait(waker) } {
                return Poll::Pending;
            }
        }

        // SAFETY: the signal is raised, so the reply's last access to the cell happened before.
        Poll::Ready(value.with_mut(|cell| unsafe { (*cell).take() }))
    }
}

impl<R> Future for Response<R> {
    type Output = Option<R>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<R>> {
        let polled = self.poll_as(context.waker());
        self.has_waited = polled.is_pending();
        if self.has_waited {
            self.spend.wait();
        } else {
            self.spend.end_wait(context);
        }
        polled
    }
}

impl<R> Drop for Response<R> {
    fn drop(&mut self) {
        if self.has_waited {
            // SAFETY: the response owns the signal.
            unsafe { self.slot.signal.cancel() };
        }
    }
}
