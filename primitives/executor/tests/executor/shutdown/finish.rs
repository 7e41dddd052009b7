//! `finish`, `spawn` and `sender`.

use std::cell::RefCell;
use std::io::{BufWriter, ErrorKind, Write};
use std::sync::{Arc, OnceLock, mpsc};

use folio_executor::{BatchingExecutor, Builder, FinishError, Handler, Part, RejectReason, Sender};
use folio_sync::test_util::ManualExecutor;

use super::closed;
use crate::support::{Log, TIMEOUT, caller_runs, failures_to};

/// Logged when the handler is dropped.
const DROPPED: u32 = 99;

/// A handler that logs its tasks, and calls a closure when it is dropped.
struct Probe<F: FnMut()>(Log<u32>, F);

impl<F: FnMut() + Send> Handler<u32> for Probe<F> {
    fn run(&mut self, task: u32) {
        self.0.push(task);
    }
}

impl<F: FnMut()> Drop for Probe<F> {
    fn drop(&mut self) {
        self.0.push(DROPPED);
        (self.1)();
    }
}

fn probed(log: &Log<u32>) -> Builder<u32> {
    BatchingExecutor::handled_by(Probe(log.clone(), || ()))
}

#[test]
fn finish_flushes_a_buffered_writer() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    for round in 0..50 {
        let mut file = BufWriter::new(std::fs::File::create(&path).unwrap());
        let writer =
            BatchingExecutor::builder(move |line: u32| write!(file, "{line}").unwrap()).spawn().unwrap();
        writer.submit(round).unwrap();
        writer.finish().wait().unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), round.to_string());
    }
}

#[test]
fn finish_runs_queued_tasks_after_its_future_and_the_executor_are_dropped() {
    let (delegate, log) = (ManualExecutor::new(), Log::new());
    let executor = probed(&log).max_items(1).build(delegate.clone()).unwrap();
    executor.submit_all(&mut vec![1, 2]).unwrap();
    drop(executor.finish());
    assert_eq!(executor.submit(3), closed(3));
    drop(executor);
    assert_eq!(delegate.run_all(), 2);
    assert_eq!(log.take(), [1, 2, DROPPED]);
}

#[test]
fn every_finish_waits_for_the_handler_to_be_dropped_on_the_delegate() {
    let (delegate, log) = (ManualExecutor::new(), Log::new());
    let executor = probed(&log).build(delegate.clone()).unwrap();
    let calls = [executor.finish(), executor.finish()];
    assert!(!calls[0].is_done() && !calls[1].is_done() && log.len() == 0);
    delegate.run_all();
    assert!(calls[0].is_done() && calls[1].is_done() && executor.finish().is_done());
    assert_eq!(log.take(), [DROPPED]);
}

#[test]
fn finish_completes_if_the_delegate_inlines_rejects_or_drops_jobs() {
    let log = Log::new();
    let inline = probed(&log).build(caller_runs()).unwrap();
    assert!(inline.finish().is_done());

    let delegate = ManualExecutor::new();
    let refused = probed(&log).build(delegate.clone()).unwrap();
    delegate.refuse_next(1);
    assert!(refused.finish().is_done());

    let abandoned = probed(&log).build(delegate.clone()).unwrap();
    abandoned.submit(1).unwrap();
    let finish = abandoned.finish();
    while delegate.take_next().is_some() {}
    assert!(finish.is_done());
    assert_eq!(log.take(), [DROPPED; 3]);
}

#[test]
fn shutdown_during_finish_rejects_queued_tasks() {
    let (log, rejected) = (Log::new(), Log::new());
    let recorded = rejected.clone();
    let builder = probed(&log).on_rejected(move |task| recorded.push((task.value, task.reason)));
    let executor = builder.build(ManualExecutor::new()).unwrap();
    executor.submit(1).unwrap();
    let finish = executor.finish();
    executor.shutdown_now();
    assert!(finish.is_done());
    assert_eq!((log.take(), rejected.take()), (vec![DROPPED], vec![(1, RejectReason::Closed)]));
}

#[test]
fn shutdown_completes_a_finish_that_waits_for_the_delegate() {
    let (delegate, log) = (ManualExecutor::new(), Log::new());
    let executor = probed(&log).build(delegate.clone()).unwrap();
    let finish = executor.finish();
    executor.shutdown_now();
    assert!(finish.is_done());
    assert_eq!((delegate.run_all(), log.take()), (1, vec![DROPPED]));
}

#[test]
fn panicking_destructor_is_reported_and_finish_completes() {
    let failures = Log::new();
    let builder = BatchingExecutor::handled_by(Probe(Log::new(), || panic!("cannot close")));
    let finished = builder.on_failure(failures_to(&failures)).spawn().unwrap().finish().wait();
    assert!(matches!(finished, Err(FinishError::Panicked { part: Part::Drop, .. })));
    assert_eq!(failures.take(), [(Part::Drop, "cannot close".into())]);
}

#[test]
fn waiting_for_finish_in_the_destructor_is_an_error() {
    let (executor, results) = (Arc::new(OnceLock::<BatchingExecutor<u32>>::new()), Log::new());
    let (inner, recorded) = (Arc::clone(&executor), results.clone());
    let probe = Probe(Log::new(), move || recorded.push(inner.get().unwrap().finish().wait()));
    let built = BatchingExecutor::handled_by(probe).build(caller_runs()).unwrap();
    assert!(executor.get_or_init(|| built).finish().is_done());
    assert_eq!(results.take(), [Err(FinishError::WouldDeadlock)]);
}

#[test]
fn dropping_the_executor_drops_a_handler_that_owns_a_sender() {
    let (own, log) = (Arc::new(OnceLock::<Sender<u32>>::new()), Log::new());
    let inner = Arc::clone(&own);
    let probe = Probe(log.clone(), move || assert!(inner.get().unwrap().is_closed()));
    let executor = BatchingExecutor::handled_by(probe).build(caller_runs()).unwrap();
    let sender = own.get_or_init(|| executor.sender()).clone();
    sender.submit(1).unwrap();
    drop(executor);
    assert_eq!((log.take(), sender.submit(2)), (vec![1, DROPPED], closed(2)));
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in `std` channels")]
fn spawned_thread_exits_after_finish_shutdown_or_drop() {
    thread_local!(static ALIVE: RefCell<Option<mpsc::Sender<()>>> = const { RefCell::new(None) });
    let ends: [fn(&mut Option<BatchingExecutor<_>>); 3] = [
        |executor| executor.as_ref().unwrap().finish().wait().unwrap(),
        |executor| executor.as_ref().unwrap().shutdown_now(),
        |executor| *executor = None,
    ];
    for end in ends {
        let (alive, exited) = mpsc::channel();
        let executor = BatchingExecutor::builder(|alive| ALIVE.set(Some(alive))).spawn().unwrap();
        let sender = executor.sender();
        sender.submit(alive).unwrap();
        sender.flush().wait().unwrap();
        assert_eq!(exited.try_recv(), Err(mpsc::TryRecvError::Empty));
        let mut executor = Some(executor);
        end(&mut executor);
        assert_eq!(exited.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
    }
}

#[test]
fn spawn_error_names_the_invalid_setting() {
    let error = BatchingExecutor::builder(drop::<u32>).max_queued(0).spawn().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_eq!(error.to_string(), "`max_queued` must be between 1 and 268435455, not 0");
}

#[test]
fn wait_for_a_stalled_handler_times_out_and_the_executor_still_finishes() {
    use std::time::{Duration, Instant};

    const LIMIT: Duration = Duration::from_millis(5);

    let (executor, delegate, ran) = crate::bounds::bounded(|builder| builder);
    executor.submit(1).unwrap();
    let mut finish = executor.finish();
    let mut second = executor.finish();

    // A spurious wake-up must not end the wait.
    std::thread::current().unpark();
    let began = Instant::now();
    assert_eq!(finish.wait_timeout(LIMIT), Err(FinishError::TimedOut));
    assert!(matches!(second.wait_timeout(LIMIT), Err(FinishError::TimedOut)));
    assert!(began.elapsed() >= 2 * LIMIT);

    delegate.run_all();
    assert_eq!((finish.wait_timeout(LIMIT), ran.take()), (Ok(()), vec![1]));
    second.wait_timeout(LIMIT).unwrap();
}
