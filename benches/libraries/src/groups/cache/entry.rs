//! Entries, positions and payloads for the cache benchmarks.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use bytes::Bytes;

/// A ledger ID and an entry ID.
pub(super) type Position = (i64, i64);

/// Entries per ledger.
const LEDGER: u64 = 50_000;

/// Returns the position of the entry with zero-based index `number` in the log.
#[inline]
pub(super) fn numbered(number: u64) -> Position {
    ((number / LEDGER).cast_signed(), (number % LEDGER).cast_signed())
}

/// Consecutive entries of one ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// The position of the first entry.
    pub(super) first: Position,
    /// The number of entries.
    pub(super) count: i64,
}

impl Run {
    /// Returns the position after the last entry.
    pub(super) fn end(self) -> Position {
        (self.first.0, self.first.1 + self.count)
    }

    pub(super) fn range(self) -> Range<Position> {
        self.first..self.end()
    }

    pub(super) fn positions(self) -> impl Iterator<Item = Position> {
        (self.first.1..self.end().1).map(move |entry| (self.first.0, entry))
    }
}

/// A range of entries to remove.
#[derive(Clone, Debug)]
pub(super) struct Cut {
    /// The requested range, which may extend beyond the cached entries.
    pub(super) range: Range<Position>,
    /// The cached entries within `range`. The peer needs it because it cannot scan a range.
    pub(super) found: Run,
}

impl Cut {
    /// Returns a cut that covers exactly `run`.
    pub(super) fn run(run: Run) -> Self {
        Self { range: run.range(), found: run }
    }
}

/// A cached entry with its position, payload and eviction state.
#[derive(Debug)]
pub(super) struct Entry {
    position: Position,
    data: Bytes,
    expected: AtomicI32,
    removed: AtomicBool,
}

impl Entry {
    #[inline]
    pub(super) fn new(position: Position, data: Bytes) -> Self {
        Self { position, data, expected: AtomicI32::new(0), removed: AtomicBool::new(false) }
    }

    pub(super) fn position(&self) -> Position {
        self.position
    }

    pub(super) fn weight(&self) -> u64 {
        self.data.len() as u64
    }

    /// Resets the eviction state before an insert, and sets the number of expected reads.
    pub(super) fn renew(&self, expected: u32) {
        // Relaxed: the map publishes the entry afterwards.
        self.expected.store(expected.cast_signed(), Ordering::Relaxed);
        self.removed.store(false, Ordering::Relaxed);
    }

    pub(super) fn is_expected(&self) -> bool {
        // Relaxed: as in `renew`.
        self.expected.load(Ordering::Relaxed) > 0
    }

    /// Marks the entry as removed from its map.
    pub(super) fn set_removed(&self) {
        // Relaxed: the removal queue tolerates a stale value.
        self.removed.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_removed(&self) -> bool {
        // Relaxed: as in `set_removed`.
        self.removed.load(Ordering::Relaxed)
    }
}

/// The owner of an empty buffer, aligned to prevent false sharing between reference counts.
#[derive(Debug)]
#[repr(align(128))]
struct Nothing;

impl AsRef<[u8]> for Nothing {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

/// Returns an empty reference-counted buffer, which costs as much to clone as any shared buffer.
pub(super) fn empty() -> Bytes {
    Bytes::from_owner(Nothing)
}

/// Returns a reference-counted buffer of one byte.
pub(super) fn one_byte() -> Bytes {
    Bytes::from(vec![7_u8]).clone()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A buffer owner whose drop is observable through an `Arc` count.
    struct ObservedOwner {
        _count: Arc<()>,
    }

    impl AsRef<[u8]> for ObservedOwner {
        fn as_ref(&self) -> &[u8] {
            Nothing.as_ref()
        }
    }

    #[test]
    fn a_clone_of_an_empty_buffer_with_an_owner_retains_it() {
        let count = Arc::new(());
        let buffer = Bytes::from_owner(ObservedOwner { _count: Arc::clone(&count) });
        let clone = buffer.clone();
        assert!(buffer.is_empty());
        drop(buffer);
        assert_eq!(Arc::strong_count(&count), 2, "the clone retains the owner");
        drop(clone);
        assert_eq!(Arc::strong_count(&count), 1);
    }

    #[test]
    fn a_ledger_ends_after_fifty_thousand_entries() {
        assert_eq!([numbered(0), numbered(49_999), numbered(50_000)], [(0, 0), (0, 49_999), (1, 0)]);
        let run = Run { first: numbered(49_998), count: 2 };
        assert!(run.positions().eq([(0, 49_998), (0, 49_999)]));
        assert!(run.range().contains(&(0, 49_999)) && !run.range().contains(&(1, 0)));
    }
}
