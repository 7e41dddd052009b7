//! The errors of flushes, and the reports of panics in user code.

use std::error::Error;
use std::fmt;

use folio_sync::{RejectReason, unwind};

/// Identifies the user code that panicked in a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Part {
    /// The handler panicked while running a task. The task counts as run.
    Task,
    /// [`Handler::batch_ended`](crate::Handler::batch_ended) panicked. The batch's tasks count as run.
    BatchEnd,
    /// The [weigher](crate::Builder::weigh) panicked. The task gets a weight of 0.
    Weigher,
    /// The [reject handler](crate::Builder::on_rejected) panicked. The task counts as rejected.
    RejectHandler,
    /// A method or the destructor of the delegate executor panicked.
    Delegate,
    /// A flush callback or waker panicked.
    Flush,
    /// The waker of the receiver, or of a caller that was waiting for capacity, panicked when it was woken or dropped.
    Waker,
    /// The destructor of the handler or of the reject handler panicked.
    Drop,
    /// A method of the [timers](crate::Builder::timers) panicked. The batch starts without further delay.
    Timers,
}

/// A panic in user code that a [`BatchingExecutor`](crate::BatchingExecutor) caught.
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

/// The error of a [`Flush`](crate::Flush): one of its tasks did not succeed, or the wait for them has ended early.
///
/// The first error or panic of the handler takes precedence over later ones, and over rejected tasks.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(clippy::disallowed_types, reason = "the shared error is immutable, and takes no part in a protocol")]
pub enum FinishError {
    /// A [`TryHandler`](crate::TryHandler) returned this error, which is also the [`source`](Error::source). Use
    /// `downcast_ref` to get its own type.
    Failed(std::sync::Arc<dyn Error + Send + Sync>),
    /// The handler or a destructor panicked, or a receiver's batch was dropped by a panic.
    #[non_exhaustive]
    Panicked {
        /// The code that panicked: [`Part::Task`], [`Part::BatchEnd`] or [`Part::Drop`].
        part: Part,
        /// The panic message.
        message: String,
    },
    /// An accepted task went to [`on_rejected`](crate::Builder::on_rejected) instead of running, for this reason.
    Rejected(RejectReason),
    /// [`Flush::wait`](crate::Flush::wait) was called on a thread that the tasks need. They still run.
    WouldDeadlock,
    /// The limit of [`Flush::wait_timeout`](crate::Flush::wait_timeout) has passed. The tasks still run.
    TimedOut,
}

impl FinishError {
    pub(crate) fn panicked(part: Part, payload: &unwind::Payload) -> Self {
        Self::Panicked { part, message: unwind::message(&**payload).to_owned() }
    }
}

/// Two errors of a handler are equal only if they are the same one.
impl PartialEq for FinishError {
    #[allow(clippy::disallowed_types, reason = "see the type")]
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Failed(left), Self::Failed(right)) => std::sync::Arc::ptr_eq(left, right),
            (
                Self::Panicked { part, message },
                Self::Panicked { part: other_part, message: other_message },
            ) => part == other_part && message == other_message,
            (Self::Rejected(left), Self::Rejected(right)) => left == right,
            (Self::WouldDeadlock, Self::WouldDeadlock) | (Self::TimedOut, Self::TimedOut) => true,
            _ => false,
        }
    }
}

impl Eq for FinishError {}

impl fmt::Display for FinishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(_) => f.write_str("the handler failed"),
            Self::Panicked { message, .. } => write!(f, "the handler panicked: {message}"),
            Self::Rejected(reason) => write!(f, "a queued task was rejected: {reason}"),
            Self::WouldDeadlock => WouldDeadlock.fmt(f),
            Self::TimedOut => f.write_str("the tasks did not finish within the time limit"),
        }
    }
}

impl Error for FinishError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        if let Self::Failed(error) = self { Some(&**error) } else { None }
    }
}

/// The error returned when a thread tries to block on work that it has to run itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WouldDeadlock;

impl fmt::Display for WouldDeadlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting on the executor's own thread would deadlock")
    }
}

impl Error for WouldDeadlock {}
