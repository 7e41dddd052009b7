//! Waiting for capacity with `submit_async` and `submit_blocking`.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use folio_executor::{BatchingExecutor, Handler, Part, RejectReason, Rejected, Sender};
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};
use proptest::prelude::*;

use super::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{Log, TaskTracker, failures_to, run_producers, wait_until};

#[test]
fn waiters_are_served_in_order_and_not_overtaken() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(1));
    executor.submit(0).unwrap();
    let mut calls: VecDeque<_> = (1..4).map(|task| Polled::waiting(executor.submit_async(task))).collect();
    while let Some(call) = calls.pop_front() {
        delegate.run_all();
        assert_eq!(executor.submit(9), Err(Rejected::new(9, RejectReason::Full)));
        assert!(calls.iter_mut().all(|later| !later.is_woken() && later.poll().is_pending()));
        assert_eq!(call.resume(), Ok(()));
    }
    delegate.run_all();
    assert_eq!(ran.take(), [0, 1, 2, 3]);
}

#[test]
fn executor_without_a_weigher_serves_waiters_first_and_refuses_after_close() {
    let delegate = ManualExecutor::new();
    let executor = BatchingExecutor::builder(drop).max_queued(1).build(delegate.clone()).unwrap();
    now(executor.submit_async(1)).unwrap();
    let waiter = Polled::waiting(executor.submit_async(2));

    delegate.run_all();
    assert_eq!(executor.submit(3), Err(Rejected::new(3, RejectReason::Full)));
    assert_eq!(waiter.resume(), Ok(()));

    delegate.run_all();
    executor.close();
    assert_eq!(now(executor.submit_async(4)), Err(Rejected::new(4, RejectReason::Closed)));
}

#[test]
fn light_tasks_do_not_starve_a_heavy_one() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued_weight(10));
    executor.submit(1).unwrap();
    let (heavy, light) =
        (Polled::waiting(executor.submit_async(11)), Polled::waiting(executor.submit_async(2)));
    assert_eq!(executor.submit_all(&mut vec![1]), Err(RejectReason::Full));
    delegate.run_all();
    assert_eq!((heavy.resume(), light.is_woken()), (Ok(()), false));
    delegate.run_all();
    assert_eq!(light.resume(), Ok(()));
    delegate.run_all();
    assert_eq!(ran.take(), [1, 11, 2]);
}

#[test]
fn cancelled_waiter_passes_its_position_or_capacity_to_the_next() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued_weight(10));
    executor.submit(1).unwrap();
    let (heavy, light, last) = (
        Polled::waiting(executor.submit_async(10)),
        Polled::waiting(executor.submit_async(8)),
        Polled::waiting(executor.submit_async(7)),
    );
    drop(heavy);
    assert!(light.is_woken() && !last.is_woken());
    drop(light);
    assert_eq!(last.resume(), Ok(()));
    delegate.run_all();
    assert_eq!((ran.take(), executor.queued_weight()), (vec![1, 7], 0));
}

#[test]
fn closing_returns_the_tasks_of_waiters() {
    let ways: [fn(&BatchingExecutor<u64>); 3] =
        [BatchingExecutor::close, BatchingExecutor::shutdown_now, |executor| drop(executor.finish())];
    for close in ways {
        let (executor, delegate, ran) = bounded(|builder| builder.max_queued(1).max_queued_weight(10));
        executor.submit(1).unwrap();
        let (admitted, waiting) =
            (Polled::waiting(executor.submit_async(2)), Polled::waiting(executor.submit_async(3)));
        delegate.run_all();
        close(&executor);
        let closed = |task| Err(Rejected::new(task, RejectReason::Closed));
        assert_eq!((waiting.resume(), admitted.resume()), (closed(3), closed(2)));
        assert_eq!(Polled::new(executor.submit_async(4)).poll(), Poll::Ready(closed(4)));
        assert_eq!(executor.submit_blocking(5), closed(5));
        delegate.run_all();
        assert_eq!((ran.take(), executor.queued_weight()), (vec![1], 0));
    }
}

#[test]
fn rejected_batch_frees_capacity_for_waiters() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(1));
    executor.submit(1).unwrap();
    let (refused, served) =
        (Polled::waiting(executor.submit_async(2)), Polled::waiting(executor.submit_async(3)));
    drop(delegate.take_next());
    delegate.refuse_next(1);
    assert_eq!(refused.resume(), Err(Rejected::new(2, RejectReason::Refused)));
    assert_eq!(served.resume(), Ok(()));
    delegate.run_all();
    assert_eq!(ran.take(), [3]);
}

#[test]
fn panicking_waker_does_not_affect_other_waiters() {
    struct Panics;

    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("broken waker");
        }
    }

    let failures = Log::new();
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(2).on_failure(failures_to(&failures)));
    executor.submit_all(&mut vec![1, 2]).unwrap();
    let (mut first, waker) = (Box::pin(executor.submit_async(3)), Waker::from(Arc::new(Panics)));
    assert!(first.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    let second = Polled::waiting(executor.submit_async(4));
    delegate.run_all();
    assert_eq!((second.resume(), now(first)), (Ok(()), Ok(())));
    assert_eq!(failures.take(), [(Part::Waker, "broken waker".into())]);
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in `std` channels")]
fn capacity_is_released_before_batch_ended() {
    /// Stays in `batch_ended` until the caller has submitted again.
    struct Acknowledge(mpsc::SyncSender<()>);

    impl Handler<u64> for Acknowledge {
        fn run(&mut self, _: u64) {}

        fn batch_ended(&mut self) {
            for _ in 0..2 {
                let _closed = self.0.send(());
            }
        }
    }

    let (sender, acknowledged) = mpsc::sync_channel(0);
    let builder = BatchingExecutor::handled_by(Acknowledge(sender));
    let executor = builder.max_queued(1).weigh(|&task| task).max_queued_weight(5).spawn().unwrap();
    executor.submit(5).unwrap();
    acknowledged.recv().unwrap();
    assert_eq!((executor.submit(5), executor.queued()), (Ok(()), 1));
    assert_eq!(executor.submit(0), Err(Rejected::new(0, RejectReason::Full)));
    drop(acknowledged);
    executor.finish().wait().unwrap();
}

#[test]
fn blocking_inside_a_full_executor_is_an_error() {
    let (sender, results) = (Arc::new(OnceLock::<Sender<u64>>::new()), Log::new());
    let (inner, recorded) = (Arc::clone(&sender), results.clone());
    let delegate = ManualExecutor::new();
    let handler = move |task| {
        if task == 0 {
            (1..3).for_each(|task| recorded.push(inner.get().unwrap().submit_blocking(task)));
        }
    };
    let executor = BatchingExecutor::builder(handler).max_queued(2).build(delegate.clone()).unwrap();
    sender.get_or_init(|| executor.sender()).submit(0).unwrap();
    delegate.run_all();
    assert_eq!(results.take(), [Ok(()), Err(Rejected::new(2, RejectReason::WouldDeadlock))]);
}

#[test]
fn submit_returns_while_a_waiter_is_stalled() {
    for step in ["line.charge", "queue.set"] {
        for when in [When::Before, When::After] {
            let (executor, delegate, ran) = bounded(|builder| builder.max_queued(3).max_queued_weight(10));
            executor.submit(6).unwrap();
            let stop = Stop::new(step, when);
            let accepted = std::thread::scope(|scope| {
                let waiter = scope.spawn(|| stop.run(|| executor.submit_blocking(7)));
                let stopped = stop.stopped();
                let accepted = (0..10_000).filter(|_| executor.submit(1).is_ok()).count();
                drop(stopped);
                wait_until("the waiter has submitted", || delegate.run_all() == 0 && waiter.is_finished());
                accepted
            });
            delegate.run_all();
            assert!(accepted <= 2, "{step} {when:?}");
            assert_eq!(ran.take(), [vec![6], vec![1; accepted], vec![7]].concat(), "{step} {when:?}");
        }
    }
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
fn threads_and_tokio_tasks_share_a_small_bound() {
    const EACH: usize = 500;
    let tracker = TaskTracker::new(8, EACH);
    let ran = tracker.clone();
    let builder = BatchingExecutor::builder(move |task| ran.run(task));
    let executor =
        builder.max_queued(3).weigh(|task| task.1 as u64 % 7).max_queued_weight(8).spawn().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let tasks: Vec<_> = (4..8)
        .map(|producer| {
            let sender = executor.sender();
            runtime.spawn(async move {
                for number in 0..EACH {
                    // Cancel the first attempt if it has to wait.
                    tokio::select! {
                        biased;
                        submitted = sender.submit_async((producer, number)) => submitted.unwrap(),
                        () = tokio::task::yield_now() => sender.submit_async((producer, number)).await.unwrap(),
                    }
                }
            })
        })
        .collect();
    run_producers(4, |producer| {
        for number in 0..EACH {
            executor.submit_blocking((producer, number)).unwrap();
            assert!(executor.queued_weight() <= 8);
        }
    });
    for task in tasks {
        runtime.block_on(task).unwrap();
    }
    runtime.block_on(executor.finish()).unwrap();
    assert_eq!((tracker.verify().ran, executor.queued_weight()), (8 * EACH, 0));
}

#[derive(Clone, Debug)]
enum Step {
    Submit(u64),
    Start(u64),
    Poll(usize),
    Cancel(usize),
    Batch,
}

proptest! {
    /// The executor behaves like a FIFO semaphore over both bounds.
    #[test]
    fn waiting_matches_a_model(
        max_tasks in 1..5_usize,
        steps in prop::collection::vec(prop_oneof![
            1 => (0..12_u64).prop_map(Step::Submit),
            4 => (0..12_u64).prop_map(Step::Start),
            3 => (0..8_usize).prop_map(Step::Poll),
            2 => (0..8_usize).prop_map(Step::Cancel),
            2 => Just(Step::Batch),
        ], 0..80),
    ) {
        let (executor, delegate, ran) = bounded(|builder| builder.max_queued(max_tasks).max_queued_weight(10));
        // The first `admitted` calls hold capacity.
        let (mut queued, mut calls, mut admitted) = (Vec::new(), Vec::<(u64, Polled<_>)>::new(), 0);
        let used = |queued: &[u64], admitted: &[(u64, Polled<_>)]| {
            (queued.len() + admitted.len(), queued.iter().chain(admitted.iter().map(|call| &call.0)).sum::<u64>())
        };
        let fits = |(tasks, weight), task| tasks < max_tasks && (weight == 0 || weight + task <= 10);
        for step in steps {
            let accepts = |task| admitted == calls.len() && fits(used(&queued, &calls), task);
            match step {
                Step::Submit(task) => {
                    prop_assert_eq!(executor.submit(task).is_ok(), accepts(task));
                    queued.extend(accepts(task).then_some(task));
                }
                Step::Start(task) if accepts(task) => {
                    prop_assert_eq!(Polled::new(executor.submit_async(task)).poll(), Poll::Ready(Ok(())));
                    queued.push(task);
                }
                Step::Start(task) => calls.push((task, Polled::waiting(executor.submit_async(task)))),
                Step::Poll(index) if index < admitted => {
                    let (task, call) = calls.remove(index);
                    prop_assert_eq!(call.resume(), Ok(()));
                    queued.push(task);
                    admitted -= 1;
                }
                Step::Poll(index) if index < calls.len() => prop_assert!(calls[index].1.poll().is_pending()),
                Step::Cancel(index) if index < calls.len() => {
                    calls.remove(index);
                    admitted -= usize::from(index < admitted);
                }
                Step::Poll(_) | Step::Cancel(_) => {}
                Step::Batch => {
                    delegate.run_all();
                    prop_assert_eq!(ran.take(), std::mem::take(&mut queued));
                }
            }
            while calls.get(admitted).is_some_and(|call| fits(used(&queued, &calls[..admitted]), call.0)) {
                admitted += 1;
            }
            prop_assert!(calls.iter().enumerate().all(|(index, call)| call.1.is_woken() == (index < admitted)));
            prop_assert_eq!(executor.queued_weight(), used(&queued, &calls[..admitted]).1);
        }
    }
}
