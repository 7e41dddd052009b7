//! Executors that reject or drop a turn's job. Ownership is returned in an error or passed to
//! `Work::stranded`.

use folio_sync::test_util::ManualExecutor;
use folio_sync::{Executor, Job, Mutex, RejectReason, Rejected};
use folio_turn::{Joined, Next, Recorded, Turn, Why};

use crate::support::{GO, OTHER, countdown, script};

#[test]
fn rejected_schedule_returns_ownership_to_the_caller() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    executor.close();
    let stranded = turn.schedule(&executor).unwrap_err();
    assert_eq!(stranded.why, Why::Refused(RejectReason::Closed));
    assert_eq!(stranded.to_string(), "the turn's job was rejected by the executor: closed");
    assert!(shared.take_demands().is_empty(), "nothing runs on the thread that schedules");
    // The error owns the turn, so `join` cannot run it.
    assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
    let ownership = stranded.ownership;
    let ownership = ownership.leave().expect_err("there is demand");
    assert_eq!(ownership.run().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO]);
    assert!(shared.stranded().is_empty(), "`Work::stranded` must not be called too");
}

#[test]
fn returned_ownership_can_be_rescheduled_or_dropped() {
    let (full, other) = (ManualExecutor::bounded(0), ManualExecutor::new());
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(other.clone());
    let _ = turn.record(GO);
    let stranded = turn.schedule(&full).unwrap_err();
    assert_eq!(stranded.why, Why::Refused(RejectReason::Full));
    let stranded = stranded.ownership.schedule(&full).unwrap_err();
    stranded.ownership.schedule(&other).unwrap();
    assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
    assert_eq!(other.run_all(), 1);
    assert_eq!(shared.take_demands(), [GO]);

    let _ = turn.record(GO);
    let stranded = turn.schedule(&full).unwrap_err();
    drop(stranded);
    assert_eq!(turn.record(OTHER), Recorded::MustRun, "dropping the error must release ownership");
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO | OTHER], "the earlier demand must stay pending");
}

#[test]
fn rejected_yield_returns_ownership_from_join() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(countdown(3));
    let turn = Turn::builder(work).budget(2).yield_to(executor.clone());
    let _ = turn.record(GO);
    executor.refuse_next(1);
    let stranded = turn.join().unwrap_err();
    assert_eq!(stranded.why, Why::Refused(RejectReason::Refused));
    assert_eq!(shared.take_demands().len(), 2);
    assert_eq!(stranded.ownership.run().unwrap(), Joined::Ran, "`run` must start with a full budget");
    assert_eq!(shared.take_demands().len(), 2);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn rejected_yield_of_a_queued_turn_calls_stranded() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(countdown(5));
    let turn = Turn::builder(work).budget(2).yield_to(executor.clone());
    let _ = turn.record(GO);
    let _ = turn.schedule(&executor).unwrap();
    let refusing = executor.clone();
    shared.when_stranded(move |stranded| {
        refusing.refuse_next(1);
        let again = stranded.ownership.run().unwrap_err();
        refusing.refuse_next(0);
        again.ownership.schedule(&refusing).unwrap();
    });
    executor.refuse_next(1);
    assert!(executor.run_next());
    assert_eq!(
        shared.stranded(),
        [Why::Refused(RejectReason::Refused)],
        "only the first rejection calls `stranded`"
    );
    assert_eq!(shared.take_demands().len(), 4);
    assert_eq!(executor.run_all(), 1);
    assert_eq!(shared.take_demands().len(), 2);
    assert_eq!(turn.join().unwrap(), Joined::Nothing);
}

#[test]
fn dropped_job_passes_ownership_to_stranded() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    let _ = turn.schedule(&executor).unwrap();
    shared.when_stranded(|stranded| {
        let turn = stranded.ownership.turn().clone();
        assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
        assert_eq!(stranded.ownership.run().unwrap(), Joined::Ran);
    });
    drop(executor.take_next());
    assert_eq!((shared.stranded(), shared.take_demands()), (vec![Why::Dropped], vec![GO]));

    let _ = turn.record(GO);
    let _ = turn.schedule(&executor).unwrap();
    shared.when_stranded(|_stranded| std::panic::resume_unwind(Box::new("in the handler")));
    drop(executor.take_next());
    assert_eq!(shared.stranded(), [Why::Dropped]);
    assert_eq!(turn.join().unwrap(), Joined::Ran, "the panic must release ownership and retain the demand");
    assert_eq!(shared.take_demands(), [GO]);
}

/// An executor that stores each job but reports a rejection.
struct KeepsRejected(Mutex<Vec<Job>>);

impl Executor for KeepsRejected {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.lock().push(job);
        Err(Rejected::new(Job::new(|| ()), RejectReason::Refused))
    }
}

/// Running or dropping the job later has no effect, because the error already holds the ownership.
#[test]
fn job_reported_as_rejected_cannot_claim_the_turn() {
    for runs in [true, false] {
        let executor = KeepsRejected(Mutex::new(Vec::new()));
        let (work, shared) = script(|_, _| Next::Idle);
        let turn = Turn::builder(work).yield_to(ManualExecutor::new());
        let _ = turn.record(GO);
        let stranded = turn.schedule(&executor).unwrap_err();
        let job = executor.0.lock().pop().unwrap();
        if runs {
            job.run();
        } else {
            drop(job);
        }
        assert!(shared.take_demands().is_empty() && shared.stranded().is_empty());
        assert_eq!(stranded.ownership.run().unwrap(), Joined::Ran);
        assert_eq!(shared.take_demands(), [GO]);
    }
}

/// With `yield_to_serial`, the continuation reuses the capacity of the running job.
#[test]
fn full_executor_accepts_a_yield_only_with_yield_to_serial() {
    for serial in [true, false] {
        let executor = ManualExecutor::bounded(1);
        let filled = executor.clone();
        let mut steps = countdown(3);
        let (work, shared) = script(move |turn, demand| {
            filled.submit(Job::new(|| ())).expect("the queue is empty while the only job runs");
            steps(turn, demand)
        });
        let builder = Turn::builder(work).budget(1);
        let turn = if serial {
            builder.yield_to_serial(executor.clone())
        } else {
            builder.yield_to(executor.clone())
        };
        let _ = turn.record(GO);
        let _ = turn.schedule(&executor).unwrap();
        while executor.run_next() {
            // The job that filled the queue runs before the continuation.
            assert!(executor.run_next());
        }
        if serial {
            assert_eq!((shared.take_demands().len(), shared.stranded()), (4, vec![]));
        } else {
            assert_eq!(
                shared.stranded(),
                [Why::Refused(RejectReason::Full)],
                "a full executor must reject a plain `submit`"
            );
        }
    }
}
