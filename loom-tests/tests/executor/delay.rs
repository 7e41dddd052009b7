//! Models of a batch job that decides whether to wait for more tasks, while another thread makes the batch due.

use std::sync::Mutex as StdMutex;
use std::time::Duration;

use folio_executor::{BatchingExecutor, Builder, ConfigError};
use folio_sync::test_util::Model;
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Job, Rejected, thread};

use crate::{ManualDelegate, Polled, in_thread};

/// Timers with one slot, which fire only when the model takes the job. They add no synchronization.
#[derive(Clone, Default)]
pub(super) struct OneTimer(std::sync::Arc<StdMutex<Option<Job>>>);

impl OneTimer {
    pub(super) fn take(&self) -> Option<Job> {
        self.0.lock().unwrap().take()
    }
}

impl Timers for OneTimer {
    fn once(&self, _: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        assert!(self.0.lock().unwrap().replace(job).is_none(), "two timers are pending");
        Ok(TimerId::from_raw(0))
    }

    fn cancel(&self, _: TimerId) -> Option<Job> {
        self.take()
    }
}

/// An executor with one queued task of weight 6, and the thread that runs the job of its batch.
struct Race {
    executor: BatchingExecutor<u64, 4>,
    delegate: ManualDelegate,
    timer: OneTimer,
    worker: thread::JoinHandle<()>,
}

impl Race {
    fn start(configure: fn(Builder<u64, 4>) -> Builder<u64, 4>) -> Self {
        let delegate = ManualDelegate::new();
        let timer = OneTimer::default();
        let builder = Builder::new(drop).weigh(|&task| task).max_delay(Duration::MAX).timers(timer.clone());
        let executor = configure(builder).on_rejected(drop).build(delegate.clone()).unwrap();
        executor.submit(6).unwrap();

        let job = delegate.take().unwrap();
        Self { executor, delegate, timer, worker: thread::spawn(move || job.run()) }
    }

    /// Asserts that no task still waits for the timer, and that the timer has been cancelled.
    fn assert_drained(self) {
        self.worker.join().unwrap();
        self.delegate.run_all();
        assert_eq!(self.executor.queued(), 0, "the batch is still held");
        assert!(self.timer.take().is_none(), "the timer was not cancelled");
    }
}

fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

#[test]
fn last_task_of_a_batch_racing_the_hold() {
    model("last task of a batch racing the hold", || {
        let race = Race::start(|builder| builder.max_items(2));
        race.executor.submit(0).unwrap();
        race.assert_drained();
    });
}

#[test]
fn last_weight_of_a_batch_racing_the_hold() {
    model("last weight of a batch racing the hold", || {
        let race = Race::start(|builder| builder.max_weight(10));
        race.executor.submit(4).unwrap();
        race.assert_drained();
    });
}

#[test]
fn flush_racing_the_hold() {
    model("flush racing the hold", || {
        let race = Race::start(|builder| builder);
        race.executor.flush_with(|| ());
        race.assert_drained();
    });
}

#[test]
fn waiter_racing_the_hold() {
    model("waiter racing the hold", || {
        let race = Race::start(|builder| builder.max_queued_weight(10));
        let sender = race.executor.sender();
        let mut reservation = Polled::new(sender.reserve_for(&5));
        reservation.poll();

        race.worker.join().unwrap();
        race.delegate.run_all();
        assert!(reservation.outcome().is_ok());
    });
}

#[test]
fn shutdown_racing_the_hold() {
    model("shutdown racing the hold", || {
        let race = Race::start(|builder| builder);
        race.executor.shutdown_now();
        race.assert_drained();
    });
}

#[test]
fn expiry_racing_the_hold() {
    model("expiry racing the hold", || {
        let race = Race::start(|builder| builder);
        let expiry = loop {
            match race.timer.take() {
                Some(expiry) => break expiry,
                None => thread::yield_now(),
            }
        };
        expiry.run();
        race.assert_drained();
    });
}

#[test]
fn delay_without_timers_is_refused_in_a_model() {
    let model = Model::new("delay without timers is refused in a model");
    model.few_executions("there is one thread").check(|| {
        let built = Builder::<u64, 4>::new(drop).max_delay(Duration::MAX).build(ManualDelegate::new());
        assert_eq!(built.unwrap_err(), ConfigError::NoTimers);
    });
}

/// Returns an executor that holds a batch of one task of weight 1, and its delegate.
fn holding(configure: fn(Builder<u64, 4>) -> Builder<u64, 4>) -> (BatchingExecutor<u64, 4>, ManualDelegate) {
    let delegate = ManualDelegate::new();
    let builder = Builder::new(drop).weigh(|&task| task).max_delay(Duration::MAX).timers(OneTimer::default());
    let executor = configure(builder).on_rejected(drop).build(delegate.clone()).unwrap();

    executor.submit(1).unwrap();
    delegate.run_all();
    (executor, delegate)
}

#[test]
fn two_weights_fill_a_held_batch_together() {
    model("two weights fill a held batch together", || {
        let (executor, delegate) = holding(|builder| builder.max_weight(10));
        let other = in_thread(&executor.sender(), |sender| sender.submit(4).unwrap());
        executor.submit(5).unwrap();

        other.join().unwrap();
        delegate.run_all();
        assert_eq!(executor.queued(), 0, "the batch is still held");
    });
}

/// The earlier flush must not hide the later one, which also covers a task of the next batch.
#[test]
fn two_flushes_start_a_held_batch_once() {
    model("two flushes start a held batch once", || {
        let (executor, delegate) = holding(|builder| builder.max_items(2));
        let other = in_thread(&executor.sender(), |sender| drop(sender.flush()));
        executor.submit_all(&mut vec![2, 3]).unwrap();
        let flush = executor.flush();
        other.join().unwrap();

        let job = delegate.take().unwrap();
        assert!(delegate.take().is_none(), "the batch was started twice");
        job.run();
        delegate.run_all();
        assert!(flush.is_done(), "a flushed task is still held");
    });
}
