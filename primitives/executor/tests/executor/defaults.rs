//! What happens to tasks when the user has configured nothing: bounds, dropped executors and the results of flushes.

use std::sync::mpsc;
use std::thread;

use folio_executor::{BatchingExecutor, FinishError, Part, RejectReason, Rejected, Serial, channel};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Executor, Job, unwind};

use crate::bounds::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{Gate, Log, TIMEOUT, single_worker_pool, wait_until};

const DEFAULT_BOUND: u64 = 65_536;

/// Spawns an executor that has queued the tasks 1 and 2, and whose handler is waiting at the gate with the first.
fn spawn_blocked() -> (BatchingExecutor<u32>, Gate, Log<u32>) {
    let gate = Gate::new();
    let ran = Log::new();
    let inside = gate.clone();
    let recorded = ran.clone();
    let handler = move |task| {
        inside.wait();
        recorded.push(task);
    };

    let executor = BatchingExecutor::builder(handler).spawn().unwrap();
    executor.submit_all(&mut vec![1, 2]).unwrap();
    gate.wait_until_reached();
    (executor, gate, ran)
}

#[test]
fn channels_and_handlers_are_bounded() {
    let (executor, _, _) = bounded(|builder| builder);
    let (sender, _receiver) = channel().open().unwrap();
    for sender in [executor.sender(), sender] {
        let mut tasks = (0..=DEFAULT_BOUND).collect();
        assert_eq!((sender.submit_all(&mut tasks), tasks), (Err(RejectReason::Full), vec![DEFAULT_BOUND]));
    }
}

#[test]
fn workers_and_serial_executors_are_unbounded() {
    let pool = single_worker_pool();
    let worker = &pool.workers()[0];
    let serial = Serial::new(worker.clone(), drop);

    let gate = Gate::block(worker);
    for _ in 0..=DEFAULT_BOUND {
        assert!(worker.submit(Job::new(|| ())).is_ok() && serial.submit(Job::new(|| ())).is_ok());
    }
    gate.open();
}

#[test]
fn dropped_executor_runs_its_tasks_without_their_delay_and_then_drops_its_handler() {
    let delegate = ManualExecutor::new();
    let ran = Arc::new(Log::new());
    let recorded = Arc::clone(&ran);
    let builder = BatchingExecutor::builder(move |task| recorded.push(task)).max_items(2).max_delay(TIMEOUT);
    let executor = builder.build(delegate.clone()).unwrap();
    let sender = executor.sender();
    executor.submit_all(&mut vec![1, 2, 3]).unwrap();
    delegate.run_all();

    drop(executor);
    assert_eq!(sender.submit(4), Err(Rejected::new(4, RejectReason::Closed)));
    delegate.run_all();
    assert_eq!((ran.take(), Arc::strong_count(&ran), now(sender.flush())), (vec![1, 2, 3], 1, Ok(())));
}

#[test]
fn dropped_idle_executor_needs_no_job_to_drop_its_handler() {
    let delegate = ManualExecutor::new();
    let owned = Arc::new(());
    let alive = Arc::clone(&owned);
    drop(BatchingExecutor::builder(move |()| drop(Arc::clone(&owned))).build(delegate.clone()).unwrap());
    assert_eq!((Arc::strong_count(&alive), delegate.submissions()), (1, 0));
}

#[test]
fn drop_of_a_spawned_executor_waits_for_its_tasks() {
    let (executor, gate, ran) = spawn_blocked();
    let sender = executor.sender();
    let closed = Polled::waiting(sender.closed());
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("the drop has begun", || sender.is_closed());
            gate.open();
        });
        drop(executor);
        assert_eq!(ran.take(), [1, 2]);
    });
    closed.resume();
}

#[test]
fn drop_does_not_wait_after_finish_or_shutdown_or_in_a_panic() {
    type End = fn(BatchingExecutor<u32>);
    let endings: [(End, &[u32]); 3] = [
        (|executor| drop(executor.finish()), &[1, 2]),
        (|executor| executor.shutdown_now(), &[1]),
        (
            |executor| assert!(unwind::catch(move || assert!(executor.is_closed(), "planted")).is_err()),
            &[1, 2],
        ),
    ];

    for (end, expected) in endings {
        let (executor, gate, ran) = spawn_blocked();
        let flush = executor.flush();
        end(executor);
        assert!(!flush.is_done());

        gate.open();
        assert_eq!(flush.wait().is_ok(), expected.len() == 2);
        assert_eq!(ran.take(), expected);
    }
}

#[test]
fn executor_that_its_own_handler_drops_still_runs_its_tasks() {
    let executor = BatchingExecutor::builder(Job::run).spawn().unwrap();
    let sender = executor.sender();
    let (done, ran) = mpsc::channel();

    let mut jobs = vec![Job::new(move || drop(executor)), Job::new(move || done.send(()).unwrap())];
    sender.submit_all(&mut jobs).unwrap();
    assert_eq!((ran.recv_timeout(TIMEOUT), sender.is_closed()), (Ok(()), true));
}

#[test]
fn rejected_task_fails_every_later_flush_and_finish() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(1));
    executor.submit(1).unwrap();
    let earlier = executor.flush();
    executor.submit(2).unwrap();
    delegate.refuse_next(1);
    delegate.run_all();

    executor.submit(3).unwrap();
    let later = [executor.flush(), executor.finish()];
    delegate.run_all();
    assert_eq!((ran.take(), now(earlier)), (vec![1, 3], Ok(())));
    assert!(later.map(now).iter().all(|result| matches!(result, Err(FinishError::Rejected(_)))));
}

#[test]
fn panic_of_the_handler_fails_every_later_flush_and_finish() {
    let executor = BatchingExecutor::builder(|task: u32| assert_ne!(task, 1, "planted")).spawn().unwrap();
    let results = [0, 1, 2].map(|task| {
        executor.submit(task).unwrap();
        executor.flush().wait()
    });

    assert_eq!(results[0], Ok(()));
    assert!(matches!(results[1], Err(FinishError::Panicked { part: Part::Task, .. })));
    assert_eq!((&results[2], &executor.finish().wait()), (&results[1], &results[1]));
}

#[test]
fn refused_submission_fails_no_flush() {
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(1));
    delegate.refuse_next(1);
    assert_eq!([1, 2, 3].map(|task| executor.submit(task).is_ok()), [false, true, false]);

    let waits = [executor.flush(), executor.finish()];
    assert!(executor.submit(4).is_err());
    delegate.run_all();
    assert_eq!(waits.map(now), [Ok(()), Ok(())]);
}

#[test]
fn spawned_thread_has_the_given_name() {
    for (name, expected) in [(None, "folio-batch"), (Some("writer"), "writer")] {
        let (report, names) = mpsc::channel();
        let builder = BatchingExecutor::builder(move |()| {
            report.send(thread::current().name().map(String::from)).unwrap();
        });
        let executor = name.into_iter().fold(builder, folio_executor::Builder::thread_name).spawn().unwrap();

        executor.submit(()).unwrap();
        assert_eq!(names.recv().unwrap().as_deref(), Some(expected));
    }

    let error = BatchingExecutor::builder(|()| ()).thread_name("a\0b").spawn().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
}
