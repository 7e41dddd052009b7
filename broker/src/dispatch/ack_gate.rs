//! Orders a seek after in-flight acknowledgements.
//!
//! The cursor is reset only once they finish, so a late ack cannot delete a message that the seek must
//! redeliver.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::util::gate::Gate;

/// Runs a seek when dropped. Each [`AckGate`] with acknowledgements in flight holds a reference to it.
pub(crate) struct DeferredSeek(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl DeferredSeek {
    pub(crate) fn new(seek: impl FnOnce() + Send + 'static) -> Self {
        Self(Mutex::new(Some(Box::new(seek))))
    }
}

impl Drop for DeferredSeek {
    fn drop(&mut self) {
        let seek = self.0.lock().take();
        if let Some(seek) = seek {
            contained(seek);
        }
    }
}

/// Counts the in-flight acknowledgements of one consumer.
#[derive(Default)]
pub(crate) struct AckGate {
    gate: Gate,
    /// The seek that is waiting for the acknowledgements. It is stored before the gate is closed.
    seek: Mutex<Option<Arc<DeferredSeek>>>,
}

/// Marks one acknowledgement as in flight until dropped.
pub(crate) struct AckGuard<'a>(&'a AckGate);

impl AckGate {
    /// Starts an acknowledgement and returns its guard. Returns `None` if a seek has closed the gate.
    pub(crate) fn begin(&self) -> Option<AckGuard<'_>> {
        self.gate.enter(1).map(|_| AckGuard(self))
    }

    /// Rejects new acknowledgements, and holds a reference to `seek` until those in flight have finished.
    pub(crate) fn close(&self, seek: &Arc<DeferredSeek>) {
        *self.seek.lock() = Some(Arc::clone(seek));
        if self.gate.close() != Some(true) {
            self.release_seek();
        }
    }

    fn release_seek(&self) {
        let seek = self.seek.lock().take();
        drop(seek);
    }
}

impl Drop for AckGuard<'_> {
    fn drop(&mut self) {
        if self.0.gate.leave(1, 0).drained {
            self.0.release_seek();
        }
    }
}
