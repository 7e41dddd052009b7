//! Makes a loop of async submissions or receives yield to the other tasks of its thread.
//!
//! A call that finds capacity or a batch never suspends, so such a loop would keep its thread for as long as the other
//! end keeps up. The count is per thread, because no runtime-independent storage exists per task.

use std::cell::Cell;
use std::task::{Context, Poll};

/// The total cost of the calls that a thread makes between two yields.
const BUDGET: u32 = 1_024;
/// The cost of a submission or a reservation.
pub(crate) const SUBMISSION: u32 = 1;
/// The cost of a receive, which the work of a whole batch follows. Tokio checks its timers only every 61 yields.
pub(crate) const RECEIVE: u32 = 16;

folio_sync::thread_local! {
    /// The cost of the calls since one of this thread's calls last yielded or waited.
    static SPENT: Cell<u32> = Cell::new(0);
}

/// Counts a caller's calls, and makes each of them yield at most once.
///
/// Another future on the thread could otherwise use up the budget before each poll of this one.
#[derive(Default)]
pub(crate) struct Spend {
    has_yielded: bool,
}

impl Spend {
    /// Counts a call of `cost`, or wakes the task and returns `Pending` if it must yield first.
    #[inline]
    pub(crate) fn poll(&mut self, cost: u32, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.has_yielded) {
            return Poll::Ready(());
        }
        if SPENT.try_with(|spent| spent.replace(spent.get() + cost)).unwrap_or(0) < BUDGET {
            return Poll::Ready(());
        }

        let polled = poll_yield(context);
        self.has_yielded = polled.is_pending();
        polled
    }
}

/// Wakes the task and returns `Pending`, unless the caller belongs to no task.
#[cold]
fn poll_yield(context: &mut Context<'_>) -> Poll<()> {
    refill();

    // A waker without data, such as `Waker::noop`, belongs to no task. Its caller may poll only once, like
    // `now_or_never`, and would then drop a task for which there is capacity.
    if context.waker().data().is_null() {
        return Poll::Ready(());
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Restores the whole budget, once for each yield or wait.
///
/// Not for each poll of a wait, because a `select!` may poll it between the calls of another branch.
#[inline]
pub(crate) fn refill() {
    let _refilled = SPENT.try_with(|spent| spent.set(0));
}
