//! What a consumer does while a producer is stalled between claiming its slot and publishing it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use folio_executor::{BatchingExecutor, FinishError, OrderedExecutor, TryRecvError, channel, inline};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::{Executor, Job, RejectReason, Rejected};

use crate::bounds::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{Gate, Log, TIMEOUT, delegate_fn, wait_until};

/// Calls `meanwhile` while another thread is stalled in `submit`, just before it publishes. Then lets that finish.
fn while_unpublished<R>(submit: impl FnOnce() + Send, meanwhile: impl FnOnce() -> R) -> R {
    let stop = Stop::new("queue.publish", When::Before);
    thread::scope(|scope| {
        scope.spawn(|| stop.run(submit));
        let _stopped = stop.stopped();
        meanwhile()
    })
}

#[test]
fn other_jobs_of_the_delegate_run() {
    let (executor, delegate, ran) = bounded(|builder| builder);
    executor.submit(1).unwrap();

    while_unpublished(
        || executor.submit(2).unwrap(),
        || {
            executor.submit(3).unwrap();
            for other in 10..13 {
                let recorded = ran.clone();
                delegate.submit(Job::new(move || recorded.push(other))).unwrap();
                assert!(delegate.run_next() && delegate.run_next());
            }
            assert_eq!(ran.take(), [1, 10, 11, 12]);
        },
    );
    delegate.run_all();
    assert_eq!((ran.take(), now(executor.flush())), (vec![2, 3], Ok(())));
}

#[test]
fn rest_of_a_due_batch_is_not_delayed_again() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate, ran) = bounded(|builder| builder.max_delay(TIMEOUT).timers(timers.clone()));
    executor.submit(1).unwrap();
    delegate.run_all();

    while_unpublished(
        || executor.submit(2).unwrap(),
        || {
            timers.advance(TIMEOUT);
            assert!(delegate.run_next() && delegate.run_next());
        },
    );
    delegate.run_all();
    assert_eq!((ran.take(), timers.set()), (vec![1, 2], 1));
}

#[test]
fn batch_that_follows_a_refused_wait_for_a_slot_is_still_delayed() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate, ran) = bounded(|builder| builder.max_delay(TIMEOUT).timers(timers.clone()));
    executor.submit(1).unwrap();
    delegate.run_all();

    let again = Stop::new("queue.again", When::After);
    thread::scope(|scope| {
        let _stopped = while_unpublished(
            || executor.submit(2).unwrap(),
            || {
                timers.advance(TIMEOUT);
                assert!(delegate.run_next());
                delegate.refuse_next(1);
                scope.spawn(|| again.run(|| delegate.run_next()));
                again.stopped()
            },
        );
    });
    assert_eq!(ran.take(), [1, 2]);

    executor.submit(3).unwrap();
    delegate.run_all();
    assert_eq!((ran.len(), timers.pending()), (0, 1));
}

/// Runs a batch that finds its first slot unpublished. The delegate passes each further job for that slot to `again`.
fn check_delegate_that_cannot_queue(again: fn(Job) -> Result<(), Rejected<Job>>) {
    let manual = ManualExecutor::new();
    let submissions = Arc::new(AtomicUsize::new(0));
    let queue = manual.clone();
    let counted = Arc::clone(&submissions);
    let delegate =
        delegate_fn(
            move |job| {
                if counted.fetch_add(1, Ordering::Relaxed) < 2 { queue.submit(job) } else { again(job) }
            },
        );

    let ran = Log::new();
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task| recorded.push(task)).build(delegate).unwrap();
    executor.submit(1).unwrap();

    let consumer = while_unpublished(
        || executor.submit(2).unwrap(),
        || {
            executor.submit(3).unwrap();
            let consumer = thread::spawn(move || manual.run_all());

            // Recursion would overflow the stack.
            wait_until("the job has been submitted often", || submissions.load(Ordering::Relaxed) > 2_000);
            assert_eq!(ran.take(), [1]);
            consumer
        },
    );
    consumer.join().unwrap();
    assert_eq!((ran.take(), now(executor.flush())), (vec![2, 3], Ok(())));
}

#[test]
fn inline_delegate_waits_for_the_slot_without_recursion() {
    check_delegate_that_cannot_queue(|job| {
        job.run();
        Ok(())
    });
}

#[test]
fn refusing_delegate_waits_for_the_slot_and_rejects_nothing() {
    check_delegate_that_cannot_queue(|job| Err(Rejected::new(job, RejectReason::Full)));
}

#[test]
fn inline_scope_leaves_the_slot_to_the_worker_and_runs_its_other_jobs() {
    let pool = OrderedExecutor::builder().threads(1).allow_inline(true).build().unwrap();
    let worker = &pool.workers()[0];
    let ran = Log::new();
    let job = |number| {
        let recorded = ran.clone();
        Job::new(move || recorded.push(number))
    };

    // The worker must not take the jobs itself.
    let park = Arc::new(Stop::new("worker.park", When::Before));
    let armed = Arc::clone(&park);
    worker.submit(Job::new(move || armed.arm())).unwrap();
    let parking = park.stopped();

    let stop = Stop::new("queue.publish", When::Before);
    let has_deferred_run = Arc::new(AtomicBool::new(false));
    thread::scope(|scope| {
        let body = || {
            worker.submit(job(1)).unwrap();
            scope.spawn(|| stop.run(|| worker.submit(job(2)).unwrap()));

            let has_run = Arc::clone(&has_deferred_run);
            inline::defer(Job::new(move || has_run.store(true, Ordering::Relaxed)));
            stop.stopped()
        };
        let _stopped = inline::scope(|| true, body);
        assert!(has_deferred_run.load(Ordering::Relaxed));
        assert_eq!(ran.take(), [1]);
    });

    drop(parking);
    wait_until("the worker has run the job", || ran.len() == 1);
    assert_eq!(ran.take(), [2]);
}

#[test]
fn shutdown_waits_for_the_slot_and_rejects_its_task() {
    let rejected = Log::new();
    let recorded = rejected.clone();
    let first_rejection = Gate::new();
    let inside = first_rejection.clone();
    let on_rejected = move |task: Rejected<u64>| {
        inside.wait();
        recorded.push(task.value);
    };
    let (executor, _delegate, _) = bounded(|builder| builder.on_rejected(on_rejected));
    executor.submit(1).unwrap();

    thread::scope(|scope| {
        while_unpublished(
            || executor.submit(2).unwrap(),
            || {
                executor.submit(3).unwrap();
                scope.spawn(|| executor.shutdown_now());
                first_rejection.wait_until_reached();
                first_rejection.open();
            },
        );
    });
    assert_eq!(rejected.take(), [1, 2, 3]);
    assert_eq!(now(executor.flush()), Err(FinishError::Rejected(RejectReason::Closed)));
}

#[test]
fn async_receiver_yields_and_a_blocking_one_times_out() {
    for delay in [Duration::ZERO, TIMEOUT] {
        let (sender, mut receiver) = channel().max_items(3).max_delay(delay).open().unwrap();
        sender.submit(1).unwrap();

        let recv = while_unpublished(
            || sender.submit(2).unwrap(),
            || {
                sender.submit(3).unwrap();
                assert_eq!(*receiver.try_recv().unwrap(), [1]);
                assert_eq!(receiver.recv_timeout(Duration::from_millis(1)).err(), Some(TryRecvError::Empty));

                let mut recv = Polled::new(receiver.recv());
                assert!((0..3).all(|_| recv.poll().is_pending() && recv.is_woken()));
                recv
            },
        );
        assert_eq!(*recv.resume().unwrap(), [2, 3]);
    }
}

#[test]
fn async_receiver_sleeps_through_a_long_stall_and_then_gets_its_task() {
    let (sender, mut receiver) = channel().open().unwrap();
    let mut recv = Polled::new(receiver.recv_one());

    while_unpublished(
        || sender.submit(1).unwrap(),
        || {
            for _ in 0..40 {
                assert!(recv.poll().is_pending());
                wait_until("the receiver is woken", || recv.is_woken());
            }
            assert!((0..1_000).any(|_| recv.poll().is_pending() && !recv.is_woken()), "it only wakes itself");
        },
    );
    wait_until("the receiver is woken", || recv.is_woken());
    assert_eq!(recv.resume(), Some(1));
}
