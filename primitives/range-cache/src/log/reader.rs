//! The handle through which a follower reads a log in order.
//!
//! # Guarantees
//! A reader never returns an entry from before a truncation of its index, and later an entry that was inserted after
//! that truncation, unless it seeks in between. Within a page, it writes only to the page's count of readers.
//!
//! # Protocol
//! A reader holds a reservation in its *anchor*, the page of the index before its position. The anchor thus stays
//! linked, and its [history](crate::history) counts every [truncation](crate::truncate) before the position. At the
//! start of a page, the reader also holds that page, whose history tells whether the next entry has been written.
//!
//! For each page, a read:
//!
//! 1. loads the page's number of truncations,
//! 2. copies the entries, and loads the number of truncations before their end as its new *mark*,
//! 3. discards both if the page's number has changed, because a truncation may have preceded or followed the copy,
//! 4. discards both and fails if the anchor has more truncations before the position than the old mark,
//! 5. makes the page its anchor.
//!
//! A truncation that has not been counted in the old anchor by then will still be counted in the new one, because it
//! visits pages in ascending order.
//!
//! # Orderings
//! Counting a truncation (`Release`) pairs with the load in step 1 (`Acquire`). The copy then misses the removed
//! entries, and step 4 sees the same truncation in the anchor. An entry that was inserted after a truncation acquires
//! all of that truncation's counts.
//!
//! # Limits
//! If entries are removed from the front of a log and then inserted again, only those in the anchor are reported.

#[cfg(all(test, loom))]
mod models;

use std::fmt;

use folio_sync::{Arc, step};

use super::{LogError, entry_id};
use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Linked, Owned};
use crate::range::PageKey;
use crate::registration::Registration;
use crate::size::PAGE_SLOTS;

/// Reads one log of a [`RangeCache`](crate::RangeCache) in order, and remembers its position.
///
/// [`RangeCache::reader`](crate::RangeCache::reader) creates one. Keep one for each follower. It reports a truncation
/// before its position, so it never joins the entries of two leaders.
///
/// # Progress
/// Reads are lock-free, and delay no writer.
///
/// # Memory
/// Between calls, a reader retains one page, or two at the start of a page, but no removed value.
/// Like an inserter, it keeps the cache alive.
///
/// # Examples
/// ```
/// use folio_range_cache::{LogError, RangeCache};
///
/// let cache = RangeCache::<String>::with_budget(1 << 20);
/// let mut log = cache.writer(7);
/// log.append(1, ["a", "b", "c"].map(String::from))?;
///
/// let mut follower = cache.reader(7, 1)?;
/// let mut entries = Vec::new();
/// assert_eq!(follower.read(&mut entries, 2, u64::MAX)?, 2);
///
/// log.truncate(2)?;
/// log.append(2, ["x", "y"].map(String::from))?;
/// assert_eq!(follower.read(&mut entries, 2, u64::MAX), Err(LogError::Truncated));
///
/// entries.truncate(1);
/// follower.seek(2)?;
/// follower.read(&mut entries, 2, u64::MAX)?;
/// assert_eq!(entries, ["a", "x", "y"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct LogReader<V> {
    registration: Arc<Registration<V>>,
    ledger: i64,
    /// The index of the next entry. It is at most one more than `i64::MAX`.
    position: u64,
    /// The page of the index before the position, or of the index 0. The reader has a reservation in it.
    anchor: Owned<Entry<V>>,
    /// The number of the anchor's slots that are before the position.
    passed: u32,
    /// The number of truncations that had begun in those slots at the last read or seek.
    mark: u32,
    /// The page of the position, if that follows the anchor. The reader has a reservation in it.
    next_page: Option<Owned<Entry<V>>>,
}

/// What a cache knows about the entry at a reader's position. See [`LogReader::next_entry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextEntry {
    /// The entry is cached.
    Cached,
    /// The log has reached the entry, but the cache has evicted, removed, refused or skipped it.
    ///
    /// Read it from storage.
    Evicted,
    /// The log has not reached the entry yet.
    Unwritten,
}

/// What a call may still read.
#[derive(Clone, Copy)]
struct Limits {
    entries: usize,
    weight: u64,
    /// Set until the call has an entry. The first one may exceed `weight`.
    is_first: bool,
}

impl Limits {
    /// Subtracts an entry's `weight`, or returns `false` if that does not fit.
    #[inline]
    fn take_weight(&mut self, weight: u64) -> bool {
        let fits = weight <= self.weight || self.is_first;
        if fits {
            self.weight = self.weight.saturating_sub(weight);
            self.is_first = false;
        }
        fits
    }
}

/// The entries at the end of a buffer that are not confirmed yet. Dropping it removes them, also after a panic.
struct Unconfirmed<'a, V> {
    buffer: &'a mut Vec<V>,
    start: usize,
}

impl<V> Drop for Unconfirmed<'_, V> {
    #[inline]
    fn drop(&mut self) {
        self.buffer.truncate(self.start);
    }
}

/// The outcome of reading one page.
enum Step {
    /// The call can continue at the position.
    Continue,
    /// The next entry is missing, or exceeds a limit.
    Stop,
}

impl<V> LogReader<V> {
    pub(crate) fn new(registration: Arc<Registration<V>>, log: u64, position: u64) -> Result<Self, LogError> {
        let ledger = log.cast_signed();
        let before = (entry_id(position)? - 1).max(0);
        let (key, slot) = PageKey::of((ledger, before));
        let passed = if position == 0 { 0 } else { slot + 1 };

        registration.core.budget.overhead.readers.add(1);
        let anchor = registration.core.open(None, key);
        let mark = anchor.history.truncations_before(passed);

        let mut reader = Self { registration, ledger, position, anchor, passed, mark, next_page: None };
        reader.open_next_page();
        Ok(reader)
    }

    /// Opens the page of the position, if that follows the anchor.
    #[inline]
    fn open_next_page(&mut self) {
        if self.passed == PAGE_SLOTS
            && let Ok(entry) = entry_id(self.position)
        {
            let (key, _) = PageKey::of((self.ledger, entry));
            self.next_page = Some(self.registration.core.open(Some(&self.anchor), key));
        }
    }

    /// Returns the page and the slot of the position, or `None` after the highest index.
    #[inline]
    fn next_slot(&self) -> Option<(&Linked<Entry<V>>, u32)> {
        if self.passed < PAGE_SLOTS {
            return Some((&self.anchor, self.passed));
        }
        Some((self.next_page.as_ref()?, 0))
    }

    /// Fails if there has been a truncation before the position.
    #[inline]
    fn check(&self) -> Result<(), LogError> {
        let is_intact = self.anchor.history.truncations_before(self.passed) == self.mark;
        if is_intact { Ok(()) } else { Err(LogError::Truncated) }
    }

    /// Tells why a [`read`](Self::read) has returned 0: the next entry was evicted, or is not written yet.
    ///
    /// A cache keeps only the pages that have an entry, a writer or a reader. If all entries from the position on were
    /// evicted before this reader got there, they thus count as unwritten, unless a writer is still at the log's end.
    /// Keep that writer, and fill in earlier entries through another handle.
    ///
    /// # Examples
    /// ```
    /// use folio_range_cache::{NextEntry, RangeCache};
    ///
    /// let cache = RangeCache::with_budget(3).with_weigher(|_: &char| 1);
    /// let mut follower = cache.reader(7, 0)?;
    /// assert_eq!(follower.next_entry(), NextEntry::Unwritten);
    ///
    /// cache.writer(7).append(0, 'a'..='e')?;
    /// assert_eq!((follower.next_entry(), cache.cached_range(7)), (NextEntry::Evicted, Some(2..5)));
    /// follower.seek(2)?;
    /// assert_eq!(follower.next_entry(), NextEntry::Cached);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn next_entry(&self) -> NextEntry {
        let Some((page, slot)) = self.next_slot() else { return NextEntry::Unwritten };

        // The entry is looked for last, or one that is appended during the call would seem to be evicted.
        let is_reached = self.registration.core.has_reached(page.key.position(slot));

        if page.page.list_present(1 << slot) != 0 {
            NextEntry::Cached
        } else if is_reached {
            NextEntry::Evicted
        } else {
            NextEntry::Unwritten
        }
    }

    /// Returns the index of the entry that the next read starts with.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Moves to `index`, and forgets all earlier truncations.
    ///
    /// Call this after a [truncation](LogError::Truncated), or to pass entries that can no longer be truncated.
    ///
    /// # Errors
    /// Returns [`LogError::IndexTooLarge`] if `index` exceeds `i64::MAX`. The reader is then unchanged.
    ///
    /// # Examples
    /// To read missing entries from storage while a leader may truncate them, create a reader at their end first, and
    /// check the old reader afterwards. A leader must truncate its storage, then the cache, and only then append.
    ///
    /// ```
    /// # let cache = folio_range_cache::RangeCache::<String>::with_budget(1 << 20);
    /// # let read_from_disk = |indexes: std::ops::Range<u64>| vec![String::new(); indexes.count()];
    /// let mut follower = cache.reader(7, 0)?;
    /// let mut entries = Vec::new();
    ///
    /// if follower.read(&mut entries, 10, u64::MAX)? == 0 {
    ///     let missing = follower.position()..follower.position() + 10;
    ///     let next = cache.reader(7, missing.end)?; // reports a truncation of the stored entries
    ///     let stored = read_from_disk(missing);
    ///
    ///     follower.read(&mut entries, 0, 0)?; // reports a truncation of the earlier entries
    ///     entries.extend(stored);
    ///     follower = next;
    /// }
    /// assert_eq!(follower.position(), 10);
    /// # Ok::<(), folio_range_cache::LogError>(())
    /// ```
    pub fn seek(&mut self, index: u64) -> Result<(), LogError> {
        *self = Self::new(Arc::clone(&self.registration), self.ledger.cast_unsigned(), index)?;
        Ok(())
    }

    /// Adds clones of the next entries to `buffer`, and returns their number.
    ///
    /// Stops at the first entry that is not cached, after `max_entries`, or before the total weight would exceed
    /// `max_weight`. The first entry may have any weight. Unless `max_entries` is 0, a result of 0 thus means that the
    /// entry at [`position`](Self::position) is not cached, and [`next_entry`](Self::next_entry) tells why.
    ///
    /// # Errors
    /// Returns [`LogError::Truncated`], and adds nothing, if one of these has happened before the position since the
    /// last seek:
    ///
    /// - The log was truncated, or removed to its end, as by [`remove_ledger`](crate::RangeCache::remove_ledger) or
    ///   [`clear`](crate::RangeCache::clear).
    /// - Entries were removed from the middle of the log, that is, while the entry before them was cached.
    /// - An entry in the same page as the last one read was removed, and another was inserted in its place.
    ///
    /// Neither eviction nor trimming the front of a log is an error. The cache takes other entries that are inserted
    /// again for the same ones, so [truncate](crate::LogWriter::truncate) a log to replace them.
    ///
    /// # Panics
    /// Panics if `V::clone` panics. The position then follows the entries that are left in `buffer`.
    #[inline]
    pub fn read(
        &mut self,
        buffer: &mut Vec<V>,
        max_entries: usize,
        max_weight: u64,
    ) -> Result<usize, LogError>
    where
        V: Clone,
    {
        let start = buffer.len();
        let mut limits = Limits { entries: max_entries, weight: max_weight, is_first: true };
        loop {
            match self.read_page(buffer, &mut limits) {
                Ok(Step::Continue) => {}
                Err(error) if buffer.len() == start => return Err(error),
                // The entries of earlier pages are valid, and the next call finds the truncation again.
                Ok(Step::Stop) | Err(_) => return Ok(buffer.len() - start),
            }
        }
    }

    /// Reads from the page of the position. See the [module documentation](self) for the steps.
    #[inline]
    fn read_page(&mut self, buffer: &mut Vec<V>, limits: &mut Limits) -> Result<Step, LogError>
    where
        V: Clone,
    {
        // A reader that polls the tail of a log does not pin its page.
        let is_cached = |(page, slot): &(&Linked<_>, u32)| page.page.list_present(1 << slot) != 0;
        let Some((page, slot)) = self.next_slot().filter(|next| limits.entries > 0 && is_cached(next)) else {
            return self.check().map(|()| Step::Stop);
        };

        let core = &*self.registration.core;
        let truncations = page.history.truncations();
        let mut left = *limits;
        let mut read = Unconfirmed { start: buffer.len(), buffer };
        step!("reader.copy", copy(core, page, slot, &mut left, read.buffer));

        let count = read.buffer.len() - read.start;
        let passed = slot + u32::try_from(count).expect("the entries are from one page");
        let mark = page.history.truncations_before(passed);
        if page.history.truncations() != truncations {
            return Ok(Step::Continue);
        }

        self.check()?;
        if count == 0 {
            return Ok(Step::Stop);
        }

        if let Some(next_page) = self.next_page.take() {
            core.leave(&self.anchor);
            self.anchor = next_page;
        }
        self.passed = passed;
        self.mark = mark;
        self.position += count as u64;
        self.open_next_page();

        read.start += count;
        *limits = Limits { entries: limits.entries - count, ..left };
        Ok(if passed == PAGE_SLOTS && limits.entries > 0 { Step::Continue } else { Step::Stop })
    }
}

/// Adds clones of a page's consecutive entries from `slot` to `buffer`, and subtracts their weight from `limits`.
#[inline]
fn copy<V: Clone>(
    core: &Core<V>,
    page: &Linked<Entry<V>>,
    slot: u32,
    limits: &mut Limits,
    buffer: &mut Vec<V>,
) {
    let extends = core.budget.extends_accessed();
    let clone = |entry: &Entry<V>| {
        if extends {
            entry.mark_accessed();
        }
        entry.value.clone()
    };
    core.collect_run(page, slot, limits.entries, |entry| limits.take_weight(entry.weight), clone, buffer);
}

impl<V> Drop for LogReader<V> {
    fn drop(&mut self) {
        let core = &self.registration.core;
        core.leave(&self.anchor);
        if let Some(next_page) = self.next_page.take() {
            core.leave(&next_page);
        }
        core.budget.overhead.readers.subtract(1);
        core.trim_overhead();
    }
}

impl<V> fmt::Debug for LogReader<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReader")
            .field("log", &self.ledger.cast_unsigned())
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
