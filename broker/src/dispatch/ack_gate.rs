//! Acknowledgements that are on their way while a subscription goes to another place: it goes behind them, so that none deletes what comes again.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::util::gate::Gate;

/// Calls something when the last one that has it lets go of it.
pub(crate) struct DeferredSeek(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl DeferredSeek {
    pub(crate) fn new(then: impl FnOnce() + Send + 'static) -> Self {
        Self(Mutex::new(Some(Box::new(then))))
    }
}

impl Drop for DeferredSeek {
    fn drop(&mut self) {
        let then = self.0.lock().take();
        if let Some(then) = then {
            contained(then);
        }
    }
}

/// The acknowledgements of a consumer.
#[derive(Default)]
pub(crate) struct AckGate {
    gate: Gate,
    /// What waits for those that are on their way; there before the gate is closed.
    seek: Mutex<Option<Arc<DeferredSeek>>>,
}

/// One that is on its way.
pub(crate) struct AckGuard<'a>(&'a AckGate);

impl AckGate {
    /// Begins one; not once the subscription goes to another place.
    pub(crate) fn begin(&self) -> Option<AckGuard<'_>> {
        self.gate.enter(1).map(|_| AckGuard(self))
    }

    /// Lets none begin any more, and keeps this until those are done that have.
    pub(crate) fn close(&self, behind: &Arc<DeferredSeek>) {
        *self.seek.lock() = Some(Arc::clone(behind));
        if self.gate.close() != Some(true) {
            self.release_seek();
        }
    }

    fn release_seek(&self) {
        let behind = self.seek.lock().take();
        drop(behind);
    }
}

impl Drop for AckGuard<'_> {
    fn drop(&mut self) {
        if self.0.gate.leave(1, 0).drained {
            self.0.release_seek();
        }
    }
}
