//! Makes a loop of async submissions yield to the other tasks of its thread.
//!
//! A submission that finds capacity never suspends, so such a loop would keep its thread for as long as the
//! handler keeps up. The count is per thread, because no runtime-independent storage exists per task.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Context, Poll};

/// The number of consecutive submissions that a thread makes between two yields.
const BUDGET: u32 = 128;

folio_sync::thread_local! {
    /// The number of submissions since one of this thread's submissions last yielded or waited.
    static SPENT: Cell<u32> = Cell::new(0);
}

/// Counts a caller's submissions, and makes each of them yield at most once.
///
/// Another future on the thread could otherwise use up the budget before each poll of this one.
#[derive(Default)]
pub(super) struct Spend {
    has_yielded: bool,
}

impl Spend {
    /// Counts one submission, or wakes the task and returns `Pending` if it must yield first.
    #[inline]
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let polled = if self.has_yielded { Poll::Ready(()) } else { poll_spend(context) };
        self.has_yielded = polled.is_pending();
        polled
    }
}

/// Counts one submission, after yielding if the budget is used up.
#[inline]
pub(super) fn spend() -> impl Future<Output = ()> {
    let mut spend = Spend::default();
    poll_fn(move |context| spend.poll(context))
}

#[inline]
fn poll_spend(context: &mut Context<'_>) -> Poll<()> {
    let spent = SPENT.try_with(|spent| spent.replace(spent.get() + 1)).unwrap_or(0);
    if spent < BUDGET { Poll::Ready(()) } else { poll_yield(context) }
}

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

/// Restores the whole budget. Called when a submission gives up its thread.
pub(super) fn refill() {
    let _refilled = SPENT.try_with(|spent| spent.set(0));
}
