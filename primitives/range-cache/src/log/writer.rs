//! The handle through which a log appends runs of entries.

use std::{fmt, iter};

#[cfg(doc)]
use super::LogReader;
use super::{LogError, MAX_INDEX, entry_id};
use crate::core::Removed;
use crate::error::{NotInserted, Reason};
use crate::inserter::Inserter;
use crate::range::Span;
use crate::weigh::{SelfWeigher, Weigher};

/// Appends runs of entries to one log of a [`RangeCache`](crate::RangeCache), and truncates it.
///
/// [`RangeCache::writer`](crate::RangeCache::writer) creates one. Keep it for as long as the log is written.
///
/// # Progress
/// Appends and truncations are lock-free.
///
/// # Memory
/// Like an [`Inserter`], a writer retains the page of its last entry.
///
/// # Examples
/// ```
/// let cache = folio_range_cache::RangeCache::<String>::with_budget(1 << 20);
/// let mut log = cache.writer(7);
/// log.append(1, ["a", "b", "c"].map(String::from))?;
///
/// assert_eq!(log.truncate(3)?.entries, 1);
/// log.append(3, [String::from("d")])?;
/// assert_eq!(cache.contiguous((7, 1), 10), ["a", "b", "d"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct LogWriter<V, W = SelfWeigher> {
    inserter: Inserter<V, W>,
    ledger: i64,
}

impl<V, W> LogWriter<V, W> {
    pub(crate) fn new(inserter: Inserter<V, W>, log: u64) -> Self {
        Self { inserter, ledger: log.cast_signed() }
    }

    /// Removes the entries at and after the index `from`, so that they can be appended again.
    ///
    /// Each [`LogReader`] that has passed `from` then reports [`LogError::Truncated`], so call this even if the entries
    /// are no longer cached. Readers delay neither this call nor the appends that follow.
    ///
    /// # Errors
    /// Returns [`LogError::IndexTooLarge`] if `from` exceeds `i64::MAX`.
    pub fn truncate(&mut self, from: u64) -> Result<Removed, LogError> {
        let from = entry_id(from)?;

        // The page of the log's new end tells readers that the earlier entries were written, even if all are evicted.
        let last = (self.ledger, from - 1);
        if from > 0 && self.inserter.core().has_reached(last) {
            self.inserter.hold_written(last);
        }
        Ok(self.inserter.core().remove_range(Span::rest_of_ledger((self.ledger, from))))
    }
}

impl<V, W: Weigher<V>> LogWriter<V, W> {
    /// Caches `values` at consecutive indexes, starting at `first`.
    ///
    /// The values of one page become visible together. A run need not follow the one before it, but is faster if it
    /// is above it. As with [`Inserter::put`], the entries have no expected reads, and the time of the latest pass.
    ///
    /// # Errors
    /// Returns the values that were refused. All others are cached, and no existing entry is replaced.
    ///
    /// # Panics
    /// Panics if the iterator or the [`Weigher`] panics. Values already visible stay cached, and the rest are dropped.
    #[inline]
    pub fn append(&mut self, first: u64, values: impl IntoIterator<Item = V>) -> Result<(), NotAppended<V>> {
        let mut values = values.into_iter();

        // A single entry needs no buffer.
        if values.size_hint() == (1, Some(1))
            && let Ok(entry) = entry_id(first)
        {
            let Some(value) = values.next() else { return Ok(()) };
            let refused = self.inserter.put((self.ledger, entry), value).err();

            // An iterator's hint may be wrong.
            return match (values.next(), refused) {
                (None, None) => Ok(()),
                (None, Some(refused)) => Err(NotAppended::new(vec![refused], first + 1, Vec::new())),
                (Some(next), refused) => self.append_run(first + 1, iter::once(next).chain(values), refused),
            };
        }
        self.append_run(first, values, None)
    }

    /// Appends like [`append`](Self::append). `earlier` is the error of the value before `first`.
    #[inline(never)]
    fn append_run(
        &mut self,
        first: u64,
        mut values: impl Iterator<Item = V>,
        earlier: Option<NotInserted<V>>,
    ) -> Result<(), NotAppended<V>> {
        let mut refused = Vec::from_iter(earlier);
        let has_ended = entry_id(first).is_ok_and(|entry| {
            self.inserter.insert_consecutive((self.ledger, entry), &mut values, &mut refused)
        });
        let beyond = if has_ended { Vec::new() } else { values.collect() };

        if refused.is_empty() && beyond.is_empty() {
            return Ok(());
        }
        Err(NotAppended::new(refused, first.max(MAX_INDEX + 1), beyond))
    }
}

impl<V, W> fmt::Debug for LogWriter<V, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogWriter").field("log", &self.ledger.cast_unsigned()).finish_non_exhaustive()
    }
}

/// The error returned if a [`LogWriter`] does not cache all values of a run. Contains the refused values.
#[non_exhaustive]
pub struct NotAppended<V> {
    /// The refused values with their indexes, in order. An index beyond `u64::MAX` is given as `u64::MAX`.
    pub values: Vec<(u64, V)>,
    /// The reason why the first of them was refused.
    pub reason: Reason,
}

impl<V> NotAppended<V> {
    /// Combines the values that the cache has `refused` with those `beyond` its highest index, which start at `index`.
    #[cold]
    fn new(mut refused: Vec<NotInserted<V>>, index: u64, beyond: Vec<V>) -> Self {
        refused.sort_unstable_by_key(|error| error.position);
        let reason = refused.first().map_or(Reason::IndexTooLarge, |error| error.reason);

        let refused = refused.into_iter().map(|error| (error.position.1.cast_unsigned(), error.value));
        let indexes = (0..).map(|offset| index.saturating_add(offset));
        Self { values: refused.chain(indexes.zip(beyond)).collect(), reason }
    }
}

impl<V> fmt::Debug for NotAppended<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indexes: Vec<_> = self.values.iter().map(|(index, _)| index).collect();
        f.debug_struct("NotAppended")
            .field("indexes", &indexes)
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}

impl<V> fmt::Display for NotAppended<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = self.reason.explanation();
        match self.values.as_slice() {
            [] => write!(f, "entries were not cached: {why}"),
            [(index, _)] => write!(f, "entry {index} was not cached: {why}"),
            [(index, _), later @ ..] => {
                write!(f, "entry {index} was not cached, nor were {} after it: {why}", later.len())
            }
        }
    }
}

impl<V> std::error::Error for NotAppended<V> {}
