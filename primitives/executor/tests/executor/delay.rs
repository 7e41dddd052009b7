//! `max_delay`, which lets a batch wait for more tasks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use folio_executor::{BatchingExecutor, Builder, FinishError, Job, Part, RejectReason, Rejected};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::timers::{TimerId, Timers};
use proptest::prelude::*;

use crate::bounds::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{Log, TaskTracker, caller_runs, failures_to, run_batches, run_producers, wait_until};

const TICK: Duration = Duration::from_millis(1);
const DELAY: Duration = Duration::from_millis(10);

/// A delay that no test waits for.
const DAY: Duration = Duration::from_hours(24);

/// An executor with a delay, whose tasks weigh their value.
struct Fixture {
    executor: BatchingExecutor<u64>,
    delegate: ManualExecutor,
    timers: ManualTimers,
    ran: Log<u64>,
}

impl Fixture {
    fn new(configure: impl FnOnce(Builder<u64>) -> Builder<u64>) -> Self {
        let timers = ManualTimers::new(&ManualClock::new());
        let (executor, delegate, ran) =
            bounded(|builder| configure(builder.max_delay(DELAY).timers(timers.clone())));
        Self { executor, delegate, timers, ran }
    }

    /// Runs the delegate's jobs, and returns the batches.
    fn batches(&self) -> Vec<Vec<u64>> {
        let mut batches = run_batches(&self.delegate, &self.ran);
        batches.retain(|batch| !batch.is_empty());
        batches
    }

    /// Submits `task`, and asserts that its batch waits.
    #[track_caller]
    fn hold(&self, task: u64) {
        self.executor.submit(task).unwrap();
        assert!(self.batches().is_empty());
        assert_eq!(self.timers.pending(), 1);
    }
}

#[test]
fn each_batch_starts_one_delay_after_its_first_task() {
    let fixture = Fixture::new(|builder| builder);
    for _ in 0..2 {
        fixture.hold(1);
        fixture.timers.advance(9 * TICK);
        fixture.hold(2);

        fixture.timers.advance(TICK);
        assert_eq!(fixture.batches(), [[1, 2]]);
        assert_eq!(fixture.timers.pending(), 0);
    }
}

#[test]
fn batch_starts_when_it_or_the_queue_is_full() {
    let limits: [fn(Builder<u64>) -> Builder<u64>; 4] = [
        |builder| builder.max_items(3),
        |builder| builder.max_weight(6),
        |builder| builder.max_queued(3),
        |builder| builder.max_queued_weight(6),
    ];
    let ways: [fn(&BatchingExecutor<u64>); 5] = [
        |executor| executor.submit(3).unwrap(),
        |executor| executor.submit_all(&mut vec![3]).unwrap(),
        |executor| executor.submit_blocking(3).unwrap(),
        |executor| now(executor.submit_async(3)).unwrap(),
        |executor| now(executor.reserve()).unwrap().submit(3).unwrap(),
    ];
    for limit in limits {
        let fixture = Fixture::new(limit);
        for submit in ways {
            fixture.hold(1);
            fixture.hold(2);
            submit(&fixture.executor);
            assert_eq!(fixture.batches(), [[1, 2, 3]]);
            assert_eq!(fixture.timers.pending(), 0);
        }
    }
}

#[test]
fn flush_close_and_finish_start_the_batch() {
    let ways: [fn(&BatchingExecutor<u64>); 5] = [
        |executor| drop(executor.flush()),
        |executor| drop(executor.sender().flush()),
        |executor| executor.flush_with(|| ()),
        BatchingExecutor::close,
        |executor| drop(executor.finish()),
    ];
    for start in ways {
        for is_held in [false, true] {
            let fixture = Fixture::new(|builder| builder);
            fixture.executor.submit(1).unwrap();
            if is_held {
                fixture.delegate.run_all();
            }

            start(&fixture.executor);
            assert_eq!(fixture.batches(), [[1]]);
            assert_eq!(fixture.timers.pending(), 0);
        }
    }
}

#[test]
fn caller_without_capacity_starts_the_batch() {
    let fixture = Fixture::new(|builder| builder.max_queued_weight(10));
    fixture.hold(6);
    fixture.executor.submit(5).unwrap_err();
    assert_eq!(fixture.batches(), [[6]]);

    fixture.hold(6);
    fixture.executor.submit_all(&mut vec![5]).unwrap_err();
    assert_eq!(fixture.batches(), [[6]]);

    fixture.hold(6);
    let waiter = Polled::waiting(fixture.executor.submit_async(5));
    assert_eq!(fixture.batches(), [[6]]);
    waiter.resume().unwrap();

    // This waiter joins before the batch's job has run.
    let waiter = Polled::waiting(fixture.executor.reserve_for(&6));
    assert_eq!(fixture.batches(), [[5]]);
    assert!(waiter.resume().is_ok());
}

#[test]
fn shutdown_rejects_the_waiting_batch_and_cancels_its_timer() {
    let rejected = Log::new();
    let recorded = rejected.clone();
    let fixture = Fixture::new(|builder| builder.on_rejected(move |task| recorded.push(task)));
    fixture.hold(1);

    drop(fixture.executor);
    assert_eq!(rejected.take(), [Rejected::new(1, RejectReason::Closed)]);
    assert_eq!((fixture.timers.pending(), fixture.delegate.queued()), (0, 0));
}

#[test]
fn refused_batch_is_rejected_once_no_retry_is_possible() {
    let fixture = Fixture::new(|builder| builder.max_weight(6));
    fixture.hold(1);
    fixture.delegate.refuse_next(2);
    fixture.executor.submit(5).unwrap();
    assert_eq!(fixture.executor.queued(), 2);

    drop(fixture.timers.close());
    assert_eq!(fixture.executor.queued(), 0);

    fixture.executor.submit(5).unwrap();
    let finish = fixture.executor.finish();
    assert_eq!(fixture.batches(), [[5]]);
    assert!(matches!(finish.wait(), Err(FinishError::Rejected(RejectReason::Refused))));
}

#[test]
fn batch_starts_if_its_timer_is_refused_or_dropped() {
    let fixture = Fixture::new(|builder| builder);
    fixture.timers.refuse_next(1);
    fixture.executor.submit(1).unwrap();
    assert_eq!(fixture.batches(), [[1]]);

    fixture.hold(2);
    drop(fixture.timers.close());
    assert_eq!(fixture.batches(), [[2]]);
}

#[test]
fn panic_in_the_timers_is_reported_and_the_batch_starts() {
    struct Broken;

    impl Timers for Broken {
        fn once(&self, _: Duration, _: Job) -> Result<TimerId, Rejected<Job>> {
            panic!("no clock");
        }

        fn cancel(&self, _: TimerId) -> Option<Job> {
            None
        }
    }

    let failures = Log::new();
    let fixture = Fixture::new(|builder| builder.timers(Broken).on_failure(failures_to(&failures)));
    fixture.executor.submit(1).unwrap();
    assert_eq!(fixture.batches(), [[1]]);
    assert_eq!(failures.take(), [(Part::Timers, "no clock".into())]);
}

#[test]
fn producer_fills_the_batch_while_its_job_is_stalled() {
    for step in ["delay.reset", "delay.hold"] {
        for when in [When::Before, When::After] {
            let fixture = Fixture::new(|builder| builder.max_items(1000));
            fixture.executor.submit(0).unwrap();
            let job = fixture.delegate.take_next().unwrap();

            let stop = Stop::new(step, when);
            std::thread::scope(|scope| {
                let worker = scope.spawn(|| stop.run(|| job.run()));
                let stopped = stop.stopped();
                for task in 1..1000 {
                    fixture.executor.submit(task).unwrap();
                }
                drop(stopped);
                worker.join().unwrap();
            });

            fixture.delegate.run_all();
            assert_eq!((fixture.ran.len(), fixture.timers.pending()), (1000, 0), "{step} {when:?}");
        }
    }
}

#[test]
fn due_batch_waits_for_a_delegate_that_is_full() {
    let fixture = Fixture::new(|builder| builder);
    fixture.hold(1);
    fixture.delegate.refuse_next(3);
    let flush = fixture.executor.flush();

    fixture.timers.advance(2 * TICK);
    assert!(fixture.batches().is_empty() && !flush.is_done());
    fixture.executor.submit(2).unwrap();

    fixture.timers.advance(TICK);
    assert_eq!((fixture.batches(), fixture.timers.pending()), (vec![vec![1, 2]], 0));
    assert!(flush.is_done());
}

#[test]
fn zero_delay_starts_no_timer() {
    let fixture = Fixture::new(|builder| builder.max_delay(Duration::ZERO));
    fixture.executor.submit(1).unwrap();
    assert_eq!((fixture.batches(), fixture.timers.set()), (vec![vec![1]], 0));
}

#[test]
fn fallible_handler_on_an_inline_delegate_fails_after_the_delay() {
    let timers = ManualTimers::new(&ManualClock::new());
    let builder = BatchingExecutor::try_builder(|_: u32| Err("the disk is full"));
    let executor = builder.max_delay(DELAY).timers(timers.clone()).build(caller_runs()).unwrap();
    executor.submit(1).unwrap();
    assert!(!executor.is_closed());

    timers.advance(DELAY);
    assert!(executor.is_closed());
    assert!(matches!(executor.finish().wait(), Err(FinishError::Failed(_))));
}

#[test]
fn default_timers_wait_for_the_delay() {
    let ran = Log::new();
    let recorded = ran.clone();
    let builder = BatchingExecutor::builder(move |submitted: Instant| recorded.push(submitted.elapsed()));
    let executor = builder.max_delay(DELAY).spawn().unwrap();
    executor.submit(Instant::now()).unwrap();

    wait_until("the task has run", || ran.len() == 1);
    assert!(ran.take()[0] >= DELAY);
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in the `std` `Arc`")]
fn dropping_the_executor_drops_the_handler_without_waiting_for_the_timer() {
    let token = Arc::new(());
    let owned = Arc::clone(&token);
    let builder = BatchingExecutor::builder(move |_: u32| drop(Arc::clone(&owned)));
    let timers = ManualTimers::new(&ManualClock::new());
    let executor = builder.max_delay(DAY).timers(timers.clone()).spawn().unwrap();
    executor.submit(1).unwrap();
    wait_until("the batch is held", || timers.pending() == 1);

    drop(executor);
    wait_until("the handler is dropped", || Arc::strong_count(&token) == 1);
}

#[test]
fn blocked_producers_never_wait_for_the_timer() {
    const EACH: usize = 200;
    let tracker = TaskTracker::new(3, EACH);
    let ran = tracker.clone();
    let builder = BatchingExecutor::builder(move |task| ran.run(task)).weigh(|task| task.1 as u64 % 7);
    let executor = builder.max_queued(5).max_queued_weight(12).max_delay(DAY).spawn().unwrap();

    run_producers(3, |producer| {
        for number in 0..EACH {
            executor.submit_blocking((producer, number)).unwrap();
        }
    });
    executor.finish().wait().unwrap();
    assert_eq!(tracker.verify().ran, 3 * EACH);
}

#[derive(Clone, Debug)]
enum Step {
    Submit(Vec<u64>),
    Tick(u32),
    Flush,
}

proptest! {
    /// A batch runs exactly when it is full, is flushed, or has waited for the delay.
    #[test]
    fn batches_match_a_model(
        steps in prop::collection::vec(prop_oneof![
            4 => prop::collection::vec(0..6_u64, 1..6).prop_map(Step::Submit),
            4 => (1..8_u32).prop_map(Step::Tick),
            1 => Just(Step::Flush),
        ], 0..20),
    ) {
        let fixture = Fixture::new(|builder| builder.max_items(4).max_weight(10));
        let mut filling = Vec::new();
        let mut waited = Duration::ZERO;

        for step in steps {
            let mut expected = Vec::new();
            let is_flushed = matches!(step, Step::Flush);
            match step {
                Step::Submit(tasks) => {
                    fixture.executor.submit_all(&mut tasks.clone()).unwrap();
                    filling.extend(tasks);
                    while filling.len() >= 4 || filling.iter().sum::<u64>() >= 10 {
                        let fits = |len: &usize| filling[..*len].iter().sum::<u64>() <= 10;
                        let len = (1..=filling.len().min(4)).rfind(fits).unwrap();
                        expected.push(filling.drain(..len).collect());
                        waited = Duration::ZERO;
                    }
                }
                Step::Tick(ticks) => {
                    fixture.timers.advance(ticks * TICK);
                    waited += ticks * TICK;
                }
                Step::Flush => fixture.executor.flush_with(|| ()),
            }

            if !filling.is_empty() && (is_flushed || waited >= DELAY) {
                expected.push(std::mem::take(&mut filling));
            }
            if filling.is_empty() {
                waited = Duration::ZERO;
            }
            prop_assert_eq!(fixture.batches(), expected);
            prop_assert_eq!(fixture.timers.pending(), usize::from(!filling.is_empty()));
        }
    }
}
