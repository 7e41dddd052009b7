//! Lanes on real threads, some of which are stalled.

use std::thread;

use folio_executor::{BatchingExecutor, Builder};
use folio_sync::Arc;
use folio_sync::test_util::pause::{Stop, When};

use super::submit_each;
use crate::bounds::bounded;
use crate::support::{Task, TaskTracker, run_producers};

const EACH: usize = 5_000;

fn tracked(tracker: &Arc<TaskTracker>) -> Builder<Task> {
    let (ran, rejected) = (Arc::clone(tracker), Arc::clone(tracker));
    BatchingExecutor::builder(move |task| ran.run(task))
        .on_rejected(move |task| rejected.record_rejected(task.value))
}

#[test]
fn blocking_lanes_and_senders_keep_their_order() {
    for max_queued in [16, 512, 100_000] {
        let tracker = TaskTracker::new(8, EACH);
        let executor = tracked(&tracker).max_items(100).max_queued(max_queued).spawn().unwrap();

        run_producers(8, |producer| {
            let mut lane = executor.lane();
            for task in (0..EACH).map(|number| (producer, number)) {
                if producer < 2 { executor.submit_blocking(task) } else { lane.submit_blocking(task) }
                    .unwrap();
            }
        });

        executor.try_finish().wait().unwrap();
        assert_eq!((tracker.verify().ran, executor.queued()), (8 * EACH, 0));
    }
}

#[test]
fn shutdown_under_load_accounts_for_every_task() {
    for shutdown_at in (0..EACH).step_by(500) {
        let tracker = TaskTracker::new(4, EACH);
        let executor = tracked(&tracker).max_items(7).max_queued(512).spawn().unwrap();

        run_producers(4, |producer| {
            let mut lane = executor.lane();
            for task in (0..EACH).map(|number| (producer, number)) {
                if task == (0, shutdown_at) {
                    executor.shutdown_now();
                }
                if let Err(rejected) = lane.submit_blocking(task) {
                    tracker.record_returned(rejected.value);
                }
            }
        });

        executor.finish().wait().unwrap();
        assert!(tracker.verify().returned >= EACH - shutdown_at);
    }
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
fn tokio_tasks_keep_the_order_of_their_lanes() {
    let tracker = TaskTracker::new(8, EACH);
    let executor = tracked(&tracker).max_queued(64).spawn().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();

    let producers: [_; 8] = std::array::from_fn(|producer| {
        let mut lane = executor.lane();
        runtime.spawn(async move {
            for number in 0..EACH {
                lane.submit_async((producer, number)).await.unwrap();
            }
        })
    });
    for producer in producers {
        runtime.block_on(producer).unwrap();
    }

    runtime.block_on(executor.try_finish()).unwrap();
    assert_eq!(tracker.verify().ran, 8 * EACH);
}

#[test]
fn stalled_producer_delays_no_other_lane() {
    for step in ["lane.publish", "lane.retract"] {
        for when in [When::Before, When::After] {
            let (executor, delegate, ran) = bounded(|builder| builder);
            let mut stalled = executor.lane();

            // The batch reclaims credit that the next task will try to use.
            submit_each(&mut stalled, 0..3);
            delegate.run_all();

            let stop = Stop::new(step, when);
            thread::scope(|scope| {
                let producer = scope.spawn(|| stop.run(|| stalled.submit(10_000)));
                let stopped = stop.stopped();
                submit_each(&mut executor.lane(), 3..10_000);
                delegate.run_all();
                assert_eq!(ran.len(), 10_000, "{step} {when:?}");

                drop(stopped);
                producer.join().unwrap().unwrap();
            });

            delegate.run_all();
            assert!(ran.take().into_iter().eq(0..=10_000), "{step} {when:?}");
        }
    }
}

#[test]
fn stalled_batch_does_not_stop_the_lane_that_it_visits() {
    // A batch of two requeues the lane.
    for (step, max_items) in [("lane.visit", 8), ("lane.seal", 8), ("queue.claim", 2), ("queue.publish", 2)] {
        for when in [When::Before, When::After] {
            let (executor, delegate, ran) = bounded(|builder| builder.max_items(max_items));
            let mut lane = executor.lane();
            submit_each(&mut lane, 0..3);

            let (batch, stop) = (delegate.take_next().unwrap(), Stop::new(step, when));
            thread::scope(|scope| {
                let worker = scope.spawn(|| stop.run(|| batch.run()));
                let stopped = stop.stopped();
                submit_each(&mut lane, 3..10_000);

                drop(stopped);
                worker.join().unwrap();
            });

            delegate.run_all();
            assert!(ran.take().into_iter().eq(0..10_000), "{step} {when:?}");
        }
    }
}

#[test]
fn tasks_that_arrive_just_before_a_seal_do_not_extend_the_visit() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(8));
    let mut lane = executor.lane();
    submit_each(&mut lane, 0..3);

    let batch = delegate.take_next().unwrap();
    let stop = Stop::new("lane.seal", When::Before);
    thread::scope(|scope| {
        let worker = scope.spawn(|| stop.run(|| batch.run()));
        let stopped = stop.stopped();
        submit_each(&mut lane, 3..10_000);
        executor.submit(77_777).unwrap();

        drop(stopped);
        worker.join().unwrap();
    });

    delegate.run_all();
    assert_eq!(ran.take().iter().position(|&task| task == 77_777), Some(8));
}
