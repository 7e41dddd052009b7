//! The result of an executor's work, as reported to the caller that finishes it.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use folio_sync::{RejectReason, unwind};

use super::{Flush, Part, WaitError};

/// A future that completes once the handler has been dropped, and reports whether every task succeeded.
///
/// Returned by [`try_finish`](super::BatchingExecutor::try_finish). Await it on any async runtime, or block on it
/// with [`wait`](Self::wait). Dropping it does not affect the tasks.
#[derive(Debug)]
#[must_use = "`try_finish` does not block; use `.await` or `wait` to get the result"]
pub struct TryFinish(pub(super) Flush);

impl TryFinish {
    /// Blocks the current thread until the handler has been dropped.
    ///
    /// # Errors
    /// Returns the executor's [failure](FinishError), or [`FinishError::WouldDeadlock`] if it has not finished and
    /// the current thread is needed to run its tasks.
    pub fn wait(mut self) -> Result<(), FinishError> {
        self.block(None)
    }

    /// Like [`wait`](Self::wait), but gives up after `limit`. The executor goes on, and the caller may wait again.
    ///
    /// # Errors
    /// Returns [`FinishError::TimedOut`] if the handler still exists after `limit`. Otherwise fails like `wait`.
    pub fn wait_timeout(&mut self, limit: Duration) -> Result<(), FinishError> {
        self.block(Some(limit))
    }

    fn block(&mut self, limit: Option<Duration>) -> Result<(), FinishError> {
        match self.0.block(limit) {
            Ok(()) => self.0.outcome(),
            Err(WaitError::TimedOut) => Err(FinishError::TimedOut),
            Err(WaitError::WouldDeadlock) => Err(FinishError::WouldDeadlock),
        }
    }
}

impl Future for TryFinish {
    type Output = Result<(), FinishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(Pin::new(&mut self.0).poll(context));
        Poll::Ready(self.0.outcome())
    }
}

/// The error returned by [`try_finish`](super::BatchingExecutor::try_finish).
///
/// The handler's first error or panic takes precedence over later ones, and over rejected tasks.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(clippy::disallowed_types, reason = "the shared error is immutable, and takes no part in a protocol")]
pub enum FinishError {
    /// A [`TryHandler`](super::TryHandler) returned this error. Use `downcast_ref` to get its own type.
    Failed(std::sync::Arc<dyn Error + Send + Sync>),
    /// The handler or a destructor panicked. The payload went to [`on_failure`](super::Builder::on_failure).
    #[non_exhaustive]
    Panicked {
        /// The code that panicked: [`Part::Task`], [`Part::BatchEnd`] or [`Part::Drop`].
        part: Part,
        /// The panic message.
        message: String,
    },
    /// An accepted task went to [`on_rejected`](super::Builder::on_rejected) instead of running, for this reason.
    Rejected(RejectReason),
    /// [`TryFinish::wait`] was called on a thread that the executor needs. The executor still finishes.
    WouldDeadlock,
    /// The limit of [`TryFinish::wait_timeout`] has passed. The executor still finishes.
    TimedOut,
}

impl fmt::Display for FinishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "the handler failed: {error}"),
            Self::Panicked { message, .. } => write!(f, "the handler panicked: {message}"),
            Self::Rejected(reason) => write!(f, "a queued task was rejected: {reason}"),
            Self::WouldDeadlock => WaitError::WouldDeadlock.fmt(f),
            Self::TimedOut => WaitError::TimedOut.fmt(f),
        }
    }
}

impl Error for FinishError {}

/// The failure that `try_finish` will report, if any. It is boxed to keep an executor small.
#[derive(Default)]
pub(super) struct Outcome(Option<Box<FinishError>>);

impl Outcome {
    pub(super) fn record_rejection(&mut self, reason: RejectReason) {
        self.0.get_or_insert_with(|| Box::new(FinishError::Rejected(reason)));
    }

    pub(super) fn record_panic(&mut self, part: Part, payload: &unwind::Payload) {
        self.record_failure(|| FinishError::Panicked {
            part,
            message: unwind::message(&**payload).to_owned(),
        });
    }

    /// Records a failure of the handler, unless it has failed before.
    pub(super) fn record_failure(&mut self, error: impl FnOnce() -> FinishError) {
        if let None | Some(FinishError::Rejected(_)) = self.0.as_deref() {
            self.0 = Some(Box::new(error()));
        }
    }

    pub(super) fn to_result(&self) -> Result<(), FinishError> {
        self.0.as_deref().cloned().map_or(Ok(()), Err)
    }
}
