//! A trampoline that prevents recursion when an executor runs or drops a turn's job inside `submit`.
//!
//! A thread registers a thread-local frame while it runs a turn. If the same turn's job is run or dropped
//! deeper in that thread's stack, the job stores the ownership token in the frame and returns. The outer loop
//! picks up the token after `submit` returns.

use std::cell::RefCell;

use crate::word::Held;

/// An ownership token that a job returned to the enclosing frame.
pub(crate) enum Landed {
    /// The executor ran the job inline.
    ToRun(Held),
    /// The executor dropped the job inline.
    Dropped(Held),
}

struct Entry {
    turn: usize,
    landed: Option<Landed>,
}

folio_sync::thread_local! {
    /// The turns that this thread is running, innermost last.
    static FRAMES: RefCell<Vec<Entry>> = RefCell::new(Vec::new());
}

/// A guard that marks the current thread as running a turn.
pub(crate) struct Frame {
    /// `false` if `FRAMES` was already destroyed during thread exit. Inline executors then recurse.
    entered: bool,
}

impl Frame {
    pub(crate) fn enter(turn: usize) -> Self {
        let entry = Entry { turn, landed: None };
        Self { entered: FRAMES.try_with(|frames| frames.borrow_mut().push(entry)).is_ok() }
    }

    /// Removes and returns the ownership token stored in this frame, if any.
    pub(crate) fn take_landed(&self) -> Option<Landed> {
        if !self.entered {
            return None;
        }

        // Frames are dropped in LIFO order, so the last entry belongs to this frame.
        FRAMES.try_with(|frames| frames.borrow_mut().last_mut().and_then(|entry| entry.landed.take())).ok()?
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        if self.entered {
            let _gone = FRAMES.try_with(|frames| frames.borrow_mut().pop());
        }
    }
}

/// Returns `true` if the current thread has a frame for `turn`.
pub(crate) fn is_driven_here(turn: usize) -> bool {
    FRAMES.try_with(|frames| frames.borrow().iter().any(|entry| entry.turn == turn)).unwrap_or(false)
}

/// Stores the ownership token in the innermost frame for `turn`. Requires [`is_driven_here`] to be `true`.
pub(crate) fn land(turn: usize, landed: Landed) {
    FRAMES.with(|frames| {
        let mut frames = frames.borrow_mut();
        let entry = frames
            .iter_mut()
            .rfind(|entry| entry.turn == turn)
            .expect("the turn should have a frame on this thread");

        debug_assert!(entry.landed.is_none(), "the frame already holds an ownership token");
        entry.landed = Some(landed);
    });
}
