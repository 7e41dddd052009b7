//! Models of streaming threads that wait for capacity.
//!
//! A rest times out only on a thread with a [simulated] clock. On any other, a missing wake-up is a deadlock.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_sync::test_util::model;
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, thread};

use super::{SLOW_BATCH_END, TIME_PER_THREAD};
use crate::batching::streaming;
use crate::batching::wait::Wait;
use crate::stopwatch::{Stopwatch, simulated};
use crate::{BatchingExecutor, Builder, Sender};

/// Too short to count as a pause between five tasks, and long enough to end polling after three measurements.
const TICK: Duration = Duration::from_micros(7);

/// A delegate that keeps one job for the model to run.
#[derive(Clone, Default)]
struct Keep(Arc<Mutex<Option<Job>>>);

impl Executor for Keep {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        assert!(self.0.lock().replace(job).is_none());
        Ok(())
    }
}

impl SerialExecutor for Keep {
    fn is_current(&self) -> bool {
        false
    }
}

/// Calls `end_wait` with a full executor and its batch, while a streaming thread waits second in the line.
fn race(end_wait: fn(&BatchingExecutor<(), 8>, &mut Option<Job>)) -> Result<(), RejectReason> {
    let delegate = Keep::default();
    let executor = Builder::new(drop).max_queued(4).build(delegate.clone()).unwrap();
    executor.submit_all(&mut vec![(); 4]).unwrap();
    let mut batch = delegate.0.lock().take();

    let mut first = Wait::new(executor.sender(), 0);
    assert!(poll_once(&mut first).is_pending());

    let sender = executor.sender();
    let streaming = thread::spawn(move || Wait::new(&sender, 0).block_as(true));
    end_wait(&executor, &mut batch);
    streaming.join().unwrap()
}

#[test]
fn rest_racing_the_last_batch() {
    model("rest racing the last batch", || assert_eq!(race(|_, batch| batch.take().unwrap().run()), Ok(())));
}

#[test]
fn rest_racing_close() {
    model("rest racing close", || {
        assert_eq!(race(|executor, _| executor.close()), Err(RejectReason::Closed));
    });
}

fn poll_once(wait: &mut Wait<Sender<(), 8>, (), 8>) -> Poll<Result<(), RejectReason>> {
    wait.poll(&mut Context::from_waker(Waker::noop()))
}

/// Streams five tasks, of which the last waits for capacity. Returns the simulated time that they took.
///
/// The capacity comes from dropped permits, because unlike a batch they wake no resting thread.
fn stream_past_the_bound(is_first_in_line: bool) -> Duration {
    let delegate = Keep::default();
    let executor = Builder::<(), 8>::new(drop).max_queued(6).build(delegate.clone()).unwrap();
    let permits = [(); 2].map(|()| executor.try_reserve().unwrap().into_owned());
    simulated::start_clock(TICK);
    let stopwatch = Stopwatch::start();

    // A streak is measured from the end of the previous wait.
    streaming::end_wait();
    for _ in 0..4 {
        executor.submit_blocking(()).unwrap();
    }
    let mut other = Wait::new(executor.sender(), 0);
    if !is_first_in_line {
        assert!(poll_once(&mut other).is_pending());
    }

    let release = thread::spawn(move || drop(permits));
    assert_eq!(executor.submit_blocking(()), Ok(()));
    let elapsed = stopwatch.elapsed().unwrap();
    release.join().unwrap();

    assert_eq!(poll_once(&mut other), Poll::Ready(Ok(())), "the permits have freed capacity for two tasks");
    assert_eq!(executor.submit(()), Err(Rejected::new((), RejectReason::Full)));
    assert_eq!((executor.queued(), executor.sender.core.resting.count()), (5, 0));
    elapsed
}

/// The timeout expires before, during or after the thread's admission.
#[test]
fn timeout_of_a_rest_racing_its_admission() {
    static TIMED_OUT: AtomicBool = AtomicBool::new(false);

    model("timeout of a rest racing its admission", || {
        TIMED_OUT.fetch_or(stream_past_the_bound(false) >= TIME_PER_THREAD, Ordering::Relaxed);
    });
    assert!(TIMED_OUT.load(Ordering::Relaxed), "at least one execution must rest until its timeout");
}

/// The first thread in the line polls instead of resting, and parks if it is not admitted in time.
#[test]
fn polling_racing_the_admission() {
    static POLLED: AtomicBool = AtomicBool::new(false);

    model("polling racing the admission", || {
        let elapsed = stream_past_the_bound(true);
        assert!(elapsed < TIME_PER_THREAD, "the first thread in the line must not rest");

        // The detection of streaming and this model's stopwatch each take one tick.
        POLLED.fetch_or(elapsed > 2 * TICK, Ordering::Relaxed);
    });
    assert!(POLLED.load(Ordering::Relaxed), "at least one execution must poll");
}

/// The batch leaves tasks in the queue, so only its slowness can end the rest.
#[test]
fn slow_batch_wakes_a_resting_thread() {
    static WAS_SLOW: AtomicBool = AtomicBool::new(false);

    model("slow batch wakes a resting thread", || {
        let delegate = Keep::default();
        let executor = Builder::new(drop).max_queued(4).max_items(2).build(delegate.clone()).unwrap();
        executor.submit_all(&mut vec![(); 4]).unwrap();
        let batch = delegate.0.lock().take().unwrap();
        let mut first = Wait::new(executor.sender(), 0);
        assert!(poll_once(&mut first).is_pending());

        let sender = executor.sender();
        let streaming = thread::spawn(move || Wait::new(&sender, 0).block_as(true));
        let resting = &executor.sender.core.resting;
        while resting.count() == 0 {
            thread::yield_now();
        }

        simulated::start_clock(SLOW_BATCH_END);
        batch.run();
        assert_eq!(streaming.join().unwrap(), Ok(()));
        assert_eq!(resting.count(), 0);

        // The batch is not timed if the thread finds its capacity before it sleeps.
        WAS_SLOW.fetch_or(!resting.are_batches_quick(), Ordering::Relaxed);
    });
    assert!(WAS_SLOW.load(Ordering::Relaxed), "at least one execution must time the batch");
}
