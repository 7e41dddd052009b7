//! Insert errors.

use std::fmt;

use crate::range::Position;

/// The reason why an insert was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// An entry is already cached at the position. Its value is not replaced.
    Occupied,
    /// Another insert or removal at the position is in progress. Readers never cause this.
    ///
    /// The condition is temporary. The caller can retry or skip caching the entry.
    Busy,
    /// The insert would exceed 1.25 times the budget. Evict and retry, or skip caching the entry.
    OverBudget,
    /// The entry weighs more than the whole budget of a cache made by
    /// [`with_budget`](crate::RangeCache::with_budget), or that budget is 0.
    TooLarge,
    /// The cache's [`EvictionQueue`](crate::EvictionQueue) is closed, and every later insert fails too.
    ///
    /// A `CacheManager` of `folio-cache` closes its queue when it is closed or dropped.
    Closed,
    /// The index that was passed to a [`LogWriter`](crate::LogWriter) exceeds `i64::MAX`.
    IndexTooLarge,
}

impl Reason {
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Self::Occupied => "the position is already occupied",
            Self::Busy => "its slot is temporarily in use",
            Self::OverBudget => "it would exceed the cache budget; evict entries first",
            Self::TooLarge => "it does not fit in the cache budget, even if the cache is empty",
            Self::Closed => "the cache is closed, because its manager was dropped or its queue was closed",
            Self::IndexTooLarge => "the index must be at most 9223372036854775807",
        }
    }
}

/// The error returned when an insert is rejected. Contains the rejected value.
#[non_exhaustive]
pub struct NotInserted<V> {
    /// The position of the attempted insert.
    pub position: Position,
    /// The value that was not inserted.
    pub value: V,
    /// The reason for the rejection.
    pub reason: Reason,
}

impl<V> fmt::Debug for NotInserted<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NotInserted")
            .field("position", &self.position)
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}

impl<V> fmt::Display for NotInserted<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ledger, entry) = self.position;
        let why = self.reason.explanation();
        write!(f, "entry {ledger}:{entry} was not cached: {why}")
    }
}

impl<V> std::error::Error for NotInserted<V> {}
