//! Result and error types for turn operations.

use std::error::Error;
use std::fmt;

use folio_sync::RejectReason;

use crate::ownership::Ownership;
use crate::work::Work;

/// The result of [`Turn::record`](crate::Turn::record).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use = "if this is `MustRun`, the caller must join or schedule the turn"]
pub enum Recorded {
    /// The turn has no owner, so the caller must join or schedule it.
    ///
    /// The demand remains pending until the turn is joined or scheduled.
    MustRun,
    /// The turn has a running or queued owner, which will receive the demand.
    ///
    /// If the current step returns [`Wait`](crate::Next::Wait), soft demand remains pending until urgent
    /// demand wakes the turn.
    Seen,
    /// The turn has no owner and does not need to run: the demand is empty, or is soft and the turn is
    /// waiting.
    ///
    /// Soft demand remains pending until urgent demand wakes the turn.
    Waits,
}

impl Recorded {
    /// Returns `true` if the caller must join or schedule the turn.
    pub fn must_run(self) -> bool {
        self == Self::MustRun
    }
}

/// The result of [`Turn::join`](crate::Turn::join).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Joined {
    /// The current thread ran the turn and released ownership.
    Ran,
    /// The current thread exhausted the budget and transferred ownership to a queued job.
    Yielded,
    /// The turn already has an owner, which may be the current thread in an enclosing call.
    ///
    /// Demand recorded before this call is handled as described for [`Recorded::Seen`].
    Elsewhere,
    /// No steps ran, because there is no demand or the turn is waiting and has only soft demand.
    Nothing,
}

/// The result of [`Turn::schedule`](crate::Turn::schedule).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheduled {
    /// A job was submitted and took ownership of the turn.
    Queued,
    /// The turn is already owned by a thread or a queued job.
    Elsewhere,
    /// No job was submitted, because there is no demand or the turn is waiting and has only soft demand.
    Nothing,
}

/// The reason an executor did not run a turn's job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Why {
    /// The executor rejected the job.
    Refused(RejectReason),
    /// The executor accepted the job but dropped it without running it.
    Dropped,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => write!(f, "rejected by the executor: {reason}"),
            Self::Dropped => f.write_str("dropped by the executor without running"),
        }
    }
}

/// An error that returns ownership of a turn after an executor rejected or dropped its job.
///
/// The receiver should run the turn, schedule it on another executor, shut the work down, or call
/// [`settle`](Self::settle) to delegate to [`Work::stranded`].
#[must_use = "this error owns the turn; run, reschedule or settle it"]
pub struct Stranded<W: Work> {
    /// Exclusive ownership of the turn.
    pub ownership: Ownership<W>,
    /// The reason the job did not run.
    pub why: Why,
}

impl<W: Work> Stranded<W> {
    /// Passes this error to [`Work::stranded`].
    pub fn settle(self) {
        W::stranded(self);
    }
}

impl<W: Work> fmt::Debug for Stranded<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stranded").field("why", &self.why).finish_non_exhaustive()
    }
}

impl<W: Work> fmt::Display for Stranded<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the turn's job was {}", self.why)
    }
}

impl<W: Work> Error for Stranded<W> {}
