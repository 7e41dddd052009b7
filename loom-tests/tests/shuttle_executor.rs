//! Shuttle tests of eight producers: for a channel, and for an executor on a worker with two slots per block.
#![cfg(shuttle)]

use std::sync::Mutex as StdMutex;

use folio_executor::{BatchingExecutor, Builder, FinishError, Flush, OrderedExecutor, Worker, channel};
use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{Tracked, shuttle_check, spurious_every};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor, thread};

const PRODUCERS: usize = 8;
const EACH: usize = 5;
/// The largest `max_queued`.
const UNBOUNDED: usize = (1 << 28) - 1;
const SCHEDULES: usize = 300;

/// A producer index and a sequence number within that producer.
type Task = Tracked<(usize, usize)>;

/// The outcomes of the tasks, in order. Uses `std` mutexes, because shuttle never switches threads while one
/// is held.
#[derive(Default)]
struct TaskTracker {
    /// The tasks that ran or were passed to `on_rejected`.
    done: StdMutex<Vec<(usize, usize)>>,
    returned: StdMutex<Vec<(usize, usize)>>,
    inside: AtomicUsize,
}

impl TaskTracker {
    fn record(&self, task: &Task) {
        assert_eq!(self.inside.fetch_add(1, Ordering::Relaxed), 0, "two tasks overlap");
        self.done.lock().unwrap().push(*task.get());
        self.inside.fetch_sub(1, Ordering::Relaxed);
    }

    /// Asserts that the `each` tasks of every producer had exactly one outcome, and that the accepted ones stayed in
    /// order.
    fn verify(&self, each: usize) {
        let done = self.done.lock().unwrap();
        let mut all = [&done[..], &self.returned.lock().unwrap()[..]].concat();
        all.sort_unstable();
        let expected: Vec<_> =
            (0..PRODUCERS).flat_map(|producer| (0..each).map(move |number| (producer, number))).collect();
        assert_eq!(all, expected, "each task must be run, rejected or returned once");
        for producer in 0..PRODUCERS {
            let numbers: Vec<_> = done.iter().filter(|task| task.0 == producer).map(|task| task.1).collect();
            assert!(numbers.is_sorted(), "the tasks of producer {producer} were reordered: {numbers:?}");
        }
    }
}

/// Waits for `flush`, which may fail only because tasks were rejected.
fn assert_finished(flush: Flush) {
    assert!(matches!(flush.wait(), Ok(()) | Err(FinishError::Rejected(_))));
}

/// A worker that rejects one job and drops one job out of each `every`. If `every` is 0, it accepts all jobs.
struct UnreliableWorker {
    worker: Worker,
    every: usize,
    offered: AtomicUsize,
}

impl Executor for UnreliableWorker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let offered = self.offered.fetch_add(1, Ordering::Relaxed);
        match offered.checked_rem(self.every) {
            Some(1) => Err(Rejected::new(job, RejectReason::Refused)),
            Some(2) => {
                drop(job);
                Ok(())
            }
            _ => self.worker.submit(job),
        }
    }
}

impl SerialExecutor for UnreliableWorker {
    fn is_current(&self) -> bool {
        self.worker.is_current()
    }
}

/// Runs eight producers, calls `last` concurrently on this thread, and verifies the outcomes.
fn run_eight_producers(every: usize, max_queued: usize, last: impl FnOnce(&BatchingExecutor<Task, 2>)) {
    let _spurious = spurious_every(5);
    let pool = OrderedExecutor::builder().threads(1).build().unwrap();
    let tracker = Arc::new(TaskTracker::default());
    let ran = Arc::clone(&tracker);
    let reject_tracker = Arc::clone(&tracker);
    let delegate =
        UnreliableWorker { worker: pool.workers()[0].clone(), every, offered: AtomicUsize::new(0) };
    let executor = Builder::<Task, 2>::new(move |task| ran.record(&task))
        .max_items(3)
        .max_queued(max_queued)
        .on_rejected(move |rejected| reject_tracker.record(&rejected.value))
        .build(delegate)
        .unwrap();
    let executor = Arc::new(executor);
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|producer| {
            let (executor, tracker) = (Arc::clone(&executor), Arc::clone(&tracker));
            thread::spawn(move || {
                for number in 0..EACH {
                    let task = Tracked::new((producer, number));
                    if let Err(rejected) = executor.submit_blocking(task) {
                        tracker.returned.lock().unwrap().push(*rejected.value.get());
                    }
                }
            })
        })
        .collect();
    last(&executor);
    for producer in producers {
        producer.join().unwrap();
    }
    assert_finished(executor.finish());
    tracker.verify(EACH);
    drop(executor);
    assert!(pool.join().unwrap().is_empty());
}

#[test]
fn each_task_runs_once_in_producer_order() {
    shuttle_check("each task runs once in producer order", SCHEDULES, || {
        run_eight_producers(0, UNBOUNDED, |_| ())
    });
}

#[test]
fn rejected_and_dropped_batches_lose_no_task() {
    shuttle_check("rejected and dropped batches lose no task", SCHEDULES, || {
        run_eight_producers(3, UNBOUNDED, |_| ())
    });
}

#[test]
fn shutdown_racing_producers_loses_no_task() {
    shuttle_check("shutdown racing producers loses no task", SCHEDULES, || {
        run_eight_producers(0, UNBOUNDED, |executor| {
            thread::yield_now();
            executor.shutdown_now();
        });
    });
}

#[test]
fn producers_blocked_on_a_full_queue_lose_no_task() {
    shuttle_check("producers blocked on a full queue lose no task", SCHEDULES, || {
        run_eight_producers(3, 2, |_| ())
    });
}

#[test]
fn finish_racing_blocked_producers_loses_no_task() {
    shuttle_check("finish racing blocked producers loses no task", SCHEDULES, || {
        run_eight_producers(0, 2, |executor| {
            thread::yield_now();
            executor.finish().wait().unwrap();
        });
    });
}

/// Runs eight producers against a receiver, which is dropped after at most `max_batches`.
fn run_channel(max_queued: usize, max_batches: usize) {
    let _spurious = spurious_every(5);
    let tracker = Arc::new(TaskTracker::default());
    let reject_tracker = Arc::clone(&tracker);
    let builder = channel().max_items(3).max_queued(max_queued);
    let (sender, mut receiver) =
        builder.on_rejected(move |task| reject_tracker.record(&task.value)).open().unwrap();

    let producers: [_; PRODUCERS] = std::array::from_fn(|producer| {
        let sender = sender.clone();
        let tracker = Arc::clone(&tracker);
        thread::spawn(move || {
            for task in (0..EACH).map(|number| Tracked::new((producer, number))) {
                if let Err(rejected) = sender.submit_blocking(task) {
                    tracker.returned.lock().unwrap().push(*rejected.value.get());
                }
            }

            assert_finished(sender.flush());
            let is_own = |task: &&(usize, usize)| task.0 == producer;
            let done = tracker.done.lock().unwrap().iter().filter(is_own).count();
            let returned = tracker.returned.lock().unwrap().iter().filter(is_own).count();
            assert_eq!(done + returned, EACH, "the flush completed before its tasks");
        })
    });
    drop(sender);

    for batch in std::iter::from_fn(|| receiver.recv_blocking()).take(max_batches) {
        batch.iter().for_each(|task| tracker.record(task));
    }
    drop(receiver);

    for producer in producers {
        producer.join().unwrap();
    }
    tracker.verify(EACH);
}

#[test]
fn receiver_gets_every_task_before_its_flush_and_the_end() {
    for max_queued in [2, 24, UNBOUNDED] {
        shuttle_check("receiver gets every task", SCHEDULES, move || run_channel(max_queued, usize::MAX));
    }
}

#[test]
fn dropped_receiver_accounts_for_every_task() {
    shuttle_check("dropped receiver", SCHEDULES, || run_channel(24, 4));
}
