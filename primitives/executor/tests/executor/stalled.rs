//! Stalls one thread just before or after a step of the queue protocol, while other threads keep submitting.

use folio_sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use folio_executor::{BatchingExecutor, Builder, OrderedExecutor};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Executor, Job, RejectReason, Rejected};

use crate::support::{Gate, Outcomes, Task, TaskTracker, delegate_fn, wait_until};

/// The number of tasks from each of the two producers that are not stalled.
const EACH: usize = 5_000;
const BOTH: usize = 2 * EACH;

/// The producer indexes of the test thread, the stalled thread and the two other producers.
const TEST: usize = 0;
const STALLED: usize = 1;
const OTHERS: [usize; 2] = [2, 3];

/// An executor with two slots per block. Its first batch runs on one worker, and all later batches on
/// another.
struct Fixture {
    executor: BatchingExecutor<Task, 2>,
    tracker: Arc<TaskTracker>,
    pool: OrderedExecutor,
    /// Blocks the first worker until it is opened.
    gate: Gate,
}

impl Fixture {
    /// If `consumer` is given, the first batch stalls at that pause point.
    fn new(consumer: Option<&Arc<Stop>>) -> Self {
        let tracker = TaskTracker::new(4, EACH);
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let gate = Gate::block(&pool.workers()[0]);
        let (first, second) = (pool.workers()[0].clone(), pool.workers()[1].clone());
        let (is_first, consumer) = (AtomicBool::new(true), consumer.cloned());
        let delegate = delegate_fn(move |job| {
            if !is_first.swap(false, Ordering::Relaxed) {
                return second.submit(job);
            }
            match consumer.clone() {
                Some(stop) => first.submit(Job::new(move || stop.run(|| job.run()))),
                None => first.submit(job),
            }
        });
        let ran = Arc::clone(&tracker);
        let executor =
            Builder::<Task, 2>::new(move |task| ran.run(task)).max_items(3).build(delegate).unwrap();
        Self { executor, tracker, pool, gate }
    }

    fn submit(&self, producer: usize, count: usize) {
        for number in 0..count {
            self.executor.submit((producer, number)).unwrap();
        }
    }

    /// Submits `EACH` tasks from each of two threads, and joins them.
    fn submit_from_other_threads(&self) {
        crate::support::run_producers(2, |thread| self.submit(OTHERS[thread], EACH));
    }

    /// Waits until `ran` tasks have run and `queued` are queued, and asserts that these counts stay
    /// unchanged.
    fn assert_settles_at(&self, ran: usize, queued: usize) {
        wait_until("the expected counts are reached", || {
            self.tracker.ran() == ran as u64 && self.executor.queued() == queued
        });
        for _ in 0..100 {
            thread::yield_now();
        }
        assert_eq!((self.tracker.ran(), self.executor.queued()), (ran as u64, queued));
    }

    /// Asserts that every task has run. Call it after the stalled thread has resumed.
    fn assert_all_ran(self, by_test: usize, by_stalled: usize) {
        self.executor.flush().wait().unwrap();
        let ran = by_test + by_stalled + BOTH;
        let outcomes = self.tracker.verify_first(&[by_test, by_stalled, EACH, EACH]);
        assert_eq!(outcomes, Outcomes { ran, rejected: 0, returned: 0 });
        assert_eq!(self.executor.queued(), 0);
        assert!(self.pool.join().unwrap().is_empty());
    }
}

/// Queues `ahead` tasks, then stalls a producer at the pause point `at`. Asserts that `ran` tasks run and
/// `queued` stay queued during the stall, and that all run afterwards.
fn stall_producer(at: &'static str, when: When, ahead: usize, ran: usize, queued: usize) {
    let fixture = Fixture::new(None);
    fixture.submit(TEST, ahead);
    let stop = Stop::new(at, when);
    thread::scope(|scope| {
        let producer = scope.spawn(|| stop.run(|| fixture.executor.submit((STALLED, 0))));
        let stopped = stop.stopped();
        fixture.submit_from_other_threads();
        fixture.gate.open();
        fixture.assert_settles_at(ran, queued);
        assert!(!producer.is_finished());
        drop(stopped);
        producer.join().unwrap().unwrap();
    });
    fixture.assert_all_ran(ahead, 1);
}

/// Queues `ahead` tasks, then stalls the first batch, of up to three tasks, at the pause point `at`. Asserts
/// that `ran` tasks run and `queued` stay queued during the stall, and that all run afterwards.
fn stall_batch(at: &'static str, when: When, ahead: usize, ran: usize, queued: usize) {
    let stop = Arc::new(Stop::new(at, when));
    let fixture = Fixture::new(Some(&stop));
    fixture.submit(TEST, ahead);
    fixture.gate.open();
    let stopped = stop.stopped();
    fixture.submit_from_other_threads();
    fixture.assert_settles_at(ran, queued);
    drop(stopped);
    fixture.assert_all_ran(ahead, 0);
}

#[test]
fn producer_stalled_before_claiming_delays_no_task() {
    stall_producer("queue.claim", When::Before, 0, BOTH, 0);
    stall_producer("queue.claim", When::Before, 2, 2 + BOTH, 0);
}

#[test]
fn producer_stalled_after_claiming_delays_only_later_tasks() {
    stall_producer("queue.claim", When::After, 0, 0, 1 + BOTH);
    stall_producer("queue.claim", When::After, 2, 2, 1 + BOTH);
}

#[test]
fn producer_stalled_before_publishing_delays_only_later_tasks() {
    stall_producer("queue.publish", When::Before, 0, 0, 1 + BOTH);
    stall_producer("queue.publish", When::Before, 2, 2, 1 + BOTH);
}

#[test]
fn producer_stalled_after_publishing_delays_tasks_only_if_it_must_schedule() {
    stall_producer("queue.publish", When::After, 0, 0, 1 + BOTH);
    stall_producer("queue.publish", When::After, 2, 3 + BOTH, 0);
}

/// Another producer links the next block, and the stalled producer discards its own.
#[test]
fn submit_succeeds_while_a_producer_stalls_before_linking_a_block() {
    stall_producer("queue.link", When::Before, 2, 2, 1 + BOTH);
}

/// The other producers use the block that the stalled producer linked.
#[test]
fn submit_succeeds_while_a_producer_stalls_after_linking_a_block() {
    stall_producer("queue.link", When::After, 2, 2, 1 + BOTH);
}

/// The other producers move the tail far past the stalled producer's block.
#[test]
fn submit_succeeds_while_a_producer_stalls_before_moving_the_tail() {
    stall_producer("queue.move", When::Before, 2, 2, 1 + BOTH);
}

/// The tail has moved, but the previous block has not been retired yet.
#[test]
fn submit_succeeds_while_a_producer_stalls_after_moving_the_tail() {
    stall_producer("queue.move", When::After, 2, 2, 1 + BOTH);
}

#[test]
fn submit_succeeds_while_a_producer_stalls_before_retiring_a_block() {
    stall_producer("queue.retire", When::Before, 2, 2, 1 + BOTH);
}

/// The producer has read the next ticket, but has not stored it in the block.
#[test]
fn submit_succeeds_while_a_producer_stalls_while_retiring_a_block() {
    stall_producer("queue.retire", When::After, 2, 2, 1 + BOTH);
}

#[test]
fn batch_stalled_before_taking_the_turn_delays_all_tasks() {
    stall_batch("queue.begin", When::Before, 1, 0, 1 + BOTH);
}

#[test]
fn batch_stalled_after_taking_the_turn_delays_all_tasks() {
    stall_batch("queue.begin", When::After, 1, 0, 1 + BOTH);
}

/// The batch has run its task, but has not ended its turn.
#[test]
fn batch_stalled_before_ending_delays_the_next_batch() {
    stall_batch("queue.release", When::Before, 1, 1, 1 + BOTH);
    stall_batch("queue.release", When::After, 1, 1, 1 + BOTH);
    stall_batch("queue.taken", When::Before, 1, 1, 1 + BOTH);
    stall_batch("queue.taken", When::After, 1, 1, BOTH);
    stall_batch("queue.idle", When::Before, 1, 1, BOTH);
}

/// The batch left the queue empty, so the next producer schedules a new one.
#[test]
fn batch_stalled_after_ending_delays_no_task() {
    stall_batch("queue.idle", When::After, 1, 1 + BOTH, 0);
    stall_batch("progress.advance", When::Before, 1, 1 + BOTH, 0);
    stall_batch("progress.advance", When::After, 1, 1 + BOTH, 0);
}

/// The batch has reached its limit with tasks remaining.
#[test]
fn batch_stalled_before_offering_the_turn_delays_the_next_batch() {
    stall_batch("queue.again", When::Before, 4, 3, 1 + BOTH);
}

/// The batch has offered the turn, but has not submitted the follow-up batch.
#[test]
fn batch_stalled_after_offering_the_turn_delays_the_next_batch() {
    stall_batch("queue.again", When::After, 4, 3, 1 + BOTH);
}

/// Only the producer whose job is refused gets its task back. The other tasks go to `on_rejected`, in order.
#[test]
fn rejection_waits_for_a_claimed_slot() {
    for others_first in [false, true] {
        let tracker = TaskTracker::new(4, EACH);
        let submitting = Gate::new();
        let (inside, first) = (submitting.clone(), AtomicBool::new(true));
        let (ran, reject_tracker) = (Arc::clone(&tracker), Arc::clone(&tracker));
        let executor = Builder::<Task, 2>::new(move |task| ran.run(task))
            .on_rejected(move |rejected: Rejected<Task>| reject_tracker.record_rejected(rejected.value))
            .build(delegate_fn(move |job| {
                if first.swap(false, Ordering::Relaxed) {
                    inside.wait();
                }
                Err(Rejected::new(job, RejectReason::Refused))
            }))
            .unwrap();
        let submit = |task| {
            let result = executor.submit(task);
            if let Err(rejected) = &result {
                assert_eq!((rejected.value, rejected.reason), (task, RejectReason::Refused));
                tracker.record_returned(task);
            }
            result.is_ok()
        };
        let others = || {
            crate::support::run_producers(2, |thread| {
                (0..EACH).for_each(|number| assert!(submit((OTHERS[thread], number))));
            });
        };
        let capacity = executor.sender().capacity();
        let stop = Stop::new("queue.claim", When::After);
        thread::scope(|scope| {
            let refused = scope.spawn(|| submit((TEST, 0)));
            submitting.wait_until_reached();
            if others_first {
                others();
            }
            let stalled = scope.spawn(|| stop.run(|| submit((STALLED, 0))));
            let stopped = stop.stopped();
            if !others_first {
                others();
            }
            submitting.open();
            let ahead = if others_first { BOTH } else { 0 };
            wait_until("the earlier tasks are rejected", || {
                executor.sender().capacity() == capacity - (1 + BOTH - ahead)
            });
            assert!(!refused.is_finished() && !stalled.is_finished());

            drop(stopped);
            assert!(!refused.join().unwrap(), "the first producer must get its task back");
            assert!(stalled.join().unwrap());
        });
        assert_eq!(executor.queued(), 0);
        let outcomes = tracker.verify_first(&[1, 1, EACH, EACH]);
        assert_eq!(outcomes, Outcomes { ran: 0, rejected: 1 + BOTH, returned: 1 });
    }
}
