//! The trait that defines a turn's work.

use folio_sync::unwind::Payload;

use crate::demand::Demand;
use crate::outcome::Stranded;
use crate::turn::Turn;

/// The action a turn takes after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Next {
    /// Run another step, because more work may remain. Counts against the budget.
    Again,
    /// Release ownership until any demand is recorded.
    Idle,
    /// Release ownership until urgent demand is recorded.
    ///
    /// Use this to wait for an in-flight operation. Its completion must record urgent demand.
    Wait,
}

/// Information about a step that panicked.
#[derive(Debug)]
#[non_exhaustive]
pub struct Panicked<'a> {
    /// The demand passed to the step.
    pub demand: Demand,
    /// The panic payload.
    pub payload: &'a Payload,
}

/// The action a turn takes after a step panics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Recovery {
    /// Record this demand and propagate the panic.
    ///
    /// The thread running the turn resumes unwinding after it releases or transfers ownership.
    Propagate(Demand),
    /// Record this demand and discard the panic.
    Contain(Demand),
}

/// The state of a [`Turn`] and the work that its owner performs on it.
pub trait Work: Send + Sized + 'static {
    /// Performs one unit of work and returns what the turn should do next.
    ///
    /// `demand` contains the flags recorded since the previous step. They are delivered only once, so save
    /// any that cannot be handled yet in `self`. The step has exclusive access to the state, and no lock is
    /// held.
    ///
    /// A step may record demand on its own turn. Joining or scheduling that turn immediately returns
    /// [`Elsewhere`](crate::Joined::Elsewhere). Clone `turn` into callbacks as needed, but do not store a
    /// clone in `self`: the reference cycle would leak the turn.
    fn step(&mut self, turn: &Turn<Self>, demand: Demand) -> Next;

    /// Repairs the state after a step panics, and returns the demand that still needs handling.
    ///
    /// The current thread still owns the turn. The returned demand is recorded atomically with the release of
    /// ownership, and does not itself cause another step. To retry later, set a timer that records demand and
    /// joins the turn. If other demand is pending before the release, including from that timer, the owner
    /// keeps running within its budget.
    ///
    /// The default implementation returns the failed step's demand in [`Recovery::Propagate`]. A panic in
    /// this method has the same effect.
    fn panicked(&mut self, turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        let _ = turn;
        Recovery::Propagate(panicked.demand)
    }

    /// Takes ownership of a turn whose job will not run.
    ///
    /// This is called when an executor drops the job without running it, or when a yield fails and the error
    /// cannot be returned to a caller. It runs on the thread where that happened, which may be unwinding.
    ///
    /// A panic in this method is discarded if it was called from the job's destructor. Otherwise the panic
    /// propagates to the executor or caller that is running the turn.
    fn stranded(stranded: Stranded<Self>);
}
