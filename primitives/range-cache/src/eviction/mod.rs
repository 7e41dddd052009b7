//! A FIFO eviction queue with second chances, shared by multiple caches.
//!
//! Each call that evicts runs one *pass*, and the calling thread is the *evictor*. A pass makes one or more
//! *rounds* over the queued pages. An entry is *due* if it is older than the cutoff or, when evicting by
//! weight, if the target has not been reached yet. The evictor either removes a due entry or *requeues* it,
//! which keeps it cached and resets its timestamp.
//!
//! # Guarantees
//! *Order.* Pages are visited in the order of their first insert, and their entries in slot order. A requeued entry is
//! next visited after all pages that were already queued.
//!
//! *Bounded retention.* An entry with outstanding expected reads is requeued at most `max_requeues` times.
//! With `extend_recently_accessed`, an entry is also requeued if it was accessed since its insertion or last
//! requeue. A pass makes at most `max_requeues + 1` rounds.
//!
//! *Progress.* Inserts queue pages without locking. There is one evictor at a time, and a concurrent call
//! returns immediately. Another pass can start while destructors run, so they may evict or block indefinitely.
//!
//! *Memory.* The queue stores at most one key per page. A key does not keep its page alive, and is removed with it.
//!
//! # Protocol
//! An insert into a page without a key adds one at the back of the queue. The evictor visits the keys from the front,
//! and removes or requeues the due entries of each page. If that leaves a page empty, but a handle keeps it open, the
//! evictor removes its key.
//!
//! A page stays at the front if it has entries but none is due, or if the target weight is reached in it and none of
//! its entries is requeued. Otherwise it moves to the back. So does a page that was queued before the cutoff and has
//! lost entries since, or a slow log whose entries are removed would keep all others from expiring.
//!
//! The evictor removes entries through the ordinary page protocol. If an entry is replaced
//! between the decision and the removal, the replacement is evicted early, which is acceptable for a cache.
//!
//! # Orderings
//! An entry's timestamp, counters and accessed flag are `Relaxed`. They publish no other memory, and are accessed only
//! while the page is pinned.
//!
//! # Limits
//! - If the evictor stalls outside a destructor, nothing is evicted.
//! - A page moves to the back of the queue once its oldest entry is due. Eviction of its other entries can
//!   therefore be delayed by up to one traversal of the whole queue.

use std::collections::BTreeMap;
use std::fmt;

use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

#[cfg(all(test, loom))]
mod models;
mod pass;
mod sweep;
mod trim;

pub use crate::options::EvictionOptions;
pub(crate) use trim::Added;

use crate::budget::Budget;
use crate::core::{Core, Removed};
use crate::range::Span;
use pass::Goal;

/// The number and total weight of the entries that an eviction pass removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The number of evicted entries.
    pub entries: u64,
    /// The total weight of the evicted entries.
    pub weight: u64,
}

impl From<Removed> for Evicted {
    fn from(Removed { entries, weight }: Removed) -> Self {
        Self { entries, weight }
    }
}

/// The error returned when an eviction pass or a resize does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EvictError {
    /// The requested weight was 0.
    ZeroWeight,
    /// Another eviction pass is in progress.
    Busy,
    /// [`RangeCache::set_budget`](crate::RangeCache::set_budget) was called on a cache that has no budget of
    /// its own, because it belongs to an [`EvictionQueue`].
    SharedBudget,
}

impl fmt::Display for EvictError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ZeroWeight => "the weight to evict must be greater than 0",
            Self::Busy => "another eviction pass is running: try again later",
            Self::SharedBudget => "the cache shares its budget: set it on the eviction queue or its manager",
        })
    }
}

impl std::error::Error for EvictError {}

/// Evicts entries from a group of caches in FIFO order, by age or by weight.
///
/// Clones are handles to the same queue. See the [module documentation](self) for the guarantees.
///
/// # Progress
/// Inserters queue pages without locking. One pass runs at a time, and a concurrent call fails immediately
/// with [`EvictError::Busy`]. While a pass is stalled, nothing is evicted and inserts succeed up to 1.25
/// times the budget.
///
/// # Memory
/// The queue stores a key of a few words per page, which is removed with the page.
///
/// # Examples
/// ```
/// use std::sync::Arc;
///
/// use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache};
/// use folio_sync::time::Instant;
///
/// let queue = EvictionQueue::new(EvictionOptions::default());
/// let cache = RangeCache::new(&queue);
/// let time = Instant::from_nanos;
/// for entry in 0..4_u8 {
///     cache.insert((1, i64::from(entry)), Arc::new(vec![entry; 10]), 0, time(entry.into())).unwrap();
/// }
/// let evicted = queue.evict_before(time(1), time(9)).unwrap();
/// assert_eq!((evicted.entries, evicted.weight), (1, 10));
/// let evicted = queue.evict_weight(11, time(9)).unwrap();
/// assert_eq!((evicted.entries, evicted.weight), (2, 20));
/// assert_eq!(cache.len(), 1);
/// ```
pub struct EvictionQueue<V>(Arc<Shared<V>>);

/// The callback of [`EvictionQueue::with_pressure`].
type Pressure<V> = Box<dyn Fn(&EvictionQueue<V>) + Send + Sync>;

/// The state shared by all handles to a queue.
pub(crate) struct Shared<V> {
    /// The memory pressure callback, or `None` if the user runs eviction manually.
    pressure: Option<Pressure<V>>,
    pub(crate) budget: Arc<Budget>,
    /// The time of the first pass. The thread that holds this lock is the evictor, and no thread waits for it.
    first_pass: Mutex<Option<Instant>>,
    /// The registered caches by ID. The lock is held only briefly.
    caches: Mutex<BTreeMap<u64, Arc<Core<V>>>>,
}

impl<V> Shared<V> {
    /// Creates and registers a cache.
    pub(crate) fn enlist(&self) -> Arc<Core<V>> {
        let core = Arc::new(Core::new(Arc::clone(&self.budget)));
        self.caches.lock().insert(core.id, Arc::clone(&core));
        core
    }

    /// Unregisters a cache, which the caller keeps alive.
    pub(crate) fn delist(&self, core: &Core<V>) {
        self.caches.lock().remove(&core.id);
    }

    fn core(&self, id: u64) -> Option<Arc<Core<V>>> {
        self.caches.lock().get(&id).cloned()
    }
}

impl<V> EvictionQueue<V> {
    /// Creates an empty queue. Pass it to [`RangeCache::new`](crate::RangeCache::new) to add a cache.
    pub fn new(options: EvictionOptions) -> Self {
        Self::make(options, None)
    }

    /// Creates a queue that calls `pressure` after each insert, successful or not, and after each page of a batch.
    ///
    /// Use the callback to schedule a pass once the [charged weight](Self::charged_weight) is too high, and keep it
    /// cheap otherwise. It runs on the inserting thread, with no lock held. If it panics, so does the insert.
    ///
    /// If the entries for one page would exceed 1.25 times the budget together, it also runs after each is charged.
    pub fn with_pressure(
        options: EvictionOptions,
        pressure: impl Fn(&EvictionQueue<V>) + Send + Sync + 'static,
    ) -> Self {
        Self::make(options, Some(Box::new(pressure)))
    }

    /// Makes bytes the unit of the budget, for caches whose [`Weigher`](crate::Weigher) does not say so itself.
    ///
    /// The caches' own memory then [counts against the budget](crate#the-budget). This applies to all handles.
    #[must_use]
    pub fn in_bytes(self) -> Self {
        self.0.budget.count_bytes();
        self
    }

    /// Invokes the memory pressure callback, if there is one.
    #[inline]
    pub(crate) fn pressed(&self) {
        if let Some(pressure) = &self.0.pressure {
            pressure(self);
        }
    }

    fn make(options: EvictionOptions, pressure: Option<Pressure<V>>) -> Self {
        Self(Arc::new(Shared {
            pressure,
            budget: Arc::new(Budget::shared::<V>(&options)),
            first_pass: Mutex::default(),
            caches: Mutex::default(),
        }))
    }

    pub(crate) fn shared(&self) -> &Shared<V> {
        &self.0
    }

    /// Evicts entries older than `before`, and returns their number and weight.
    ///
    /// Visits pages in queue order and stops at the first one whose entries are all newer, unless it was queued before
    /// that time and has lost entries. Also stops if another pass takes over while this one runs destructors. Requeued
    /// entries get `now` as their timestamp.
    ///
    /// # Errors
    /// Returns [`EvictError::Busy`] if another pass is in progress, unless `before` is `Instant::ORIGIN`.
    pub fn evict_before(&self, before: Instant, now: Instant) -> Result<Evicted, EvictError> {
        let Some(latest) = before.as_nanos().checked_sub(1) else {
            // No entry is older than the origin.
            if let Some(mut first_pass) = self.0.first_pass.try_lock() {
                first_pass.get_or_insert(now);
            }
            self.0.budget.set_latest_pass(now);
            return Ok(Evicted::default());
        };
        self.0.pass(Goal::Until(Instant::from_nanos(latest)), now)
    }

    /// Evicts entries in queue order until at least `weight` is freed, and returns their number and weight.
    ///
    /// Pages and index nodes that [counted against the budget](EvictionOptions::budget) are part of what is freed, but
    /// not of the result. Evicts less if it runs out of evictable entries, or if another pass takes over while this one
    /// runs destructors. Requeued entries get `now` as their timestamp.
    ///
    /// # Errors
    /// Returns [`EvictError::ZeroWeight`] if `weight` is 0, or [`EvictError::Busy`] if another pass is in
    /// progress.
    pub fn evict_weight(&self, weight: u64, now: Instant) -> Result<Evicted, EvictError> {
        if weight == 0 {
            return Err(EvictError::ZeroWeight);
        }
        self.0.pass(Goal::Weight(weight), now)
    }

    /// Sets the requeue limit for entries with expected reads. See [`EvictionOptions::max_requeues`].
    pub fn set_max_requeues(&self, max: u32) {
        self.0.budget.set_max_requeues(max);
    }

    /// Sets whether recently accessed entries are requeued instead of evicted.
    ///
    /// Accesses are recorded only while this is enabled.
    pub fn set_extend_recently_accessed(&self, extend: bool) {
        self.0.budget.set_extend_accessed(extend);
    }

    /// Removes the entries of all caches, and returns their number and weight.
    pub fn clear(&self) -> Removed {
        let cores: Vec<_> = self.0.caches.lock().values().cloned().collect();
        let mut removed = Removed::default();
        for core in cores {
            removed.add(core.remove_range(Span::ALL));
        }
        removed
    }

    /// Returns the [budget](EvictionOptions::budget).
    pub fn budget(&self) -> u64 {
        self.0.budget.reported_limit()
    }

    /// Returns the weight of removed entries whose pages are still pinned by readers, across all caches.
    pub fn retired_weight(&self) -> u64 {
        self.0.budget.totals.retired.get()
    }

    /// Returns the cumulative weight of requeued entries.
    pub fn retained_weight(&self) -> u64 {
        self.0.budget.totals.retained.get()
    }

    /// Sets the [budget](EvictionOptions::budget) without evicting anything.
    pub fn set_budget(&self, budget: u64) {
        self.0.budget.set_limit(budget);
    }

    /// Sets the budget to 0, and makes all later inserts fail with [`Reason::Closed`](crate::Reason::Closed).
    ///
    /// Closing is permanent. Cached entries stay until they are removed or evicted.
    pub fn close(&self) {
        self.0.budget.close();
    }

    /// Returns the weight charged to the budget across all caches.
    ///
    /// This includes cached entries, removed entries whose pages still have readers, and the caches' own memory as far
    /// as it [counts against the budget](EvictionOptions::budget).
    pub fn charged_weight(&self) -> u64 {
        self.0.budget.charged().saturating_add(self.0.budget.charged_overhead())
    }

    /// Returns the number of pages across all caches.
    pub fn pages(&self) -> u64 {
        self.0.budget.totals.pages.get()
    }

    /// Returns the number of keys in the queue: one per page, and one per call that is adding or moving a page.
    ///
    /// An empty page has no key before its first insert, or once a pass has visited it.
    pub fn keys(&self) -> usize {
        usize::try_from(self.0.budget.ranking.len()).unwrap_or(usize::MAX)
    }

    /// Returns the number of inserts rejected because they would have exceeded 1.25 times the budget.
    pub fn refused(&self) -> u64 {
        self.0.budget.totals.refused.get()
    }
}

impl<V> Default for EvictionQueue<V> {
    fn default() -> Self {
        Self::new(EvictionOptions::default())
    }
}

impl<V> Clone for EvictionQueue<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> fmt::Debug for EvictionQueue<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EvictionQueue")
            .field("keys", &self.keys())
            .field("pages", &self.pages())
            .field("charged_weight", &self.charged_weight())
            .finish_non_exhaustive()
    }
}
