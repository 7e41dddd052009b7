//! Models of `flush`, `finish` and dropping the handler.

use folio_executor::{BatchingExecutor, Builder, FinishError};
use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::test_util::{Model, Tracked};
use folio_sync::{Arc, Mutex, RejectReason, SerialExecutor};

use crate::{Inline, ManualDelegate, Polled, in_thread};

fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

/// The sum of the tasks that ran, and whether the handler has been dropped. Relaxed, so that only the
/// executor orders the accesses.
#[derive(Default)]
struct Effects {
    sum: AtomicU32,
    drops: AtomicU32,
}

impl Effects {
    fn get(&self) -> (u32, u32) {
        (self.sum.load(Ordering::Relaxed), self.drops.load(Ordering::Relaxed))
    }
}

struct Handler(Arc<Effects>, Tracked<()>);

impl folio_executor::Handler<u32> for Handler {
    fn run(&mut self, task: u32) {
        self.1.get();
        self.0.sum.store(self.0.sum.load(Ordering::Relaxed) + task, Ordering::Relaxed);
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        self.0.drops.store(self.0.drops.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

fn executor(delegate: impl SerialExecutor + 'static) -> (Arc<BatchingExecutor<u32, 4>>, Arc<Effects>) {
    let effects = Arc::new(Effects::default());
    let builder = Builder::handled_by(Handler(Arc::clone(&effects), Tracked::new(())));
    let executor = builder.build(delegate).unwrap();
    (Arc::new(executor), effects)
}

#[test]
fn poll_of_a_flush_racing_its_completion() {
    let model =
        Model::new("poll of a flush racing its completion").few_executions("the threads share one lock");
    model.at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, effects) = executor(delegate.clone());
        executor.submit(1).unwrap();
        let mut flush = Polled::new(executor.flush());
        let worker = in_thread(&delegate, ManualDelegate::run_all);
        if flush.poll() {
            assert_eq!(effects.get(), (1, 0));
        }
        worker.join().unwrap();
        flush.outcome().unwrap();
        executor.shutdown_now();
    });
}

#[test]
fn cancellation_of_a_flush_racing_its_completion() {
    let model = Model::new("cancellation of a flush racing its completion");
    model.few_executions("the threads share one lock").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let executor =
            Builder::<u32, 4>::new(drop).max_items(1).on_rejected(drop).build(delegate.clone()).unwrap();
        executor.submit(1).unwrap();
        let mut cancelled = Polled::new(executor.flush());
        executor.submit(2).unwrap();
        let mut later = Polled::new(executor.flush());
        assert!(!cancelled.poll() && !later.poll());

        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        drop(cancelled);
        worker.join().unwrap();

        assert!(!later.future.is_done());
        delegate.run_all();
        later.outcome().unwrap();
    });
}

/// The thread that ended the first batch may be the one that completes the flush of the second.
#[test]
fn flush_completed_by_the_previous_batch() {
    model("flush completed by the previous batch", || {
        let delegate = ManualDelegate::new();
        let (executor, effects) = executor(delegate.clone());
        executor.submit(1).unwrap();
        executor.flush_with(|| ());
        let first = delegate.take().unwrap();
        let worker = folio_sync::thread::spawn(move || first.run());
        executor.submit(2).unwrap();
        executor.flush_with(move || assert_eq!(effects.get(), (3, 0)));
        delegate.run_all();
        worker.join().unwrap();
        drop(executor);
        delegate.run_all();
    });
}

#[test]
fn wait_for_a_flush_racing_shutdown() {
    model("wait for a flush racing shutdown", || {
        let (executor, _) = executor(ManualDelegate::new());
        executor.submit(1).unwrap();
        let other = in_thread(&executor, |executor| executor.shutdown_now());
        assert_eq!(executor.flush().wait(), Err(FinishError::Rejected(RejectReason::Closed)));
        assert_eq!(executor.queued(), 0);
        other.join().unwrap();
    });
}

#[test]
fn finish_racing_submit() {
    model("finish racing submit", || {
        let (executor, effects) = executor(Inline);
        let other = in_thread(&executor, |executor| executor.submit(1).is_ok());
        executor.finish().wait().unwrap();
        assert_eq!(effects.get(), (other.join().unwrap().into(), 1));
    });
}

#[test]
fn finish_racing_finish() {
    Model::new("finish racing finish").check(|| {
        let (executor, effects) = executor(Inline);
        let finish = |(executor, effects): &(Arc<BatchingExecutor<u32, 4>>, Arc<Effects>)| {
            executor.finish().wait().unwrap();
            assert_eq!(effects.get(), (0, 1));
        };
        let shared = (executor, effects);
        let other = in_thread(&shared, finish);
        finish(&shared);
        other.join().unwrap();
    });
}

#[test]
fn finish_racing_shutdown_and_the_batch() {
    Model::new("finish racing shutdown and the batch").check(|| {
        let delegate = ManualDelegate::new();
        let (executor, effects) = executor(delegate.clone());
        executor.submit(1).unwrap();
        let job = delegate.take().unwrap();
        let worker = folio_sync::thread::spawn(move || job.run());
        let finish = executor.finish();
        executor.shutdown_now();
        worker.join().unwrap();
        assert!(finish.is_done());
        assert_eq!(effects.get().1, 1);
    });
}

/// The delegate runs no job, so the shutdown has to complete the finish in either order.
#[test]
fn finish_racing_shutdown() {
    model("finish racing shutdown", || {
        let delegate = ManualDelegate::new();
        let (executor, effects) = executor(delegate.clone());
        let other = in_thread(&executor, |executor| executor.shutdown_now());
        executor.finish().wait().unwrap();
        other.join().unwrap();
        delegate.run_all();
        assert_eq!(effects.get(), (0, 1));
    });
}

#[test]
fn drop_racing_a_sender() {
    model("drop racing a sender", || {
        let (executor, effects) = executor(Inline);
        let sender = executor.sender();
        let other = in_thread(&sender, |sender| sender.submit(1).is_ok());
        drop(executor);
        let accepted = other.join().unwrap().into();
        assert_eq!(effects.get(), (accepted, 1), "the drop must finish the tasks, and then drop the handler");
    });
}

fn failing() -> Builder<u32, 4> {
    Builder::try_new(|_| Err("the disk is full"))
}

#[test]
fn failure_of_the_handler_racing_submit() {
    model("failure of the handler racing submit", || {
        let delegate = ManualDelegate::new();
        let rejected = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&rejected);
        let builder = failing().on_rejected(move |task| recorded.lock().push(task.value));
        let executor = builder.build(delegate.clone()).unwrap();
        executor.submit(1).unwrap();

        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        let submitted = executor.submit(2);
        worker.join().unwrap();
        delegate.run_all();

        let expected = if submitted.is_ok() { vec![2] } else { Vec::new() };
        assert_eq!(*rejected.lock(), expected);
    });
}

/// The first call makes the batch's thread drop the handlers, while the second call asks for the result.
#[test]
fn finish_racing_the_failure_of_the_handler() {
    model("finish racing the failure of the handler", || {
        let delegate = ManualDelegate::new();
        let executor = failing().on_rejected(drop).build(delegate.clone()).unwrap();
        executor.submit(1).unwrap();
        let first = executor.finish();

        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        assert!(matches!(executor.finish().wait(), Err(FinishError::Failed(_))));
        worker.join().unwrap();
        assert!(matches!(first.wait(), Err(FinishError::Failed(_))));
    });
}
