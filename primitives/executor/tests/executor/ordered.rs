//! `OrderedExecutor`: key assignment, ordering, capacity and statistics.

mod inline_scope;

use folio_sync::Arc;
use std::thread;
use std::time::Duration;

use folio_executor::OrderedExecutor;
use folio_sync::test_util::ManualClock;
use folio_sync::{Executor, Job, RejectReason, SerialExecutor};

use crate::support::{Gate, Log, TaskTracker, run_producers, wait_until};

fn pool(threads: usize) -> OrderedExecutor {
    OrderedExecutor::builder().name("ordered").threads(threads).build().unwrap()
}

#[test]
fn keys_map_to_stable_workers_and_use_all_of_them() {
    let pool = pool(4);
    let mut seen = std::collections::BTreeSet::new();
    for key in 0..100_u32 {
        let first = pool.worker(&key).name().to_owned();
        assert_eq!(pool.worker(&key).name(), first);
        seen.insert(first);
    }
    assert_eq!(seen.len(), 4);
    assert_eq!(pool.worker("topic").name(), pool.worker(&String::from("topic")).name());
    // A job runs on the thread of its key's worker.
    let names = Log::new();
    for key in 0..20_u32 {
        let names = names.clone();
        let expected = pool.worker(&key).name().to_owned();
        pool.submit(
            &key,
            Job::new(move || names.push((expected, thread::current().name().map(str::to_owned)))),
        )
        .unwrap();
    }
    assert!(pool.join().unwrap().is_empty());
    let names = names.take();
    assert_eq!(names.len(), 20);
    for (expected, ran_on) in names {
        assert_eq!(Some(expected), ran_on);
    }
}

#[test]
fn workers_and_their_threads_are_named_by_number() {
    let pool = pool(3);
    let names: Vec<_> = pool.workers().iter().map(|worker| worker.name().to_owned()).collect();
    assert_eq!(names, ["ordered-0", "ordered-1", "ordered-2"]);
    let unnamed = OrderedExecutor::builder().build().unwrap();
    assert_eq!(unnamed.workers().len(), thread::available_parallelism().unwrap().get());
    assert_eq!(unnamed.workers()[0].name(), "folio-0");
}

#[test]
fn build_rejects_invalid_settings() {
    let kind = |builder: folio_executor::OrderedBuilder| builder.build().unwrap_err().kind();
    let builder = OrderedExecutor::builder;
    assert_eq!(kind(builder().threads(0)), std::io::ErrorKind::InvalidInput);
    assert_eq!(kind(builder().name("a\0b")), std::io::ErrorKind::InvalidInput);
    assert_eq!(kind(builder().capacity(0)), std::io::ErrorKind::InvalidInput);
    assert_eq!(kind(builder().capacity(1 << 28)), std::io::ErrorKind::InvalidInput);
    assert_eq!(kind(builder().capacity(usize::MAX)), std::io::ErrorKind::InvalidInput);
    assert!(builder().threads(1).capacity((1 << 28) - 1).build().is_ok());
}

#[test]
fn jobs_with_the_same_key_run_in_order_under_contention() {
    const THREADS: usize = 8;
    const EACH: usize = 10_000;
    let pool = pool(3);
    // Each producer uses its index as the key, and has its own tracker.
    let trackers: Vec<_> = (0..THREADS).map(|_| TaskTracker::new(1, EACH)).collect();
    run_producers(THREADS, |producer| {
        for number in 0..EACH {
            let tracker = Arc::clone(&trackers[producer]);
            pool.submit(&producer, Job::new(move || tracker.run((0, number)))).unwrap();
        }
    });
    let workers = pool.workers().to_vec();
    assert!(pool.join().unwrap().is_empty());
    for tracker in &trackers {
        assert_eq!(tracker.verify().ran, EACH);
    }
    let jobs: u64 = workers.iter().map(folio_executor::Worker::jobs).sum();
    assert_eq!(jobs, (THREADS * EACH) as u64);
    assert!(workers.iter().all(|worker| worker.depth() == 0));
}

#[test]
fn full_worker_returns_jobs_and_loses_none_under_contention() {
    const THREADS: usize = 8;
    const EACH: usize = 2_000;
    let pool = OrderedExecutor::builder().threads(1).capacity(4).build().unwrap();
    let worker = pool.workers()[0].clone();
    let tracker = TaskTracker::new(THREADS, EACH);
    run_producers(THREADS, |producer| {
        for number in 0..EACH {
            let ran = Arc::clone(&tracker);
            let job = Job::new(move || ran.run((producer, number)));
            if let Err(rejected) = worker.submit(job) {
                assert_eq!(rejected.reason, RejectReason::Full);
                tracker.record_returned((producer, number));
            }
            assert!(worker.depth() <= 4);
        }
    });
    assert!(pool.join().unwrap().is_empty());
    let outcomes = tracker.verify();
    assert_eq!((outcomes.ran + outcomes.returned, outcomes.rejected), (THREADS * EACH, 0));
}

#[test]
fn capacity_is_exact_and_includes_the_running_job() {
    let pool = OrderedExecutor::builder().threads(1).capacity(3).build().unwrap();
    let worker = &pool.workers()[0];
    let gate = Gate::block(worker);
    assert_eq!(worker.depth(), 1);
    let ran = Log::new();
    let logging_job = |number: u32| {
        let ran = ran.clone();
        Job::new(move || ran.push(number))
    };
    worker.submit(logging_job(1)).unwrap();
    worker.submit(logging_job(2)).unwrap();
    let rejected = worker.submit(logging_job(3)).unwrap_err();
    assert_eq!((rejected.reason, worker.depth()), (RejectReason::Full, 3));
    // From another thread, `resubmit` is subject to the capacity too.
    assert_eq!(worker.resubmit(logging_job(4)).unwrap_err().reason, RejectReason::Full);
    // The rejected job can still be run.
    rejected.value.run();
    gate.open();
    wait_until("the worker is idle", || worker.depth() == 0);
    worker.submit(logging_job(5)).unwrap();
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(ran.take(), [3, 1, 2, 5]);
}

#[test]
fn full_worker_accepts_resubmit_from_its_own_job() {
    let pool = OrderedExecutor::builder().threads(1).capacity(1).build().unwrap();
    let worker = pool.workers()[0].clone();
    let results = Log::new();
    let (own, recorded) = (worker.clone(), results.clone());
    let job = Job::new(move || {
        assert!(own.is_current());
        recorded.push(own.submit(Job::new(|| ())).map_err(|rejected| rejected.reason));
        let again = recorded.clone();
        let next = Job::new(move || again.push(Ok(())));
        recorded.push(own.resubmit(next).map_err(|rejected| rejected.reason));
    });
    worker.submit(job).unwrap();
    assert!(!worker.is_current());
    wait_until("all have run", || results.len() == 3);
    assert_eq!(results.take(), [Err(RejectReason::Full), Ok(()), Ok(())]);
    assert!(pool.join().unwrap().is_empty());
}

#[test]
fn worker_reports_its_depth_jobs_and_batches() {
    let pool = pool(1);
    let worker = pool.workers()[0].clone();
    assert_eq!((worker.depth(), worker.jobs(), worker.batches()), (0, 0, 0));
    let gate = Gate::block(&worker);
    for _ in 0..130 {
        worker.submit(Job::new(|| ())).unwrap();
    }
    assert_eq!(worker.depth(), 131);
    gate.open();
    wait_until("all jobs have run", || worker.depth() == 0);
    // The depth is published last, so the other counters are now up to date.
    assert_eq!((worker.jobs(), worker.batches()), (131, 4), "expected batches of 1, 64, 64 and 2 jobs");
    assert!(format!("{pool:?} {worker:?}").contains("ordered-0"));
}

#[test]
fn busy_time_excludes_time_spent_parked() {
    let clock = ManualClock::new();
    clock.advance(Duration::from_secs(1));
    let pool = OrderedExecutor::builder().threads(1).clock(clock.clone()).build().unwrap();
    let worker = pool.workers()[0].clone();
    let gate = Gate::block(&worker);
    let before = worker.busy();
    clock.advance(Duration::from_secs(10));
    assert_eq!(worker.busy(), before + Duration::from_secs(10), "busy time must include the running job");
    gate.open();
    wait_until("the worker parks", || {
        let before = worker.busy();
        clock.advance(Duration::from_secs(1));
        worker.busy() == before
    });
    let parked = worker.busy();
    clock.advance(Duration::from_secs(100));
    assert_eq!(worker.busy(), parked);
    let gate = Gate::block(&worker);
    let resumed = worker.busy();
    assert_eq!(resumed, parked, "the clock has not advanced since the worker woke");
    clock.advance(Duration::from_secs(5));
    gate.open();
    pool.join().unwrap();
    assert_eq!(worker.busy(), parked + Duration::from_secs(5));
}
