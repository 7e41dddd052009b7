//! The submissions that wait for capacity.
//!
//! The future is written by hand for speed. An `async fn` moves the task and the result through memory several times,
//! and the processor stalls on each load that is wider than the store before it. Here the task stays in one place until
//! it is queued.

use std::future::poll_fn;
use std::task::{Poll, ready};

use folio_sync::{RejectReason, Rejected};

use super::link::Link;
use super::wait::Wait;
use crate::budget::Spend;
use crate::pacing;
use crate::queue::Claim;

const COMPLETED: &str = "a submission must not be polled after it has completed";

/// Queues a task, waiting asynchronously for capacity if needed.
#[inline]
pub(super) fn submit_async<T, const N: usize>(
    link: &Link<T, N>,
    task: T,
) -> impl Future<Output = Result<(), Rejected<T>>> {
    let mut task = Some(task);
    let mut spend = Spend::default();
    let mut wait = Wait::new(link, 0);

    poll_fn(move |context| {
        let Wait { link, place } = &mut wait;
        let unsent = task.as_ref().expect(COMPLETED);

        let mut claim = Err(RejectReason::Full);
        if !place.is_in_line() {
            // Yield before the task is queued, so that a cancelled call has queued nothing.
            ready!(spend.poll(context));
            place.weight = link.shared.weigh(unsent);
            claim = link.claim(place.weight);
        }
        if let Err(RejectReason::Full) = claim {
            claim = ready!(place.poll(link, context)).and_then(|()| link.claim_reserved(place.weight));
        }

        Poll::Ready(link.fill(claim, task.take().expect(COMPLETED), place.weight))
    })
}

/// Queues a task, blocking until there is capacity for it if needed.
#[inline]
pub(super) fn submit_blocking<T, const N: usize>(link: &Link<T, N>, task: T) -> Result<(), Rejected<T>> {
    let weight = link.shared.weigh(&task);
    let claim = match link.claim(weight) {
        Err(RejectReason::Full) => claim_blocking(link, weight),
        claim => claim,
    };
    link.fill(claim, task, weight)
}

#[cold]
fn claim_blocking<T, const N: usize>(link: &Link<T, N>, weight: u64) -> Result<Claim, RejectReason> {
    if link.scheduler.is_some() && link.shared.consumer.is_inside() {
        return Err(RejectReason::WouldDeadlock);
    }

    // The consumer is often waiting for this very core, and then frees a whole batch.
    let mut claim = Err(RejectReason::Full);
    let has_result = pacing::yield_until(|| {
        claim = link.claim(weight);
        !matches!(claim, Err(RejectReason::Full))
    });
    if has_result {
        return claim;
    }

    Wait::new(link, weight).block()?;
    link.claim_reserved(weight)
}
