//! Keeps the process from exiting while the thread of a dropped executor has tasks to run.
//!
//! The drop itself cannot wait for them. It may run on the only thread of an async runtime, which the handler may need.

#![allow(clippy::disallowed_types, reason = "a model has no exit, and does not compile this module")]

use std::sync::{Condvar, Mutex, Once, PoisonError};

use crate::frame::Frame;

/// The number of [`ExitGuard`]s.
static GUARDS: Mutex<usize> = Mutex::new(0);
static GUARD_DROPPED: Condvar = Condvar::new();

unsafe extern "C" {
    safe fn atexit(callback: extern "C" fn()) -> std::ffi::c_int;
}

/// Postpones the exit of the process until it is dropped.
pub(super) struct ExitGuard(());

impl ExitGuard {
    pub(super) fn new() -> Self {
        static HOOK: Once = Once::new();
        // This fails only without memory, or once the exit has begun.
        HOOK.call_once(|| _ = atexit(wait_for_guards));

        *GUARDS.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        Self(())
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        *GUARDS.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        GUARD_DROPPED.notify_all();
    }
}

extern "C" fn wait_for_guards() {
    // A handler that calls `exit` would wait for itself.
    if !Frame::exists() {
        let guards = GUARDS.lock().unwrap_or_else(PoisonError::into_inner);
        drop(GUARD_DROPPED.wait_while(guards, |guards| *guards > 0));
    }
}
