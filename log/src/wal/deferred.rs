//! Values that are stored when their owner is dropped or their store is closed.

use std::fmt;
use std::sync::{Arc, Weak};

use folio_sync::Mutex;

use super::Log;
use super::change::{Change, Completion, Edit, Reply};
use super::error::LogError;
use super::operation::{Kind, Payloads};
use crate::future::Promise;

/// A value of a log that is not worth a write of its own, but must survive a clean stop.
///
/// It is stored when this is dropped or the store is [closed](crate::LogStore::close), which also returns its error.
/// [`clear`](Self::clear) it before starting any other change of the log's value, which it would overwrite.
#[doc(hidden)]
pub struct DeferredValue(Arc<Slot>);

struct Slot {
    log: Log,
    value: Mutex<Option<Payloads>>,
}

/// The deferred values of one store.
#[derive(Default)]
pub(crate) struct DeferredValues(Mutex<Vec<Weak<Slot>>>);

impl DeferredValue {
    /// Creates a slot for `log` that has no value yet.
    pub fn new(log: &Log) -> Self {
        let slot = Arc::new(Slot { log: log.clone(), value: Mutex::new(None) });

        let mut slots = log.0.store.deferred.0.lock();
        if slots.len() == slots.capacity() {
            slots.retain(|slot| slot.strong_count() > 0);
        }
        slots.push(Arc::downgrade(&slot));
        Self(slot)
    }

    /// Replaces the deferred value with a copy of `value`.
    ///
    /// # Errors
    /// Fails if the value is too large, or if the store is closed.
    pub fn set(&self, value: &[u8]) -> Result<(), LogError> {
        let Slot { log, value: deferred } = &*self.0;
        log.0.core().check_open()?;
        *deferred.lock() = Some(log.limits().copy_value(value)?);
        Ok(())
    }

    /// Discards the deferred value.
    pub fn clear(&self) {
        *self.0.value.lock() = None;
    }
}

impl Drop for DeferredValue {
    fn drop(&mut self) {
        self.0.submit();
    }
}

impl fmt::Debug for DeferredValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredValue").field("log", &self.0.log).finish_non_exhaustive()
    }
}

impl DeferredValues {
    pub(crate) fn submit_all(&self) {
        let slots = self.0.lock().clone();
        for slot in slots.iter().filter_map(Weak::upgrade) {
            slot.submit();
        }
    }
}

impl Slot {
    /// Queues the value, if there is one. It ignores the queue's limit, because nothing could retry it.
    fn submit(&self) {
        // The lock is held until the value is queued, so a change that starts after a `clear` comes after it.
        let mut deferred = self.value.lock();
        let Some(value) = deferred.take() else { return };

        let edit = Edit::new(&self.log.0.shared, Kind::SetValue, None, value);
        let change = Change::new([edit].into(), Completion::Synced, Reply::Done(Promise::new().0));
        let core = self.log.0.core();
        core.enqueue(core.control.lock(), change);
    }
}
