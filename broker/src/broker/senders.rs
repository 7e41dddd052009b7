//! Tracks client producers with messages in flight, so that shutdown can wait for them.
//!
//! A producer registers under the lock with its first in-flight message, and deregisters when the last one
//! completes. While registered, it only checks the `is_closed` flag. Seeing that flag late is harmless,
//! because shutdown also waits for the messages sent in the meantime.

use std::collections::BTreeMap;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::error::Error;

type DrainCallback = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    active: usize,
    /// Callbacks to run when `active` reaches 0.
    on_drained: Vec<DrainCallback>,
    /// Why the first producer that gave up during shutdown could not store its messages.
    failure: Option<Error>,
    /// The producers that have had failed sends, each by a unique key.
    failed: BTreeMap<usize, Box<dyn FailedProducer>>,
}

/// A producer that has had failed sends.
pub(crate) trait FailedProducer: Send {
    /// Returns `true` while the producer, or a future with one of its errors, exists.
    fn is_in_use(&self) -> bool;

    /// Returns the first error that no caller has received.
    fn unreported_error(&self) -> Option<Error>;
}

/// Counts the client producers that have messages in flight.
#[derive(Default)]
pub(crate) struct ActiveSenders {
    state: Mutex<State>,
    is_closed: AtomicBool,
}

/// Delays broker shutdown while a client producer has messages in flight.
///
/// Must not be dropped under a lock, because dropping the last guard runs the shutdown callbacks.
pub(crate) struct SenderGuard(Arc<ActiveSenders>);

impl ActiveSenders {
    /// Registers a producer for its first in-flight message. Returns `None` if shutdown has begun.
    pub(crate) fn enter(this: &Arc<Self>) -> Option<SenderGuard> {
        let mut state = this.state.lock();
        if this.is_closed() {
            return None;
        }
        state.active += 1;
        Some(SenderGuard(Arc::clone(this)))
    }

    /// Returns `true` if shutdown has begun, so that new sends should be rejected.
    pub(crate) fn is_closed(&self) -> bool {
        // Relaxed: the flag is set under the lock, which `enter` also holds. For other callers it is a hint.
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Records that a producer has failed its in-flight messages, if shutdown was waiting for them.
    pub(crate) fn report_failure(&self, error: impl FnOnce() -> Error) {
        if self.is_closed() {
            self.state.lock().failure.get_or_insert_with(error);
        }
    }

    /// Makes the broker's close report the errors of `producer` that no caller receives.
    pub(crate) fn watch(&self, key: usize, producer: Box<dyn FailedProducer>) {
        let mut state = self.state.lock();
        let is_new = state.failed.insert(key, producer).is_none();
        if !is_new || !state.failed.len().is_power_of_two() {
            return;
        }

        // Of the producers that are gone, one with an unreported error is enough.
        let mut has_error = false;
        state.failed.retain(|_, producer| {
            producer.is_in_use()
                || (producer.unreported_error().is_some() && !std::mem::replace(&mut has_error, true))
        });
    }

    /// Returns the error of a send that failed during shutdown, or that no caller has received.
    pub(super) fn failure(&self) -> Option<Error> {
        let state = self.state.lock();
        state
            .failure
            .clone()
            .or_else(|| state.failed.values().find_map(|producer| producer.unreported_error()))
    }

    /// Rejects further registrations, and calls `on_drained` once all in-flight messages have completed.
    pub(crate) fn close(&self, on_drained: impl FnOnce() + Send + 'static) {
        let mut state = self.state.lock();
        // Relaxed: see `is_closed`.
        self.is_closed.store(true, Ordering::Relaxed);
        if state.active > 0 {
            return state.on_drained.push(Box::new(on_drained));
        }
        drop(state);
        on_drained();
    }
}

impl Drop for SenderGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.active -= 1;
        let callbacks = if state.active == 0 { std::mem::take(&mut state.on_drained) } else { Vec::new() };
        drop(state);
        for callback in callbacks {
            contained(callback);
        }
    }
}
