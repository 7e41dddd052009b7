//! A read-through cache for the entries of a log.
//!
//! # Guarantees
//! *Reads.* A fully cached read allocates nothing per entry, and completes on the calling thread unless it
//! has to wait for a permit. If nothing is cached, the whole range is read from storage. Otherwise the gaps
//! (maximal runs of missing entries) are read concurrently. If reading a gap fails, the entries collected so
//! far are dropped and the whole range is read from storage once. Overlapping storage reads are
//! [coalesced](crate::pending).
//!
//! *Exactly once.* The callback of a read is called once, with an error or a non-empty prefix of the
//! requested entries. Storage may complete a read late, on any thread, with too few or too many entries, or
//! with an error. It may also drop the completion or panic. Too few entries shorten the result, or cause
//! [`ReadError::Missing`] if the first entry is missing.
//!
//! *Bytes in flight.* A read acquires a permit for the [estimated size](EntryCache::estimate) of its entries.
//! If the budget is exhausted, the read waits or is [rejected](ReadError::TooManyReads). A read larger than
//! the whole budget requests only as many entries from storage as fit, but at least one. Fully cached reads
//! can be [exempted](PermitsFor). The returned entries share the permit, which is released when the last of
//! them is dropped. A short read releases the share of its missing entries immediately, and a failed read
//! releases the whole permit before its callback runs.
//!
//! *What is cached.* The cache holds [appended](EntryCache::inserter) entries, and entries from storage that
//! have [expected reads](ExpectedReads). The latter are inserted before any callback receives them.
//! [`EntryCache::read_one`] caches nothing. A storage read that started before an
//! [invalidation](EntryCache::invalidate_all) leaves none of the invalidated entries in the cache.
//!
//! *User code.* No user code runs under a lock. Only `clone` of a cached value runs while its page is held,
//! as in [`RangeCache`]. A read catches panics from storage, from cloning or copying a value, and from its
//! callback.
//!
//! # Protocol
//! | State of a read | Next state | Driven by |
//! |---|---|---|
//! | new | failed, if it extends past the last confirmed position | the caller |
//! | new | lookup, or waiting if it cannot get a required permit | the caller |
//! | waiting | lookup | the thread that grants the permit, or the executor |
//! | waiting | failed | the timeout, or closing the permits |
//! | lookup | complete, if all entries are cached | the same thread |
//! | lookup | waiting, if it cannot get a permit to read storage | the same thread |
//! | lookup | reading the gaps, or reading the whole range | the same thread |
//! | reading the gaps | complete, or reading the whole range | the last storage completion |
//! | reading the whole range | complete or failed | the storage completion |
//!
//! Each step passes ownership of the read to the next. A read that is dropped at any step fails with
//! [`ReadError::Abandoned`].
//!
//! # Orderings
//! - An invalidation increments `invalidations` and then removes entries. A storage completion inserts
//!   entries and then checks `invalidations` by adding 0. Both additions are `AcqRel`, so the second
//!   synchronizes with the first: either the removal sees the inserted entries, or the check sees the
//!   invalidation.
//! - `invalidations` is loaded with `Acquire` before a storage read, which orders the read after the
//!   invalidations that the load observes.
//! - Counters are `Relaxed` because they publish no other data.
//!
//! # Limits
//! - A read that waited for a permit resumes on the thread that grants it, unless
//!   [`EntryCacheOptions::executor`] is set.
//! - The callback of a read that needs storage runs on the thread that completes the storage read.
//! - A read in flight keeps the cache and the storage alive.
//! - Reading an entry does not decrement its expected reads. Call [`EntryCache::mark_read`] for that.

mod ask;
mod counts;
mod entry;
mod error;
mod expected;
mod fill;
mod filling;
mod gaps;
mod inserter;
#[cfg(all(test, loom))]
mod models;
mod payload;
mod read;

use std::fmt;

use fill::Fill;
use filling::Filling;
use folio_sync::unwind::{contained, drop_all};
use folio_sync::{Arc, Executor, arc_dyn};
use read::{Core, Extent};

use crate::Position;
use crate::RangeCache;
use crate::Removed;
use crate::manager::CacheManager;
use crate::pending::{PendingReads, ReadStorage};

pub use counts::EntryCacheSnapshot;
pub use entry::{InFlight, ReadEntry};
pub use error::ReadError;
pub use expected::ExpectedReads;
pub use inserter::EntryInserter;
pub use payload::{Metadata, Parsed, Payload};

/// Selects which reads of an [`EntryCache`] count against the budget of bytes in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermitsFor {
    /// Every read acquires a permit, so cached entries held by a reader are counted even after eviction.
    EveryRead,
    /// Only reads that need storage acquire a permit.
    ///
    /// Cached entries already count against the cache budget. The caller must limit how many of them its
    /// readers hold.
    StorageReads,
    /// No read acquires a permit.
    NoRead,
}

/// Settings of an [`EntryCache`], fixed when it is created.
pub struct EntryCacheOptions {
    /// Whether every payload is [copied](Payload::copied) before it is cached. Defaults to `false`.
    pub copies: bool,
    /// Which reads acquire a permit for their bytes in flight. Defaults to [`PermitsFor::EveryRead`].
    pub permits: PermitsFor,
    /// The executor that resumes a read after it has waited for a permit.
    ///
    /// Defaults to `None`, which resumes the read on the thread that grants the permit.
    pub executor: Option<Arc<dyn Executor>>,
}

impl Default for EntryCacheOptions {
    fn default() -> Self {
        Self { copies: false, permits: PermitsFor::EveryRead, executor: None }
    }
}

impl fmt::Debug for EntryCacheOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryCacheOptions")
            .field("copies", &self.copies)
            .field("permits", &self.permits)
            .field("has_executor", &self.executor.is_some())
            .finish()
    }
}

/// A request for consecutive entries of one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The ledger ID.
    pub ledger: i64,
    /// The ID of the first entry to read.
    pub first: i64,
    /// The number of entries to read. If it is 0, the read succeeds immediately with no entries.
    pub count: u32,
    /// The last confirmed position. A request that extends past it fails with [`ReadError::Unconfirmed`].
    pub last_confirmed: Position,
}

/// A cache for the entries of a log that reads missing entries from storage.
///
/// Clones share the same cache. See the [module documentation](self) for its guarantees.
///
/// ```
/// use bytes::Bytes;
/// use folio_cache::pending::{ReadDone, ReadStorage};
/// use folio_cache::{CacheManager, CacheOptions, EntryCache, EntryCacheOptions, ReadRequest};
/// use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
/// use folio_sync::time::Instant;
///
/// struct Disk;
///
/// impl ReadStorage<Bytes> for Disk {
///     fn read(&self, _ledger: i64, _first: i64, count: u32, done: ReadDone<Bytes>) {
///         done.succeed(vec![Bytes::from_static(b"read"); count as usize]);
///     }
/// }
///
/// let clock = ManualClock::new();
/// let timers = ManualTimers::new(&clock);
/// let manager = CacheManager::new(CacheOptions::default(), ManualExecutor::new(), timers, clock)?;
/// let readers = |_position| 1;
/// let cache = EntryCache::new(&manager, Disk, readers, EntryCacheOptions::default());
/// cache.inserter().insert((1, 0), Bytes::from_static(b"appended"), 1, Instant::ORIGIN);
///
/// let (tx, rx) = std::sync::mpsc::channel();
/// let request = ReadRequest { ledger: 1, first: 0, count: 2, last_confirmed: (1, 7) };
/// cache.read(request, Vec::new(), move |entries| tx.send(entries.unwrap()).unwrap());
/// let entries = rx.recv()?;
/// assert_eq!((&*entries[0].value, &*entries[1].value), (&b"appended"[..], &b"read"[..]));
/// assert_eq!(cache.mark_read(&entries), 2);
/// assert_eq!((cache.snapshot().partial, cache.snapshot().storage_reads), (1, 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct EntryCache<V: Payload>(Arc<Core<V>>);

impl<V: Payload> EntryCache<V> {
    /// Creates an empty cache that uses the memory budget and read permits of `manager`.
    ///
    /// `expected` supplies the number of expected reads for each entry read from `storage`.
    ///
    /// The cache does not keep the manager open. Once the manager is closed, nothing more is cached and reads
    /// that need a permit fail.
    pub fn new(
        manager: &CacheManager<V>,
        storage: impl ReadStorage<V>,
        expected: impl ExpectedReads,
        options: EntryCacheOptions,
    ) -> Self {
        let EntryCacheOptions { copies, permits, executor } = options;
        let expected = arc_dyn!(expected => dyn ExpectedReads);
        let fill = Fill::new(manager.cache(), expected, Arc::clone(manager.clock()), copies);
        let read_permits = (permits != PermitsFor::NoRead).then(|| manager.permits().clone());

        Self::over(fill, storage, read_permits, permits, executor)
    }

    fn over(
        fill: Fill<V>,
        storage: impl ReadStorage<V>,
        permits: Option<crate::permits::ReadPermits>,
        permits_for: PermitsFor,
        executor: Option<Arc<dyn Executor>>,
    ) -> Self {
        let fill = Arc::new(fill);
        let storage = arc_dyn!(storage => dyn ReadStorage<V>);
        let filling = |rechecks_cache| {
            PendingReads::new(Filling {
                fill: Arc::clone(&fill),
                storage: Arc::clone(&storage),
                rechecks_cache,
            })
        };
        let pending = filling(true);
        let fallbacks = filling(false);

        Self(Arc::new(Core { fill, pending, fallbacks, storage, permits, permits_for, executor }))
    }

    /// Reads the requested entries and passes the result to `done`.
    ///
    /// `buffer` is cleared, and its capacity is reused for the result where possible. On success, `done`
    /// receives a prefix of the requested entries, which is empty only if `request.count` is 0.
    ///
    /// `done` is called exactly once, and a panic in it is caught. It runs before this method returns if all
    /// entries are cached and the read does not wait for a permit. Otherwise it may run later, on another
    /// thread.
    pub fn read(
        &self,
        request: ReadRequest,
        buffer: Vec<ReadEntry<V>>,
        done: impl FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send + 'static,
    ) {
        self.read_in(request, true, buffer, done);
    }

    /// Reads entries like [`read`](Self::read), but fails instead of waiting for a permit.
    ///
    /// The error is [`ReadError::TooManyReads`] with [`QueueFull`](crate::PermitError::QueueFull). Use this
    /// method while holding entries from an earlier read, because a waiting read could be blocked by their
    /// permit.
    pub fn read_without_waiting(
        &self,
        request: ReadRequest,
        buffer: Vec<ReadEntry<V>>,
        done: impl FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send + 'static,
    ) {
        self.read_in(request, false, buffer, done);
    }

    #[inline]
    fn read_in(
        &self,
        request: ReadRequest,
        waits: bool,
        mut buffer: Vec<ReadEntry<V>>,
        done: impl FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send + 'static,
    ) {
        drop_all(buffer.drain(..));

        match request.extent() {
            Ok(Some(extent)) => Core::read(&self.0, Extent { waits, ..extent }, buffer, done),
            Ok(None) => contained(|| done(Ok(buffer))),
            Err(error) => {
                counts::add(&self.0.fill.counts.failures, 1);
                contained(|| done(Err(error)));
            }
        }
    }

    /// Reads a single entry like [`read`](Self::read), but does not cache it or coalesce the storage read.
    pub fn read_one(
        &self,
        position: Position,
        last_confirmed: Position,
        done: impl FnOnce(Result<ReadEntry<V>, ReadError>) + Send + 'static,
    ) {
        let (ledger, first) = position;
        let request = ReadRequest { ledger, first, count: 1, last_confirmed };
        let one = move |result: Result<Vec<ReadEntry<V>>, ReadError>| {
            done(result.and_then(|mut entries| entries.pop().ok_or(ReadError::Missing(position))));
        };

        match request.extent() {
            Ok(Some(extent)) => Core::read(&self.0, Extent { single: true, ..extent }, Vec::new(), one),
            Ok(None) => unreachable!("a request for one entry is never empty"),
            Err(error) => {
                counts::add(&self.0.fill.counts.failures, 1);
                contained(|| one(Err(error)));
            }
        }
    }

    /// Decrements the expected reads of each entry, and returns how many of the entries are cached.
    ///
    /// Pass the entries in the order they were read. Call this only for entries that were delivered to a
    /// reader, not for those that were read and discarded.
    pub fn mark_read(&self, entries: &[ReadEntry<V>]) -> u64 {
        if let [entry] = entries {
            return self.0.fill.cache.mark_read(entry.position).into();
        }

        // Mark each run of consecutive entries in one traversal.
        let runs = entries.chunk_by(|one, next| after(one.position) == Some(next.position));
        let ends = runs.filter_map(|run| Some(run.first()?.position..=run.last()?.position));
        ends.map(|run| self.0.fill.cache.mark_range_read(run)).sum()
    }

    /// Returns an inserter with which one writer caches the entries it appends.
    pub fn inserter(&self) -> EntryInserter<V> {
        EntryInserter::new(&self.0.fill)
    }

    /// Returns the underlying [`RangeCache`], for inspection.
    pub fn range_cache(&self) -> &RangeCache<V> {
        &self.0.fill.cache
    }

    /// Removes the cached entries before `position`, and returns their count and weight.
    pub fn invalidate_before(&self, position: Position) -> Removed {
        self.0.fill.cache.remove_range(..position)
    }

    /// Removes the cached entries of `ledger`, and returns their count and weight.
    ///
    /// Storage reads in flight still complete, but their entries are not cached, whichever ledger they belong
    /// to. Later reads of `ledger` do not join them.
    pub fn invalidate_all(&self, ledger: i64) -> Removed {
        // Start a new generation first, so that a read that completes after the removal caches nothing.
        self.0.fill.invalidate();
        self.0.pending.invalidate(ledger);
        self.0.fallbacks.invalidate(ledger);
        self.0.fill.cache.remove_ledger(ledger)
    }

    /// Removes all cached entries, and returns their count and weight.
    ///
    /// This is [`invalidate_all`](Self::invalidate_all) for every ledger.
    pub fn clear(&self) -> Removed {
        self.0.fill.invalidate();
        self.0.pending.clear();
        self.0.fallbacks.clear();
        self.0.fill.cache.clear()
    }

    /// Returns the estimated size of an entry in bytes, which is used to size read permits.
    ///
    /// The estimate is the average weight of the entries seen so far (10 KiB before the first), plus 64 bytes
    /// of overhead.
    pub fn estimate(&self) -> u64 {
        self.0.fill.estimate()
    }

    /// Returns the cumulative read statistics, without locking or traversing the cache.
    pub fn snapshot(&self) -> EntryCacheSnapshot {
        let coalesced = self.0.pending.counts().coalesced + self.0.fallbacks.counts().coalesced;
        self.0.fill.counts.snapshot(coalesced)
    }
}

/// Returns the next position in the same ledger, or `None` on overflow.
fn after((ledger, entry): Position) -> Option<Position> {
    Some((ledger, entry.checked_add(1)?))
}

impl ReadRequest {
    /// Validates the request and returns the range to read, or `None` if `count` is 0.
    fn extent(&self) -> Result<Option<Extent>, ReadError> {
        let Self { ledger, first, count, last_confirmed } = *self;
        let Some(more) = count.checked_sub(1) else { return Ok(None) };

        // No entry ID exceeds `i64::MAX`, so the range is truncated there.
        let last = first.saturating_add(more.into());
        if (ledger, last) > last_confirmed {
            return Err(ReadError::Unconfirmed { last: (ledger, last), confirmed: last_confirmed });
        }

        let count = u32::try_from(last.abs_diff(first)).map_or(u32::MAX, |more| more.saturating_add(1));
        Ok(Some(Extent { ledger, first, count, single: false, waits: true }))
    }
}

impl<V: Payload> Clone for EntryCache<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V: Payload> fmt::Debug for EntryCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryCache")
            .field("cache", &self.0.fill.cache)
            .field("snapshot", &self.snapshot())
            .finish_non_exhaustive()
    }
}
