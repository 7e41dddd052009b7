//! Entries that wait for a consumer.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_ledger::Position;

use super::Facts;

/// An entry that waits for a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) position: Position,
    pub(crate) facts: Facts,
    /// None if it is to be read again.
    pub(crate) payload: Option<Bytes>,
    /// Somebody had it before, who may have acknowledged it since.
    pub(crate) was_given: bool,
}

/// Entries that wait, in the order of the topic, whatever order they come in.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    queue: VecDeque<Waiting>,
    /// It is to be sorted before the next look.
    is_mixed: bool,
}

impl Lane {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Puts one in its place.
    pub(crate) fn push(&mut self, waiting: Waiting) {
        self.is_mixed |= self.queue.back().is_some_and(|last| last.position > waiting.position);
        self.queue.push_back(waiting);
    }

    fn sort(&mut self) {
        if std::mem::take(&mut self.is_mixed) {
            // Stable: it finds what is in order already.
            self.queue.make_contiguous().sort_by_key(|waiting| waiting.position);
        }
    }

    /// Takes the first one, unless that is to be read again: nothing overtakes it.
    pub(crate) fn pop(&mut self) -> Option<Waiting> {
        self.sort();
        self.queue.front()?.payload.as_ref()?;
        self.queue.pop_front()
    }

    /// Takes them all, in order.
    pub(crate) fn take(&mut self) -> VecDeque<Waiting> {
        self.sort();
        std::mem::take(&mut self.queue)
    }

    /// Those that are to be read again before anything else can be taken.
    pub(crate) fn absent(&mut self) -> impl Iterator<Item = &Waiting> {
        self.sort();
        self.queue.iter().take_while(|waiting| waiting.payload.is_none())
    }

    /// The one at this position.
    pub(crate) fn find(&mut self, position: Position) -> Option<&mut Waiting> {
        self.sort();
        let at = self.queue.binary_search_by_key(&position, |waiting| waiting.position).ok()?;
        self.queue.get_mut(at)
    }

    /// Takes out the one at this position.
    pub(crate) fn take_out(&mut self, position: Position) -> Option<Waiting> {
        self.sort();
        let at = self.queue.binary_search_by_key(&position, |waiting| waiting.position).ok()?;
        self.queue.remove(at)
    }

    /// Takes those of which this is so, in order.
    pub(crate) fn extract(&mut self, mut is_so: impl FnMut(&Waiting) -> bool) -> Vec<Waiting> {
        self.sort();
        let mut taken = Vec::new();
        if self.queue.iter().any(&mut is_so) {
            for waiting in std::mem::take(&mut self.queue) {
                if is_so(&waiting) { taken.push(waiting) } else { self.queue.push_back(waiting) }
            }
        }
        taken
    }
}
