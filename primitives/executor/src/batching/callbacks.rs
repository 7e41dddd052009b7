//! An ordered list from which a cancelled caller can remove its entry.

use std::collections::BTreeMap;

/// Identifies an entry of one [`Callbacks`] list. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallbackId(u64);

/// Callbacks in the order in which they were added. Removing one takes logarithmic time and frees its memory.
pub(super) struct Callbacks<C> {
    entries: BTreeMap<CallbackId, C>,
    next_id: u64,
}

impl<C> Callbacks<C> {
    pub(super) fn push(&mut self, callback: C) -> CallbackId {
        let id = self.new_id();
        self.insert(id, callback);
        id
    }

    pub(super) fn new_id(&mut self) -> CallbackId {
        let id = CallbackId(self.next_id);
        self.next_id += 1;
        id
    }

    /// Adds a callback that keeps its ID from another list. All entries must come from that list.
    pub(super) fn insert(&mut self, id: CallbackId, callback: C) {
        self.entries.insert(id, callback);
    }

    /// Removes and returns the callback `id`, unless it has already been removed.
    pub(super) fn remove(&mut self, id: CallbackId) -> Option<C> {
        self.entries.remove(&id)
    }

    /// Removes and returns the oldest callback and its ID, if `is_ready` accepts it.
    pub(super) fn pop_if(&mut self, is_ready: impl FnOnce(&C) -> bool) -> Option<(CallbackId, C)> {
        let oldest = self.entries.first_entry()?;
        is_ready(oldest.get()).then(|| oldest.remove_entry())
    }

    /// Removes all callbacks, and returns them oldest first.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = C> + use<C> {
        std::mem::take(&mut self.entries).into_values()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl<C> Default for Callbacks<C> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), next_id: 0 }
    }
}
