//! Single-threaded tests of demand, scheduling, budgets and waiting.

use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::ManualExecutor;
use folio_sync::unwind::catch;
use folio_sync::{Arc, Mutex};
use folio_turn::{Demand, Joined, Next, Ownership, Recorded, Scheduled, Stranded, Turn, Why};

use crate::support::{GO, OTHER, RECOVER, RESULT, Script, countdown, script};

#[test]
fn joining_without_demand_does_nothing() {
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    assert_eq!(turn.join().unwrap(), Joined::Nothing);
    assert_eq!(turn.schedule(&ManualExecutor::new()).unwrap(), Scheduled::Nothing);
    assert_eq!(turn.record(Demand::NONE), Recorded::Waits);
    assert!(shared.take_demands().is_empty());
}

#[test]
fn recorded_demand_is_coalesced_into_one_step() {
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    assert_eq!(turn.record(GO), Recorded::MustRun);
    assert_eq!(turn.record(GO), Recorded::MustRun);
    assert_eq!(turn.record(RESULT), Recorded::MustRun);
    assert!(shared.take_demands().is_empty());
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO | RESULT]);
    assert_eq!(turn.join().unwrap(), Joined::Nothing);
}

#[test]
fn schedule_queues_one_job_and_runs_no_step() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Queued);
    assert_eq!(turn.record(OTHER), Recorded::Seen);
    assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Elsewhere);
    assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
    assert!(shared.take_demands().is_empty());
    assert_eq!((executor.queued(), executor.run_all()), (1, 1));
    assert_eq!(shared.take_demands(), [GO | OTHER]);
}

/// Joining and scheduling return immediately, and the owner sees the demand before it releases ownership.
#[test]
fn step_can_record_demand_on_its_own_turn() {
    let executor = ManualExecutor::new();
    let inner = executor.clone();
    let mut left = 3;
    let (work, shared) = script(move |turn, _| {
        if left > 0 {
            left -= 1;
            assert_eq!(turn.record(OTHER), Recorded::Seen);
            assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
            assert_eq!(turn.schedule(&inner).unwrap(), Scheduled::Elsewhere);
        }
        Next::Idle
    });
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO, OTHER, OTHER, OTHER]);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn turn_yields_exactly_at_its_budget() {
    const STEPS: usize = 256;
    for budget in [1, 2, 3, 64, 128] {
        let executor = ManualExecutor::new();
        let order = Arc::new(Mutex::new(Vec::new()));
        let depth = Arc::new(AtomicUsize::new(0));
        let log = Arc::clone(&order);
        let (work, _shared) = script(move |_, _| {
            assert_eq!(depth.fetch_add(1, Ordering::Relaxed), 0, "steps must not nest");
            let mut log = log.lock();
            let next = if log.len() == STEPS {
                Next::Idle
            } else {
                let step = log.len();
                log.push(step);
                Next::Again
            };
            depth.fetch_sub(1, Ordering::Relaxed);
            next
        });
        let turn = Turn::builder(work).budget(u32::try_from(budget).unwrap()).yield_to(executor.clone());
        let _ = turn.record(GO);
        assert_eq!(turn.join().unwrap(), Joined::Yielded);
        let mut boundaries = vec![order.lock().len()];
        while executor.queued() > 0 {
            assert_eq!(executor.queued(), 1, "exactly one job must be queued");
            // A request during the yield schedules nothing and runs nothing.
            assert_eq!(turn.record(OTHER), Recorded::Seen);
            assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
            assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Elsewhere);
            assert!(executor.run_next());
            boundaries.push(order.lock().len());
        }
        let expected: Vec<usize> = (1..=STEPS / budget).map(|turns| turns * budget).chain([STEPS]).collect();
        assert_eq!(boundaries, expected, "budget {budget}");
        assert_eq!(*order.lock(), (0..STEPS).collect::<Vec<_>>());
        assert_eq!(executor.submissions(), STEPS / budget);
        assert_eq!(turn.join().unwrap(), Joined::Nothing, "ownership must have been released");
    }
}

/// Each step returns `Idle`, but has recorded new demand.
#[test]
fn continuous_demand_counts_against_the_budget() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(|turn, _| {
        let _ = turn.record(GO);
        Next::Idle
    });
    let turn = Turn::builder(work).budget(10).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Yielded);
    assert_eq!(shared.take_demands().len(), 10);
    assert!(executor.run_next());
    assert_eq!((shared.take_demands().len(), executor.queued()), (10, 1));
    drop(executor.take_next());
    assert_eq!(shared.stranded(), [Why::Dropped]);
}

#[test]
fn budget_of_0_is_treated_as_1() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(countdown(2));
    let turn = Turn::builder(work).budget(0).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Yielded);
    assert_eq!((shared.take_demands().len(), executor.run_all()), (1, 2));
}

#[test]
fn waiting_turn_defers_soft_demand_until_urgent_demand_arrives() {
    let executor = ManualExecutor::new();
    let (work, shared) = script(|_, demand| if demand.contains(RESULT) { Next::Idle } else { Next::Wait });
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(turn.record(OTHER), Recorded::Waits);
    assert_eq!(turn.join().unwrap(), Joined::Nothing);
    assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Nothing);
    assert_eq!(turn.record(RESULT), Recorded::MustRun);
    // The caller that recorded the urgent demand is responsible for running the turn.
    assert_eq!(turn.record(OTHER), Recorded::Waits);
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO, OTHER | RESULT]);
    assert_eq!(turn.record(OTHER), Recorded::MustRun, "the wait is over");
}

#[test]
fn urgent_demand_recorded_by_the_step_prevents_the_wait() {
    let mut recorded = false;
    let (work, shared) = script(move |turn, _| {
        if recorded {
            return Next::Idle;
        }
        recorded = true;
        assert_eq!(turn.record(RESULT), Recorded::Seen);
        assert_eq!(turn.record(OTHER), Recorded::Seen);
        assert_eq!(turn.join().unwrap(), Joined::Elsewhere);
        Next::Wait
    });
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO, RESULT | OTHER]);
}

/// A queued job counts as a handle.
#[test]
fn state_is_dropped_with_the_last_handle() {
    let executor = ManualExecutor::new();
    let witness = Arc::new(());
    let inside = Arc::clone(&witness);
    let (work, _shared) = script(move |_, _| {
        assert_eq!(Arc::strong_count(&inside), 2);
        Next::Idle
    });
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    let _ = turn.record(GO);
    let _ = turn.schedule(&executor).unwrap();
    drop(turn);
    assert_eq!(Arc::strong_count(&witness), 2);
    assert_eq!(executor.run_all(), 1);
    assert_eq!(Arc::strong_count(&witness), 1);
}

#[test]
fn auto_traits_demand_operators_and_debug_output() {
    fn is_send_and_sync<T: Send + Sync>() {}
    fn is_send<T: Send>() {}
    is_send_and_sync::<Turn<Script>>();
    is_send::<Ownership<Script>>();
    is_send::<Stranded<Script>>();

    assert_eq!(format!("{:?}", GO | RECOVER), "{soft 0, urgent 1}");
    assert_eq!((GO | RECOVER) - GO, RECOVER);
    assert!(RECOVER.is_urgent() && !GO.is_urgent() && Demand::default().is_empty());
    let mut both = GO;
    both |= OTHER;
    assert!(both.contains(GO) && !both.contains(RESULT));
    assert!(catch(|| Demand::soft(15)).is_err() && catch(|| Demand::urgent(15)).is_err());
    let all = (0..15).fold(Demand::NONE, |all, kind| all | Demand::soft(kind) | Demand::urgent(kind));

    let (work, shared) = script(|_, _| Next::Idle);
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    let _ = turn.record(all);
    let text = format!("{turn:?}");
    assert!(
        text.contains("\"idle\"") && text.contains("urgent 14") && text.contains("generation: 0"),
        "{text}"
    );
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [all], "every kind of demand reaches the step");
    assert!(format!("{turn:?}").contains("generation: 1"));
}
