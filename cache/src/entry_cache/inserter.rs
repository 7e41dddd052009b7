//! Caching of appended entries.

use std::fmt;

use folio_range_cache::Inserter;
use folio_sync::Arc;
use folio_sync::time::Instant;

use super::fill::Fill;
use super::payload::Payload;
use crate::Position;

/// Inserts appended entries into an [`EntryCache`](super::EntryCache).
///
/// Like an [`Inserter`], it serves one writer at a time.
pub struct EntryInserter<V> {
    fill: Arc<Fill<V>>,
    inserter: Inserter<V>,
}

impl<V: Payload> EntryInserter<V> {
    pub(super) fn new(fill: &Arc<Fill<V>>) -> Self {
        Self { fill: Arc::clone(fill), inserter: fill.cache.inserter() }
    }

    /// Inserts an entry that is expected to be read `expected_reads` times, and returns `true` on success.
    ///
    /// `now` is the insertion time, and may come from a coarse clock. Returns `false` if the position is
    /// already cached, its slot is temporarily in use, the budget is exhausted, or a required copy of the
    /// payload fails.
    ///
    /// # Panics
    /// Panics in the same cases as [`Inserter::insert_batch`].
    pub fn insert(&mut self, position: Position, value: V, expected_reads: u32, now: Instant) -> bool {
        self.insert_batch([(position, value, expected_reads)], now) == 1
    }

    /// Inserts a batch of `(position, value, expected_reads)` items, and returns how many were inserted.
    ///
    /// # Panics
    /// Panics in the same cases as [`Inserter::insert_batch`].
    pub fn insert_batch(
        &mut self,
        batch: impl IntoIterator<Item = (Position, V, u32)>,
        now: Instant,
    ) -> usize {
        self.fill.insert(&mut self.inserter, batch, false, now)
    }

    /// Releases the current page, like [`Inserter::leave`]. Call this before the writer goes idle.
    pub fn leave(&mut self) {
        self.inserter.leave();
    }
}

impl<V> fmt::Debug for EntryInserter<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryInserter").field("inserter", &self.inserter).finish_non_exhaustive()
    }
}
