//! Models of a lane that acquires credit beside other producers and waiters.
//!
//! A lane asks for credit for one task with the third task of a burst, and gets it if four more tasks would fit.

use folio_executor::{BatchingExecutor, Builder, Lane};
use folio_sync::test_util::Model;
use folio_sync::{RejectReason, Rejected, thread};

use crate::{ManualDelegate, Polled};

/// The queue's blocks have room for all slots, because these models are about capacity.
const BLOCK: usize = 16;

type Executor = BatchingExecutor<u64, BLOCK>;

fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

/// Returns an executor that counts its capacity in the queue's word.
fn bounded_by_count(max_tasks: usize) -> (Executor, ManualDelegate) {
    let delegate = ManualDelegate::new();
    (Builder::new(drop).max_queued(max_tasks).build(delegate.clone()).unwrap(), delegate)
}

/// Returns an executor whose tasks weigh their value, up to a total of 10.
fn bounded_by_weight() -> (Executor, ManualDelegate) {
    let delegate = ManualDelegate::new();
    let builder = Builder::new(drop).weigh(|&task| task).max_queued_weight(10);
    (builder.build(delegate.clone()).unwrap(), delegate)
}

/// Returns a lane with two tasks of weight 1, which asks for credit with the next.
fn busy_lane(executor: &Executor) -> Lane<u64, BLOCK> {
    let mut lane = executor.lane();
    lane.submit(1).unwrap();
    lane.submit(1).unwrap();
    lane
}

/// Returns the number of tasks for which the executor has capacity, up to `BLOCK`.
fn free_capacity(executor: &Executor) -> usize {
    let permits: Vec<_> = (0..BLOCK).map_while(|_| executor.try_reserve().ok()).collect();
    permits.len()
}

/// The sender can take all free capacity between the lane's load of the word and its compare-and-set.
#[test]
fn credit_racing_a_sender_for_the_last_capacity() {
    model("credit racing a sender for the last capacity", || {
        let (executor, delegate) = bounded_by_count(7);
        let mut lane = busy_lane(&executor);
        let sender = executor.sender();
        let other = thread::spawn(move || {
            let mut tasks = vec![1; 4];
            let _may_be_full = sender.submit_all(&mut tasks);
            4 - tasks.len()
        });
        lane.submit(1).unwrap();
        let sent = other.join().unwrap();

        let on_credit = usize::from(lane.submit(1).is_ok());
        assert_eq!(sent + on_credit, 4, "the lane and the sender must share exactly the free capacity");

        delegate.run_all();
        assert_eq!((executor.queued(), free_capacity(&executor)), (0, 7));
    });
}

/// One lane or both may get credit, depending on the capacity that each finds free.
#[test]
fn two_lanes_racing_for_credit() {
    model("two lanes racing for credit", || {
        let (executor, delegate) = bounded_by_count(10);
        let mut first = busy_lane(&executor);
        let mut second = busy_lane(&executor);
        let other = thread::spawn(move || second.submit(1).unwrap());
        first.submit(1).unwrap();
        other.join().unwrap();

        let queued = executor.queued();
        assert!((7..=8).contains(&queued), "at least one lane must get credit: {queued}");
        assert_eq!(queued + free_capacity(&executor), 10, "each lane's credit must be counted once");

        delegate.run_all();
        assert_eq!((executor.queued(), free_capacity(&executor)), (0, 10));
    });
}

/// The waiter needs the whole weight, so it is admitted only once any credit has been reclaimed.
#[test]
fn credit_racing_a_new_waiter() {
    model("credit racing a new waiter", || {
        let (executor, delegate) = bounded_by_weight();
        let mut lane = busy_lane(&executor);
        let other = thread::spawn(move || lane.submit(1).is_ok());
        let mut waiter = Polled::new(executor.reserve_for(&10));
        assert!(!waiter.poll());

        let weights = if other.join().unwrap() { 3..=4 } else { 2..=2 };
        assert!(weights.contains(&executor.queued_weight()));

        delegate.run_all();
        drop(waiter.outcome().unwrap());
        assert_eq!((executor.queued(), executor.queued_weight()), (0, 0));
    });
}

/// The lane is admitted ahead of a heavy waiter. There is room for credit, but the waiter is next in line.
#[test]
fn lane_takes_no_credit_while_a_caller_waits() {
    let model = Model::new("lane takes no credit while a caller waits").at_every_step();
    model.few_executions("only one poll races with the release").check(|| {
        let (executor, delegate) = bounded_by_weight();
        let mut lane = busy_lane(&executor);
        let mut reservation = Polled::new(executor.reserve_for(&8));
        assert!(reservation.poll());
        let permit = reservation.outcome().unwrap().into_owned();

        let mut third = Polled::new(lane.submit_async(1));
        let mut waiter = Polled::new(executor.reserve_for(&8));
        assert!(!third.poll() && !waiter.poll());

        let release = thread::spawn(move || drop(permit));
        third.poll();
        release.join().unwrap();
        assert_eq!(third.outcome(), Ok(()));
        assert_eq!(lane.submit(1), Err(Rejected::new(1, RejectReason::Full)), "the lane overtook the waiter");

        delegate.run_all();
        drop(waiter.outcome().unwrap());
        assert_eq!(executor.queued_weight(), 0);
    });
}
