//! Makes a loop of async submissions yield to the other tasks of its thread.
//!
//! A submission that finds capacity never suspends, so such a loop would keep its thread for as long as the
//! consumer keeps up. The count is per thread, because no runtime-independent storage exists per task.
//!
//! A yield makes a multi-threaded runtime spread its tasks over more cores. That costs a channel, whose receiver would
//! otherwise run on its producer's core, more than the submissions do. A quick loop therefore gets several budgets.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use super::Sender;
use crate::stopwatch::Stopwatch;

/// The number of consecutive submissions that a thread makes between two yields.
const BUDGET: u32 = 128;
/// The number of further budgets that submissions to a channel can get.
const MAX_RENEWALS: u32 = 7;
/// A budget that has lasted this long is not renewed, unless it was the first, which is not timed.
const SLOW_BUDGET: Duration = Duration::from_micros(16);

struct Spent {
    /// The number of submissions in the current budget.
    submissions: Cell<u32>,
    /// The number of renewals since one of this thread's submissions last yielded or waited.
    renewals: Cell<u32>,
    /// Started at the last renewal.
    renewed: Cell<Stopwatch>,
}

folio_sync::thread_local! {
    static SPENT: Spent =
        Spent { submissions: Cell::new(0), renewals: Cell::new(0), renewed: Cell::new(Stopwatch::NOT_STARTED) };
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
    pub(super) fn poll<T: Send + 'static, const N: usize>(
        &mut self,
        sender: &Sender<T, N>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if std::mem::take(&mut self.has_yielded) || count_submission() || (sender.core.is_channel && renew())
        {
            return Poll::Ready(());
        }

        let polled = poll_yield(context);
        self.has_yielded = polled.is_pending();
        polled
    }
}

/// Counts one submission, after yielding if the budget is used up.
#[inline]
pub(super) fn spend<T: Send + 'static, const N: usize>(sender: &Sender<T, N>) -> impl Future<Output = ()> {
    let mut spend = Spend::default();
    poll_fn(move |context| spend.poll(sender, context))
}

/// Counts one submission, and returns `true` if it is within the budget.
#[inline]
fn count_submission() -> bool {
    let before = SPENT.try_with(|spent| spent.submissions.replace(spent.submissions.get() + 1));
    before.unwrap_or(0) < BUDGET
}

/// Starts another budget with the current submission, unless the thread must yield.
#[cold]
fn renew() -> bool {
    let renewed = SPENT.try_with(|spent| {
        let renewals = spent.renewals.get();
        if renewals == MAX_RENEWALS || (renewals > 0 && !spent.renewed.get().is_within(SLOW_BUDGET)) {
            return false;
        }

        spent.submissions.set(1);
        spent.renewals.set(renewals + 1);
        spent.renewed.set(Stopwatch::start());
        true
    });
    renewed.unwrap_or(false)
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
/// Not for each poll of a wait, because a `select!` may poll it between the submissions of another branch.
#[inline]
pub(super) fn refill() {
    let _refilled = SPENT.try_with(|spent| {
        spent.submissions.set(0);
        spent.renewals.set(0);
    });
}
