//! Runs `BatchingExecutor` on one `OrderedExecutor` worker, both with default settings.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use folio_executor::{BatchingExecutor, OrderedExecutor};

use super::delegate::Counted;
use super::latency::{Arrival, measure};
use super::{Open, Peer, Sink, Task};
use crate::runner::{Effort, Sample};

/// Returns a pool with one worker thread.
fn pool() -> OrderedExecutor {
    OrderedExecutor::builder().name("bench").threads(1).build().expect("failed to spawn a thread")
}

/// Joins the pool and asserts that every job ran.
fn end(pool: OrderedExecutor) {
    let unrun = pool.join().expect("`join` should not be called from a worker");
    assert!(unrun.is_empty(), "a graceful shutdown should run every job");
}

/// [`BatchingExecutor`] over a worker of [`OrderedExecutor`].
#[derive(Debug)]
pub(super) struct Batching;

impl Peer for Batching {
    type Sender = Arc<BatchingExecutor<Task>>;

    fn open(mut sink: Sink, producers: u64) -> Open<Self::Sender> {
        let pool = pool();
        let delegate = Counted::new(pool.worker("handover").clone());
        let batches = delegate.counter();
        let batching = BatchingExecutor::builder(move |task| sink.handle(task))
            .build(delegate)
            .expect("the default settings are valid");
        let batching = Arc::new(batching);
        Open {
            senders: (0..producers).map(|_| Arc::clone(&batching)).collect(),
            close: Box::new(move || {
                drop(batching);
                end(pool);
                Some(batches.load(Ordering::Relaxed))
            }),
        }
    }

    #[inline]
    fn send(sender: &mut Self::Sender, task: Task) {
        sender.submit(task).expect("the executor should be open");
    }
}

/// Runs one trial of the wake-up latency and returns its percentiles.
pub(super) fn latency(effort: Effort) -> Sample {
    let pool = pool();
    let arrival = Arrival::default();
    let tell = arrival.clone();
    let batching = BatchingExecutor::builder(move |submitted: Instant| tell.arrived(submitted))
        .build(pool.worker("latency").clone())
        .expect("the default settings are valid");
    let sample = measure(effort, &arrival, |now| batching.submit(now).expect("the executor should be open"));
    drop(batching);
    end(pool);
    sample
}
