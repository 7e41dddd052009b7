//! Loops of async submissions, which yield although the queue has capacity.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::bounded;
use crate::support::BUDGET;
use crate::support::polled::{Polled, now};

/// Enough calls to yield twice.
const CALLS: u64 = 2 * BUDGET as u64 + 10;

#[test]
fn loop_of_submissions_yields_before_it_queues_a_task() {
    let (executor, delegate, ran) = bounded(|builder| builder);
    let mut producer = Polled::new(async {
        for task in 0..CALLS {
            executor.submit_async(task).await.unwrap();
        }
    });

    for queued in [BUDGET, BUDGET, 2 * BUDGET, 2 * BUDGET] {
        assert!(producer.poll().is_pending() && producer.is_woken());
        assert_eq!(executor.queued(), queued);
    }
    producer.resume();

    delegate.run_all();
    assert_eq!(ran.take(), (0..CALLS).collect::<Vec<_>>());
}

#[test]
fn submission_that_has_yielded_proceeds_although_others_use_up_the_budget() {
    let (executor, _, _) = bounded(|builder| builder);
    (0..BUDGET as u64).for_each(|task| now(executor.submit_async(task)).unwrap());
    let mut late = Polled::new(executor.submit_async(999));
    assert!(late.poll().is_pending());

    let mut other = Polled::new(executor.submit_async(0));
    while other.poll().is_pending() {}
    (1..BUDGET as u64).for_each(|task| now(executor.submit_async(task)).unwrap());
    assert_eq!(late.poll(), Poll::Ready(Ok(())));
}

#[test]
fn loop_of_reservations_yields() {
    let (executor, _, _) = bounded(|builder| builder);
    let mut producer = Polled::new(async {
        for task in 0..=BUDGET as u64 {
            executor.reserve().await.unwrap().submit(task).unwrap();
        }
    });

    assert!(producer.poll().is_pending() && producer.poll().is_pending());
    assert_eq!(executor.queued(), BUDGET);
    producer.resume();
}

#[test]
fn completed_wait_for_capacity_counts_as_a_yield() {
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(BUDGET - 2));
    for _ in 0..3 {
        while executor.sender().capacity() > 0 {
            now(executor.submit_async(1)).unwrap();
        }
        let waiting = Polled::waiting(executor.submit_async(100));
        delegate.run_all();
        assert_eq!(waiting.resume(), Ok(()));
    }
}

#[test]
fn submission_with_a_noop_waker_completes_in_one_poll() {
    let (executor, _, _) = bounded(|builder| builder);
    let mut context = Context::from_waker(Waker::noop());
    for task in 0..CALLS {
        assert_eq!(pin!(executor.submit_async(task)).poll(&mut context), Poll::Ready(Ok(())));
    }
}

#[tokio::test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
async fn busy_producer_lets_other_tokio_tasks_run() {
    let (executor, _, _) = bounded(|builder| builder);
    let other = tokio::spawn(async {});
    for task in 0..CALLS {
        executor.submit_async(task).await.unwrap();
    }
    assert!(other.is_finished());
}

#[test]
fn few_tasks_of_a_long_run_queue_yield() {
    let (executor, _, _) = bounded(|builder| builder);
    let mut tasks: Vec<_> = (0..10 * CALLS).map(|task| Polled::new(executor.submit_async(task))).collect();

    let yielded = tasks.iter_mut().map(Polled::poll).filter(Poll::is_pending).count();
    assert!((1..tasks.len() / 10).contains(&yielded), "{yielded} tasks have yielded");
}
