//! Batch limits, and the scheduling of follow-up batches.

use folio_executor::{BatchingExecutor, Builder, ConfigError, Handler, Part};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Executor, Job, OnceLock};

use crate::support::{Log, failures_to, run_batches};

/// Returns a builder whose handler logs each task, and whose tasks weigh their value.
fn weighed(ran: &Log<u64>) -> Builder<u64> {
    let ran = ran.clone();
    BatchingExecutor::builder(move |task| ran.push(task)).weigh(|&task| task)
}

#[test]
fn batch_ends_before_its_weight_exceeds_the_limit() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).max_weight(10).build(delegate.clone()).unwrap();
    for _ in 0..6 {
        executor.submit(4).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [[4; 2]; 3]);
}

#[test]
fn batch_ends_when_its_weight_equals_the_limit() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).max_weight(8).build(delegate.clone()).unwrap();
    for task in [4, 4, 1] {
        executor.submit(task).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [vec![4, 4], vec![1]]);
}

#[test]
fn task_heavier_than_the_limit_still_runs() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).max_weight(10).build(delegate.clone()).unwrap();
    for task in [100, 100, 1, 2] {
        executor.submit(task).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [vec![100], vec![100], vec![1, 2]]);
}

#[test]
fn without_a_weigher_only_max_items_limits_a_batch() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u64| recorded.push(task))
        .max_weight(1)
        .max_items(4)
        .build(delegate.clone())
        .unwrap();
    for task in 0..6 {
        executor.submit(task).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [vec![0, 1, 2, 3], vec![4, 5]]);
}

#[test]
fn max_weight_of_0_is_unlimited() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).max_weight(0).build(delegate.clone()).unwrap();
    for _ in 0..3 {
        executor.submit(u64::MAX).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran).len(), 1);
}

#[test]
fn default_batch_limits_are_1024_tasks_and_5_mib() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).build(delegate.clone()).unwrap();
    for _ in 0..1025 {
        executor.submit(1).unwrap();
    }
    let sizes: Vec<_> = run_batches(&delegate, &ran).iter().map(Vec::len).collect();
    assert_eq!(sizes, [1024, 1]);
    for task in [(5 << 20) - 1, 1, 1] {
        executor.submit(task).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [vec![(5 << 20) - 1, 1], vec![1]]);
}

#[test]
fn tasks_queued_before_a_batch_starts_share_one_job() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).build(delegate.clone()).unwrap();
    for task in [1, 2, 3] {
        executor.submit(task).unwrap();
    }
    assert_eq!((delegate.queued(), executor.queued()), (1, 3));
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2, 3]]);
    assert_eq!((delegate.submissions(), executor.queued()), (1, 0));
    // The next task schedules a new batch.
    executor.submit(4).unwrap();
    assert_eq!(delegate.submissions(), 2);
    assert_eq!(run_batches(&delegate, &ran), [vec![4]]);
}

#[test]
fn follow_up_batch_is_queued_after_the_delegates_other_jobs() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor = weighed(&ran).max_items(2).build(delegate.clone()).unwrap();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    let other_job_log = ran.clone();
    delegate.submit(Job::new(move || other_job_log.push(1_000))).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2], vec![1_000], vec![3, 4], vec![5]]);
    assert_eq!(delegate.submissions(), 4);
    assert_eq!(delegate.handovers(), 2, "follow-up batches must not count as handovers");
}

#[test]
fn task_submitted_during_a_batch_runs_in_the_next_batch() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let executor: Arc<OnceLock<BatchingExecutor<u64>>> = Arc::default();
    let (again, recorded) = (Arc::downgrade(&executor), ran.clone());
    let built = BatchingExecutor::builder(move |task| {
        recorded.push(task);
        if task < 5 {
            again.upgrade().unwrap().get().unwrap().submit(task + 1).unwrap();
        }
    })
    .build(delegate.clone())
    .unwrap();
    let executor = executor.get_or_init(|| built);
    executor.submit(1).unwrap();
    assert_eq!(delegate.queued(), 1);
    assert_eq!(run_batches(&delegate, &ran), [vec![1], vec![2], vec![3], vec![4], vec![5]]);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn task_panic_is_reported_and_the_batch_continues() {
    let (delegate, ran, failures) = (ManualExecutor::new(), Log::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        assert!(task != 2, "task 2");
        recorded.push(task);
    })
    .on_failure(failures_to(&failures))
    .build(delegate.clone())
    .unwrap();
    for task in [1, 2, 3] {
        executor.submit(task).unwrap();
    }
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 3]]);
    let failed = failures.take();
    assert_eq!(failed.len(), 1);
    assert_eq!(failed[0].0, Part::Task);
    assert!(failed[0].1.contains("task 2"), "{failed:?}");
    // The task that panicked no longer counts as queued.
    assert_eq!(executor.queued(), 0);
}

#[test]
fn panicking_tasks_count_towards_the_batch_limit() {
    let (delegate, failures) = (ManualExecutor::new(), Log::new());
    let executor = BatchingExecutor::builder(|_: u32| panic!("fails"))
        .max_items(2)
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    for task in 0..3 {
        executor.submit(task).unwrap();
    }
    assert!(delegate.run_next());
    assert_eq!(failures.len(), 2);
    assert_eq!(delegate.run_all(), 1);
    assert_eq!(failures.len(), 3);
}

#[test]
fn max_items_of_0_or_1_runs_one_task_per_batch() {
    for limit in [0, 1] {
        let (delegate, ran) = (ManualExecutor::new(), Log::new());
        let executor = weighed(&ran).max_items(limit).build(delegate.clone()).unwrap();
        for task in [1, 2, 3] {
            executor.submit(task).unwrap();
        }
        assert_eq!(run_batches(&delegate, &ran), [vec![1], vec![2], vec![3]]);
        assert_eq!(delegate.submissions(), 3);
    }
}

#[test]
fn build_rejects_invalid_settings() {
    fn plain() -> Builder<u64> {
        BatchingExecutor::builder(drop)
    }
    let build = |builder: Builder<u64>| builder.build(ManualExecutor::new()).map(drop);
    assert_eq!(build(plain().max_queued(0)), Err(ConfigError::MaxQueued(0)));
    assert_eq!(build(plain().max_queued(1 << 28)), Err(ConfigError::MaxQueued(1 << 28)));
    assert_eq!(build(plain().max_queued_weight(1)), Err(ConfigError::NoWeigher));
    assert_eq!(build(plain().max_queued((1 << 28) - 1).max_items(usize::MAX)), Ok(()));
    assert_eq!(build(plain().max_queued(1).max_queued_weight(1).weigh(|_| 1)), Ok(()));
    assert!(ConfigError::MaxQueued(0).to_string().contains("not 0"));
    assert!(ConfigError::NoWeigher.to_string().contains("weigher"));
}

#[test]
fn task_is_weighed_once_on_the_submitting_thread() {
    let (delegate, ran, weighed) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, seen) = (ran.clone(), weighed.clone());
    let executor = BatchingExecutor::builder(move |task: u64| recorded.push(task))
        .weigh(move |&task| {
            seen.push((task, std::thread::current().id()));
            task
        })
        .build(delegate.clone())
        .unwrap();
    executor.submit(1).unwrap();
    assert_eq!(weighed.take(), [(1, std::thread::current().id())]);
    std::thread::scope(|scope| scope.spawn(|| delegate.run_all()).join().unwrap());
    assert_eq!((ran.take(), weighed.len()), (vec![1], 0));
}

#[test]
fn is_inside_is_true_only_in_tasks_and_delegate_jobs() {
    let delegate = ManualExecutor::new();
    let results = Log::new();
    let executor: Arc<OnceLock<BatchingExecutor<()>>> = Arc::default();
    let (inner, recorded) = (Arc::downgrade(&executor), results.clone());
    let built = BatchingExecutor::builder(move |()| {
        recorded.push(inner.upgrade().unwrap().get().unwrap().is_inside());
    })
    .build(delegate.clone())
    .unwrap();
    executor.get_or_init(|| built).submit(()).unwrap();
    let (inner, recorded) = (Arc::clone(&executor), results.clone());
    delegate.submit(Job::new(move || recorded.push(inner.get().unwrap().is_inside()))).unwrap();
    assert!(!executor.get().unwrap().is_inside());
    delegate.run_all();
    assert_eq!(results.take(), [true, true]);
    assert!(!executor.get().unwrap().is_inside());
}

/// A handler that logs `Some(task)` for each task and `None` at the end of each batch.
#[derive(Default)]
struct LoggingHandler {
    seen: Log<Option<u64>>,
    panics: bool,
    /// Called while task 2 runs.
    on_second_task: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

impl Handler<u64> for LoggingHandler {
    fn run(&mut self, task: u64) {
        self.seen.push(Some(task));
        assert!(!self.panics || task != 2, "the second task");
        if let Some(call) = self.on_second_task.get().filter(|_| task == 2) {
            call();
        }
    }

    fn batch_ended(&mut self) {
        self.seen.push(None);
        assert!(!self.panics, "the end");
    }
}

#[test]
fn batch_ended_is_called_once_per_batch() {
    let (delegate, seen) = (ManualExecutor::new(), Log::new());
    let handler = LoggingHandler { seen: seen.clone(), ..LoggingHandler::default() };
    let executor = BatchingExecutor::handled_by(handler).max_items(2).build(delegate.clone()).unwrap();
    (1..=3).for_each(|task| executor.submit(task).unwrap());
    let flush_log = seen.clone();
    executor.flush_with(move || flush_log.push(Some(0)));
    delegate.run_all();
    assert_eq!(seen.take(), [Some(1), Some(2), None, Some(3), None, Some(0)]);
}

#[test]
fn batch_ended_follows_a_task_panic_and_may_itself_panic() {
    let (delegate, seen) = (ManualExecutor::new(), Log::new());
    let failures = Log::new();
    let handler = LoggingHandler { seen: seen.clone(), panics: true, ..LoggingHandler::default() };
    let executor = BatchingExecutor::handled_by(handler)
        .max_items(2)
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    (1..=3).for_each(|task| executor.submit(task).unwrap());
    delegate.run_all();
    assert_eq!(seen.take(), [Some(1), Some(2), None, Some(3), None]);
    let parts: Vec<_> = failures.take().into_iter().map(|(part, _)| part).collect();
    assert_eq!(parts, [Part::Task, Part::BatchEnd, Part::BatchEnd]);
}

#[test]
fn batch_ended_is_called_after_a_shutdown_during_the_batch() {
    let (delegate, seen) = (ManualExecutor::new(), Log::new());
    let handler = LoggingHandler { seen: seen.clone(), ..LoggingHandler::default() };
    let on_second_task = Arc::clone(&handler.on_second_task);
    let executor = Arc::new(BatchingExecutor::handled_by(handler).build(delegate.clone()).unwrap());
    let weak = Arc::downgrade(&executor);
    assert!(on_second_task.set(Box::new(move || weak.upgrade().unwrap().shutdown_now())).is_ok());
    (1..=3).for_each(|task| executor.submit(task).unwrap());
    delegate.run_all();
    assert_eq!(seen.take(), [Some(1), Some(2), None], "task 3 must not run");
}

#[test]
fn submit_all_runs_tasks_in_order_and_schedules_one_batch() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = Builder::<u32, 32>::new(move |task| recorded.push(task)).build(delegate.clone()).unwrap();
    let mut tasks: Vec<u32> = (0..1_000).collect();
    let capacity = tasks.capacity();
    executor.submit_all(&mut tasks).unwrap();
    assert_eq!((tasks.len(), tasks.capacity()), (0, capacity), "the vector must retain its capacity");
    assert_eq!((executor.queued(), delegate.submissions()), (1_000, 1));
    delegate.run_all();
    assert_eq!(ran.take(), (0..1_000).collect::<Vec<_>>());
    executor.submit_all(&mut tasks).unwrap();
    assert_eq!(delegate.queued(), 0, "an empty vector must not schedule a batch");
}

#[test]
fn task_that_exceeds_max_weight_moves_to_the_next_batch() {
    let (executor, delegate, ran) = crate::bounds::bounded(|builder| builder.max_weight(1 << 20));
    executor.submit_all(&mut vec![10_000; 200]).unwrap();
    assert_eq!(run_batches(&delegate, &ran).iter().map(Vec::len).collect::<Vec<_>>(), [104, 96]);
}
