//! Keeps the server's own stop from reaching the replicators as a failure of each stream.
//!
//! The server cancels its streams before it closes the broker. A replicator takes a dropped callback for a lost
//! connection, so the callbacks of those streams are retained until the server itself is dropped.

use std::sync::{Arc, Weak};

use folio_broker::ledger::Done;
use folio_broker::{Position, RemoteError, RemoteListener, RemoteProducer};
use folio_sync::Mutex;

type Connected = Done<Box<dyn RemoteProducer>, RemoteError>;

#[derive(Default)]
pub(super) struct Shutdown {
    /// `None` until the server stops.
    callbacks: Mutex<Option<Vec<Box<dyn Send>>>>,
}

impl Shutdown {
    pub(super) fn begin(&self) {
        self.callbacks.lock().get_or_insert_default();
    }

    fn has_begun(&self) -> bool {
        self.callbacks.lock().is_some()
    }

    /// Retains `callback` if the server is stopping, and otherwise drops it.
    fn retain(&self, callback: impl Send + 'static) {
        if let Some(callbacks) = &mut *self.callbacks.lock() {
            callbacks.push(Box::new(callback));
        }
    }
}

/// Returns a callback that completes `done`, except with a failure during the stop.
pub(super) fn guard_attempt(shutdown: Weak<Shutdown>, done: Connected) -> Connected {
    Done::new(move |result| match shutdown.upgrade() {
        Some(shutdown) if result.is_err() && shutdown.has_begun() => shutdown.retain(done),
        _ => done.complete(result),
    })
}

/// Returns a listener that forwards everything to `listener`, except a failure during the stop.
pub(super) fn guard_listener(
    shutdown: Weak<Shutdown>,
    listener: Box<dyn RemoteListener>,
) -> Box<dyn RemoteListener> {
    Box::new(GuardedListener { inner: listener.into(), shutdown })
}

struct GuardedListener {
    inner: Arc<dyn RemoteListener>,
    shutdown: Weak<Shutdown>,
}

impl RemoteListener for GuardedListener {
    fn acknowledged(&self, position: Position) {
        self.inner.acknowledged(position);
    }

    fn failed(&self, error: RemoteError) {
        if !self.shutdown.upgrade().is_some_and(|shutdown| shutdown.has_begun()) {
            self.inner.failed(error);
        }
    }

    fn max_sent(&self) -> Position {
        self.inner.max_sent()
    }

    fn last_confirmed(&self) -> Option<Position> {
        self.inner.last_confirmed()
    }
}

impl Drop for GuardedListener {
    fn drop(&mut self) {
        if let Some(shutdown) = self.shutdown.upgrade() {
            shutdown.retain(Arc::clone(&self.inner));
        }
    }
}
