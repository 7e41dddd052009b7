//! Acknowledgements that are on their way while a subscription goes to another place: it goes behind them, so that none deletes what comes again.

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use crate::util::gate::Gate;

/// Calls something when the last one that has it lets go of it.
pub(crate) struct Behind(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Behind {
    pub(crate) fn new(then: impl FnOnce() + Send + 'static) -> Self {
        Self(Mutex::new(Some(Box::new(then))))
    }
}

impl Drop for Behind {
    fn drop(&mut self) {
        let then = self.0.lock().take();
        if let Some(then) = then {
            contained(then);
        }
    }
}

/// The acknowledgements of a consumer.
#[derive(Default)]
pub(crate) struct Acks {
    gate: Gate,
    /// What waits for those that are on their way; there before the gate is closed.
    behind: Mutex<Option<Arc<Behind>>>,
}

/// One that is on its way.
pub(crate) struct Acking<'a>(&'a Acks);

impl Acks {
    /// Begins one; not once the subscription goes to another place.
    pub(crate) fn begin(&self) -> Option<Acking<'_>> {
        self.gate.enter(1).map(|_| Acking(self))
    }

    /// Lets none begin any more, and keeps this until those are done that have.
    pub(crate) fn end(&self, behind: &Arc<Behind>) {
        *self.behind.lock() = Some(Arc::clone(behind));
        if self.gate.close() != Some(true) {
            self.let_go();
        }
    }

    fn let_go(&self) {
        let behind = self.behind.lock().take();
        drop(behind);
    }
}

impl Drop for Acking<'_> {
    fn drop(&mut self) {
        if self.0.gate.leave(1, 0).drained {
            self.0.let_go();
        }
    }
}
