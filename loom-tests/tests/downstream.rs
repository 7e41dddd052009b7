//! Examples of testing each Folio primitive with loom, using only public APIs.
//!
//! Copy this file into your crate's `tests` directory. The `folio-sync` README describes the setup.
//! Run it with `LOOM_MAX_PREEMPTIONS=3`, because loom's search is unbounded by default.
#![cfg(loom)]

use folio_completer::{InlineCompleter, Policy};
use folio_executor::{BatchingExecutor, FinishError, OrderedExecutor};
use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache};
use folio_sync::time::Instant;
use folio_sync::{Executor, Job, Rejected, unwind};
use folio_turn::{Demand, Next, Stranded, Turn, Work};
use loom::sync::Arc;
use loom::sync::atomic::AtomicU32;
// The counters are Relaxed, so the assertions rely on the ordering that the primitives provide.
use loom::sync::atomic::Ordering::Relaxed;
use loom::thread;

#[test]
fn executor_flush_waits_for_submitted_tasks() {
    loom::model(|| {
        let written = Arc::new(AtomicU32::new(0));
        let output = Arc::clone(&written);
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let writer = BatchingExecutor::builder(move |value: u32| output.store(value, Relaxed))
            .build(pool.worker("log").clone())
            .unwrap();

        writer.submit(7).unwrap();
        writer.close();
        writer.flush().wait().unwrap();
        assert_eq!(written.load(Relaxed), 7);

        drop(writer);
        assert!(pool.join().unwrap().is_empty());
    });
}

/// Submits `task` to `handler`, calls `concurrently` on this thread and waits for the task.
fn run_handler(handler: impl FnMut(u32) + Send + 'static, task: u32, concurrently: impl FnOnce()) {
    let pool = OrderedExecutor::builder().threads(1).build().expect("one thread is a valid size");
    let writer = BatchingExecutor::builder(handler).build(pool.worker("log").clone()).expect("valid options");
    writer.submit(task).expect("the executor is open and empty");
    concurrently();

    // The flush reports a caught panic too, but the examples show whether the model itself fails.
    let flushed = writer.flush().wait();
    assert!(matches!(flushed, Ok(()) | Err(FinishError::Panicked { .. })), "the task must have run");

    drop(writer);
    pool.join().expect("this thread is not a worker");
}

#[test]
#[should_panic(expected = "Causality violation")]
fn data_race_in_a_handler_fails_the_model() {
    struct Shared {
        value: loom::cell::Cell<u32>,
        is_ready: AtomicU32,
    }
    // SAFETY: loom runs one thread at a time, and panics before a racing access to the cell.
    unsafe impl Sync for Shared {}

    loom::model(|| {
        let shared = Arc::new(Shared { value: loom::cell::Cell::new(0), is_ready: AtomicU32::new(0) });
        let reader = Arc::clone(&shared);
        let handler = move |_| {
            if reader.is_ready.load(Relaxed) == 1 {
                reader.value.get();
            }
        };
        run_handler(handler, 1, || {
            shared.value.set(1);
            // The bug: publishing the value needs Release here and Acquire above.
            shared.is_ready.store(1, Relaxed);
        });
    });
}

#[test]
#[should_panic(expected = "wrong task")]
fn failed_assertion_in_a_handler_fails_the_model() {
    loom::model(|| run_handler(|task| assert_eq!(task, 1, "wrong task"), 2, || ()));
}

#[test]
fn executor_flush_completes_after_an_expected_panic() {
    loom::model(|| {
        let written = Arc::new(AtomicU32::new(0));
        let output = Arc::clone(&written);
        let handler = move |task| {
            output.store(task, Relaxed);
            unwind::expected_panic("disk full");
        };
        run_handler(handler, 2, || ());
        assert_eq!(written.load(Relaxed), 2);
    });
}

#[test]
fn completer_runs_an_affine_completion_on_its_worker() {
    loom::model(|| {
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let completer = InlineCompleter::builder(Policy::Affine, pool.worker("log").clone()).build();
        let (sender, receiver) = loom::sync::mpsc::channel();

        completer.complete(move || sender.send(thread::current().id()).unwrap()).unwrap();

        assert_ne!(receiver.recv().unwrap(), thread::current().id());
        assert!(pool.join().unwrap().is_empty());
    });
}

/// Runs every job immediately on the submitting thread.
struct CallerRuns;

impl Executor for CallerRuns {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        job.run();
        Ok(())
    }
}

/// Resets a count of pending requests in each step.
struct Drain(Arc<AtomicU32>);

impl Work for Drain {
    fn step(&mut self, _turn: &Turn<Self>, _demand: Demand) -> Next {
        self.0.swap(0, Relaxed);
        Next::Idle
    }

    fn stranded(_: Stranded<Self>) {
        unreachable!("`CallerRuns` never rejects a job");
    }
}

#[test]
fn turn_serves_every_request() {
    loom::model(|| {
        let pending = Arc::new(AtomicU32::new(0));
        let turn = Turn::builder(Drain(Arc::clone(&pending))).yield_to(CallerRuns);
        let requests = Arc::clone(&pending);
        let request = move || {
            requests.fetch_add(1, Relaxed);
            if turn.record(Demand::soft(0)).must_run() {
                turn.join().unwrap();
            }
        };

        let other = thread::spawn(request.clone());
        request();
        other.join().unwrap();

        assert_eq!(pending.load(Relaxed), 0);
    });
}

#[test]
fn cache_read_racing_a_removal_returns_the_value_or_nothing() {
    loom::model(|| {
        let queue = EvictionQueue::new(EvictionOptions::default());
        let cache = Arc::new(RangeCache::new(&queue));
        cache.inserter().insert((1, 0), String::from("entry"), 0, Instant::ORIGIN).unwrap();

        let shared = Arc::clone(&cache);
        let reader = thread::spawn(move || shared.get((1, 0)));
        assert_eq!(cache.remove_range(..(1, 1)).entries, 1);

        assert!(reader.join().unwrap().is_none_or(|value| value == "entry"));
        assert_eq!(cache.get((1, 0)), None);
    });
}
