//! Adapts `RangeCache` and its eviction queue to the cache benchmarks.
//!
//! The value is either `Bytes`, which suffices because the cache tracks positions and read counts, or the
//! `Arc<Entry>` that the peer uses.

use std::sync::Arc;

use bytes::Bytes;
use folio_range_cache::{EvictionOptions, EvictionQueue, Inserter, RangeCache, Weigh};
use folio_sync::time::Instant;

use super::entry::{Cut, Entry, Position, Run};
use super::tested::{Options, Tested};

/// The case name for `RangeCache<Bytes>`.
pub(super) const OURS: &str = "RangeCache";

/// The case name for `RangeCache<Arc<Entry>>`.
pub(super) const OURS_ARC: &str = "RangeCache, Arc entries";

impl Weigh for Entry {
    fn weight(&self) -> u64 {
        Self::weight(self)
    }
}

/// A cache value that can be built from a position and a payload.
pub(super) trait Payload: Weigh + Clone + Send + Sync + 'static {
    fn make(position: Position, data: &Bytes) -> Self;
}

impl Payload for Bytes {
    #[inline]
    fn make(_: Position, data: &Bytes) -> Self {
        data.clone()
    }
}

impl Payload for Arc<Entry> {
    #[inline]
    fn make(position: Position, data: &Bytes) -> Self {
        Self::new(Entry::new(position, data.clone()))
    }
}

/// A `RangeCache` and its eviction queue.
pub(super) struct Ours<P> {
    cache: RangeCache<P>,
    queue: EvictionQueue<P>,
}

/// `RangeCache` with payloads stored directly in its slots.
pub(super) type InSlot = Ours<Bytes>;

/// `RangeCache` with the same value type as the peer.
pub(super) type InArc = Ours<Arc<Entry>>;

impl<P: Payload> Ours<P> {
    /// Returns the positions and clones of the cached values in `run`.
    #[inline]
    pub(super) fn owned(&self, run: Run) -> Vec<(Position, P)> {
        self.cache.range(run.range())
    }

    /// Calls `visit` for each cached value in `run`.
    #[inline]
    pub(super) fn visited(&self, run: Run, mut visit: impl FnMut(&P)) {
        self.cache.for_each_in_range(run.range(), |_, value| visit(value));
    }
}

impl<P: Payload> Tested for Ours<P> {
    type Value = P;
    type Writer = Inserter<P>;

    fn open(options: Options) -> Self {
        let mut eviction = EvictionOptions::default();
        eviction.max_requeues = options.max_requeues;
        eviction.extend_recently_accessed = false;
        let queue = EvictionQueue::new(eviction);
        Self { cache: RangeCache::new(&queue), queue }
    }

    #[inline]
    fn writer(&self) -> Inserter<P> {
        self.cache.inserter()
    }

    #[inline]
    fn value(position: Position, data: &Bytes) -> P {
        P::make(position, data)
    }

    #[inline]
    fn insert(&self, by: &mut Inserter<P>, position: Position, value: P, expected: u32, now: u64) {
        let inserted = by.insert(position, value, expected, Instant::from_nanos(now));
        if let Err(refused) = inserted {
            panic!("the insert at {position:?} was refused: {:?}", refused.reason);
        }
    }

    #[inline]
    fn remove(&self, cut: &Cut) {
        self.cache.remove_range(cut.range.clone());
    }

    #[inline]
    fn get(&self, position: Position) -> Option<P> {
        self.cache.get(position)
    }

    #[inline]
    fn evict_before(&self, before: u64, now: u64) -> u64 {
        let evicted = self.queue.evict_before(Instant::from_nanos(before), Instant::from_nanos(now));
        evicted.expect("no other eviction should be running").entries
    }

    #[inline]
    fn evict_weight(&self, weight: u64, now: u64) -> u64 {
        let evicted = self.queue.evict_weight(weight, Instant::from_nanos(now));
        evicted.expect("no other eviction should be running").entries
    }
}
