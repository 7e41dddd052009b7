//! The limit on the nesting depth of completions.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::thread;

use folio_completer::{Completed, InlineCompleter, Policy, current_depth};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Mutex};

use crate::support::{Mailbox, StackGauge, Worker};

fn inline_completer(limit: u32) -> (InlineCompleter, ManualExecutor, ManualExecutor) {
    let serial = ManualExecutor::new();
    let overflow = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, serial.clone())
        .depth_limit(limit)
        .overflow(overflow.clone())
        .build();
    (completer, serial, overflow)
}

/// Runs a chain of `left` completions, each of which starts the next.
fn chain(completer: &InlineCompleter, gauge: &StackGauge, deepest: &Arc<AtomicU32>, left: u32) {
    if left == 0 {
        return;
    }
    let (next, gauge, deepest) = (completer.clone(), gauge.clone(), Arc::clone(deepest));
    completer
        .complete(move || {
            gauge.mark();
            deepest.fetch_max(current_depth(), Ordering::Relaxed);
            chain(&next, &gauge, &deepest, left - 1);
        })
        .unwrap();
}

/// Runs a chain, and returns its stack usage in bytes, its maximum depth and the number of queued
/// completions.
fn measure(limit: u32, length: u32) -> (usize, u32, usize) {
    let (completer, _serial, overflow) = inline_completer(limit);
    let (gauge, deepest) = (StackGauge::default(), Arc::new(AtomicU32::new(0)));
    chain(&completer, &gauge, &deepest, length);
    let queued_jobs = overflow.run_all();
    assert_eq!(current_depth(), 0);
    (gauge.max_usage(), deepest.load(Ordering::Relaxed), queued_jobs)
}

#[test]
fn long_chain_uses_a_bounded_stack() {
    let (ten, _, queued_jobs) = measure(10, 10);
    assert_eq!(queued_jobs, 0);
    let (thousand, deepest, queued_jobs) = measure(10, 1_000);
    assert_eq!((deepest, queued_jobs), (10, 99));
    assert!(thousand < 3 * ten, "{thousand} bytes, where a chain of ten takes {ten}");
    // Check that the gauge detects growth without the limit. Instrumented builds need a larger stack for
    // this.
    let large_stack = thread::Builder::new().stack_size(32 << 20).spawn(|| measure(1_000, 1_000));
    let (unbounded, deepest, _) = large_stack.unwrap().join().unwrap();
    assert_eq!(deepest, 1_000);
    assert!(unbounded > 20 * ten, "{unbounded} bytes, where a chain of ten takes {ten}");
}

#[test]
fn completion_over_the_limit_is_queued_and_can_be_overtaken() {
    let (completer, serial, overflow) = inline_completer(10);
    let order = Arc::new(Mutex::new(Vec::new()));
    nest(&completer, &order, 1, 11);
    assert_eq!(*order.lock(), (1..=10).collect::<Vec<u32>>());
    assert_eq!(
        (overflow.queued(), serial.queued()),
        (1, 0),
        "exactly one completion must be queued, on the overflow executor"
    );

    let seen = Arc::clone(&order);
    assert_eq!(completer.complete(move || seen.lock().push(100)).unwrap(), Completed::Ran);
    assert_eq!(order.lock().last(), Some(&100));

    assert!(overflow.run_next());
    assert_eq!(order.lock().last(), Some(&11));
    let counts = completer.counts();
    assert_eq!((counts.queued, counts.landed_at_limit, counts.refused), (1, 0, 0));
}

fn nest(completer: &InlineCompleter, order: &Arc<Mutex<Vec<u32>>>, number: u32, last: u32) {
    let (next, seen) = (completer.clone(), Arc::clone(order));
    let outcome = completer
        .complete(move || {
            seen.lock().push(number);
            if number < last {
                nest(&next, &seen, number + 1, last);
            }
        })
        .unwrap();
    let expected = if number <= completer.depth_limit() { Completed::Ran } else { Completed::Queued };
    assert_eq!(outcome, expected, "completion {number}");
}

#[test]
fn independent_completions_stay_inline_while_the_worker_is_blocked() {
    let (worker, thread) = Worker::start();
    let (release, entered) = (Mailbox::new(), Mailbox::new());
    let (blocked, notify) = (release.clone(), entered.clone());
    let busy = worker.clone();
    folio_sync::Executor::submit(
        &busy,
        folio_sync::Job::new(move || {
            notify.put(());
            blocked.take();
        }),
    )
    .unwrap();
    entered.take();

    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(10).build();
    let ran = Arc::new(AtomicUsize::new(0));
    for _ in 0..30 {
        let (ran, caller) = (Arc::clone(&ran), thread::current().id());
        let outcome = completer.complete(move || {
            assert_eq!((current_depth(), thread::current().id()), (1, caller));
            ran.fetch_add(1, Ordering::Relaxed);
        });
        assert_eq!(outcome.unwrap(), Completed::Ran);
        assert_eq!(current_depth(), 0);
    }
    assert_eq!(ran.load(Ordering::Relaxed), 30);
    assert_eq!(completer.counts().queued, 0);

    release.put(());
    drop((worker, busy, completer));
    thread.join().unwrap();
}

/// A limit of 0 is treated as 1.
#[test]
fn at_limit_one_every_nested_completion_is_queued() {
    for limit in [1, 0] {
        let (completer, _serial, overflow) = inline_completer(limit);
        assert_eq!(completer.depth_limit(), 1);
        let deepest = Arc::new(AtomicU32::new(0));
        chain(&completer, &StackGauge::default(), &deepest, 20);
        assert_eq!(overflow.run_all(), 19);
        assert_eq!((deepest.load(Ordering::Relaxed), completer.counts().queued), (1, 19));
    }
}

#[test]
fn panic_restores_the_depth() {
    let panics = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&panics);
    let overflow = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, ManualExecutor::new())
        .depth_limit(3)
        .overflow(overflow.clone())
        .on_panic(move |payload| {
            assert_eq!(current_depth(), 0, "`on_panic` must run outside the completion");
            reported.lock().push(folio_sync::unwind::message(&*payload).to_owned());
        })
        .build();
    for _ in 0..5 {
        assert_eq!(completer.complete(|| panic!("on purpose")).unwrap(), Completed::Panicked);
        assert_eq!(current_depth(), 0);
    }
    // All three levels can still be used.
    let (one, two, three) = (completer.clone(), completer.clone(), completer.clone());
    let outcome = one.complete(move || {
        let inner = two.complete(move || assert_eq!(three.complete(|| ()).unwrap(), Completed::Ran));
        assert_eq!(inner.unwrap(), Completed::Ran);
    });
    assert_eq!(outcome.unwrap(), Completed::Ran);
    assert_eq!(*panics.lock(), vec!["on purpose"; 5]);
    assert_eq!((completer.counts().panics, overflow.queued()), (5, 0));
}

#[test]
fn nested_panic_does_not_affect_the_outer_completion() {
    let (completer, _serial, overflow) = inline_completer(2);
    let continued = Arc::new(AtomicUsize::new(0));
    let (inner, after) = (completer.clone(), Arc::clone(&continued));
    let outcome = completer.complete(move || {
        assert_eq!(inner.complete(|| panic!("on purpose")).unwrap(), Completed::Panicked);
        assert_eq!(current_depth(), 1);
        assert_eq!(inner.complete(|| ()).unwrap(), Completed::Ran, "the depth must be restored");
        after.fetch_add(1, Ordering::Relaxed);
    });
    assert_eq!(outcome.unwrap(), Completed::Ran);
    assert_eq!((continued.load(Ordering::Relaxed), overflow.queued()), (1, 0));
}

/// Each completer compares the shared depth with its own limit.
#[test]
fn completers_share_the_depth_of_a_thread() {
    let (one, _, overflow_of_one) = inline_completer(2);
    let (other, _, overflow_of_other) = inline_completer(3);
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    let (first, second, seen) = (one.clone(), other.clone(), Arc::clone(&outcomes));
    other
        .complete(move || {
            let (third, fourth) = (first.clone(), second.clone());
            let inner = first.complete(move || {
                seen.lock().push(third.complete(|| ()).unwrap());
                seen.lock().push(fourth.complete(|| ()).unwrap());
                let deep = fourth.clone();
                let deepest = fourth.complete(move || {
                    assert_eq!(current_depth(), 3);
                    assert_eq!(deep.complete(|| ()).unwrap(), Completed::Queued);
                });
                seen.lock().push(deepest.unwrap());
            });
            assert_eq!(inner.unwrap(), Completed::Ran);
        })
        .unwrap();
    assert_eq!(*outcomes.lock(), [Completed::Queued, Completed::Ran, Completed::Ran]);
    assert_eq!((overflow_of_one.queued(), overflow_of_other.queued()), (1, 1));
    assert_eq!((overflow_of_one.run_all(), overflow_of_other.run_all()), (1, 1));
}

#[test]
fn each_thread_has_its_own_depth() {
    let (completer, _serial, overflow) = inline_completer(1);
    let elsewhere = completer.clone();
    completer
        .complete(move || {
            let other = thread::spawn(move || (current_depth(), elsewhere.complete(|| ()).unwrap()));
            assert_eq!(other.join().unwrap(), (0, Completed::Ran));
            assert_eq!(current_depth(), 1);
        })
        .map(|outcome| assert_eq!(outcome, Completed::Ran))
        .unwrap();
    assert_eq!(overflow.queued(), 0);
}
