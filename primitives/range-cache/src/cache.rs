//! The public handle to a range cache.

use std::fmt;
use std::ops::RangeBounds;

use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::error::NotInserted;
use crate::eviction::EvictionQueue;
use crate::index::{Direction, PageKey};
use crate::inserter::Inserter;
use crate::range::{Position, Span};
use crate::weigh::Weigh;

/// The maximum inline size of a value, in bytes. A removal moves up to a page of values onto the stack.
const MOST_BYTES: usize = 256;

/// A cache's registration with its eviction queue, if it has one.
///
/// Handles and inserters share it. When the last one is dropped, the cache is cleared and unregistered.
pub(crate) struct Registration<V> {
    pub(crate) core: Arc<Core<V>>,
    /// The queue and the cache's ID in it, or `None` if the cache trims itself.
    pub(crate) queue: Option<(EvictionQueue<V>, u64)>,
}

impl<V> Registration<V> {
    pub(crate) fn new(core: Arc<Core<V>>, queue: Option<(EvictionQueue<V>, u64)>) -> Self {
        const {
            assert!(
                size_of::<V>() <= MOST_BYTES,
                "the value type must be at most 256 bytes: wrap it in an `Arc` or a `Box`"
            );
        };
        Self { core, queue }
    }
}

impl<V> Drop for Registration<V> {
    fn drop(&mut self) {
        self.core.remove_range(Span::ALL);
        if let Some((queue, id)) = &self.queue {
            queue.shared().delist(*id);
        }
    }
}

/// A concurrent cache of log entries, keyed by `(ledger ID, entry ID)`.
///
/// It is optimized for entries that are inserted and removed in ID order. Clones are handles to the same
/// cache, and the entries are dropped with the last handle or [`Inserter`]. See the [crate
/// documentation](crate) for the guarantees.
///
/// Range methods accept any kind of bounds. A range that ends before it starts is empty.
///
/// # Progress
/// Inserts, lookups, range reads and removals are lock-free, so a stalled thread blocks no other thread. A
/// stalled reader delays dropping the values removed from its current page. Creating or dropping a cache
/// briefly takes a lock in its eviction queue, if it has one.
///
/// # Memory
/// Entries are stored in pages of 64 consecutive IDs, with no allocation per entry. A page is allocated by
/// the first insert, and freed once it is empty and no inserter holds it. The index needs a node of about 550
/// bytes per 4,096 IDs, and retains its peak number of nodes.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionQueue, RangeCache};
/// use folio_sync::time::Instant;
///
/// let cache = RangeCache::new(&EvictionQueue::default());
/// let mut inserter = cache.inserter();
/// for entry in 0..200 {
///     inserter.insert((1, entry), Bytes::from_static(b"entry"), 0, Instant::ORIGIN).unwrap();
/// }
/// assert_eq!(cache.range((1, 150)..(1, 160)).len(), 10);
/// let removed = cache.remove_range(..(1, 150));
/// assert_eq!((removed.entries, removed.weight), (150, 750));
/// assert!(cache.get((1, 149)).is_none());
/// assert_eq!(cache.get((1, 150)).unwrap(), "entry");
/// ```
pub struct RangeCache<V> {
    core: Arc<Core<V>>,
    registration: Arc<Registration<V>>,
}

impl<V> RangeCache<V> {
    /// Creates an empty cache that uses the budget of `queue` and is evicted by it.
    ///
    /// Fails to compile if `size_of::<V>()` is greater than 256.
    pub fn new(queue: &EvictionQueue<V>) -> Self {
        let core = Arc::new(Core::new(Arc::clone(&queue.shared().budget)));
        let id = queue.shared().enlist(&core);
        Self::register(core, Some((queue.clone(), id)))
    }

    /// Creates an empty cache that evicts its oldest entries to stay within `bytes`.
    ///
    /// Inserts do the evicting, so the cache needs no thread, clock or [`EvictionQueue`]. Use
    /// [`put`](Self::put): timestamps and expected reads have no effect on this cache's eviction.
    ///
    /// - **Weight.** An entry counts as its [`Weigh::weight`], which is the length of a buffer or string. An
    ///   entry that exceeds `bytes` is rejected with [`Reason::TooLarge`](crate::Reason::TooLarge) and evicts
    ///   nothing. A budget of 0 rejects every entry.
    /// - **Order.** Pages of 64 consecutive IDs are evicted in the order of their first insert, each from its
    ///   lowest ID. A log that is appended in order thus retains its newest entries, with no gaps. An insert
    ///   never evicts its own entry, but a batch can evict its earlier entries. An emptied page counts as
    ///   new.
    /// - **Amount.** Nothing is evicted until an entry does not fit. An [`Inserter`] then makes space for
    ///   several inserts at once: up to 1/16 of the budget, and at most 64 KiB.
    ///
    /// Fails to compile if `size_of::<V>()` is greater than 256.
    ///
    /// # Memory
    /// An insert evicts after it adds its entry, so [`weight`](Self::weight) exceeds the budget by the
    /// inserts in progress. If an entry and the credit of inserters together exceed the budget, the entry
    /// stays.
    ///
    /// The budget does not cover [removed values that readers still hold](Self::retired_weight), or the pages
    /// themselves. Pages, including overflow pages, are limited separately to `bytes` or 4 MiB, whichever is
    /// greater, plus one page per inserter. Sparse IDs, or entries lighter than their slot (`size_of::<V>()`
    /// plus 24 bytes), can reach that limit first. The [index](Self::index_bytes) is not counted: it needs
    /// about 1.3 KiB per ledger, and at most that much per page.
    ///
    /// # Examples
    /// ```
    /// use folio_range_cache::RangeCache;
    ///
    /// let cache = RangeCache::with_budget(10_000);
    /// for entry in 0..1000 {
    ///     cache.put((0, entry), vec![0_u8; 100]).unwrap();
    /// }
    /// assert_eq!((cache.first(), cache.last()), (Some((0, 900)), Some((0, 999))));
    /// ```
    pub fn with_budget(bytes: u64) -> Self {
        Self::register(Arc::new(Core::trimming(bytes)), None)
    }

    fn register(core: Arc<Core<V>>, queue: Option<(EvictionQueue<V>, u64)>) -> Self {
        Self { core: Arc::clone(&core), registration: Arc::new(Registration::new(core, queue)) }
    }

    /// Creates an [`Inserter`] for one writer.
    pub fn inserter(&self) -> Inserter<V> {
        Inserter::new(Arc::clone(&self.registration))
    }

    /// Inserts `value` at `position` through a temporary [`Inserter`], like [`Inserter::put`].
    ///
    /// To insert several entries, reuse an inserter instead.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted. An existing entry is not
    /// replaced.
    ///
    /// # Panics
    /// Panics if [`Weigh::weight`] panics. The cache is unchanged.
    pub fn put(&self, position: Position, value: V) -> Result<(), NotInserted<V>>
    where
        V: Weigh,
    {
        self.insert(position, value, 0, Instant::ORIGIN)
    }

    /// Inserts one entry through a temporary [`Inserter`].
    ///
    /// See [`Inserter::insert`] for the arguments. To insert several entries, reuse an inserter instead.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted.
    ///
    /// # Panics
    /// Panics if [`Weigh::weight`] panics. The cache is unchanged.
    pub fn insert(
        &self,
        position: Position,
        value: V,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>>
    where
        V: Weigh,
    {
        let mut inserter = self.inserter();
        inserter.is_temporary = true;
        inserter.insert(position, value, expected_reads, now)
    }

    /// Returns a clone of the value at `position`, or `None` if it is not cached.
    ///
    /// # Panics
    /// Panics if `V::clone` panics. The entry stays cached.
    #[inline]
    pub fn get(&self, position: Position) -> Option<V>
    where
        V: Clone,
    {
        let extends = self.core.budget.extends_accessed();
        let mut value = None;
        self.core.visit(position, |entry| {
            if extends {
                entry.mark_accessed();
            }
            value = Some(entry.value.clone());
        });
        value
    }

    /// Returns `true` if an entry is cached at `position`. Does not count as an access for eviction.
    pub fn contains(&self, position: Position) -> bool {
        let (key, slot) = PageKey::of(position);
        self.core.index.find(key).is_some_and(|linked| linked.page.list_present(1 << slot) != 0)
    }

    /// Returns the lowest cached position, or `None` if the cache is empty.
    ///
    /// The result was cached during the call, and no lower position was cached for the whole call. A log
    /// that is appended in order and is never empty does not yield `None`. The cost
    /// grows with the number of ledgers, not of entries.
    pub fn first(&self) -> Option<Position> {
        self.core.edge(Direction::Ascending)
    }

    /// Returns the highest cached position, or `None` if the cache is empty. See [`first`](Self::first).
    pub fn last(&self) -> Option<Position> {
        self.core.edge(Direction::Descending)
    }

    /// Returns clones of up to `max_entries` consecutive values of one ledger, starting at `from`.
    ///
    /// Stops at the first position that is not cached, so the result is empty if `from` is not. It never
    /// joins entries that a [`truncate`](Self::truncate) removed to entries that were inserted after it. To
    /// ensure that, it stops early, at the end of a page, if a truncation reaches into that page meanwhile. It
    /// also stops there if that page is emptied while any ledger is truncated.
    ///
    /// # Panics
    /// Panics if `V::clone` panics. The entries stay cached.
    ///
    /// # Examples
    /// ```
    /// let cache = folio_range_cache::RangeCache::with_budget(1 << 20);
    /// for entry in [1, 2, 3, 5] {
    ///     cache.put((0, entry), entry.to_string()).unwrap();
    /// }
    /// assert_eq!(cache.contiguous((0, 2), 10), ["2", "3"]);
    /// assert!(cache.contiguous((0, 4), 10).is_empty());
    /// ```
    pub fn contiguous(&self, from: Position, max_entries: usize) -> Vec<V>
    where
        V: Clone,
    {
        let extends = self.core.budget.extends_accessed();
        self.core.collect_contiguous(from, max_entries, |entry| {
            if extends {
                entry.mark_accessed();
            }
            entry.value.clone()
        })
    }

    /// Returns the positions and cloned values of the cached entries in `range`, in order.
    ///
    /// Positions that are not cached are skipped.
    ///
    /// # Panics
    /// Panics if `V::clone` panics. The entries stay cached.
    pub fn range(&self, range: impl RangeBounds<Position>) -> Vec<(Position, V)>
    where
        V: Clone,
    {
        let Some(span) = Span::of(&range) else { return Vec::new() };
        let extends = self.core.budget.extends_accessed();
        self.core.collect_range(span, |entry| {
            if extends {
                entry.mark_accessed();
            }
            entry.value.clone()
        })
    }

    /// Calls `visit` for the cached entries in `range`, in order and at most once each, without cloning them.
    ///
    /// Each page is read as an atomic snapshot. Values removed from a page during its visit stay valid, and
    /// are not dropped until the visit ends. `visit` may call any method of the cache.
    ///
    /// # Panics
    /// Panics if `visit` panics. The page is released during unwinding.
    #[inline]
    pub fn for_each_in_range(&self, range: impl RangeBounds<Position>, mut visit: impl FnMut(Position, &V)) {
        let Some(span) = Span::of(&range) else { return };
        let extends = self.core.budget.extends_accessed();
        self.core.visit_range(span, |position, entry| {
            if extends {
                entry.mark_accessed();
            }
            visit(position, &entry.value);
        });
    }

    /// Removes the entry at `position`, like [`remove_range`](Self::remove_range).
    ///
    /// Returns `false` if it was not cached.
    pub fn remove(&self, position: Position) -> bool {
        self.core.remove_at(position)
    }

    /// Removes the entries of `from`'s ledger at and after `from`, so that they can be appended again.
    ///
    /// Readers do not delay this call or the inserts that follow. Such an insert is
    /// [busy](crate::Reason::Busy) only if another thread is still removing or evicting that position.
    ///
    /// Unlike [`remove_range`](Self::remove_range), this also ends concurrent
    /// [`contiguous`](Self::contiguous) reads, which could otherwise see the old entries of one page and the
    /// new entries of the next. Call it even if the old entries are no longer cached.
    pub fn truncate(&self, from: Position) -> Removed {
        self.core.truncate(from)
    }

    /// Removes the entries in `range`, and returns their number and weight.
    ///
    /// The values are dropped by this call or, if their page has readers, once the last reader leaves. Panics
    /// from their destructors are caught and discarded.
    pub fn remove_range(&self, range: impl RangeBounds<Position>) -> Removed {
        Span::of(&range).map_or_else(Removed::default, |span| self.core.remove_range(span))
    }

    /// Removes all entries of `ledger`, like [`remove_range`](Self::remove_range).
    pub fn remove_ledger(&self, ledger: i64) -> Removed {
        self.core.remove_range(Span::ledger(ledger))
    }

    /// Removes all entries, like [`remove_range`](Self::remove_range).
    pub fn clear(&self) -> Removed {
        self.core.remove_range(Span::ALL)
    }

    /// Decrements the expected read count of the entry at `position`. Returns `false` if it is not cached.
    ///
    /// Call this when an entry is delivered to a reader, not when it is read and discarded. If the entry has
    /// been replaced in the meantime, the replacement is decremented and may be evicted early.
    pub fn mark_read(&self, position: Position) -> bool {
        self.core.visit(position, Entry::mark_read)
    }

    /// Decrements the expected read count of each entry in `range`, and returns the number of entries found.
    pub fn mark_range_read(&self, range: impl RangeBounds<Position>) -> u64 {
        let mut marked = 0;
        if let Some(span) = Span::of(&range) {
            self.core.visit_range(span, |_, entry| {
                entry.mark_read();
                marked += 1;
            });
        }
        marked
    }

    /// Returns the remaining expected reads of the entry at `position`, or `None` if it is not cached.
    ///
    /// The count is negative if the entry was delivered more often than expected.
    pub fn expected_reads(&self, position: Position) -> Option<i32> {
        let mut reads = None;
        self.core.visit(position, |entry| reads = Some(entry.expected()));
        reads
    }

    /// Returns the total weight of the entries with outstanding expected reads. Walks all entries.
    pub fn expected_weight(&self) -> u64 {
        let mut weight = 0_u64;
        self.core.visit_range(Span::ALL, |_, entry| {
            if entry.expected() > 0 {
                weight = weight.saturating_add(entry.weight);
            }
        });
        weight
    }

    /// Returns the number of entries. Walks all pages.
    ///
    /// The count includes every entry that is cached for the whole call, and may include or omit the others.
    pub fn len(&self) -> usize {
        self.core.len()
    }

    /// Returns `true` if the cache has no entries, with the guarantees and cost of [`first`](Self::first).
    pub fn is_empty(&self) -> bool {
        self.first().is_none()
    }

    /// Returns the weight of all entries, plus the unused credit of live inserters (at most 64 KiB each).
    pub fn weight(&self) -> u64 {
        self.core.weight()
    }

    /// Returns the weight of removed entries that cannot be dropped yet because their pages have readers.
    pub fn retired_weight(&self) -> u64 {
        self.core.retired_weight()
    }

    /// Returns the number of pages, including empty pages that an inserter holds.
    pub fn pages(&self) -> u64 {
        self.core.pages()
    }

    /// Returns the number of bytes allocated for index nodes, excluding pages.
    ///
    /// Nodes are pooled, so this is the peak usage plus up to about a quarter.
    pub fn index_bytes(&self) -> usize {
        self.core.index.bytes()
    }
}

impl<V> Clone for RangeCache<V> {
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), registration: Arc::clone(&self.registration) }
    }
}

impl<V> fmt::Debug for RangeCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeCache")
            .field("pages", &self.pages())
            .field("weight", &self.weight())
            .field("retired_weight", &self.retired_weight())
            .finish_non_exhaustive()
    }
}
