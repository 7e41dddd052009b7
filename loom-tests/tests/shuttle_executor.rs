//! Shuttle tests of eight producers: for a channel, and for an executor on a worker with two slots per block.
#![cfg(shuttle)]

use std::sync::Mutex as StdMutex;

use folio_executor::{BatchingExecutor, Builder, OrderedExecutor, Worker, channel};
use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{Tracked, shuttle_check, spurious_every};
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, thread};

const PRODUCERS: usize = 8;
const EACH: usize = 5;
/// The default of `max_queued`.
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

/// Runs four senders and four lanes, calls `last` concurrently on this thread, and verifies the outcomes.
fn run_eight_producers(every: usize, max_queued: usize, last: impl FnOnce(&BatchingExecutor<Task, 2>)) {
    let _spurious = spurious_every(5);
    let pool = OrderedExecutor::builder().threads(1).spins(1).build().unwrap();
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
                let mut lane = (producer % 2 == 0).then(|| executor.lane());
                for number in 0..EACH {
                    let task = Tracked::new((producer, number));
                    let submitted = match &mut lane {
                        Some(lane) => lane.submit_blocking(task),
                        None => executor.submit_blocking(task),
                    };
                    if let Err(rejected) = submitted {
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
    executor.finish().wait().unwrap();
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

/// Large enough for every lane to get credit, and small enough for producers to wait.
const CREDIT_BOUND: usize = 24;
/// A lane's first block has room for four tasks, so each lane fills a block and continues in a larger one.
const LONG_BURST: usize = 12;
/// A lane gets credit for one task with the third task of a burst.
const TASKS_BEFORE_CREDIT: usize = 3;

/// Like [`run_eight_producers`], but the lanes start with credit, and submit enough tasks to acquire more.
fn run_lanes_on_credit(last: impl FnOnce(&BatchingExecutor<Task, 2>)) -> Arc<TaskTracker> {
    let _spurious = spurious_every(5);
    let pool = OrderedExecutor::builder().threads(1).spins(1).build().unwrap();
    let worker = pool.workers()[0].clone();
    let tracker = Arc::new(TaskTracker::default());
    let ran = Arc::clone(&tracker);
    let reject_tracker = Arc::clone(&tracker);
    let executor = Builder::<Task, 2>::new(move |task| ran.record(&task))
        .max_items(6)
        .max_queued(CREDIT_BOUND)
        .on_rejected(move |rejected| reject_tracker.record(&rejected.value))
        .build(worker.clone())
        .unwrap();

    // Hold the worker back, because a batch would reclaim the credit.
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock();
    let shared = Arc::clone(&gate);
    worker.submit(Job::new(move || drop(shared.lock()))).unwrap();
    let mut lanes: Vec<_> = (0..PRODUCERS / 2).map(|_| executor.lane()).collect();
    for (producer, lane) in lanes.iter_mut().enumerate() {
        for number in 0..TASKS_BEFORE_CREDIT {
            lane.submit(Tracked::new((producer, number))).unwrap();
        }
    }
    assert_eq!(executor.queued(), lanes.len() * (TASKS_BEFORE_CREDIT + 1), "each lane must have credit");

    let mut lanes = lanes.into_iter();
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|producer| {
            let mut lane = lanes.next();
            let sender = executor.sender();
            let tracker = Arc::clone(&tracker);
            let first = if lane.is_some() { TASKS_BEFORE_CREDIT } else { 0 };
            thread::spawn(move || {
                for number in first..LONG_BURST {
                    let task = Tracked::new((producer, number));
                    let submitted = match &mut lane {
                        Some(lane) => lane.submit_blocking(task),
                        None => sender.submit_blocking(task),
                    };
                    if let Err(rejected) = submitted {
                        tracker.returned.lock().unwrap().push(*rejected.value.get());
                    }
                }
            })
        })
        .collect();
    drop(closed);
    last(&executor);
    for producer in producers {
        producer.join().unwrap();
    }

    executor.flush().wait().unwrap();
    tracker.verify(LONG_BURST);
    assert_eq!(executor.queued(), 0);
    if !executor.is_closed() {
        let permits: Vec<_> = (0..=CREDIT_BOUND).map_while(|_| executor.try_reserve().ok()).collect();
        assert_eq!(permits.len(), CREDIT_BOUND, "all credit must be released once");
    }

    drop(executor);
    assert!(pool.join().unwrap().is_empty());
    tracker
}

#[test]
fn lanes_on_credit_share_the_bound_with_senders() {
    shuttle_check("lanes on credit share the bound with senders", SCHEDULES, || {
        let tracker = run_lanes_on_credit(|_| ());
        assert!(tracker.returned.lock().unwrap().is_empty(), "an open executor must accept every task");
    });
}

#[test]
fn close_racing_lanes_on_credit_loses_no_task() {
    shuttle_check("close racing lanes on credit loses no task", SCHEDULES, || {
        run_lanes_on_credit(|executor| {
            executor.flush().wait().unwrap();
            executor.close();
        });
    });
}

/// Runs four senders and four lanes against a receiver, which is dropped after at most `max_batches`.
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
            let mut lane = sender.lane();
            for task in (0..EACH).map(|number| Tracked::new((producer, number))) {
                let submitted =
                    if producer % 2 == 0 { lane.submit_blocking(task) } else { sender.submit_blocking(task) };
                if let Err(rejected) = submitted {
                    tracker.returned.lock().unwrap().push(*rejected.value.get());
                }
            }

            sender.flush().wait().unwrap();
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
