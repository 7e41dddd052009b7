//! Overflow into rayon's global pool. This is a separate binary, because the whole process shares that pool.
#![cfg(all(feature = "rayon", not(any(loom, shuttle))))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

mod support;

use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

use folio_completer::{Completed, InlineCompleter, Policy, current_depth};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Executor, Job};
use support::{StackGauge, TIMEOUT, Worker, child_test, count};

/// Starts the global pool with two workers, and returns a guard that gives one test exclusive use of it.
fn pool() -> MutexGuard<'static, bool> {
    static SET_UP: Mutex<bool> = Mutex::new(false);
    let mut set_up = SET_UP.lock().unwrap_or_else(PoisonError::into_inner);
    if !*set_up {
        rayon::ThreadPoolBuilder::new().num_threads(2).build_global().unwrap();
        *set_up = true;
    }
    set_up
}

/// Waits until `condition` holds, without running other rayon jobs on this thread.
fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::yield_now();
    }
}

fn chain(
    completer: &InlineCompleter,
    left: usize,
    each: Arc<dyn Fn() + Send + Sync>,
    end: Arc<dyn Fn() + Send + Sync>,
) {
    let next = completer.clone();
    let outcome = completer.complete(move || {
        each();
        if left == 1 { end() } else { chain(&next, left - 1, each, end) }
    });
    assert!(matches!(outcome, Ok(Completed::Ran | Completed::Queued)), "{outcome:?}");
}

#[test]
fn long_chain_continues_in_the_pool_with_a_bounded_stack() {
    let _pool = pool();
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(10).build();
    assert_eq!(format!("{completer:?}"), "InlineCompleter { policy: Inline, limit: 10, overflow: Pool, .. }");
    let caller = thread::current().id();
    let measure = |length: usize| {
        let gauge = StackGauge::default();
        let (here, deepest) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicU32::new(0)));
        let (sender, receiver) = channel();
        let each = {
            let (gauge, here, deepest) = (gauge.clone(), Arc::clone(&here), Arc::clone(&deepest));
            move || {
                gauge.mark();
                deepest.fetch_max(current_depth(), Ordering::Relaxed);
                if thread::current().id() == caller {
                    count(&here);
                }
            }
        };
        chain(&completer, length, Arc::new(each), Arc::new(move || sender.send(()).unwrap()));
        receiver.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(here.load(Ordering::Relaxed), 10, "only the first 10 may run on the calling thread");
        assert_eq!(deepest.load(Ordering::Relaxed), 10);
        gauge.max_usage()
    };
    let twenty = measure(20);
    let thousand = measure(1_000);
    assert!(thousand < 3 * twenty, "{thousand} bytes, where a chain of twenty takes {twenty}");
    wait_until("all are counted", || completer.counts().queued == 100);
    let counts = completer.counts();
    assert_eq!((counts.landed_at_limit, counts.panics, worker.submissions()), (0, 0, 0));
}

/// The last completion of the chain submits a job to the worker, and that job starts another completion.
#[test]
fn depth_restarts_when_a_chain_moves_from_the_pool_to_a_worker() {
    let _pool = pool();
    let (worker, thread) = Worker::start();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(10).build();
    let (sender, receiver) = channel();
    let end = {
        let (worker, completer) = (worker.clone(), completer.clone());
        move || {
            let (before, sender, next) = (thread::current().id(), sender.clone(), completer.clone());
            let job = Job::new(move || {
                let outcome = next.complete(move || {
                    sender.send((before, thread::current().id(), current_depth())).unwrap();
                });
                assert_eq!(outcome.unwrap(), Completed::Ran);
            });
            worker.submit(job).unwrap();
        }
    };
    chain(&completer, 35, Arc::new(|| ()), Arc::new(end));
    let (before, after, depth) = receiver.recv_timeout(TIMEOUT).unwrap();
    assert_ne!(before, thread::current().id());
    assert_ne!(before, worker.id());
    assert_eq!((after, depth), (worker.id(), 1));
    worker.call(|| ());
    drop((worker, completer));
    thread.join().unwrap();
}

/// A pool thread at the depth limit waits in `rayon::join` and steals the queued completion.
#[test]
fn completion_stolen_at_the_limit_moves_to_the_serial_executor() {
    let _pool = pool();
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(1).build();
    let (sender, receiver) = channel();
    let (at_limit, ran) = (completer.clone(), Arc::new(AtomicUsize::new(0)));
    let ran_late = Arc::clone(&ran);
    rayon::spawn(move || {
        let (inner, waiting) = (at_limit.clone(), at_limit.clone());
        let outcome = at_limit.complete(move || {
            let stolen = AtomicBool::new(false);
            let (nested, ()) = rayon::join(
                || {
                    // The other thread is busy with the second closure, so only this thread can take the
                    // queued job.
                    wait_until("the other half is stolen", || stolen.load(Ordering::Acquire));
                    inner.complete(move || count(&ran_late)).unwrap()
                },
                || {
                    stolen.store(true, Ordering::Release);
                    wait_until("the queued job has started at the limit", || {
                        waiting.counts().landed_at_limit == 1
                    });
                },
            );
            assert_eq!((nested, current_depth()), (Completed::Queued, 1));
        });
        sender.send(outcome.unwrap()).unwrap();
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Completed::Ran));
    assert_eq!(
        (worker.queued(), ran.load(Ordering::Relaxed)),
        (1, 0),
        "the completion must not run above the limit"
    );
    assert_eq!(worker.run_all(), 1);
    assert_eq!(ran.load(Ordering::Relaxed), 1);
    let counts = completer.counts();
    assert_eq!((counts.queued, counts.landed_at_limit, counts.refused, counts.panics), (1, 1, 0, 0));
}

/// Rayon would abort the process. Both the completion and `on_panic` panic.
#[test]
fn panics_do_not_reach_the_pool() {
    let _pool = pool();
    let (sender, receiver) = channel();
    let sender = Mutex::new(sender);
    let completer = InlineCompleter::builder(Policy::Inline, ManualExecutor::new())
        .depth_limit(1)
        .on_panic(move |payload| {
            let text = folio_sync::unwind::message(&*payload).to_owned();
            sender.lock().unwrap().send((thread::current().id(), text)).unwrap();
            panic!("on purpose, in the sink");
        })
        .build();
    let inner = completer.clone();
    let outcome = completer
        .complete(move || assert_eq!(inner.complete(|| panic!("on purpose")).unwrap(), Completed::Queued));
    assert_eq!(outcome.unwrap(), Completed::Ran);
    let (elsewhere, text) = receiver.recv_timeout(TIMEOUT).unwrap();
    assert_ne!(elsewhere, thread::current().id());
    assert_eq!(text, "on purpose");
    // The pool still runs jobs.
    let (sender, receiver) = channel();
    rayon::spawn(move || sender.send(7).unwrap());
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(7));
}

/// The pool's only thread might be waiting for the completion.
#[test]
fn overflow_from_a_single_thread_pool_uses_the_serial_executor() {
    let _pool = pool();
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(1).build();
    let one = rayon::ThreadPoolBuilder::new().num_threads(1).build().unwrap();
    let (inner, outer) = (completer.clone(), completer.clone());
    let (outcome, built) = one.install(move || {
        let outcome =
            outer.complete(move || assert_eq!(inner.complete(|| ()).unwrap(), Completed::Queued)).unwrap();
        (outcome, format!("{:?}", InlineCompleter::builder(Policy::Inline, ManualExecutor::new()).build()))
    });
    assert_eq!((outcome, worker.run_all()), (Completed::Ran, 1));
    assert!(built.contains("overflow: Serial"), "{built}");
    // An affine completer never uses the pool.
    let affine = InlineCompleter::affine(worker);
    assert!(format!("{affine:?}").contains("overflow: Serial"), "{affine:?}");
}

#[test]
fn global_pool_is_used_only_if_it_has_at_least_two_threads() {
    let one = run_child("RAYON_NUM_THREADS", "1");
    assert!(printed(&one, "built with overflow: Serial, 1 queued there"), "{one:?}");
    // No address space can hold a stack of this size, so the pool fails to start.
    let none = run_child("RUST_MIN_STACK", &(1_u64 << 60).to_string());
    assert!(printed(&none, "built with overflow: Serial, 1 queued there"), "{none:?}");
    assert!(String::from_utf8_lossy(&none.stderr).contains("has not been initialized"), "{none:?}");
    let two = run_child("RAYON_NUM_THREADS", "2");
    assert!(printed(&two, "built with overflow: Pool, 0 queued there"), "{two:?}");
}

fn run_child(variable: &str, value: &str) -> Output {
    child_test("in_a_child_process").env(variable, value).output().unwrap()
}

fn printed(output: &Output, line: &str) -> bool {
    output.status.success() && String::from_utf8_lossy(&output.stdout).contains(line)
}

#[test]
#[ignore = "run as a child process by another test"]
fn in_a_child_process() {
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone()).depth_limit(1).build();
    let inner = completer.clone();
    let outcome = completer.complete(move || {
        assert_eq!(inner.complete(|| ()).unwrap(), Completed::Queued);
    });
    assert_eq!(outcome.unwrap(), Completed::Ran);
    let built = format!("{completer:?}");
    let overflow = built.split("overflow: ").nth(1).unwrap().split(',').next().unwrap();
    println!("built with overflow: {overflow}, {} queued there", worker.queued());
    // Run the queued job to break the reference cycle between it, the completer and the worker.
    worker.run_all();
}
