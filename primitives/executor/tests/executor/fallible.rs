//! Handlers that fail, and the result of `finish`.

use std::io;
use std::sync::{Arc, OnceLock};

use folio_executor::{
    BatchingExecutor, Builder, FinishError, Handler, Part, RejectReason, Rejected, TryHandler,
};
use folio_sync::test_util::ManualExecutor;

use crate::support::polled::{Polled, now};
use crate::support::{Log, caller_runs, failures_to};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Succeed,
    Fail,
    Panic,
    FailAtBatchEnd,
    PanicAtBatchEnd,
}

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Ran(Task),
    BatchEnded,
    Dropped,
    Rejected(Task, RejectReason),
}

/// A handler that logs its calls, and fails as its tasks tell it to.
struct Scripted {
    events: Log<Event>,
    last: Task,
}

impl TryHandler<Task> for Scripted {
    type Error = io::Error;

    fn run(&mut self, task: Task) -> io::Result<()> {
        self.events.push(Event::Ran(task));
        self.last = task;
        match task {
            Task::Fail => Err(io::ErrorKind::StorageFull.into()),
            Task::Panic => panic!("torn write"),
            _ => Ok(()),
        }
    }

    fn batch_ended(&mut self) -> io::Result<()> {
        self.events.push(Event::BatchEnded);
        match self.last {
            Task::FailAtBatchEnd => Err(io::ErrorKind::StorageFull.into()),
            Task::PanicAtBatchEnd => panic!("torn write"),
            _ => Ok(()),
        }
    }
}

impl Drop for Scripted {
    fn drop(&mut self) {
        self.events.push(Event::Dropped);
    }
}

fn scripted(events: &Log<Event>) -> Builder<Task> {
    let recorded = events.clone();
    BatchingExecutor::try_handled_by(Scripted { events: events.clone(), last: Task::Succeed })
        .on_rejected(move |task| recorded.push(Event::Rejected(task.value, task.reason)))
}

#[track_caller]
fn assert_storage_full(result: Result<(), FinishError>) {
    let FinishError::Failed(error) = result.unwrap_err() else { panic!("the handler returned no error") };
    assert_eq!(error.downcast_ref::<io::Error>().unwrap().kind(), io::ErrorKind::StorageFull);
}

#[track_caller]
fn assert_panicked(result: Result<(), FinishError>, expected: (Part, &str)) {
    let FinishError::Panicked { part, message, .. } = result.unwrap_err() else { panic!("nothing panicked") };
    assert_eq!((part, message.as_str()), expected);
}

#[test]
fn finish_succeeds_once_every_task_has_run() {
    let (delegate, events) = (ManualExecutor::new(), Log::new());
    let executor = scripted(&events).max_queued(1).build(delegate.clone()).unwrap();
    executor.submit(Task::Succeed).unwrap();
    // A task that is returned to its caller was never accepted.
    executor.submit(Task::Fail).unwrap_err();
    let finish = Polled::waiting(executor.finish());

    delegate.run_all();
    finish.resume().unwrap();
    assert_eq!(events.take(), [Event::Ran(Task::Succeed), Event::BatchEnded, Event::Dropped]);
}

#[test]
fn error_drops_the_handler_rejects_later_tasks_and_reaches_every_finish() {
    let (delegate, events) = (ManualExecutor::new(), Log::new());
    let executor = scripted(&events).build(delegate.clone()).unwrap();
    executor.submit_all(&mut vec![Task::Fail, Task::Succeed]).unwrap();
    let flush = executor.flush();

    delegate.run_all();
    let rejected = Event::Rejected(Task::Succeed, RejectReason::Closed);
    assert_eq!(events.take(), [Event::Ran(Task::Fail), Event::Dropped, rejected]);
    assert!(flush.is_done());
    assert_eq!(executor.submit(Task::Succeed), Err(Rejected::new(Task::Succeed, RejectReason::Closed)));

    assert_storage_full(executor.finish().wait());
    assert_storage_full(now(executor.finish()));
}

#[test]
fn error_at_the_end_of_a_batch_reaches_a_pending_finish() {
    let (delegate, events) = (ManualExecutor::new(), Log::new());
    let executor = scripted(&events).max_items(1).build(delegate.clone()).unwrap();
    executor.submit_all(&mut vec![Task::FailAtBatchEnd, Task::Succeed]).unwrap();
    let finish = Polled::waiting(executor.finish());

    delegate.run_all();
    assert_storage_full(finish.resume());
    let rejected = Event::Rejected(Task::Succeed, RejectReason::Closed);
    assert_eq!(
        events.take(),
        [Event::Ran(Task::FailAtBatchEnd), Event::BatchEnded, Event::Dropped, rejected]
    );
}

#[test]
fn panic_stops_a_fallible_handler() {
    for (task, part) in [(Task::Panic, Part::Task), (Task::PanicAtBatchEnd, Part::BatchEnd)] {
        let (events, failures) = (Log::new(), Log::new());
        let executor = scripted(&events).on_failure(failures_to(&failures)).build(caller_runs()).unwrap();
        executor.submit(task).unwrap();

        assert!(executor.is_closed());
        assert_eq!(events.take().last(), Some(&Event::Dropped));
        assert_eq!(failures.take(), [(part, "torn write".into())]);
        assert_panicked(executor.finish().wait(), (part, "torn write"));
    }
}

#[test]
fn error_dismisses_waiters_and_permits() {
    let delegate = ManualExecutor::new();
    let builder = scripted(&Log::new()).max_queued(2).weigh(|_| 1).max_queued_weight(10);
    let executor = builder.build(delegate.clone()).unwrap();
    let permit = now(executor.reserve()).unwrap();
    executor.submit(Task::Fail).unwrap();
    let waiter = Polled::waiting(executor.submit_async(Task::Succeed));

    delegate.run_all();
    let closed = Err(Rejected::new(Task::Succeed, RejectReason::Closed));
    assert_eq!((waiter.resume(), permit.submit(Task::Succeed)), (closed, closed));
    assert_eq!(executor.queued_weight(), 0);
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in the error's `std` `Arc`")]
fn error_on_the_executors_own_thread_reaches_the_caller() {
    let executor = scripted(&Log::new()).spawn().unwrap();
    executor.submit(Task::Fail).unwrap();
    assert_storage_full(executor.finish().wait());
}

#[test]
fn infallible_handler_continues_after_a_panic_and_the_first_is_reported() {
    let ran = Log::new();
    let recorded = ran.clone();
    let handler = move |task: u32| {
        recorded.push(task);
        panic!("write {task} failed");
    };
    let executor = BatchingExecutor::builder(handler).spawn().unwrap();
    executor.submit_all(&mut vec![1, 2]).unwrap();

    let result = executor.finish().wait();
    assert_eq!(result.clone().unwrap_err().to_string(), "the handler panicked: write 1 failed");
    assert_panicked(result, (Part::Task, "write 1 failed"));
    assert_eq!(ran.take(), [1, 2]);
    assert_panicked(executor.finish().wait(), (Part::Task, "write 1 failed"));
}

#[test]
fn panic_in_the_handlers_destructor_is_reported() {
    struct CannotClose;

    impl Handler<u32> for CannotClose {
        fn run(&mut self, _: u32) {}
    }

    impl Drop for CannotClose {
        fn drop(&mut self) {
            panic!("cannot close");
        }
    }

    let executor = BatchingExecutor::handled_by(CannotClose).build(caller_runs()).unwrap();
    assert_panicked(executor.finish().wait(), (Part::Drop, "cannot close"));
}

#[test]
fn task_that_a_shutdown_rejects_is_reported() {
    let executor = scripted(&Log::new()).build(ManualExecutor::new()).unwrap();
    executor.submit(Task::Succeed).unwrap();
    executor.shutdown_now();
    assert!(matches!(executor.finish().wait(), Err(FinishError::Rejected(RejectReason::Closed))));
}

#[test]
fn error_takes_precedence_over_an_earlier_rejection() {
    let delegate = ManualExecutor::new();
    let executor = scripted(&Log::new()).build(delegate.clone()).unwrap();
    executor.submit(Task::Succeed).unwrap();
    drop(delegate.take_next());

    executor.submit(Task::Fail).unwrap();
    delegate.run_all();
    assert_storage_full(executor.finish().wait());
}

#[test]
fn waiting_for_finish_in_the_handler_is_an_error() {
    let executor = Arc::new(OnceLock::<BatchingExecutor<u32>>::new());
    let inner = Arc::clone(&executor);
    let builder = BatchingExecutor::try_builder(move |_| inner.get().unwrap().finish().wait());
    let executor = executor.get_or_init(|| builder.build(caller_runs()).unwrap());
    executor.submit(1).unwrap();

    let Err(FinishError::Failed(error)) = executor.finish().wait() else { panic!("the handler succeeded") };
    assert!(matches!(error.downcast_ref(), Some(FinishError::WouldDeadlock)));
}

#[test]
fn error_of_the_handler_is_the_source_and_is_not_repeated() {
    use std::error::Error;

    let parser = BatchingExecutor::try_builder(|text: &str| text.parse::<u32>().map(drop)).spawn().unwrap();
    parser.submit("two").unwrap();

    let error = parser.finish().wait().unwrap_err();
    assert!(error.source().unwrap().is::<std::num::ParseIntError>());
    assert_eq!(error.to_string(), "the handler failed");
}
