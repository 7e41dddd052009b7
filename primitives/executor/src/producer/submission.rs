//! The submissions that wait for capacity.
//!
//! The future is written by hand for speed. An `async fn` moves the task and the result through memory several times,
//! and the processor stalls on each load that is wider than the store before it. Here the task stays in one place until
//! it is queued, and only a reason travels back from the functions that are not inlined.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use folio_sync::{RejectReason, Rejected};

use super::link::Link;
use super::wait::Wait;
use crate::budget;
use crate::pacing;
use crate::queue::Claim;

const COMPLETED: &str = "a submission must not be polled after it has completed";

/// Queues a task, waiting asynchronously for capacity if needed.
pub(super) struct Submission<'a, T, const N: usize> {
    /// `None` once the task is queued. A rejected task is put back.
    task: Option<T>,
    wait: Wait<'a, T, N>,
}

// The task is never pinned.
impl<T, const N: usize> Unpin for Submission<'_, T, N> {}

impl<'a, T, const N: usize> Submission<'a, T, N> {
    #[inline]
    pub(super) fn new(link: &'a Link<T, N>, task: T) -> Self {
        Self { task: Some(task), wait: Wait::new(link, 0) }
    }

    #[inline(always)]
    fn poll_queued(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        if self.wait.place.is_in_line() {
            return self.poll_wait(context);
        }
        // Yield before the task is queued, so that a cancelled call has queued nothing.
        ready!(self.wait.place.spend.poll(budget::TASK, context));

        let link = self.wait.link;
        let (claim, weight) = link.weigh_and_claim(self.task.as_ref().expect(COMPLETED));
        match claim {
            Ok(claim) if !link.must_notify(&claim) => {
                // SAFETY: the claim is for one ticket of this queue.
                unsafe { link.shared.queue.publish(claim, || self.take_task(), weight) };
                Poll::Ready(Ok(()))
            }
            Ok(claim) => Poll::Ready(self.fill(claim, weight)),
            Err(RejectReason::Full) => {
                self.wait.place.weight = weight;
                self.poll_wait(context)
            }
            Err(reason) => Poll::Ready(Err(reason)),
        }
    }

    #[inline(never)]
    fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        let Wait { link, place } = &mut self.wait;
        let weight = place.weight;

        ready!(place.poll(link, context))?;
        let claim = link.claim_reserved(weight)?;
        Poll::Ready(self.fill(claim, weight))
    }

    #[inline(never)]
    fn fill(&mut self, claim: Claim, weight: u64) -> Result<(), RejectReason> {
        let task = self.take_task();
        self.wait.link.publish_and_notify(claim, task, weight).map_err(|Rejected { value, reason }| {
            self.task = Some(value);
            reason
        })
    }

    #[inline]
    fn take_task(&mut self) -> T {
        self.task.take().expect(COMPLETED)
    }
}

impl<T, const N: usize> Future for Submission<'_, T, N> {
    type Output = Result<(), Rejected<T>>;

    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_queued(context).map_err(|reason| Rejected::new(self.take_task(), reason))
    }
}

/// Blocks until there is capacity for a task of `weight`, and returns its claim.
#[cold]
pub(super) fn claim_blocking<T, const N: usize>(
    link: &Link<T, N>,
    weight: u64,
) -> Result<Claim, RejectReason> {
    if link.scheduler.is_some() && link.shared.consumer.is_inside() {
        return Err(RejectReason::WouldDeadlock);
    }

    // The consumer is often waiting for this very core, and then frees a whole batch. A large one is worth a time
    // slice, because the callers in the line are woken for one task each.
    let insists = link.shared.line.max_tasks >= pacing::SMALL_BATCH;
    let mut claim = Err(RejectReason::Full);
    let has_result = pacing::yield_until(insists, || {
        claim = link.claim(weight);
        !matches!(claim, Err(RejectReason::Full))
    });
    if has_result {
        return claim;
    }

    Wait::new(link, weight).block()?;
    link.claim_reserved(weight)
}
