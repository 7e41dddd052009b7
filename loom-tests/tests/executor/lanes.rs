//! Models of lanes. Under loom, each of their blocks has room for two tasks.

use folio_executor::{Builder, Lane};
use folio_sync::test_util::{Model, Tracked};
use folio_sync::{Arc, RejectReason, Rejected, step, thread};

use crate::{Inline, ManualDelegate, Outcomes, Polled, Rejecting, SmallExecutor, Task, executor, in_thread};

const MAX_QUEUED: usize = 8;

struct Fixture {
    executor: Arc<SmallExecutor>,
    delegate: ManualDelegate,
    lane: Lane<Task, 2>,
    outcomes: std::sync::Arc<Outcomes>,
}

impl Fixture {
    /// Returns a lane with the tasks from 1 to `queued`. After three, it has credit for one more.
    fn new(max_items: usize, queued: u32) -> Self {
        let outcomes = std::sync::Arc::new(Outcomes::default());
        let (ran, rejected) = (std::sync::Arc::clone(&outcomes), std::sync::Arc::clone(&outcomes));
        let builder = Builder::new(move |task: Task| ran.ran.lock().unwrap().push(*task.get()))
            .on_rejected(move |task: Rejected<Task>| {
                rejected.rejected.lock().unwrap().push(*task.value.get());
            })
            .max_items(max_items)
            .max_queued(MAX_QUEUED);

        let delegate = ManualDelegate::new();
        let executor = Arc::new(builder.build(delegate.clone()).unwrap());
        let mut fixture = Self { lane: executor.lane(), executor, delegate, outcomes };
        for task in 1..=queued {
            fixture.submit(task).unwrap();
        }
        fixture
    }

    fn submit(&mut self, task: u32) -> Result<(), RejectReason> {
        self.lane.submit(Tracked::new(task)).map_err(|rejected| {
            self.outcomes.rejected.lock().unwrap().push(*rejected.value.get());
            rejected.reason
        })
    }

    fn assert_all_ran(&self, last: u32) {
        self.delegate.run_all();
        assert_eq!(self.outcomes.ran(), (1..=last).collect::<Vec<_>>());
        self.assert_all_capacity_is_free();
    }

    fn assert_all_capacity_is_free(&self) {
        assert_eq!(self.executor.queued(), 0);

        let permits: Vec<_> = (0..=MAX_QUEUED).map_while(|_| self.executor.try_reserve().ok()).collect();
        assert_eq!(permits.len(), MAX_QUEUED, "all capacity must be released once");
    }
}

fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

fn run_one_batch(delegate: &ManualDelegate) {
    delegate.take().unwrap().run();
}

fn task_racing_a_batch(max_items: usize, queued: u32) {
    let mut fixture = Fixture::new(max_items, queued);
    let batch = in_thread(&fixture.delegate, run_one_batch);
    fixture.submit(queued + 1).unwrap();
    batch.join().unwrap();
    fixture.assert_all_ran(queued + 1);
}

/// The fourth task has credit and a free slot in its block, so it takes the fast path.
#[test]
fn task_on_credit_racing_the_seal() {
    model("task on credit racing the seal", || task_racing_a_batch(8, 3));
}

/// The fifth task has credit but needs a new block, which it links while the batch frees the earlier ones.
#[test]
fn task_on_credit_in_a_new_block_racing_the_seal() {
    model("task on credit in a new block racing the seal", || {
        let mut fixture = Fixture::new(8, 1);
        fixture.delegate.run_all();
        (2..=4).for_each(|task| fixture.submit(task).unwrap());
        assert_eq!(fixture.executor.queued(), 4, "the lane has three tasks, and credit for one more");

        let batch = in_thread(&fixture.delegate, run_one_batch);
        fixture.submit(5).unwrap();
        batch.join().unwrap();
        fixture.assert_all_ran(5);
    });
}

#[test]
fn new_credit_racing_the_seal() {
    model("new credit racing the seal", || task_racing_a_batch(8, 2));
}

/// The batch takes the fourth task without a seal, if it sees the fifth.
#[test]
fn tasks_racing_a_requeue() {
    model("tasks racing a requeue", || {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(4, delegate.clone());
        let mut lane = executor.lane();
        let mut submit = |task| lane.submit(Tracked::new(task)).unwrap();
        (1..=3).for_each(&mut submit);

        let batch = in_thread(&delegate, run_one_batch);
        (4..=5).for_each(submit);
        batch.join().unwrap();

        delegate.run_all();
        assert_eq!((outcomes.ran(), executor.queued()), (vec![1, 2, 3, 4, 5], 0));
    });
}

/// The last task is too heavy for the lane's credit. A waiter needs the whole weight.
#[test]
fn withdrawal_racing_the_seal() {
    model("withdrawal racing the seal", || {
        let delegate = ManualDelegate::new();
        let builder = Builder::<u64, 2>::new(drop).weigh(|&task| task).max_queued_weight(10);
        let executor = builder.build(delegate.clone()).unwrap();
        let mut lane = executor.lane();
        (0..3).for_each(|_| lane.submit(1).unwrap());

        let mut waiter = Polled::new(executor.reserve_for(&10));
        assert_eq!((waiter.poll(), executor.queued_weight()), (false, 4));

        let batch = in_thread(&delegate, run_one_batch);
        assert_eq!(lane.submit(2), Err(Rejected::new(2, RejectReason::Full)));
        batch.join().unwrap();

        drop(waiter.outcome().unwrap());
        assert_eq!((executor.queued(), executor.queued_weight()), (0, 0));
    });
}

#[test]
fn flush_racing_a_requeue() {
    model("flush racing a requeue", || {
        let fixture = Fixture::new(1, 2);
        let batch = in_thread(&fixture.delegate, run_one_batch);
        let flush = step!("flush", fixture.lane.flush());
        batch.join().unwrap();
        assert!(!flush.is_done(), "the second task has not run");

        fixture.assert_all_ran(2);
        assert!(flush.is_done());
    });
}

#[test]
fn task_racing_finish() {
    model("task racing finish", || {
        let mut fixture = Fixture::new(8, 3);
        let shared = (Arc::clone(&fixture.executor), fixture.delegate.clone());
        let finisher = in_thread(&shared, |(executor, delegate)| {
            let finish = executor.finish();
            delegate.run_all();
            finish
        });
        let last = if fixture.submit(4).is_ok() { 4 } else { 3 };
        let mut finish = Polled::new(finisher.join().unwrap());

        assert!(finish.poll());
        assert_eq!(fixture.outcomes.ran(), (1..=last).collect::<Vec<_>>());
        assert_eq!(fixture.outcomes.all(), [1, 2, 3, 4]);
    });
}

/// The executor is unbounded, so that only the queue can refuse the task.
#[test]
fn task_racing_shutdown() {
    model("task racing shutdown", || {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        let mut fixture = Fixture { lane: executor.lane(), executor, delegate, outcomes };
        fixture.submit(1).unwrap();
        fixture.submit(2).unwrap();

        let shutdown = in_thread(&fixture.executor, |executor| executor.shutdown_now());
        assert!(matches!(fixture.submit(3), Ok(()) | Err(RejectReason::Closed)));
        shutdown.join().unwrap();

        assert_eq!((fixture.outcomes.all(), fixture.executor.queued()), (vec![1, 2, 3], 0));
        fixture.delegate.run_all();
    });
}

#[test]
fn rejection_racing_a_lane() {
    model("rejection racing a lane", || {
        let (executor, outcomes) = executor(8, Rejecting);
        let mut lane = executor.lane();
        let other = crate::submit(&executor, &outcomes, &[1]);
        if let Err(rejected) = lane.submit(Tracked::new(2)) {
            assert_eq!(*rejected.value.get(), 2);
            outcomes.rejected.lock().unwrap().push(2);
        }

        drop(lane);
        other.join().unwrap();
        assert_eq!((outcomes.all(), executor.queued()), (vec![1, 2], 0));
    });
}

/// The flush keeps the lane from yielding, so its visit takes every task that has been published by the seal.
#[test]
fn task_racing_the_seal_of_a_flushed_lane() {
    Model::new("task racing the seal of a flushed lane").check(|| {
        let mut fixture = Fixture::new(1, 3);
        let flush = fixture.executor.flush();
        let batches = in_thread(&fixture.delegate, ManualDelegate::run_all);
        fixture.submit(4).unwrap();
        batches.join().unwrap();

        fixture.assert_all_ran(4);
        assert!(flush.is_done());
    });
}

/// Either producer may run the other's task, and the lanes are dropped while they may still be queued.
#[test]
fn two_idle_lanes_on_an_inline_delegate() {
    Model::new("two idle lanes on an inline delegate").check(|| {
        let (executor, outcomes) = executor(8, Inline);
        let mut lane = executor.lane();
        let other = thread::spawn(move || lane.submit(Tracked::new(1)).unwrap());
        executor.lane().submit(Tracked::new(2)).unwrap();
        other.join().unwrap();

        assert_eq!((outcomes.all(), executor.queued()), (vec![1, 2], 0));
        assert_eq!(outcomes.ran().len(), 2);
    });
}

/// The first lane yields after each task, so the batch and the second lane race for the next slot of the queue.
#[test]
fn second_lane_racing_a_requeue() {
    Model::new("second lane racing a requeue").check(|| {
        let fixture = Fixture::new(1, 2);
        let mut second = fixture.executor.lane();
        let batch = in_thread(&fixture.delegate, run_one_batch);
        second.submit(Tracked::new(3)).unwrap();
        batch.join().unwrap();

        fixture.delegate.run_all();
        assert!(matches!(fixture.outcomes.ran()[..], [1, 2, 3] | [1, 3, 2]));
        fixture.assert_all_capacity_is_free();
    });
}

/// The queue's flag publishes the flag that lanes read, so the task is refused although its lane has credit.
#[test]
fn lane_refuses_tasks_once_the_executor_is_seen_closed() {
    model("lane refuses tasks once the executor is seen closed", || {
        let mut fixture = Fixture::new(8, 3);
        let closer = in_thread(&fixture.executor, |executor| executor.close());
        if step!("is closed", fixture.executor.is_closed()) {
            assert_eq!(fixture.submit(4), Err(RejectReason::Closed));
        }

        closer.join().unwrap();
        fixture.delegate.run_all();
        assert_eq!((fixture.outcomes.ran(), fixture.executor.queued()), (vec![1, 2, 3], 0));
    });
}
