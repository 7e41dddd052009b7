//! The handler trait, and reports of panics in user code.

use std::fmt;

use folio_sync::unwind;

/// Runs the tasks of a [`BatchingExecutor`](super::BatchingExecutor) and is notified at the end of each batch.
///
/// ```
/// use folio_executor::{BatchingExecutor, Handler};
///
/// /// Buffers lines and syncs once per batch.
/// struct Writer {
///     unsynced: Vec<&'static str>,
///     log: std::sync::mpsc::Sender<usize>,
/// }
///
/// impl Handler<&'static str> for Writer {
///     fn run(&mut self, line: &'static str) {
///         self.unsynced.push(line);
///     }
///
///     fn batch_ended(&mut self) {
///         self.log.send(self.unsynced.drain(..).count()).unwrap();
///     }
/// }
///
/// let (log, synced) = std::sync::mpsc::channel();
/// let writer = BatchingExecutor::handled_by(Writer { unsynced: Vec::new(), log }).spawn()?;
/// writer.submit_all(&mut vec!["one", "two"])?;
/// writer.finish().wait()?;
/// assert_eq!(synced.iter().collect::<Vec<_>>(), [2]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Handler<T>: Send {
    /// Runs one task. A panic fails that task only.
    fn run(&mut self, task: T);

    /// Performs per-batch work, such as a sync, after the last task of a non-empty batch.
    ///
    /// Called before a flush of these tasks completes and before the next batch starts, even if the executor
    /// is shut down during the batch. A panic is passed to [`on_failure`](super::Builder::on_failure).
    ///
    /// The batch's tasks no longer count against the queue's bounds, so the next batch can fill meanwhile, and
    /// a caller that is acknowledged from here finds its capacity free.
    fn batch_ended(&mut self) {}
}

/// Adapts a closure to [`Handler`].
pub(super) struct Closure<F>(pub(super) F);

impl<T, F: FnMut(T) + Send> Handler<T> for Closure<F> {
    #[inline]
    fn run(&mut self, task: T) {
        (self.0)(task);
    }
}

/// Identifies the user code that panicked in a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Part {
    /// The handler panicked while running a task. The task counts as run.
    Task,
    /// [`Handler::batch_ended`] panicked. The batch's tasks count as run.
    BatchEnd,
    /// The [weigher](super::Builder::weigh) panicked. The task gets a weight of 0.
    Weigher,
    /// The [reject handler](super::Builder::on_rejected) panicked. The task counts as rejected.
    RejectHandler,
    /// A method or the destructor of the delegate executor panicked.
    Delegate,
    /// A flush callback or waker panicked.
    Flush,
    /// The waker of a submission that was waiting for capacity panicked.
    Waker,
    /// The destructor of the handler or of the reject handler panicked, in
    /// [`finish`](super::BatchingExecutor::finish) or when an executor that has had senders was dropped.
    Drop,
}

/// A panic in user code that a [`BatchingExecutor`](super::BatchingExecutor) caught.
#[derive(Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The code that panicked.
    pub part: Part,
    /// The panic payload.
    pub payload: unwind::Payload,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} panicked: {}", self.part, unwind::message(&*self.payload))
    }
}
