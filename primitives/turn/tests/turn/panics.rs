//! Recovery from steps that panic.

use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::ManualExecutor;
use folio_sync::unwind::{catch, message};
use folio_sync::{Arc, RejectReason};
use folio_turn::{Demand, Joined, Next, Recovery, Scheduled, Turn, Why};

use crate::support::{GO, OTHER, RECOVER, script};

#[test]
fn panic_propagates_after_recovery_demand_is_recorded() {
    let executor = ManualExecutor::new();
    let panics = Arc::new(AtomicUsize::new(1));
    let left = Arc::clone(&panics);
    let (mut work, shared) = script(move |_, _| {
        if left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
            std::panic::resume_unwind(Box::new("planted"));
        }
        Next::Idle
    });
    work.on_panic = Box::new(|turn, demand| {
        assert_eq!(demand, GO);
        assert_eq!(turn.join().unwrap(), Joined::Elsewhere, "the turn must stay owned during recovery");
        Recovery::Propagate(RECOVER)
    });
    let turn = Turn::builder(work).yield_to(executor.clone());
    let _ = turn.record(GO);
    let payload = catch(|| turn.join()).unwrap_err();
    assert_eq!(message(&*payload), "planted");
    assert_eq!(shared.take_demands(), [GO]);
    assert_eq!(turn.join().unwrap(), Joined::Ran, "the recovery demand must be pending");
    assert_eq!(shared.take_demands(), [RECOVER]);

    // In a queued turn, the panic propagates to the executor.
    panics.store(1, Ordering::Relaxed);
    let _ = turn.record(GO);
    let _ = turn.schedule(&executor).unwrap();
    let payload = catch(|| executor.run_next()).unwrap_err();
    assert_eq!(message(&*payload), "planted");
    assert_eq!(turn.schedule(&executor).unwrap(), Scheduled::Queued);
    assert_eq!((executor.run_all(), shared.take_demands()), (1, vec![GO, RECOVER]));
}

#[test]
fn owner_continues_after_a_contained_panic_if_demand_is_pending() {
    let panics = AtomicUsize::new(1);
    let (mut work, shared) = script(move |turn, _| {
        if panics.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
            let _ = turn.record(OTHER);
            std::panic::resume_unwind(Box::new("planted"));
        }
        Next::Idle
    });
    work.on_panic = Box::new(|_, _| Recovery::Contain(RECOVER));
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    let _ = turn.record(GO);
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO, OTHER | RECOVER]);
}

/// The failed step's demand stays pending, and the first panic propagates.
#[test]
fn panic_during_recovery_releases_ownership() {
    let panics = AtomicUsize::new(1);
    let (mut work, shared) = script(move |_, _| {
        if panics.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
            std::panic::resume_unwind(Box::new("first"));
        }
        Next::Idle
    });
    work.on_panic = Box::new(|_, _| std::panic::resume_unwind(Box::new("second")));
    let turn = Turn::builder(work).yield_to(ManualExecutor::new());
    let _ = turn.record(GO);
    assert_eq!(message(&*catch(|| turn.join()).unwrap_err()), "first");
    assert_eq!(turn.join().unwrap(), Joined::Ran);
    assert_eq!(shared.take_demands(), [GO, GO]);
}

/// Each step records more demand and then panics.
#[test]
fn panicking_steps_count_against_the_budget() {
    let executor = ManualExecutor::new();
    let (mut work, shared) = script(|turn, _| {
        let _ = turn.record(GO);
        std::panic::resume_unwind(Box::new("each time"))
    });
    work.on_panic = Box::new(|_, _| Recovery::Propagate(Demand::NONE));
    let turn = Turn::builder(work).budget(4).yield_to(executor.clone());
    let _ = turn.record(GO);
    assert_eq!(message(&*catch(|| turn.join()).unwrap_err()), "each time");
    assert_eq!((shared.take_demands().len(), executor.queued()), (4, 1), "the turn must yield at its budget");
    executor.refuse_next(1);
    assert_eq!(message(&*catch(|| executor.run_next()).unwrap_err()), "each time");
    assert_eq!(shared.stranded(), [Why::Refused(RejectReason::Refused)]);
    // If a step panics and the yield is rejected, `join` propagates the panic and `Work::stranded` gets the
    // ownership.
    executor.refuse_next(1);
    assert_eq!(message(&*catch(|| turn.join()).unwrap_err()), "each time");
    assert_eq!(shared.stranded(), [Why::Refused(RejectReason::Refused)]);
}
