//! The common interface of the caches whose caller evicts.

use bytes::Bytes;

use super::entry::{Cut, Position};

/// Eviction settings.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// Maximum number of times that an entry with expected reads is requeued. Defaults to 0.
    pub(super) max_requeues: u32,
}

/// A cache with its removal queue. Timestamps are in nanoseconds.
pub(super) trait Tested: Send + Sync + Sized + 'static {
    /// The cached value.
    type Value: Clone + Send + Sync + 'static;

    /// A per-writer handle for inserts.
    type Writer: Send + 'static;

    /// Creates an empty cache.
    fn open(options: Options) -> Self;

    /// Returns a new insert handle.
    fn writer(&self) -> Self::Writer;

    /// Creates the value for `position`, holding a clone of `data`.
    fn value(position: Position, data: &Bytes) -> Self::Value;

    /// Inserts `value` at a vacant position, with `expected` reads outstanding.
    ///
    /// # Panics
    ///
    /// Panics if the cache refuses the value.
    fn insert(&self, by: &mut Self::Writer, position: Position, value: Self::Value, expected: u32, now: u64);

    /// Removes a range.
    fn remove(&self, cut: &Cut);

    /// Returns a clone of the value at `position`, if cached.
    fn get(&self, position: Position) -> Option<Self::Value>;

    /// Evicts entries older than `before` and returns their number.
    ///
    /// If `before` is 0, only drains entries that were already removed.
    fn evict_before(&self, before: u64, now: u64) -> u64;

    /// Evicts entries that weigh at least `weight` in total, and returns their number.
    fn evict_weight(&self, weight: u64, now: u64) -> u64;
}
