//! The peer where the caller evicts: `quick_cache` and a [removal queue](super::queue) that share each entry.
//!
//! An insert adds the entry to the map and then to the queue. A removal takes it out of the map and marks it
//! as removed. A later eviction drops it when it reaches the head of the queue.
//!
//! The map uses its default hash function, and has enough capacity that it never evicts on its own.

use std::sync::Arc;

use bytes::Bytes;
use quick_cache::UnitWeighter;
use quick_cache::sync::Cache;

use super::entry::{Cut, Entry, Position};
use super::queue::{Evict, RemovalQueue};
use super::tested::{Options, Tested};

/// The case name for `quick_cache`.
pub(super) const PEER: &str = "quick_cache";

/// A map with a removal queue.
pub(super) struct Peer {
    map: Cache<Position, Arc<Entry>>,
    queue: RemovalQueue,
}

impl Peer {
    fn evict(&self, evict: Evict, now: u64) -> u64 {
        self.queue.evict(evict, now, |entry| {
            let removed = self.map.remove(&entry.position());
            debug_assert!(removed.is_some(), "an entry not marked as removed should be in the map");
            entry.set_removed();
        })
    }
}

impl Tested for Peer {
    type Value = Arc<Entry>;
    type Writer = ();

    fn open(options: Options) -> Self {
        const UNREACHED: u64 = 1 << 32;
        Self { map: Cache::with_weighter(1_000, UNREACHED, UnitWeighter), queue: RemovalQueue::new(options) }
    }

    fn writer(&self) {}

    #[inline]
    fn value(position: Position, data: &Bytes) -> Arc<Entry> {
        Arc::new(Entry::new(position, data.clone()))
    }

    #[inline]
    fn insert(&self, (): &mut (), position: Position, entry: Arc<Entry>, expected: u32, now: u64) {
        entry.renew(expected);
        self.map.insert(position, Arc::clone(&entry));
        self.queue.push(entry, now);
    }

    #[inline]
    fn remove(&self, cut: &Cut) {
        for position in cut.found.positions() {
            if let Some((_, entry)) = self.map.remove(&position) {
                entry.set_removed();
            }
        }
    }

    #[inline]
    fn get(&self, position: Position) -> Option<Arc<Entry>> {
        self.map.get(&position)
    }

    #[inline]
    fn evict_before(&self, before: u64, now: u64) -> u64 {
        self.evict(Evict::Before(before), now)
    }

    fn evict_weight(&self, weight: u64, now: u64) -> u64 {
        self.evict(Evict::Weight(weight), now)
    }
}
