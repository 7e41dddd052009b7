//! The handler traits.

use std::convert::Infallible;
use std::error::Error;

/// Runs the tasks of a [`BatchingExecutor`](crate::BatchingExecutor) and is notified at the end of each batch.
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
    /// is shut down during the batch. A panic is passed to [`on_failure`](crate::Builder::on_failure).
    ///
    /// The batch's tasks no longer count against the queue's bounds, so the next batch can fill meanwhile, and
    /// a caller that is acknowledged from here finds its capacity free.
    fn batch_ended(&mut self) {}
}

/// A [`Handler`] that can fail. Its error is returned by [`finish`](crate::BatchingExecutor::finish).
///
/// The first error or panic [shuts the executor down](crate::BatchingExecutor::shutdown_now), so that no task
/// runs after a failed one. The handler is then dropped without another call, not even `batch_ended`, which
/// releases any reply channels that it holds. Queued tasks go to [`on_rejected`](crate::Builder::on_rejected),
/// and later submissions fail as closed. To fail only one task, send the error to its caller and return `Ok`.
///
/// ```
/// use std::io::{self, Write};
///
/// use folio_executor::{BatchingExecutor, FinishError, TryHandler};
///
/// /// Buffers lines and writes once per batch.
/// struct Writer<W> {
///     buffer: Vec<u8>,
///     output: W,
/// }
///
/// impl<W: Write + Send> TryHandler<&'static str> for Writer<W> {
///     type Error = io::Error;
///
///     fn run(&mut self, line: &'static str) -> io::Result<()> {
///         writeln!(self.buffer, "{line}")
///     }
///
///     fn batch_ended(&mut self) -> io::Result<()> {
///         self.output.write_all(&std::mem::take(&mut self.buffer))
///     }
/// }
///
/// let small_disk = io::Cursor::new([0; 4]);
/// let writer = BatchingExecutor::try_handled_by(Writer { buffer: Vec::new(), output: small_disk }).spawn()?;
/// writer.submit("more than four bytes")?;
///
/// let Err(FinishError::Failed(error)) = writer.finish().wait() else { panic!("the write succeeded") };
/// assert_eq!(error.downcast_ref::<io::Error>().unwrap().kind(), io::ErrorKind::WriteZero);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait TryHandler<T>: Send {
    /// The error that stops the executor.
    type Error: Into<Box<dyn Error + Send + Sync>>;

    /// Runs one task.
    ///
    /// # Errors
    /// An error stops the executor. The task counts as run.
    fn run(&mut self, task: T) -> Result<(), Self::Error>;

    /// Performs per-batch work, such as a sync. See [`Handler::batch_ended`].
    ///
    /// # Errors
    /// An error stops the executor. The batch's tasks count as run.
    fn batch_ended(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// Adapts a closure to [`Handler`] or [`TryHandler`].
pub(super) struct Closure<F>(pub(super) F);

impl<T, F: FnMut(T) + Send> Handler<T> for Closure<F> {
    #[inline]
    fn run(&mut self, task: T) {
        (self.0)(task);
    }
}

impl<T, E, F> TryHandler<T> for Closure<F>
where
    E: Into<Box<dyn Error + Send + Sync>>,
    F: FnMut(T) -> Result<(), E> + Send,
{
    type Error = E;

    #[inline]
    fn run(&mut self, task: T) -> Result<(), E> {
        (self.0)(task)
    }
}

/// Adapts a [`Handler`] to [`TryHandler`].
pub(super) struct NeverFails<H>(pub(super) H);

impl<T, H: Handler<T>> TryHandler<T> for NeverFails<H> {
    type Error = Infallible;

    #[inline]
    fn run(&mut self, task: T) -> Result<(), Infallible> {
        self.0.run(task);
        Ok(())
    }

    fn batch_ended(&mut self) -> Result<(), Infallible> {
        self.0.batch_ended();
        Ok(())
    }
}
