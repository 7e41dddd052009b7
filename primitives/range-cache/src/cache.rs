//! The public handle to a range cache.

use std::fmt;
use std::ops::{Range, RangeBounds};

use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::budget::Budget;
use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::error::NotInserted;
use crate::eviction::{EvictError, Evicted, EvictionQueue};
use crate::index::Direction;
use crate::inserter::Inserter;
use crate::log::{LogError, LogReader, LogWriter};
use crate::range::{Position, Span};
use crate::registration::Registration;
use crate::weigh::{SelfWeigher, Weigher};

/// A concurrent cache of log entries, keyed by `(ledger ID, entry ID)`.
///
/// It is optimized for entries that are inserted and removed in ID order. Clones are handles to the same
/// cache, and the entries are dropped with the last handle, writer, inserter or reader. See the [crate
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
/// the first insert, and freed once it is empty and no handle holds it. The index needs a node of about 550
/// bytes per 4,096 IDs, and retains its peak number of nodes.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionQueue, Instant, RangeCache};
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
pub struct RangeCache<V, W = SelfWeigher> {
    core: Arc<Core<V>>,
    registration: Arc<Registration<V>>,
    weigher: W,
}

impl<V> RangeCache<V> {
    /// Creates an empty cache that uses the budget of `queue` and is evicted by it.
    ///
    /// Fails to compile if `size_of::<V>()` is greater than 256.
    pub fn new(queue: &EvictionQueue<V>) -> Self {
        Self::register(queue.shared().enlist(), Some(queue.clone()))
    }

    /// Creates an empty cache that evicts its oldest entries to stay within `budget`.
    ///
    /// Inserts do the evicting, so the cache needs no thread, clock or [`EvictionQueue`]. Use a
    /// [`writer`](Self::writer) or [`put`](Self::put): timestamps and expected reads have no effect on this cache's
    /// eviction.
    ///
    /// - **Weight.** An entry counts as its [`weight`](crate::Weigh::weight), which is the bytes of a buffer or string,
    ///   unless you set a [weigher](Self::with_weigher). An entry that exceeds `budget` is rejected with
    ///   [`Reason::TooLarge`](crate::Reason::TooLarge) and evicts nothing. A budget of 0 rejects every entry.
    /// - **Order.** Entries are evicted in generations, each of which weighs about half the budget. However
    ///   many logs share the cache, an entry thus stays until the entries after it fill the other half, less its
    ///   own weight and the space for the next inserts. For small entries, that is at least 3/8 of the budget.
    ///   Within a generation, pages of 64 consecutive IDs are evicted in the order of
    ///   their first insert, each from its lowest ID, and an emptied page counts as new. A log that is
    ///   appended in order retains its newest entries, with no gaps. An insert never evicts its own entry,
    ///   but a batch can evict its earlier entries.
    /// - **Amount.** Nothing is evicted until an entry does not fit. An insert then makes space for several
    ///   inserts at once: up to 128 of its weight, 1/16 of the budget and 65,536 units. It evicts only what its
    ///   entries need if the budget holds fewer than 256 such entries.
    ///
    /// Fails to compile if `size_of::<V>()` is greater than 256.
    ///
    /// # Memory
    /// An insert evicts after it adds its entry, so the cache exceeds the budget by the inserts in progress. A budget
    /// above 2<sup>61</sup> has the same effect as that one.
    ///
    /// A budget in bytes also [covers the cache's own memory](crate#the-budget). If that alone exceeds the budget, the
    /// oldest pages are evicted whole, even if one has the newest entries of a slow log.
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
    pub fn with_budget(budget: u64) -> Self {
        Self::register(Arc::new(Core::new(Arc::new(Budget::private::<V>(budget)))), None)
    }

    fn register(core: Arc<Core<V>>, queue: Option<EvictionQueue<V>>) -> Self {
        let registration = Arc::new(Registration::new(Arc::clone(&core), queue));
        Self { core, registration, weigher: SelfWeigher }
    }

    /// Makes this handle weigh values with `weigher`, so that they need not implement
    /// [`Weigh`](crate::Weigh).
    ///
    /// Clones and inserters of the returned handle use a clone of `weigher`. Existing entries keep their
    /// weight. To name the cache's type, as in a struct field, pass a `fn(&V) -> u64` or implement
    /// [`Weigher`]. A closure must state the type of its parameter.
    ///
    /// The budget is in the weigher's unit. If that is bytes, also call [`in_bytes`](RangeCache::in_bytes).
    ///
    /// # Examples
    /// ```
    /// use folio_range_cache::RangeCache;
    ///
    /// // With a weight of 1, the budget is a number of entries.
    /// let cache = RangeCache::with_budget(3).with_weigher(|_: &char| 1);
    /// for (entry, letter) in (0..).zip('a'..='e') {
    ///     cache.put((0, entry), letter).unwrap();
    /// }
    /// assert_eq!(cache.contiguous((0, 2), 10), ['c', 'd', 'e']);
    /// ```
    pub fn with_weigher<W: Weigher<V>>(self, weigher: W) -> RangeCache<V, W> {
        RangeCache { core: self.core, registration: self.registration, weigher }
    }
}

impl<V, W> RangeCache<V, W> {
    /// Makes bytes the unit of the budget, for a [`Weigher`] that does not say so itself, such as a closure.
    ///
    /// The cache's own memory then [counts against the budget](crate#the-budget). This applies to all handles and
    /// caches that share the budget.
    #[must_use]
    pub fn in_bytes(self) -> Self {
        self.core.budget.count_bytes();
        self
    }

    /// Returns the cache's budget, or that of its [`EvictionQueue`].
    pub fn budget(&self) -> u64 {
        self.core.budget.reported_limit()
    }

    /// Changes the budget, evicts the entries that exceed it, and returns their totals.
    ///
    /// Entries are evicted in the [usual order](Self::with_budget), but their generations are still as large
    /// as the old budget made them. Shrinking to less than half can therefore evict the newest entries of a
    /// slow log. An insert that is in progress obeys the new budget before it returns.
    ///
    /// # Errors
    /// Returns [`EvictError::SharedBudget`] unless the cache was made by [`with_budget`](Self::with_budget).
    ///
    /// # Examples
    /// ```
    /// let cache = folio_range_cache::RangeCache::with_budget(1000);
    /// for entry in 0..10 {
    ///     cache.put((0, entry), vec![0_u8; 100]).unwrap();
    /// }
    /// assert_eq!(cache.set_budget(300).unwrap().entries, 7);
    /// assert_eq!((cache.first(), cache.budget()), (Some((0, 7)), 300));
    /// ```
    pub fn set_budget(&self, budget: u64) -> Result<Evicted, EvictError> {
        if self.core.budget.is_shared() {
            return Err(EvictError::SharedBudget);
        }

        Ok(self.core.resize(budget).into())
    }

    /// Creates a handle that appends runs of entries to `log`.
    ///
    /// The entry at `index` has the position `(log as i64, index as i64)`, for the methods that take positions.
    pub fn writer(&self, log: u64) -> LogWriter<V, W>
    where
        W: Clone,
    {
        LogWriter::new(self.inserter(), log)
    }

    /// Creates a handle that reads `log` in order, starting at the index `from`.
    ///
    /// # Errors
    /// Returns [`LogError::IndexTooLarge`] if `from` exceeds `i64::MAX`.
    pub fn reader(&self, log: u64, from: u64) -> Result<LogReader<V>, LogError> {
        LogReader::new(Arc::clone(&self.registration), log, from)
    }

    /// Creates an [`Inserter`] for one writer.
    pub fn inserter(&self) -> Inserter<V, W>
    where
        W: Clone,
    {
        Inserter::new(Arc::clone(&self.registration), self.weigher.clone())
    }

    /// Inserts `value` at `position`, like [`Inserter::put`].
    ///
    /// An [`Inserter`] is faster for consecutive entries.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted. An existing entry is not
    /// replaced.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline]
    pub fn put(&self, position: Position, value: V) -> Result<(), NotInserted<V>>
    where
        W: Weigher<V>,
    {
        self.registration.insert_one(None, &self.weigher, (position, value, 0), None)
    }

    /// Inserts `value` at `position`, like [`Inserter::insert`].
    ///
    /// An [`Inserter`] is faster for consecutive entries.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline]
    pub fn insert(
        &self,
        position: Position,
        value: V,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>>
    where
        W: Weigher<V>,
    {
        self.registration.insert_one(None, &self.weigher, (position, value, expected_reads), Some(now))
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
        self.core.contains(position)
    }

    /// Returns the lowest cached position, or `None` if the cache is empty.
    ///
    /// The result was cached during the call, and no lower position was cached for the whole call. A log
    /// that is appended in order and is never empty does not yield `None`. The cost
    /// grows with the number of ledgers, not of entries.
    pub fn first(&self) -> Option<Position> {
        self.core.edge(Span::ALL, Direction::Ascending)
    }

    /// Returns the highest cached position, or `None` if the cache is empty. See [`first`](Self::first).
    pub fn last(&self) -> Option<Position> {
        self.core.edge(Span::ALL, Direction::Descending)
    }

    /// Returns the indexes from the lowest to the highest cached entry of `log`, or `None` if it has none.
    ///
    /// Each end is found as by [`first`](Self::first), but the other logs cost nothing. The range has no gaps if the
    /// log is appended in order, and only the eviction of [`with_budget`](Self::with_budget) removes entries.
    pub fn cached_range(&self, log: u64) -> Option<Range<u64>> {
        let span = Span::rest_of_ledger((log.cast_signed(), 0));
        let (_, first) = self.core.edge(span, Direction::Ascending)?;
        let (_, last) = self.core.edge(span, Direction::Descending)?;

        // The log may have been truncated between the two searches.
        Some(first.min(last).cast_unsigned()..last.cast_unsigned() + 1)
    }

    /// Returns clones of up to `max_entries` consecutive values of one ledger, starting at `from`.
    ///
    /// Stops at the first position that is not cached, so the result is empty if `from` is not. It never
    /// joins entries that a [`truncate`](Self::truncate) removed to entries that were inserted after it. To
    /// ensure that, it stops early at the end of a page if that page is truncated during the call, or is
    /// emptied while any ledger is truncated.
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

        // The compiler does not reliably move this branch out of the loop over the entries.
        if self.core.budget.extends_accessed() {
            self.core.visit_range(span, |position, entry| {
                entry.mark_accessed();
                visit(position, &entry.value);
            });
        } else {
            self.core.visit_range(span, |position, entry| visit(position, &entry.value));
        }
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
    /// This also ends concurrent
    /// [`contiguous`](Self::contiguous) reads, which could otherwise see the old entries of one page and the
    /// new entries of the next, and is reported by each [`LogReader`] that has passed `from`. Call it even if the old
    /// entries are no longer cached.
    pub fn truncate(&self, from: Position) -> Removed {
        self.core.remove_range(Span::rest_of_ledger(from))
    }

    /// Removes the entries in `range`, and returns their number and weight.
    ///
    /// The values are dropped by this call or, if their page has readers, once the last reader leaves. Panics
    /// from their destructors are caught and discarded.
    ///
    /// A range that reaches the end of a ledger [truncates](Self::truncate) it. A [`LogReader`] also
    /// [reports](LogReader::read) a removal from the middle of its log, but not one from the front. While any
    /// reader exists, such a removal therefore visits all later pages of the log, as a truncation does.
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

    /// Returns the weight of all entries. It may include or omit those that are being inserted.
    ///
    /// It leaves out the cache's own memory, although that can count against the budget.
    pub fn weight(&self) -> u64 {
        self.core.weight()
    }

    /// Returns the weight of removed entries that cannot be dropped yet because their pages have readers.
    pub fn retired_weight(&self) -> u64 {
        self.core.counts.retired.get()
    }

    /// Returns the number of pages, including empty pages that a writer, an inserter or a reader holds.
    pub fn pages(&self) -> u64 {
        self.core.pages()
    }

    /// Returns the number of bytes allocated for index nodes, excluding pages.
    ///
    /// Nodes are pooled, so this is the peak usage plus up to about a quarter. The caches of an [`EvictionQueue`] share
    /// their nodes, so each returns the total of all.
    pub fn index_bytes(&self) -> usize {
        self.core.index.bytes()
    }
}

impl<V, W: Clone> Clone for RangeCache<V, W> {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            registration: Arc::clone(&self.registration),
            weigher: self.weigher.clone(),
        }
    }
}

impl<V, W> fmt::Debug for RangeCache<V, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeCache")
            .field("pages", &self.pages())
            .field("weight", &self.weight())
            .field("retired_weight", &self.retired_weight())
            .finish_non_exhaustive()
    }
}
