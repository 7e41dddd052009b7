//! Runs a `BatchingExecutor` on its own thread, with default settings apart from its bound.

use std::sync::mpsc;
use std::time::Instant;

use folio_executor::{BatchingExecutor, Handler, Sender};

use super::UNBOUNDED;
use super::latency::{Arrival, measure};
use super::task::{Sink, Task};
use super::threads::{Open, Peer};
use crate::runner::{Effort, Sample};

/// A handler that reports its number of batches when it is dropped.
struct Counting {
    sink: Sink,
    batches: u64,
    report: mpsc::Sender<u64>,
}

impl Handler<Task> for Counting {
    #[inline]
    fn run(&mut self, task: Task) {
        self.sink.handle(task);
    }

    fn batch_ended(&mut self) {
        self.batches += 1;
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        let _trial_has_failed = self.report.send(self.batches);
    }
}

/// An executor with a [`Sender`] for each producer.
pub(super) struct Executor;

impl Peer for Executor {
    type Sender = Sender<Task>;

    fn open(sink: Sink, bound: Option<usize>) -> Open<Self::Sender> {
        let (report, batches) = mpsc::channel();
        let executor = BatchingExecutor::handled_by(Counting { sink, batches: 0, report })
            .max_queued(bound.unwrap_or(UNBOUNDED))
            .spawn()
            .expect("failed to spawn a thread");

        Open {
            sender: executor.sender(),
            close: Box::new(move || {
                executor.finish().wait().expect("every task should run");
                batches.recv().ok()
            }),
        }
    }

    #[inline(always)]
    fn send(sender: &Self::Sender, task: Task) {
        sender.submit_blocking(task).expect("the executor should be open");
    }
}

/// Runs one trial of the wake-up latency and returns its percentiles.
pub(super) fn latency(effort: Effort) -> Sample {
    let arrival = Arrival::default();
    let tell = arrival.clone();
    let builder = BatchingExecutor::builder(move |submitted: Instant| tell.arrived(submitted));
    let executor = builder.spawn().expect("failed to spawn a thread");

    let sample = measure(effort, &arrival, |now| executor.submit(now).expect("the executor should be open"));
    executor.finish().wait().expect("every task should run");
    sample
}
