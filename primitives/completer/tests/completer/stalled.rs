//! A thread that stalls inside the completer does not block other threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_completer::{Completion, InlineCompleter, refusable};
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Arc, Rejected};

use crate::support::count;

const OPERATIONS: usize = 10_000;

/// Counts the completions that ran and that were refused.
#[derive(Clone, Default)]
struct Outcomes {
    ran: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
}

impl Outcomes {
    fn completion(&self) -> impl Completion {
        refusable(self.clone(), |outcomes| count(&outcomes.ran), |outcomes, _| count(&outcomes.refused))
    }

    fn get(&self) -> (usize, usize) {
        (self.ran.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed))
    }
}

/// Starts one completion, then runs one queued job from any thread.
fn complete_and_run_one(completer: &InlineCompleter, executor: &ManualExecutor, outcomes: &Outcomes) {
    if let Err(Rejected { value, reason }) = completer.complete(outcomes.completion()) {
        value.refused(reason);
    }
    executor.run_next();
}

/// Runs two threads while a third is stalled at the pause point `name`, then asserts that each completion had
/// exactly one outcome.
fn stall_at(name: &'static str, when: When, reject_all: bool) {
    let executor = ManualExecutor::new();
    executor.refuse_every(usize::from(reject_all));
    let completer = InlineCompleter::affine(executor.clone());
    let (outcomes, stop) = (Outcomes::default(), Stop::new(name, when));
    thread::scope(|scope| {
        // Join all threads explicitly, because ThreadSanitizer cannot see the implicit join of a scope.
        let stopped = scope.spawn(|| stop.run(|| complete_and_run_one(&completer, &executor, &outcomes)));
        stop.wait_until_stopped();
        let others: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    for _ in 0..OPERATIONS {
                        complete_and_run_one(&completer, &executor, &outcomes);
                    }
                })
            })
            .collect();
        for other in others {
            other.join().unwrap();
        }
        let (ran, refused) = outcomes.get();
        assert!(ran + refused >= 2 * OPERATIONS - 1, "{name} {when:?}: {ran} and {refused}");
        stop.release();
        stopped.join().unwrap();
    });
    executor.run_all();
    let all = 2 * OPERATIONS + 1;
    assert_eq!(outcomes.get(), if reject_all { (0, all) } else { (all, 0) }, "{name} {when:?}");
    assert_eq!(completer.counts().refused, 0);
}

#[test]
fn stall_while_submitting_blocks_no_other_thread() {
    stall_at("completer.submit", When::Before, false);
    stall_at("completer.submit", When::After, false);
}

#[test]
fn stall_while_starting_a_queued_completion_blocks_no_other_thread() {
    stall_at("completer.take", When::Before, false);
    stall_at("completer.take", When::After, false);
}

#[test]
fn stall_while_reclaiming_a_rejected_completion_blocks_no_other_thread() {
    stall_at("completer.take_back", When::Before, true);
    stall_at("completer.take_back", When::After, true);
}
