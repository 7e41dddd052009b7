//! A simple batching executor over a `SegQueue`, as a baseline for `BatchingExecutor`.
//!
//! A producer pushes its task, issues a fence and checks the `scheduled` flag. The thread that sets the flag
//! submits a batch. The batch handles up to [`MAX_ITEMS`] tasks, clears the flag, issues a fence and rechecks
//! the queue. The fences order each side's write before its read, so at least one side sees the other's write
//! and no task is stranded.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Mutex, PoisonError};

use crossbeam_queue::SegQueue;
use folio_executor::Worker;
use folio_sync::{Arc, Job, SerialExecutor, SharedJob};

use super::delegate::{Counted, MutexDelegate, MutexWorker};
use super::{Open, Peer, Sink, Task, ours};

/// Maximum tasks per batch.
const MAX_ITEMS: usize = 1024;

/// The executor's shared state. Running it as a job processes one batch.
pub(super) struct Batched<E> {
    queue: SegQueue<Task>,
    scheduled: AtomicBool,
    /// Locked once per batch. Only one batch runs at a time.
    sink: Mutex<Sink>,
    delegate: E,
}

impl<E: SerialExecutor + 'static> Batched<E> {
    fn new(sink: Sink, delegate: E) -> Self {
        Self { queue: SegQueue::new(), scheduled: AtomicBool::new(false), sink: Mutex::new(sink), delegate }
    }

    /// Submits a batch unless one is submitted or running.
    fn schedule(&self, this: &Arc<dyn SharedJob>) {
        // Relaxed load: the caller's fence orders it. AcqRel: the thread that sets the flag sees the previous
        // batch's writes.
        if !self.scheduled.load(Ordering::Relaxed) && !self.scheduled.swap(true, Ordering::AcqRel) {
            self.delegate.submit(Job::shared(Arc::clone(this))).expect("the delegate should be open");
        }
    }
}

impl<E: SerialExecutor + 'static> SharedJob for Batched<E> {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        let mut sink = self.sink.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..MAX_ITEMS {
            let Some(task) = self.queue.pop() else { break };
            sink.handle(task);
        }
        drop(sink);
        // Release: pairs with the AcqRel swap in `schedule`.
        self.scheduled.store(false, Ordering::Release);
        // SeqCst: orders clearing the flag before checking the queue. Pairs with the fence in `send`.
        fence(Ordering::SeqCst);
        if !self.queue.is_empty() {
            self.schedule(this);
        }
    }

    fn abandoned(&self, _: &Arc<dyn SharedJob>) {}
}

/// A producer's handle for submitting tasks.
pub(super) struct Sender<E> {
    batched: Arc<Batched<E>>,
    job: Arc<dyn SharedJob>,
}

impl<E: SerialExecutor + 'static> Sender<E> {
    fn new(sink: Sink, delegate: E) -> Self {
        let batched = Arc::new(Batched::new(sink, delegate));
        let job: Arc<dyn SharedJob> = batched.clone();
        Self { batched, job }
    }

    #[inline]
    fn send(&self, task: Task) {
        self.batched.queue.push(task);
        // SeqCst: orders the push before checking the flag. Pairs with the fence in `run`.
        fence(Ordering::SeqCst);
        self.batched.schedule(&self.job);
    }
}

impl<E> Clone for Sender<E> {
    fn clone(&self) -> Self {
        Self { batched: Arc::clone(&self.batched), job: Arc::clone(&self.job) }
    }
}

/// Runs the baseline on a worker that uses a mutex and a condition variable.
#[derive(Debug)]
pub(super) struct OverMutex;

impl Peer for OverMutex {
    type Sender = Sender<Counted<MutexDelegate>>;

    fn open(sink: Sink, producers: u64) -> Open<Self::Sender> {
        let worker = MutexWorker::start();
        let delegate = Counted::new(worker.handle());
        let batches = delegate.counter();
        let sender = Sender::new(sink, delegate);
        Open {
            senders: (0..producers).map(|_| sender.clone()).collect(),
            close: Box::new(move || {
                drop(sender);
                worker.close();
                Some(batches.load(Ordering::Relaxed))
            }),
        }
    }

    #[inline]
    fn send(sender: &mut Self::Sender, task: Task) {
        sender.send(task);
    }
}

/// Runs the baseline on an `OrderedExecutor` worker, as in the `BatchingExecutor` case.
#[derive(Debug)]
pub(super) struct OverOrdered;

impl Peer for OverOrdered {
    type Sender = Sender<Counted<Worker>>;

    fn open(sink: Sink, producers: u64) -> Open<Self::Sender> {
        let pool = ours::pool();
        let delegate = Counted::new(pool.worker("baseline").clone());
        let batches = delegate.counter();
        let sender = Sender::new(sink, delegate);
        Open {
            senders: (0..producers).map(|_| sender.clone()).collect(),
            close: Box::new(move || {
                drop(sender);
                ours::end(pool);
                Some(batches.load(Ordering::Relaxed))
            }),
        }
    }

    #[inline]
    fn send(sender: &mut Self::Sender, task: Task) {
        sender.send(task);
    }
}
