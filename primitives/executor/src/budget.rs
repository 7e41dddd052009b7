//! Makes a loop of async submissions or receives yield to the other tasks of its thread.
//!
//! A call that finds capacity or a task never suspends, so such a loop would keep its thread for as long as the other
//! end keeps up. The budget is per thread, because no runtime-independent storage exists per task.
//!
//! Once the budget is spent, every call returns `Pending`. That does not suspend a task that has other futures, as in a
//! `select!`, so the budget is refilled only when a caller that has returned `Pending` is polled again, and:
//!
//! * no call has completed on this thread since, so that none of the task's other branches was ready, or
//! * the last call to complete had another waker, so that another task has run.
//!
//! It is also refilled once many different wakers have yielded, or each task of a long run queue would have to.
//!
//! With the `tokio` feature, each call also spends the budget of its tokio task. `tokio::select!` obeys that whatever
//! its other branches are, and the runtime checks its timers and sockets before it resumes the task.

use std::cell::Cell;
use std::task::{Context, Poll};

/// The total cost of the calls that a thread makes between two yields.
const BUDGET: u64 = 1_024;
/// The cost of a submission, of a reservation, and of receiving one task.
pub(crate) const TASK: u64 = 1;
/// The cost of receiving a batch, which the work of all its tasks follows.
pub(crate) const BATCH: u64 = 16;
/// The number of different wakers in a row that yield before a refill. `FuturesUnordered` suspends after two.
const MAX_YIELDERS: u32 = 64;

struct Budget {
    /// The total cost of this thread's calls, which also serves as its clock.
    spent: Cell<u64>,
    /// The value of `spent` from which calls yield.
    limit: Cell<u64>,
    /// The data of the waker of the last call that has completed.
    last_task: Cell<*const ()>,
    /// The data of the waker that has yielded last, and the number of times that it has changed since the last refill.
    yielder: Cell<*const ()>,
    yielders: Cell<u32>,
}

folio_sync::thread_local! {
    static THREAD: Budget = Budget {
        spent: Cell::new(0),
        limit: Cell::new(BUDGET),
        last_task: Cell::new(std::ptr::null()),
        yielder: Cell::new(std::ptr::null()),
        yielders: Cell::new(0),
    };
}

impl Budget {
    #[inline]
    fn refill(&self) {
        self.limit.set(self.spent.get() + BUDGET);
        self.yielders.set(0);
    }

    #[inline]
    fn charge(&self, cost: u64, context: &Context<'_>) {
        self.spent.set(self.spent.get() + cost);
        self.last_task.set(context.waker().data());
    }
}

/// Why a caller's last poll has returned `Pending`, with the thread's [clock](Budget::spent) at that time.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Paused {
    #[default]
    No,
    Waited(u64),
    /// One yield is not enough, because `FuturesUnordered` polls a future that has woken itself again at once.
    YieldedOnce(u64),
    YieldedTwice(u64),
}

/// One caller's use of the budget.
#[derive(Default)]
pub(crate) struct Spend(Paused);

impl Spend {
    /// Counts a call of `cost`, or wakes the task and returns `Pending` if it must yield first.
    #[inline]
    pub(crate) fn poll(&mut self, cost: u64, context: &mut Context<'_>) -> Poll<()> {
        #[cfg(feature = "tokio")]
        if has_task(context) {
            let Poll::Ready(spent) = tokio::task::coop::poll_proceed(context) else {
                self.wait();
                return Poll::Pending;
            };
            spent.made_progress();
        }

        let may_proceed = THREAD.try_with(|budget| {
            let is_usual = matches!(self.0, Paused::No) && budget.spent.get() < budget.limit.get();
            let may_proceed = is_usual || self.may_proceed(budget, context);
            if may_proceed {
                budget.charge(cost, context);
            }
            may_proceed
        });
        if may_proceed.unwrap_or(true) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Records that the caller returns `Pending` to wait for an event.
    #[inline]
    pub(crate) fn wait(&mut self) {
        self.0 = THREAD.try_with(|budget| Paused::Waited(budget.spent.get())).unwrap_or_default();
    }

    /// Counts a call that has waited, and that completes without yielding.
    #[inline]
    pub(crate) fn end_wait(&mut self, context: &Context<'_>) {
        let _counted = THREAD.try_with(|budget| {
            // The refill goes last, so that a caller that then fills a queue of 1,024 waits again instead of yielding.
            let was_suspended = self.was_suspended(budget, context);
            budget.charge(TASK, context);
            if was_suspended {
                budget.refill();
            }
        });
        self.0 = Paused::No;
    }

    /// Returns `false`, and wakes the task, if the caller must yield.
    #[inline(never)]
    fn may_proceed(&mut self, budget: &Budget, context: &Context<'_>) -> bool {
        if self.was_suspended(budget, context) {
            budget.refill();
        }
        let now = budget.spent.get();

        // A caller that was pending before the budget ran out proceeds once, or a busy branch of a `join!` could use up
        // every refill before it.
        let since = self.pending_since().unwrap_or(now).min(now);
        if since < budget.limit.get() || !has_task(context) {
            self.0 = Paused::No;
            return true;
        }

        let is_repeated = self.0 == Paused::YieldedOnce(now);
        self.0 = if is_repeated { Paused::YieldedTwice(now) } else { Paused::YieldedOnce(now) };
        if budget.yielder.replace(context.waker().data()) != context.waker().data() {
            budget.yielders.set(budget.yielders.get() + 1);
        }
        if budget.yielders.get() == MAX_YIELDERS {
            budget.refill();
        }

        context.waker().wake_by_ref();
        false
    }

    #[inline]
    fn was_suspended(&self, budget: &Budget, context: &Context<'_>) -> bool {
        match self.pending_since() {
            None => false,
            Some(since) if since == budget.spent.get() => !matches!(self.0, Paused::YieldedOnce(_)),
            Some(_) => budget.last_task.get() != context.waker().data(),
        }
    }

    #[inline]
    fn pending_since(&self) -> Option<u64> {
        match self.0 {
            Paused::No => None,
            Paused::Waited(since) | Paused::YieldedOnce(since) | Paused::YieldedTwice(since) => Some(since),
        }
    }
}

impl Drop for Spend {
    /// Refills the budget if a future of another crate has won against this yield. It might otherwise win for ever.
    #[inline]
    fn drop(&mut self) {
        if let Paused::YieldedOnce(since) | Paused::YieldedTwice(since) = self.0 {
            let _refilled = THREAD.try_with(|budget| {
                if since == budget.spent.get() {
                    budget.refill();
                }
            });
        }
    }
}

/// Returns `false` for a waker without data, such as `Waker::noop`.
///
/// Its caller may poll only once, like `now_or_never`, and would then drop a task for which there is capacity.
#[inline]
fn has_task(context: &Context<'_>) -> bool {
    !context.waker().data().is_null()
}
