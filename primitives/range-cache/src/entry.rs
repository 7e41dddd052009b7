//! The contents of a page slot.

use folio_sync::atomic::{AtomicBool, AtomicI32, AtomicU16, AtomicU64, Ordering};
use folio_sync::time::Instant;

/// A cached value with its eviction metadata.
///
/// The atomic fields publish no other memory, so all accesses are `Relaxed`. Once the entry is inserted, they
/// are accessed only while its page is pinned.
pub(crate) struct Entry<V> {
    pub(crate) value: V,
    /// The value's weight at insertion. Immutable.
    pub(crate) weight: u64,
    /// The time of the insertion or last requeue, in nanoseconds. Updated by the evictor.
    ///
    /// A cache that trims itself stores the entry's generation here instead.
    time: AtomicU64,
    /// The remaining expected reads. Each delivery decrements it, possibly below zero, and a duplicate insert
    /// overwrites it.
    expected: AtomicI32,
    /// The number of times the entry has been requeued. Updated by the evictor.
    requeues: AtomicU16,
    /// Whether the entry has been accessed since its insertion or last requeue.
    accessed: AtomicBool,
    /// Fills the last word, so that a new entry initializes it with one store.
    _padding: u8,
}

impl<V> Entry<V> {
    #[inline]
    pub(crate) fn new(value: V, weight: u64, expected_reads: u32, now: Instant) -> Self {
        Self {
            value,
            weight,
            time: AtomicU64::new(now.as_nanos()),
            expected: AtomicI32::new(count(expected_reads)),
            requeues: AtomicU16::new(0),
            accessed: AtomicBool::new(false),
            _padding: 0,
        }
    }

    /// Returns the remaining expected reads. A value of 0 or less means that none are outstanding.
    pub(crate) fn expected(&self) -> i32 {
        // Relaxed: see `Entry`.
        self.expected.load(Ordering::Relaxed)
    }

    /// Replaces the expected read count with `reads`.
    pub(crate) fn expect(&self, reads: u32) {
        // Relaxed: see `Entry`.
        self.expected.store(count(reads), Ordering::Relaxed);
    }

    /// Records one delivery by decrementing the expected read count.
    #[inline]
    pub(crate) fn mark_read(&self) {
        // Relaxed: see `Entry`.
        self.expected.fetch_sub(1, Ordering::Relaxed);
    }

    /// Marks the entry as recently accessed.
    #[inline]
    pub(crate) fn mark_accessed(&self) {
        // Relaxed: see `Entry`. Loading first avoids invalidating the cache line for other readers.
        if !self.accessed.load(Ordering::Relaxed) {
            self.accessed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the time of the insertion or last requeue.
    #[inline]
    pub(crate) fn time(&self) -> Instant {
        // Relaxed: see `Entry`.
        Instant::from_nanos(self.time.load(Ordering::Relaxed))
    }

    /// Requeues the entry if it qualifies for another round. Returns `false` if it should be evicted.
    ///
    /// Requeueing clears the accessed flag, increments the requeue count and sets the timestamp to `now`.
    #[inline]
    pub(crate) fn requeue(&self, max_requeues: u32, extend_accessed: bool, now: Instant) -> bool {
        // Relaxed: see `Entry`.
        let requeues = self.requeues.load(Ordering::Relaxed);
        let accessed = extend_accessed && self.accessed.load(Ordering::Relaxed);
        // The count saturates at `u16::MAX`, so a higher limit would never be reached.
        let expected = self.expected() > 0 && u32::from(requeues) < max_requeues.min(u16::MAX.into());
        if !accessed && !expected {
            return false;
        }
        self.accessed.store(false, Ordering::Relaxed);
        self.requeues.store(requeues.saturating_add(1), Ordering::Relaxed);
        self.time.store(now.as_nanos(), Ordering::Relaxed);
        true
    }
}

/// Converts a read count to `i32`, saturating at `i32::MAX`.
fn count(reads: u32) -> i32 {
    i32::try_from(reads).unwrap_or(i32::MAX)
}
