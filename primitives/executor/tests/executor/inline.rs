//! Delegates that run each batch inside `submit`, on the submitting thread.

use folio_sync::{Arc, OnceLock};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_executor::BatchingExecutor;

use crate::support::{Log, TaskTracker, caller_runs, run_producers};

/// Measures stack growth as the distance between the lowest and highest frames that call `mark`.
#[derive(Clone)]
struct StackGauge(Arc<(AtomicUsize, AtomicUsize)>);

impl StackGauge {
    fn new() -> Self {
        Self(Arc::new((AtomicUsize::new(usize::MAX), AtomicUsize::new(0))))
    }

    #[inline(never)]
    fn mark(&self) {
        let here = std::hint::black_box(0_u8);
        let address = (&raw const here).addr();
        self.0.0.fetch_min(address, Ordering::Relaxed);
        self.0.1.fetch_max(address, Ordering::Relaxed);
    }

    fn spread(&self) -> usize {
        self.0.1.load(Ordering::Relaxed).saturating_sub(self.0.0.load(Ordering::Relaxed))
    }
}

type Shared = Arc<OnceLock<BatchingExecutor<u32>>>;

/// Runs `work` on a thread whose stack is small enough for deep recursion to overflow it.
fn on_a_small_stack(work: impl FnOnce() + Send + 'static) {
    thread::Builder::new().stack_size(256 << 10).spawn(work).unwrap().join().unwrap();
}

/// Each task submits the next, and each batch holds one task.
#[test]
fn chain_of_inline_tasks_does_not_recurse() {
    on_a_small_stack(|| {
        let (executor, gauge, ran) = (Shared::default(), StackGauge::new(), Log::new());
        let (inner, task_gauge, recorded) = (Arc::downgrade(&executor), gauge.clone(), ran.clone());
        let built = BatchingExecutor::builder(move |task| {
            task_gauge.mark();
            recorded.push(task);
            if task + 1 < 100_000 {
                inner.upgrade().unwrap().get().unwrap().submit(task + 1).unwrap();
            }
        })
        .max_items(1)
        .build(caller_runs())
        .unwrap();
        executor.get_or_init(|| built).submit(0).unwrap();
        assert_eq!(ran.take(), (0..100_000).collect::<Vec<_>>());
        assert!(gauge.spread() < 4 << 10, "{} bytes", gauge.spread());
    });
}

/// The first task submits 100,000 more, and each batch holds one task.
#[test]
fn inline_follow_up_batches_do_not_recurse() {
    on_a_small_stack(|| {
        let (executor, gauge, ran) = (Shared::default(), StackGauge::new(), Log::new());
        let (inner, task_gauge, recorded) = (Arc::downgrade(&executor), gauge.clone(), ran.clone());
        let built = BatchingExecutor::builder(move |task| {
            task_gauge.mark();
            recorded.push(task);
            if task == 0 {
                for more in 1..=100_000 {
                    inner.upgrade().unwrap().get().unwrap().submit(more).unwrap();
                }
            }
        })
        .max_items(1)
        .max_queued(100_001)
        .build(caller_runs())
        .unwrap();
        executor.get_or_init(|| built).submit(0).unwrap();
        assert_eq!(ran.take(), (0..=100_000).collect::<Vec<_>>());
        assert!(gauge.spread() < 4 << 10, "{} bytes", gauge.spread());
    });
}

#[test]
fn stack_gauge_detects_recursion() {
    fn recurse(gauge: &StackGauge, depth: u32) {
        gauge.mark();
        if depth > 0 {
            recurse(gauge, depth - 1);
        }
        gauge.mark();
    }
    let gauge = StackGauge::new();
    recurse(&gauge, 1_000);
    assert!(gauge.spread() > 4 << 10, "{} bytes", gauge.spread());
}

#[test]
fn inline_executors_that_submit_to_each_other_do_not_recurse() {
    on_a_small_stack(|| {
        let (first, other) = (Shared::default(), Shared::default());
        let (gauge, count) = (StackGauge::new(), Arc::new(AtomicUsize::new(0)));
        let feed = |other: &Shared| {
            let (other, gauge, count) = (Arc::downgrade(other), gauge.clone(), Arc::clone(&count));
            BatchingExecutor::builder(move |task| {
                gauge.mark();
                count.fetch_add(1, Ordering::Relaxed);
                if task > 0 {
                    other.upgrade().unwrap().get().unwrap().submit(task - 1).unwrap();
                }
            })
            .max_items(1)
            .build(caller_runs())
            .unwrap()
        };
        let (to_other, to_first) = (feed(&other), feed(&first));
        first.get_or_init(|| to_other);
        other.get_or_init(|| to_first);
        first.get().unwrap().submit(9_999).unwrap();
        assert_eq!(count.load(Ordering::Relaxed), 10_000);
        assert!(gauge.spread() < 8 << 10, "{} bytes", gauge.spread());
    });
}

#[test]
fn task_submitted_by_a_flush_callback_runs_inline() {
    let (executor, ran) = (Shared::default(), Log::new());
    let (inner, recorded) = (Arc::downgrade(&executor), ran.clone());
    let built = BatchingExecutor::builder(move |task| {
        recorded.push(task);
        if task < 100 {
            let again = inner.upgrade().unwrap();
            inner
                .upgrade()
                .unwrap()
                .get()
                .unwrap()
                .flush_with(move || again.get().unwrap().submit(task + 1).unwrap());
        }
    })
    .build(caller_runs())
    .unwrap();
    let executor = executor.get_or_init(|| built);
    executor.submit(0).unwrap();
    assert_eq!(ran.take(), (0..=100).collect::<Vec<_>>());
    assert_eq!(executor.queued(), 0);
}

#[test]
fn inline_batches_on_different_threads_do_not_overlap() {
    const EACH: usize = 5_000;
    let tracker = TaskTracker::new(4, EACH);
    let ran = Arc::clone(&tracker);
    let executor =
        BatchingExecutor::builder(move |task| ran.run(task)).max_items(3).build(caller_runs()).unwrap();
    run_producers(4, |producer| {
        for number in 0..EACH {
            executor.submit((producer, number)).unwrap();
        }
    });
    assert_eq!(tracker.verify().ran, 4 * EACH);
    assert_eq!(executor.queued(), 0);
}
