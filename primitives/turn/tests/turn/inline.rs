//! Executors that run or drop a turn's job inside `submit`.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::unwind::{catch, message};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected};
use folio_turn::{Joined, Next, Scheduled, Turn, Why};

use crate::support::{GO, countdown, script};

std::thread_local! {
    static NESTED: Cell<usize> = const { Cell::new(0) };
}

/// What an executor does with a job inside `submit`.
#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    Runs,
    Drops,
    RunsAndPanics,
    DropsAndPanics,
    RunsAndRefuses,
}

#[derive(Clone)]
struct InlineExecutor {
    behaviour: Behaviour,
    deepest: Arc<AtomicUsize>,
}

impl InlineExecutor {
    fn new(behaviour: Behaviour) -> Self {
        Self { behaviour, deepest: Arc::new(AtomicUsize::new(0)) }
    }
}

impl Executor for InlineExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let depth = NESTED.get() + 1;
        NESTED.set(depth);
        self.deepest.fetch_max(depth, Ordering::Relaxed);
        match self.behaviour {
            Behaviour::Runs | Behaviour::RunsAndPanics | Behaviour::RunsAndRefuses => job.run(),
            Behaviour::Drops | Behaviour::DropsAndPanics => drop(job),
        }
        NESTED.set(depth - 1);
        match self.behaviour {
            Behaviour::Runs | Behaviour::Drops => Ok(()),
            Behaviour::RunsAndPanics | Behaviour::DropsAndPanics => {
                std::panic::resume_unwind(Box::new("executor"))
            }
            Behaviour::RunsAndRefuses => Err(Rejected::new(Job::new(|| ()), RejectReason::Refused)),
        }
    }
}

#[test]
fn inline_executor_does_not_cause_recursion() {
    for scheduled in [false, true] {
        let executor = InlineExecutor::new(Behaviour::Runs);
        let (work, shared) = script(countdown(10_000));
        let turn = Turn::builder(work).budget(1).yield_to(executor.clone());
        let _ = turn.record(GO);
        if scheduled {
            assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Queued);
        } else {
            assert_eq!(turn.join().unwrap(), Joined::Ran);
        }
        assert_eq!(shared.take_demands().len(), 10_001);
        assert_eq!(executor.deepest.load(Ordering::Relaxed), 1 + usize::from(scheduled));
        assert_eq!(turn.join().unwrap(), Joined::Nothing);
    }
}

#[test]
fn job_dropped_inside_submit_returns_ownership_from_join() {
    let executor = InlineExecutor::new(Behaviour::Drops);
    let (work, shared) = script(countdown(1_000));
    let turn = Turn::builder(work).budget(1).yield_to(executor.clone());
    let _ = turn.record(GO);
    let mut joined = turn.join();
    let mut returned = 0;
    while let Err(stranded) = joined {
        assert_eq!(stranded.why, Why::Dropped);
        returned += 1;
        joined = stranded.ownership.run();
    }
    assert_eq!(joined.unwrap(), Joined::Ran);
    assert_eq!((returned, executor.deepest.load(Ordering::Relaxed)), (1_000, 1));
    assert!(shared.stranded().is_empty(), "`Work::stranded` must not be called");
}

/// The executor panics after it has run or dropped the job.
#[test]
fn executor_panic_does_not_lose_ownership() {
    for behaviour in [Behaviour::RunsAndPanics, Behaviour::DropsAndPanics] {
        let executor = InlineExecutor::new(behaviour);
        let (work, shared) = script(countdown(3));
        let turn = Turn::builder(work).budget(2).yield_to(executor.clone());
        shared.when_stranded(|stranded| assert_eq!(stranded.ownership.run().unwrap(), Joined::Ran));
        let _ = turn.record(GO);
        assert_eq!(message(&*catch(|| turn.join()).unwrap_err()), "executor");
        assert_eq!(shared.take_demands().len(), 4, "each step must run once");
        assert_eq!(shared.stranded().len(), usize::from(behaviour == Behaviour::DropsAndPanics));
        assert_eq!(turn.join().unwrap(), Joined::Nothing);
        let _ = turn.record(GO);
        NESTED.set(0);
        assert!(catch(|| turn.schedule(&executor)).is_err());
        NESTED.set(0);
        let _ = turn.record(GO);
        assert_eq!(turn.join().unwrap(), Joined::Ran, "ownership must have been released");
    }
}

#[test]
fn rejection_after_the_job_ran_is_ignored() {
    let executor = InlineExecutor::new(Behaviour::RunsAndRefuses);
    let (work, shared) = script(countdown(4));
    let turn = Turn::builder(work).budget(2).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Queued);
    assert_eq!(shared.take_demands().len(), 5, "each step must run once");
    assert_eq!(turn.join().unwrap(), Joined::Nothing);
}

/// Both turns yield to an inline executor, and each yield returns to the loop of its own turn.
#[test]
fn turn_joined_inside_another_turn_does_not_recurse() {
    let executor = InlineExecutor::new(Behaviour::Runs);
    let (second, second_seen) = script(countdown(100));
    let second = Turn::builder(second).budget(1).yield_to(executor.clone());
    let inner = second.clone();
    let mut left = 100;
    let (first, first_seen) = script(move |_, _| {
        if inner.record(GO).must_run() {
            assert_eq!(inner.join().unwrap(), Joined::Ran);
        }
        if left == 0 {
            return Next::Idle;
        }
        left -= 1;
        Next::Again
    });
    let first = Turn::builder(first).budget(1).yield_to(executor.clone());
    let _ = first.record(GO);
    assert_eq!(first.join().unwrap(), Joined::Ran);
    assert_eq!(first_seen.take_demands().len(), 101);
    assert_eq!(second_seen.take_demands().len(), 201, "100 countdown steps, and one idle step for each join");
    assert_eq!(executor.deepest.load(Ordering::Relaxed), 1);
}
