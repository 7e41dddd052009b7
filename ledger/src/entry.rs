//! The entries that reads return.

use bytes::Bytes;
use folio_cache::{InFlight, ReadEntry};
use folio_log::storage::Position;

/// An entry returned by a read.
///
/// An entry can be held for any time without delaying other reads, unless its cursor
/// [keeps entries in flight](crate::ManagedCursor::keep_entries_in_flight).
#[derive(Clone, Debug)]
pub struct Entry {
    /// The position of the entry.
    pub position: Position,
    /// The appended bytes, which the readers of the entry share.
    pub payload: Bytes,
    in_flight: InFlight,
}

impl Entry {
    /// Creates an entry that does not count as in flight, for example to test a consumer.
    pub fn new(position: Position, payload: Bytes) -> Self {
        Self { position, payload, in_flight: InFlight::default() }
    }

    /// Returns `true` if the entry [counts as in flight](crate::ManagedCursor::keep_entries_in_flight).
    ///
    /// One that was found in the cache does not.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.has_permit()
    }

    /// Returns the same entry, no longer counted as in flight.
    ///
    /// The payload is not copied. The caller is responsible for limiting the memory of detached entries.
    ///
    /// ```
    /// # use folio_ledger::{Entry, Position};
    /// # let entries = vec![Entry::new(Position { ledger: 0, entry: 0 }, "a".into())];
    /// let detached: Vec<Entry> = entries.into_iter().map(Entry::detach).collect();
    /// ```
    #[must_use]
    pub fn detach(self) -> Self {
        Self::new(self.position, self.payload)
    }

    /// Detaches the entry in place, and returns its share of the read's permit.
    #[inline]
    pub(crate) fn take_in_flight(&mut self) -> InFlight {
        std::mem::take(&mut self.in_flight)
    }

    /// Detaches `entries` in place.
    #[inline]
    pub(crate) fn detach_all(entries: &mut [Self]) {
        for entry in entries {
            drop(entry.take_in_flight());
        }
    }
}

impl From<ReadEntry<Bytes>> for Entry {
    #[inline]
    fn from(read: ReadEntry<Bytes>) -> Self {
        let ((ledger, entry), payload, in_flight) = read.into_parts();
        Self { position: Position { ledger, entry }, payload, in_flight }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (self.position, &self.payload) == (other.position, &other.payload)
    }
}

impl Eq for Entry {}
