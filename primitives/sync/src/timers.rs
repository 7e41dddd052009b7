//! An injectable [`Timers`] trait and a thread-based implementation.

use std::fmt;
use std::time::Duration;

use crate::{Arc, Job, Rejected};

#[cfg(any(feature = "test-util", not(any(loom, shuttle))))]
pub(crate) mod schedule;
#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
mod threaded;

#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
pub use threaded::{ThreadTimers, ThreadTimersBuilder};

/// The ID of a scheduled timer, used to cancel it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerId(u64);

impl TimerId {
    /// Creates an ID from a raw value. Intended for implementations of [`Timers`].
    pub const fn from_raw(raw: u64) -> Self {
        Self(raw)
    }

    /// Returns the raw value. Intended for implementations of [`Timers`].
    pub const fn as_raw(self) -> u64 {
        self.0
    }
}

/// A service that runs jobs after a delay.
///
/// ```
/// use std::time::Duration;
///
/// use folio_sync::timers::{ThreadTimers, Timers};
/// use folio_sync::{Executor, Job, Rejected};
///
/// /// Runs a job after a delay, or immediately if the timer is rejected.
/// fn retry_later(timers: &impl Timers, job: Job) {
///     if let Err(rejected) = timers.once(Duration::from_millis(10), job) {
///         rejected.into_inner().run();
///     }
/// }
///
/// let timers = ThreadTimers::new();
/// let (tx, rx) = std::sync::mpsc::channel();
/// retry_later(&timers, Job::new(move || tx.send("ran").unwrap()));
/// assert_eq!(rx.recv(), Ok("ran"));
/// ```
pub trait Timers: Send + Sync {
    /// Schedules `job` to run once after at least `delay`, and returns the timer's ID.
    ///
    /// The job runs on the timer thread and must not block; it should pass longer work to an executor. Timers
    /// with the same deadline fire in the order they were scheduled.
    ///
    /// # Errors
    /// Returns the job in [`Rejected`] if the timer cannot be scheduled.
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>>;

    /// Cancels a timer and returns its job, which has not run.
    ///
    /// Returns `None` if the job has already started or the timer was already cancelled.
    fn cancel(&self, timer: TimerId) -> Option<Job>;
}

impl<T: Timers + ?Sized> Timers for Arc<T> {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        (**self).once(delay, job)
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        (**self).cancel(timer)
    }
}

impl fmt::Display for TimerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timer {}", self.0)
    }
}
