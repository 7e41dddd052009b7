//! Lanes: their order, fairness and bounds, and their part in flushing and closing.

mod properties;
mod threads;

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use folio_executor::{BatchingExecutor, Lane, RejectReason, Rejected};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};

use crate::bounds::bounded;
use crate::support::polled::Polled;
use crate::support::{Log, run_batches};

fn submit_each(lane: &mut Lane<u64>, tasks: Range<u64>) {
    for task in tasks {
        lane.submit(task).unwrap();
    }
}

#[test]
fn busy_lane_yields_after_one_batch() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(3));
    submit_each(&mut executor.lane(), 0..10_000);
    executor.lane().submit(77_777).unwrap();
    executor.submit(88_888).unwrap();

    let batches = run_batches(&delegate, &ran);
    assert_eq!(batches[..2], [[0, 1, 2], [77_777, 88_888, 3]]);
    assert!(batches[2..].concat().into_iter().eq(4..10_000));
}

#[test]
fn batch_of_a_lane_ends_at_max_weight() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_weight(6));
    submit_each(&mut executor.lane(), 1..7);
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2, 3], vec![4, 5], vec![6]]);
}

#[test]
fn flush_completes_while_a_lane_stays_busy() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(2));
    let mut lane = executor.lane();
    submit_each(&mut lane, 0..10);
    let flush = lane.flush();

    for _ in 0..5 {
        assert!(!flush.is_done());
        delegate.run_next();
        submit_each(&mut lane, 100..110);
    }
    assert_eq!((flush.is_done(), ran.take()), (true, (0..10).collect::<Vec<_>>()));
}

#[test]
fn one_lane_can_fill_each_bound_exactly() {
    for (max_tasks, max_weight) in [(100, 0), (1_000, 300)] {
        let (executor, _delegate, _) =
            bounded(|builder| builder.max_queued(max_tasks).max_queued_weight(max_weight));
        let mut lane = executor.lane();
        assert_eq!((0..1_000).take_while(|_| lane.submit(3).is_ok()).count(), 100);
    }
}

#[test]
fn lanes_that_send_one_task_at_a_time_share_one_batch() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(64));
    let mut lanes: Vec<_> = (0..64).map(|_| executor.lane()).collect();
    for _ in 0..3 {
        for lane in &mut lanes {
            lane.submit(1).unwrap();
        }
        assert_eq!(run_batches(&delegate, &ran), [[1; 64]]);
    }
}

#[test]
fn earlier_burst_reserves_little_for_a_few_tasks() {
    for (tasks, queued) in [(1, 1), (2, 10)] {
        let (executor, delegate, _) = bounded(|builder| builder.max_queued(512));
        let mut lane = executor.lane();
        submit_each(&mut lane, 0..130);
        delegate.run_all();

        submit_each(&mut lane, 0..tasks);
        assert_eq!(executor.queued(), queued);
    }
}

#[test]
fn all_lanes_together_reserve_at_most_a_quarter_of_each_bound() {
    for (max_tasks, max_weight) in [(4_096, 0), (100_000, 4_096 * 7)] {
        let (executor, delegate, _) =
            bounded(|builder| builder.max_queued(max_tasks).max_queued_weight(max_weight));
        let mut lanes: Vec<_> = (0..180).map(|_| executor.lane()).collect();

        // The second round shows that the first has returned all its grants.
        for _ in 0..2 {
            for lane in &mut lanes {
                assert!((0..100).all(|_| lane.submit(7).is_ok()));
                delegate.run_all();
            }

            let accepted: usize =
                lanes.iter_mut().map(|lane| (0..11).take_while(|_| lane.submit(7).is_ok()).count()).sum();
            assert_eq!(accepted, 1_980);
            let reserved = executor.queued() - accepted;
            assert!((512..=1_024).contains(&reserved), "the lanes have reserved {reserved}");
            delegate.run_all();
        }
    }
}

#[test]
fn lanes_with_a_steady_window_reserve_exactly_that() {
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(512));
    let mut lane = executor.lane();
    submit_each(&mut lane, 0..21);
    delegate.run_all();

    submit_each(&mut lane, 0..21);
    assert_eq!(executor.queued(), 21);
}

#[test]
fn heavy_task_can_use_the_weight_that_its_lane_has_reserved() {
    let (executor, _delegate, _) = bounded(|builder| builder.max_queued_weight(1_000));
    let mut lane = executor.lane();
    for _ in 0..20 {
        lane.submit(10).unwrap();
    }
    assert!(executor.queued_weight() > 200);

    assert_eq!((lane.submit(800), executor.queued_weight()), (Ok(()), 1_000));
}

#[test]
fn queued_falls_with_each_batch_of_a_closed_lane() {
    let (executor, delegate, _) = bounded(|builder| builder.max_items(4));
    submit_each(&mut executor.lane(), 0..16);
    executor.close();

    for queued in [12, 8, 4, 0] {
        delegate.run_next();
        assert_eq!(executor.queued(), queued);
    }
}

#[test]
fn refused_batch_rejects_all_that_a_lane_has_queued() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(3));
    submit_each(&mut executor.lane(), 0..12);

    delegate.refuse_next(1);
    delegate.run_all();
    assert_eq!((ran.take(), executor.queued()), (vec![0, 1, 2], 0));
}

#[test]
fn lane_waits_in_the_line_of_the_senders() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(1));
    let mut lane = executor.lane();
    lane.submit(1).unwrap();
    drop(Polled::waiting(lane.submit_async(9)));
    let first = Polled::waiting(executor.submit_async(2));
    let second = Polled::waiting(lane.submit_async(3));

    delegate.run_all();
    assert_eq!((second.is_woken(), first.resume()), (false, Ok(())));
    delegate.run_all();
    assert_eq!(second.resume(), Ok(()));
    delegate.run_all();
    assert_eq!(ran.take(), [1, 2, 3]);
}

#[test]
fn closed_executor_refuses_a_busy_lane() {
    for queued in 0..10 {
        let delegate = ManualExecutor::new();
        let executor = BatchingExecutor::builder(drop).build(delegate.clone()).unwrap();
        let mut lane = executor.lane();
        submit_each(&mut lane, 0..queued);

        executor.close();
        assert!(lane.is_closed());
        assert_eq!(lane.submit(99), Err(Rejected::new(99, RejectReason::Closed)));
    }
}

#[test]
fn failure_of_the_handler_rejects_the_rest_of_a_lane() {
    let (delegate, rejected) = (ManualExecutor::new(), Log::new());
    let recorded = rejected.clone();
    let executor =
        BatchingExecutor::try_builder(|task: u64| if task == 2 { Err("full disk") } else { Ok(()) })
            .on_rejected(move |task| recorded.push(task.value))
            .max_items(4)
            .build(delegate.clone())
            .unwrap();

    submit_each(&mut executor.lane(), 0..10);
    delegate.run_all();
    assert_eq!(rejected.take(), (3..10).collect::<Vec<_>>());
    assert!(executor.try_finish().wait().is_err());
}

#[test]
fn reject_handler_cannot_submit_to_a_busy_lane() {
    let (lane, results) = (Arc::new(Mutex::new(None::<Lane<u64>>)), Log::new());
    let (inner, recorded) = (Arc::clone(&lane), results.clone());
    let (executor, delegate, _) = bounded(|builder| {
        builder.on_rejected(move |_| recorded.push(inner.lock().unwrap().as_mut().unwrap().submit(9)))
    });

    executor.submit(0).unwrap();
    submit_each(lane.lock().unwrap().insert(executor.lane()), 1..4);
    drop(delegate.take_next());
    assert_eq!(results.take(), [(); 4].map(|()| Err(Rejected::new(9, RejectReason::Refused))));
}

#[test]
fn delayed_batch_starts_once_a_lane_has_filled_it() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate, ran) =
        bounded(|builder| builder.max_items(4).max_delay(Duration::MAX).timers(timers));
    let mut lane = executor.lane();

    submit_each(&mut lane, 0..3);
    delegate.run_all();
    assert_eq!(ran.len(), 0);

    lane.submit(3).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [[0, 1, 2, 3]]);
}

#[test]
fn tasks_of_any_size_and_alignment_arrive_intact() {
    #[derive(Clone, Debug, PartialEq)]
    #[repr(align(256))]
    struct Aligned(String);

    fn check<T: Clone + PartialEq + Send + 'static>(task: &T) {
        let delegate = ManualExecutor::new();
        let ran = Log::new();
        let (expected, recorded) = (task.clone(), ran.clone());
        let builder = BatchingExecutor::builder(move |task: T| recorded.push(task == expected));
        let executor = builder.build(delegate.clone()).unwrap();

        let mut lane = executor.lane();
        assert!((0..100).all(|_| lane.submit(task.clone()).is_ok()));
        delegate.run_all();
        assert_eq!(ran.take(), [true; 100]);
    }

    check(&());
    check(&Aligned("text".into()));
    check(&[7_u8; 16 << 10]);
}

#[test]
#[expect(clippy::large_stack_arrays, reason = "the size of the tasks is what is tested")]
fn tasks_of_64_kib_fit_on_the_stack_of_a_spawned_thread() {
    let producer = std::thread::Builder::new().stack_size(2 << 20).spawn(|| {
        let delegate = ManualExecutor::new();
        let ran = Log::new();
        let recorded = ran.clone();
        let builder = BatchingExecutor::builder(move |task: [u8; 64 << 10]| recorded.push(task[0]));
        let executor = builder.build(delegate.clone()).unwrap();

        let mut lane = executor.lane();
        (0..5).for_each(|task| assert!(lane.submit([task; 64 << 10]).is_ok()));
        (5..10).for_each(|task| {
            let submission = std::pin::pin!(lane.submit_async([task; 64 << 10]));
            assert!(submission.poll(&mut Context::from_waker(Waker::noop())).is_ready());
        });
        delegate.run_all();
        ran.take()
    });
    assert!(producer.unwrap().join().unwrap().into_iter().eq(0..10));
}

/// The lane leaves its block several times, and some of those blocks get no task.
#[test]
fn order_is_kept_while_bursts_grow_and_shrink() {
    let (executor, delegate, ran) = bounded(|builder| builder);
    let mut lane = executor.lane();
    let mut next = 0;
    for long_burst in [3, 40, 700] {
        for short_bursts in 0..12 {
            for burst in std::iter::once(long_burst).chain(vec![1; short_bursts]) {
                submit_each(&mut lane, next..next + burst);
                next += burst;
                delegate.run_all();
            }
        }
    }
    assert!(ran.take().into_iter().eq(0..next));
}
