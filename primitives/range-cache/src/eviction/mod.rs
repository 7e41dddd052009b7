//! A FIFO eviction queue with second chances, shared by multiple caches.
//!
//! Each call that evicts runs one *pass*, and the calling thread is the *evictor*. A pass makes one or more
//! *rounds* over the queued pages. An entry is *due* if it is older than the cutoff or, when evicting by
//! weight, if the target has not been reached yet. The evictor either removes a due entry or *requeues* it,
//! which keeps it cached and resets its timestamp.
//!
//! # Guarantees
//! *Order.* Pages are visited in creation order, and the entries of a page in slot order. A requeued entry is
//! next visited after all pages that were already queued.
//!
//! *Bounded retention.* An entry with outstanding expected reads is requeued at most `max_requeues` times.
//! With `extend_recently_accessed`, an entry is also requeued if it was accessed since its insertion or last
//! requeue. A pass makes at most `max_requeues + 1` rounds. The first round is extended to finish pages that
//! an earlier pass left partly walked.
//!
//! *Progress.* Inserters queue pages without locking. There is one evictor at a time, and a concurrent call
//! returns immediately. Destructors run without the queue's lock, so they may evict or block indefinitely.
//!
//! *Memory.* The queue stores page keys and does not keep pages alive. The key of a freed page is *stale*. A
//! pass drops the stale keys that it reaches, and all of them if they outnumber the live pages. Passes must
//! therefore run periodically, even if there is nothing to evict. The storage for newly pushed keys is reused
//! and stays at its peak size.
//!
//! # Protocol
//! A key consists of the cache ID, the ledger, the page number and a unique *birth number*, which
//! distinguishes successive pages at the same position.
//!
//! 1. **Push.** An inserter that creates or moves to a page checks its `announced` flag. If the flag is
//!    clear, the inserter pushes the key to the *inbox*, a lock-free stack. Racing inserters may push
//!    duplicates.
//! 2. **Announce.** The inserter then sets `announced`.
//! 3. **Adopt.** At the start of a pass, the evictor moves the keys from the inbox to the queue and sets each
//!    page's `adopted` flag. It drops stale keys, and keys of pages that are already adopted.
//! 4. **Visit.** When the key reaches the front, the evictor removes or requeues the page's due entries. The
//!    key is dropped if the page is sealed. It stays at the front if the page has entries but none is due, or
//!    if the weight target is reached within the page. Otherwise it moves to the back, even if the page is
//!    empty.
//!
//! A page's key is therefore pushed before any of its entries is visible, even if the page's creator stalls.
//!
//! The evictor removes entries through the ordinary page protocol. If an entry is replaced
//! between the decision and the removal, the replacement is evicted early, which is acceptable for a cache.
//!
//! # Memory ordering
//! - Pushing to the inbox (`Release`) pairs with draining it (`Acquire`), so the evictor reads complete keys.
//! - Setting `announced` (`Release`) pairs with the load by other inserters (`Acquire`), so the push happens
//!   before they rely on it.
//! - `adopted` is `Relaxed`. Only the evictor accesses it, under the queue's lock.
//! - An entry's timestamp, counters and accessed flag are `Relaxed`. They publish no other memory, and are
//!   accessed only while the page is pinned.
//!
//! # Limits
//! - If the evictor stalls while it holds the lock, nothing is evicted and new keys accumulate in the inbox.
//! - A pass also visits every empty page that an inserter keeps open.
//! - A page moves to the back of the queue once its oldest entry is due. Eviction of its other entries can
//!   therefore be delayed by up to one traversal of the whole queue.

use std::collections::BTreeMap;
use std::fmt;

use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

mod inbox;
#[cfg(all(test, loom))]
mod models;
mod pass;

pub(crate) use inbox::Key;

use crate::budget::Budget;
use crate::core::{Core, Removed};
use crate::range::Span;
use inbox::Inbox;
use pass::{Fifo, Goal};

/// Settings for an [`EvictionQueue`]. All of them can be changed at run time through the queue's setters.
///
/// Fields may be added, so start from the default and override the ones you need.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionOptions, EvictionQueue};
///
/// let mut options = EvictionOptions::default();
/// options.budget = 256 << 20; // bytes
/// options.max_requeues = 2;
/// let queue: EvictionQueue<Bytes> = EvictionQueue::new(options);
/// queue.set_budget(512 << 20); // Raise the budget at run time.
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionOptions {
    /// How many times an entry with outstanding expected reads is requeued before it is evicted.
    ///
    /// The limit per entry is capped at 65,535, and requeues for a recent access count towards it. Defaults
    /// to 5.
    pub max_requeues: u32,
    /// Whether to requeue an entry that was accessed since its insertion or last requeue. Defaults to
    /// `false`.
    pub extend_recently_accessed: bool,
    /// The target for the total weight of all caches, in the unit of [`Weigh`](crate::Weigh).
    ///
    /// The queue does not evict by itself: the caller must run passes to stay within the budget. Inserts are
    /// rejected only if they would exceed 1.25 times the budget. Defaults to `u64::MAX` (no limit).
    ///
    /// The caches' pages and index nodes count too, as one unit for each byte. The first 4 MiB are free, and so is one
    /// page for each inserter and reader. An entry's slot takes `size_of::<V>()` plus 24 bytes, so weights in another
    /// unit than bytes suit only caches of up to tens of thousands of entries.
    ///
    /// For a single cache that evicts by itself, use
    /// [`RangeCache::with_budget`](crate::RangeCache::with_budget).
    pub budget: u64,
}

impl Default for EvictionOptions {
    fn default() -> Self {
        Self { max_requeues: 5, extend_recently_accessed: false, budget: u64::MAX }
    }
}

/// The number and total weight of the entries that an eviction pass removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The number of evicted entries.
    pub entries: u64,
    /// The total weight of the evicted entries.
    pub weight: u64,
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
/// The queue stores a key of a few words per page. The key of a freed page remains until a pass drops it, so
/// run a pass periodically (about every 10 ms) even if there is nothing to evict. The queue retains storage
/// for the largest number of keys added between two passes.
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

/// A callback that an inserter invokes after each attempt to charge the budget, successful or not.
///
/// It runs before the entry is inserted, and the inserter holds no lock or pin.
type Pressure<V> = Box<dyn Fn(&EvictionQueue<V>) + Send + Sync>;

/// The state shared by all handles to a queue.
pub(crate) struct Shared<V> {
    /// The memory pressure callback, or `None` if the user runs eviction manually.
    pressure: Option<Pressure<V>>,
    pub(crate) budget: Arc<Budget>,
    inbox: Inbox,
    /// The adopted keys. The thread that holds this lock is the evictor.
    fifo: Mutex<Fifo>,
    /// The registered caches by ID. The lock is held only briefly.
    caches: Mutex<BTreeMap<u64, Arc<Core<V>>>>,
    /// The number of keys in the inbox and the queue.
    keys: AtomicUsize,
}

impl<V> Shared<V> {
    /// Registers a cache and returns its ID.
    pub(crate) fn enlist(&self, core: &Arc<Core<V>>) -> u64 {
        // Cache IDs come from the same sequence as the birth numbers of pages.
        let id = self.budget.birth();
        self.caches.lock().insert(id, Arc::clone(core));
        id
    }

    /// Unregisters a cache, which makes all its keys stale.
    pub(crate) fn delist(&self, id: u64) {
        let core = self.caches.lock().remove(&id);
        // Drop the cache outside the lock.
        drop(core);
    }

    fn core(&self, id: u64) -> Option<Arc<Core<V>>> {
        self.caches.lock().get(&id).cloned()
    }

    /// Pushes a page's key to the inbox.
    pub(crate) fn push(&self, key: Key) {
        // Relaxed: the counter publishes no other memory.
        self.keys.fetch_add(1, Ordering::Relaxed);
        self.inbox.push(key);
    }

    /// Decrements the key count after a key is dropped.
    fn forget(&self) {
        // Relaxed: the counter publishes no other memory.
        self.keys.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<V> EvictionQueue<V> {
    /// Creates an empty queue. Pass it to [`RangeCache::new`](crate::RangeCache::new) to add a cache.
    pub fn new(options: EvictionOptions) -> Self {
        Self::make(options, None)
    }

    /// Creates a queue that calls `pressure` after each attempt to charge the budget, successful or not.
    ///
    /// While pages [count against the budget](EvictionOptions::budget), moving to another page is such an attempt.
    /// Use the callback to schedule a pass once the [charged weight](Self::charged_weight) is too high. It runs on
    /// the inserting thread before the entry is inserted, with no lock held. If it panics, so does the insert.
    pub fn with_pressure(
        options: EvictionOptions,
        pressure: impl Fn(&EvictionQueue<V>) + Send + Sync + 'static,
    ) -> Self {
        Self::make(options, Some(Box::new(pressure)))
    }

    /// Invokes the memory pressure callback, if there is one.
    pub(crate) fn pressed(&self) {
        if let Some(pressure) = &self.0.pressure {
            pressure(self);
        }
    }

    fn make(options: EvictionOptions, pressure: Option<Pressure<V>>) -> Self {
        Self(Arc::new(Shared {
            pressure,
            budget: Arc::new(Budget::new::<V>(&options)),
            inbox: Inbox::new(),
            fifo: Mutex::default(),
            caches: Mutex::default(),
            keys: AtomicUsize::new(0),
        }))
    }

    pub(crate) fn shared(&self) -> &Shared<V> {
        &self.0
    }

    /// Evicts entries older than `before`, and returns their number and weight.
    ///
    /// Visits pages in queue order and stops at the first non-empty page that has no such entry. Requeued
    /// entries get `now` as their timestamp. If `before` is `Instant::ORIGIN`, the call evicts nothing and
    /// only drops the keys of freed pages.
    ///
    /// # Errors
    /// Returns [`EvictError::Busy`] if another pass is in progress, unless `before` is `Instant::ORIGIN` and
    /// there are no more keys than pages.
    pub fn evict_before(&self, before: Instant, now: Instant) -> Result<Evicted, EvictError> {
        if before == Instant::ORIGIN && self.keys() as u64 <= self.pages() {
            // No entry is older than the origin. Every page has a key unless its creator is about to push
            // one, so the counts indicate no stale keys either.
            return Ok(Evicted::default());
        }
        self.0.pass(Goal::Before(before), now)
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
        self.0.budget.limit()
    }

    /// Returns the weight of removed entries whose pages are still pinned by readers, across all caches.
    pub fn retired_weight(&self) -> u64 {
        self.0.budget.retired()
    }

    /// Returns the cumulative weight of requeued entries.
    pub fn retained_weight(&self) -> u64 {
        self.0.budget.retained()
    }

    /// Sets the [budget](EvictionOptions::budget) without evicting anything.
    pub fn set_budget(&self, budget: u64) {
        self.0.budget.set_budget(budget);
    }

    /// Sets the budget to 0, and makes all later inserts fail with [`Reason::Closed`](crate::Reason::Closed).
    ///
    /// Closing is permanent. Cached entries stay until they are removed or evicted.
    pub fn close(&self) {
        self.0.budget.close();
    }

    /// Returns the weight charged to the budget across all caches.
    ///
    /// This includes cached entries, removed entries whose pages still have readers, and the credit that
    /// inserters and their threads charge in advance. See [`Inserter`](crate::Inserter) for the limits on credit.
    /// It also includes the bytes of pages and index nodes that [count against the budget](EvictionOptions::budget).
    pub fn charged_weight(&self) -> u64 {
        self.0.budget.charged().saturating_add(self.0.budget.charged_overhead())
    }

    /// Returns the number of pages across all caches.
    pub fn pages(&self) -> u64 {
        self.0.budget.pages()
    }

    /// Returns the number of page keys in the queue, including stale keys of freed pages.
    pub fn keys(&self) -> usize {
        // Relaxed: the counter publishes no other memory.
        self.0.keys.load(Ordering::Relaxed)
    }

    /// Returns the number of inserts rejected because they would have exceeded 1.25 times the budget.
    pub fn refused(&self) -> u64 {
        self.0.budget.refused()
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
