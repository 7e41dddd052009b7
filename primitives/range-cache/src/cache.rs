//! The public handle to a range cache.

use std::fmt;
use std::ops::RangeBounds;

use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::error::NotInserted;
use crate::eviction::EvictionQueue;
use crate::index::PageKey;
use crate::inserter::Inserter;
use crate::range::{Position, Span};
use crate::weigh::Weigh;

/// The maximum inline size of a value, in bytes. A removal moves up to a page of values onto the stack.
const MOST_BYTES: usize = 256;

/// A cache's registration with its eviction queue.
///
/// Handles and inserters share it. When the last one is dropped, the cache is cleared and unregistered.
pub(crate) struct Registration<V> {
    pub(crate) core: Arc<Core<V>>,
    pub(crate) queue: EvictionQueue<V>,
    /// The cache's ID in the queue.
    pub(crate) id: u64,
}

impl<V> Drop for Registration<V> {
    fn drop(&mut self) {
        self.core.remove_range(Span::ALL);
        self.queue.shared().delist(self.id);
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
/// stalled reader delays dropping the values removed from its current page, and inserts at their positions
/// fail with [`Reason::Busy`](crate::Reason::Busy). Creating or dropping a cache briefly takes a lock in the
/// eviction queue.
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
        const {
            assert!(
                size_of::<V>() <= MOST_BYTES,
                "the value type must be at most 256 bytes: wrap it in an `Arc` or a `Box`"
            );
        };
        let queue = queue.clone();
        let core = Arc::new(Core::new(Arc::clone(&queue.shared().budget)));
        let id = queue.shared().enlist(&core);
        Self { core: Arc::clone(&core), registration: Arc::new(Registration { core, queue, id }) }
    }

    /// Creates an [`Inserter`] for one writer.
    pub fn inserter(&self) -> Inserter<V> {
        Inserter::new(Arc::clone(&self.registration))
    }

    /// Inserts one entry through a temporary [`Inserter`].
    ///
    /// See [`Inserter::insert`] for the arguments. To insert several entries, reuse an inserter instead.
    ///
    /// # Errors
    /// Returns the value if the position is occupied or busy, or the cache is over budget.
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
        self.inserter().insert(position, value, expected_reads, now)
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
        self.core.index.find(key).is_some_and(|linked| linked.page.present(1 << slot) != 0)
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
    pub fn len(&self) -> usize {
        self.core.len()
    }

    /// Returns `true` if the cache has no entries. Walks all pages.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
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
