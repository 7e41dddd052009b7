//! Entries that wait for a consumer.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_ledger::Position;

use super::EntryInfo;

/// An entry that waits for a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueuedEntry {
    pub(crate) position: Position,
    pub(crate) info: EntryInfo,
    /// None if it is to be read again.
    pub(crate) payload: Option<Bytes>,
    /// Somebody had it before, who may have acknowledged it since.
    pub(crate) was_delivered: bool,
}

/// Entries that wait, in the order of the topic, whatever order they come in.
#[derive(Debug, Default)]
pub(crate) struct DispatchQueue {
    entries: VecDeque<QueuedEntry>,
    /// It is to be sorted before the next look.
    is_unsorted: bool,
}

impl DispatchQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Puts one in its place.
    pub(crate) fn push(&mut self, waiting: QueuedEntry) {
        self.is_unsorted |= self.entries.back().is_some_and(|last| last.position > waiting.position);
        self.entries.push_back(waiting);
    }

    fn sort(&mut self) {
        if std::mem::take(&mut self.is_unsorted) {
            // Stable: it finds what is in order already.
            self.entries.make_contiguous().sort_by_key(|waiting| waiting.position);
        }
    }

    /// Takes the first one, unless that is to be read again: nothing overtakes it.
    pub(crate) fn pop(&mut self) -> Option<QueuedEntry> {
        self.sort();
        self.entries.front()?.payload.as_ref()?;
        self.entries.pop_front()
    }

    /// Takes them all, in order.
    pub(crate) fn take(&mut self) -> VecDeque<QueuedEntry> {
        self.sort();
        std::mem::take(&mut self.entries)
    }

    /// Those that are to be read again before anything else can be taken.
    pub(crate) fn leading_replays(&mut self) -> impl Iterator<Item = &QueuedEntry> {
        self.sort();
        self.entries.iter().take_while(|waiting| waiting.payload.is_none())
    }

    /// The one at this position.
    pub(crate) fn find(&mut self, position: Position) -> Option<&mut QueuedEntry> {
        self.sort();
        let at = self.entries.binary_search_by_key(&position, |waiting| waiting.position).ok()?;
        self.entries.get_mut(at)
    }

    /// Takes out the one at this position.
    pub(crate) fn remove(&mut self, position: Position) -> Option<QueuedEntry> {
        self.sort();
        let at = self.entries.binary_search_by_key(&position, |waiting| waiting.position).ok()?;
        self.entries.remove(at)
    }

    /// Takes those of which this is so, in order.
    pub(crate) fn extract(&mut self, mut is_so: impl FnMut(&QueuedEntry) -> bool) -> Vec<QueuedEntry> {
        self.sort();
        let mut taken = Vec::new();
        if self.entries.iter().any(&mut is_so) {
            for waiting in std::mem::take(&mut self.entries) {
                if is_so(&waiting) { taken.push(waiting) } else { self.entries.push_back(waiting) }
            }
        }
        taken
    }
}
