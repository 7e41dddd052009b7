//! The ownership guard for a turn.

use std::fmt;

use folio_sync::Executor;

use crate::outcome::{Joined, Stranded};
use crate::turn::Turn;
use crate::word::{Held, Leave};
use crate::work::Work;

/// A guard that holds exclusive ownership of a turn.
///
/// Dropping it releases ownership. Any demand remains pending until the turn is next joined or scheduled.
#[must_use = "dropping this releases ownership without handling pending demand"]
pub struct Ownership<W: Work> {
    turn: Turn<W>,
    /// `None` once ownership has been released or transferred.
    held: Option<Held>,
}

impl<W: Work> Ownership<W> {
    pub(crate) fn new(turn: Turn<W>, held: Held) -> Self {
        Self { turn, held: Some(held) }
    }

    /// Returns the owned turn.
    pub fn turn(&self) -> &Turn<W> {
        &self.turn
    }

    /// Calls `visit` with exclusive access to the state and returns its result.
    ///
    /// # Panics
    /// Panics if `visit` panics. [`Work::panicked`] is not called, so the caller is responsible for restoring
    /// the state's invariants.
    pub fn with<R>(&mut self, visit: impl FnOnce(&mut W) -> R) -> R {
        let held = self.held.as_mut().expect("the token should be present until `self` is consumed");
        self.turn.work_on(held, visit)
    }

    /// Runs the turn on the current thread with a full budget, and returns whether it finished or yielded.
    ///
    /// # Errors
    /// Returns [`Stranded`] if the budget is exhausted and the continuation cannot be queued.
    ///
    /// # Panics
    /// Panics if a step panics and [`Work::panicked`] propagates the panic.
    pub fn run(mut self) -> Result<Joined, Stranded<W>> {
        let held = self.take();
        self.turn.drive(held, false)
    }

    /// Submits the turn's job to `executor`, transferring ownership to the job.
    ///
    /// # Errors
    /// Returns [`Stranded`] if the executor rejects the job.
    pub fn schedule<E: Executor + ?Sized>(mut self, executor: &E) -> Result<(), Stranded<W>> {
        let held = self.take();
        self.turn.queue_held(held, executor)
    }

    /// Releases ownership if no demand is pending, as when a step returns [`Idle`](crate::Next::Idle).
    ///
    /// # Errors
    /// Returns `self` if demand is pending, because the thread that recorded it relies on this owner to
    /// handle it.
    pub fn leave(mut self) -> Result<(), Self> {
        let held = self.take();
        match self.turn.word().leave(held, Leave::Idle) {
            Ok(()) => Ok(()),
            Err(held) => {
                self.held = Some(held);
                Err(self)
            }
        }
    }

    fn take(&mut self) -> Held {
        self.held.take().expect("the token should be present until `self` is consumed")
    }
}

impl<W: Work> Drop for Ownership<W> {
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            self.turn.word().give_up(held);
        }
    }
}

impl<W: Work> fmt::Debug for Ownership<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ownership").field("turn", &self.turn).finish_non_exhaustive()
    }
}
