//! The handle through which a follower reads a log in order.
//!
//! # Guarantees
//! A reader never returns an entry from before a truncation of its index, and later an entry that was inserted after
//! that truncation, unless it seeks in between. Within a page, it writes only to the page's count of readers.
//!
//! # Protocol
//! A reader holds a reservation in its *anchor*, the page of the index before its position. The anchor thus stays
//! linked, and every [truncation](crate::truncate) before the position marks it. For each page, a read:
//!
//! 1. loads the page's mark,
//! 2. copies the entries,
//! 3. discards them if the page's mark has changed, because a truncation may have preceded or followed the copy,
//! 4. discards them and fails if the anchor's mark shows a truncation before the position,
//! 5. makes the page its anchor, or discards the entries if the page has been sealed.
//!
//! A truncation that has not marked the old anchor by then will still mark the new one, because it visits pages in
//! ascending order.
//!
//! # Orderings
//! Marking a page (`Release`) pairs with the load in step 1 (`Acquire`). The copy then misses the removed entries, and
//! step 4 sees the same truncation's mark on the anchor. An entry that was inserted after a truncation acquires all of
//! that truncation's marks.
//!
//! # Limits
//! A mark records where only the latest truncation began. Several truncations of the anchor between two reads are
//! therefore reported even if none was before the position.

#[cfg(all(test, loom))]
mod models;

use std::fmt;

use folio_sync::{Arc, step};

use super::{LogError, entry_id};
use crate::cache::Registration;
use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Linked, Owned, PageKey};
use crate::page::Fate;
use crate::size::PAGE_SLOTS;
use crate::truncate::Mark;

/// Reads one log of a [`RangeCache`](crate::RangeCache) in order, and remembers its position.
///
/// [`RangeCache::reader`](crate::RangeCache::reader) creates one. Keep one for each follower. It reports a truncation
/// before its position, so it never joins the entries of two leaders.
///
/// # Progress
/// Reads are lock-free, and delay no writer.
///
/// # Memory
/// Between calls, a reader retains one page, but no removed value. Like an inserter, it keeps the cache alive.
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
    anchor: Anchor<V>,
}

/// The page of the index before a reader's position, or of the index 0. The reader has a reservation in it.
struct Anchor<V> {
    page: Owned<Entry<V>>,
    /// The page's truncations, as of the last read or seek.
    mark: Mark,
}

impl<V> Anchor<V> {
    /// Finds or creates the anchor for the index `position` of `ledger`.
    fn open(core: &Core<V>, ledger: i64, position: u64) -> Result<Self, LogError> {
        let before = (entry_id(position)? - 1).max(0);
        let page = core.open(PageKey::of((ledger, before)).0, 1);
        Ok(Self { mark: page.truncations.mark(), page })
    }

    /// Advances to the page's newer `mark`, or fails if that shows a truncation before `position`.
    #[inline]
    fn check(&mut self, mark: Mark, position: u64) -> Result<(), LogError> {
        if mark != self.mark {
            let slot = position - self.page.key.position(0).1.cast_unsigned();
            if position > 0 && mark.may_precede(self.mark, slot) {
                return Err(LogError::Truncated);
            }
            self.mark = mark;
        }
        Ok(())
    }

    /// Ends a call that can read no more, unless there is a truncation to report.
    #[inline]
    fn stop(&mut self, position: u64) -> Result<Step, LogError> {
        self.check(self.page.truncations.mark(), position).map(|()| Step::Stop)
    }

    fn replace(&mut self, core: &Core<V>, anchor: Self) {
        core.leave(&std::mem::replace(self, anchor).page);
    }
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
        let anchor = Anchor::open(&registration.core, ledger, position)?;
        registration.core.budget.overhead.reader_came();
        Ok(Self { registration, ledger, position, anchor })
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
        let core = &self.registration.core;
        self.anchor.replace(core, Anchor::open(core, self.ledger, index)?);
        self.position = index;
        Ok(())
    }

    /// Adds clones of the next entries to `buffer`, and returns their number.
    ///
    /// Stops at the first entry that is not cached, after `max_entries`, or before the total weight would exceed
    /// `max_weight`. The first entry may have any weight. Unless `max_entries` is 0, a result of 0 thus means that the
    /// entry at [`position`](Self::position) is not appended yet, or is no longer cached.
    ///
    /// # Errors
    /// Returns [`LogError::Truncated`], and adds nothing, if the log has been truncated before the position since the
    /// last seek. Two truncations between reads may also cause this if they begin less than 64 entries after it.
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
        let Self { registration, ledger, position, anchor } = self;
        let core = &*registration.core;
        let Some(entry) = entry_id(*position).ok().filter(|_| limits.entries > 0) else {
            return anchor.stop(*position);
        };

        let (key, slot) = PageKey::of((*ledger, entry));
        let mut next = None;
        let page: &Linked<_> = if key == anchor.page.key {
            &anchor.page
        } else if let Some(found) = core.index.find_near(Some(&anchor.page), key) {
            next.insert(found)
        } else {
            return anchor.stop(*position);
        };

        // A reader that polls the tail of a log does not pin its page.
        if page.page.list_present(1 << slot) == 0 {
            return anchor.stop(*position);
        }

        let mark = page.truncations.mark();
        let mut left = *limits;
        let mut read = Unconfirmed { start: buffer.len(), buffer };
        step!("reader.copy", copy(core, page, slot, &mut left, read.buffer));

        let count = read.buffer.len() - read.start;
        if page.truncations.has_changed(mark) {
            return Ok(Step::Continue);
        }
        if count == 0 {
            return anchor.stop(*position);
        }

        if let Some(next) = next {
            anchor.check(anchor.page.truncations.mark(), *position)?;
            if next.page.reserve(1).is_err() {
                core.settle(&next, Fate::Sealed);
                return Ok(Step::Continue);
            }
            anchor.replace(core, Anchor { page: next.own(), mark });
        } else {
            anchor.check(mark, *position)?;
        }

        read.start += count;
        *position += count as u64;
        *limits = Limits { entries: limits.entries - count, ..left };
        let is_at_end_of_page = slot as usize + count == PAGE_SLOTS as usize;
        Ok(if is_at_end_of_page && limits.entries > 0 { Step::Continue } else { Step::Stop })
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
        core.leave(&self.anchor.page);
        core.budget.overhead.reader_went();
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
