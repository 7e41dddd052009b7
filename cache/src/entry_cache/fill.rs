//! Fills the cache with appended entries and entries read from storage.

use folio_range_cache::Inserter;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, step, unwind};

use super::counts::{Counts, add, get};
use super::expected::ExpectedReads;
use super::payload::Payload;
use crate::Position;
use crate::RangeCache;
use crate::pending::Stored;

/// The assumed weight of an entry in bytes, until an average is available.
const UNKNOWN_WEIGHT: u64 = 10 << 10;

/// The bytes charged for each entry in flight in addition to its payload.
const OVERHEAD: u64 = 64;

/// The range cache, with its insertion policy and statistics.
pub(super) struct Fill<V> {
    pub(super) cache: RangeCache<V>,
    pub(super) counts: Counts,
    expected: Arc<dyn ExpectedReads>,
    clock: Arc<dyn Clock>,
    copies: bool,
    /// The number of invalidations. The result of a storage read is not cached if this changes during the
    /// read.
    invalidations: AtomicU64,
    /// The number of entries appended or read from storage. `added_weight` is their total weight.
    added: AtomicU64,
    added_weight: AtomicU64,
}

/// An iterator over entries to insert that copies payloads where required and totals their count and weight.
///
/// It skips an entry if the copy fails.
struct Offered<'a, V, I> {
    fill: &'a Fill<V>,
    entries: I,
    sliced: bool,
    count: usize,
    weight: u64,
}

impl<V: Payload, I: Iterator<Item = (Position, V, u32)>> Iterator for Offered<'_, V, I> {
    type Item = (Position, V, u32);

    #[inline]
    fn next(&mut self) -> Option<(Position, V, u32)> {
        let mut entry = self.entries.next()?;
        while self.fill.is_copied(&entry.1, self.sliced) {
            if let Some(copy) = copied(&entry.1) {
                entry.1 = copy;
                break;
            }
            entry = self.entries.next()?;
        }

        self.count += 1;
        self.weight = self.weight.saturating_add(entry.1.weight());
        Some(entry)
    }
}

/// Returns a copy of `value`, or `None` if copying fails or panics.
#[cold]
fn copied<V: Payload>(value: &V) -> Option<V> {
    unwind::catch(|| value.copied()).unwrap_or_else(|payload| {
        unwind::discard(payload);
        None
    })
}

impl<V: Payload> Fill<V> {
    pub(super) fn new(
        cache: RangeCache<V>,
        expected: Arc<dyn ExpectedReads>,
        clock: Arc<dyn Clock>,
        copies: bool,
    ) -> Self {
        Self {
            cache,
            counts: Counts::default(),
            expected,
            clock,
            copies,
            invalidations: AtomicU64::new(0),
            added: AtomicU64::new(0),
            added_weight: AtomicU64::new(0),
        }
    }

    /// Returns the estimated size of an entry in flight, in bytes.
    pub(super) fn estimate(&self) -> u64 {
        let average = get(&self.added_weight).checked_div(get(&self.added)).unwrap_or(UNKNOWN_WEIGHT);
        average.saturating_add(OVERHEAD)
    }

    /// Returns `true` if `value` must be copied before it is cached.
    #[inline]
    fn is_copied(&self, value: &V, sliced: bool) -> bool {
        self.copies || sliced || value.weight() > value.copied_weight().saturating_mul(2)
    }

    /// Inserts `(position, value, expected_reads)` items, and returns how many were inserted.
    pub(super) fn insert(
        &self,
        inserter: &mut Inserter<V>,
        entries: impl IntoIterator<Item = (Position, V, u32)>,
        sliced: bool,
        now: Instant,
    ) -> usize {
        let mut offered = Offered { fill: self, entries: entries.into_iter(), sliced, count: 0, weight: 0 };
        // Rejected entries are dropped, because they can be read from storage. A disabled cache is not asked,
        // because it would open a page to record each refusal.
        let refused = if self.cache.budget() == 0 {
            offered.by_ref().count()
        } else {
            inserter.insert_batch(&mut offered, now).len()
        };

        self.add_to_average(offered.count, offered.weight);
        offered.count - refused
    }

    /// Adds `entries` entries with a total of `weight` to the running average.
    fn add_to_average(&self, entries: usize, weight: u64) {
        // Add the weight first, so that an estimate made between the two updates is too high, not too low.
        add(&self.added_weight, weight);
        add(&self.added, entries as u64);
    }

    /// Returns the IDs and cloned values of the cached entries in a range, or nothing if a clone panics.
    pub(super) fn found(&self, ledger: i64, first: i64, count: u32) -> Vec<(i64, V)> {
        let last = first.saturating_add(i64::from(count) - 1);
        let found = unwind::catch(|| {
            let mut found = Vec::new();
            self.cache.for_each_in_range((ledger, first)..=(ledger, last), |(_, entry), value| {
                found.push((entry, value.clone()));
            });
            found
        });

        found.unwrap_or_else(|payload| {
            unwind::discard(payload);
            Vec::new()
        })
    }

    /// Returns the current generation, which is the number of invalidations so far.
    pub(super) fn generation(&self) -> u64 {
        // Acquire: orders later storage reads after the invalidations seen here. Pairs with `invalidate`.
        self.invalidations.load(Ordering::Acquire)
    }

    /// Starts a new generation, so that storage reads started earlier are not cached.
    ///
    /// The caller must then remove the entries that are already cached.
    pub(super) fn invalidate(&self) {
        // AcqRel: pairs with `is_current`. Either the caller's removal sees the entries inserted before that
        // check, or the check sees this increment. Also publishes the caller's change of storage to `generation`.
        step!("entry_cache.invalidate", self.invalidations.fetch_add(1, Ordering::AcqRel));
    }

    /// Returns `true` if there has been no invalidation since `generation` was read.
    fn is_current(&self, generation: u64) -> bool {
        // AcqRel: see `invalidate`. This is a read-modify-write because a load could miss a concurrent
        // increment.
        step!("entry_cache.current", self.invalidations.fetch_add(0, Ordering::AcqRel)) == generation
    }

    /// Caches the entries of a storage read that have expected reads, unless `generation` is stale.
    pub(super) fn insert_stored(
        &self,
        generation: u64,
        (ledger, first): Position,
        count: u32,
        stored: &Stored<V>,
    ) {
        let values = &stored.values[..stored.values.len().min(count as usize)];
        add(&self.counts.storage_entries, values.len() as u64);

        if self.generation() != generation {
            return;
        }

        let mut uncached_entries = 0;
        let mut uncached_weight = 0_u64;
        let entries = (first..=i64::MAX).zip(values).filter_map(|(entry, value)| {
            let position = (ledger, entry);
            let reads = self.expected.expected_reads(position);
            if reads == 0 {
                uncached_entries += 1;
                uncached_weight = uncached_weight.saturating_add(value.weight());
                return None;
            }
            Some((position, value.clone(), reads))
        });

        let insert = || self.insert(&mut self.cache.inserter(), entries, stored.sliced, self.clock.now());
        // The entries before a panic stay cached, so the generation must still be checked.
        let inserted = unwind::catch(insert).unwrap_or_else(|payload| {
            unwind::discard(payload);
            values.len()
        });
        self.add_to_average(uncached_entries, uncached_weight);

        // An invalidation during the insert may have missed these entries, so remove them here.
        if inserted > 0 && !self.is_current(generation) {
            let last = first.saturating_add(i64::from(count) - 1);
            self.cache.remove_range((ledger, first)..=(ledger, last));
        }
    }
}
