//! The future of an async submission, through a sender or a lane.
//!
//! It is written by hand for speed. An `async fn` moves the task and the result through memory several times, and the
//! processor stalls on each load that is wider than the store before it. Here the task stays in one place until it is
//! queued, and only a reason travels back.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use folio_sync::{RejectReason, Rejected};

use super::Sender;
use super::budget::Spend;
use super::submit::Route;
use super::wait::Wait;

struct Submission<'a, T: Send + 'static, R, const N: usize> {
    /// `None` once the task is queued. A rejected task is put back.
    task: Option<T>,
    route: R,
    spend: Spend,
    wait: Wait<&'a Sender<T, N>, T, N>,
}

/// Queues a task, waiting for capacity if needed.
#[inline]
pub(super) fn submit_async<T: Send + 'static, const N: usize>(
    sender: &Sender<T, N>,
    route: impl Route<T, N>,
    task: T,
) -> impl Future<Output = Result<(), Rejected<T>>> + Send {
    let mut submission =
        Submission { task: Some(task), route, spend: Spend::default(), wait: Wait::new(sender, 0) };
    poll_fn(move |context| match ready!(submission.poll(context)) {
        Ok(()) => Poll::Ready(Ok(())),
        Err(reason) => Poll::Ready(submission.reject(reason)),
    })
}

impl<T: Send + 'static, R: Route<T, N>, const N: usize> Submission<'_, T, R, N> {
    #[inline]
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        let sender = self.wait.sender;
        if self.wait.is_in_line() {
            return self.poll_wait(context);
        }

        // Yield before the task is queued, so that a cancelled call has queued nothing.
        ready!(self.spend.poll(sender, context));
        match self.route.try_common_case(sender, &mut self.task) {
            Some(result) => Poll::Ready(result),
            None => self.poll_checked(context),
        }
    }

    #[inline(never)]
    fn poll_checked(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        if self.weigh_and_push_on_credit() {
            return Poll::Ready(Ok(()));
        }

        match self.wait.sender.acquire(self.wait.weight) {
            Err(RejectReason::Full) => self.poll_wait(context),
            acquired => Poll::Ready(self.push(acquired)),
        }
    }

    /// Returns `true` if the task has been queued.
    fn weigh_and_push_on_credit(&mut self) -> bool {
        let task = self.take_task();
        self.wait.weight = self.wait.sender.core.weigh(&task);
        self.task = self.route.push_on_credit(self.wait.sender, task, self.wait.weight).err();
        self.task.is_none()
    }

    #[inline(never)]
    fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        self.wait.poll(context).map(|acquired| self.push(acquired))
    }

    fn push(&mut self, acquired: Result<(), RejectReason>) -> Result<(), RejectReason> {
        let task = self.take_task();
        let pushed = self.route.push(self.wait.sender, acquired, task, self.wait.weight);
        put_back(&mut self.task, pushed)
    }

    #[inline]
    fn reject(&mut self, reason: RejectReason) -> Result<(), Rejected<T>> {
        Err(Rejected::new(self.take_task(), reason))
    }

    #[inline]
    fn take_task(&mut self) -> T {
        self.task.take().expect("a submission must not be polled after it has completed")
    }
}

/// Returns the reason of a rejection, and moves its task to `place`.
#[inline]
pub(super) fn put_back<T>(
    place: &mut Option<T>,
    result: Result<(), Rejected<T>>,
) -> Result<(), RejectReason> {
    result.map_err(|Rejected { value, reason }| {
        *place = Some(value);
        reason
    })
}
