//! Loom models of the small private protocols, and the helpers that all private models share.
//!
//! The models record events in `std` types, because loom's would add schedules, and synchronization that hides races.
//! They assert instead of blocking, so that a lost wake-up fails with a message.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

mod delegate;
mod progress;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use folio_sync::test_util::Model;
use folio_sync::thread;

/// Checks `body` under every order of the steps, which the protocols that load, decide and store need.
pub(crate) fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

/// Like [`model`], for a race of so few steps that it has fewer than 20 executions.
pub(crate) fn small_model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().few_executions("each thread takes only a few steps").check(body);
}

/// Calls `work` with `shared` on a new thread.
pub(crate) fn in_thread<S: Send + Sync + 'static, R: Send + 'static>(
    shared: &Arc<S>,
    work: fn(&S) -> R,
) -> thread::JoinHandle<R> {
    let shared = Arc::clone(shared);
    thread::spawn(move || work(&shared))
}

/// Records that a waiter has been woken.
#[derive(Default)]
pub(crate) struct Woken(AtomicBool);

impl Woken {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(crate) fn waiter(self: &Arc<Self>) -> Waker {
        Arc::clone(self).into()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns `true` if a waiter has been neither woken nor dropped.
    pub(crate) fn is_retained(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
