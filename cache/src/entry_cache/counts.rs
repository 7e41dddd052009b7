//! Read statistics.

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicU64, Ordering};

/// Cumulative read statistics of an [`EntryCache`](super::EntryCache).
///
/// Each counter is read separately, so the snapshot is not atomic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryCacheSnapshot {
    /// The number of reads that found all their entries in the cache.
    pub hits: u64,
    /// The number of reads that found only some of their entries in the cache.
    pub partial: u64,
    /// The number of reads that found none of their entries in the cache.
    pub misses: u64,
    /// The number of requested entries that were cached.
    pub entries_hit: u64,
    /// The number of requested entries that were not cached.
    pub entries_missed: u64,
    /// The number of missing ranges that joined a storage read already in flight.
    pub coalesced: u64,
    /// The number of storage reads started.
    pub storage_reads: u64,
    /// The number of entries returned by storage.
    pub storage_entries: u64,
    /// The number of storage reads that failed.
    pub storage_failures: u64,
    /// The number of partial hits that read their whole range from storage because reading a gap failed.
    pub fallbacks: u64,
    /// The number of reads that completed with an error.
    pub failures: u64,
}

impl EntryCacheSnapshot {
    /// Returns the fraction of requested entries that were cached, from 0 to 1, or 1 before the first read.
    #[expect(clippy::cast_precision_loss, reason = "the ratio need not be exact")]
    pub fn hit_ratio(&self) -> f64 {
        let all = self.entries_hit.saturating_add(self.entries_missed);
        if all == 0 { 1.0 } else { self.entries_hit as f64 / all as f64 }
    }
}

/// Read counters. All accesses are `Relaxed` because the counters publish no other data.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Updated on every hit, so it is padded to avoid false sharing.
    pub(super) hit: CachePadded<Hits>,
    pub(super) partial: AtomicU64,
    pub(super) misses: AtomicU64,
    pub(super) partial_hit: AtomicU64,
    pub(super) entries_missed: AtomicU64,
    pub(super) storage_reads: AtomicU64,
    pub(super) storage_entries: AtomicU64,
    pub(super) storage_failures: AtomicU64,
    pub(super) fallbacks: AtomicU64,
    pub(super) failures: AtomicU64,
}

/// Counters for fully cached reads.
#[derive(Debug, Default)]
pub(super) struct Hits {
    pub(super) reads: AtomicU64,
    pub(super) entries: AtomicU64,
}

/// Adds to a counter.
pub(super) fn add(counter: &AtomicU64, count: u64) {
    // Relaxed: the counter publishes no other data.
    counter.fetch_add(count, Ordering::Relaxed);
}

/// Returns the value of a counter.
pub(super) fn get(counter: &AtomicU64) -> u64 {
    // Relaxed: the counter publishes no other data.
    counter.load(Ordering::Relaxed)
}

impl Counts {
    pub(super) fn snapshot(&self, coalesced: u64) -> EntryCacheSnapshot {
        EntryCacheSnapshot {
            hits: get(&self.hit.reads),
            partial: get(&self.partial),
            misses: get(&self.misses),
            entries_hit: get(&self.hit.entries) + get(&self.partial_hit),
            entries_missed: get(&self.entries_missed),
            coalesced,
            storage_reads: get(&self.storage_reads),
            storage_entries: get(&self.storage_entries),
            storage_failures: get(&self.storage_failures),
            fallbacks: get(&self.fallbacks),
            failures: get(&self.failures),
        }
    }
}
