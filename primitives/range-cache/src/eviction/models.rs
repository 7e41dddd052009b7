//! Loom models of a pass that races with the creation of a page, or with the drop of a cache.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::{Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use super::EvictionQueue;
use crate::RangeCache;
use crate::models::key;

mod ranking;
mod requeue;
mod trim;

const LATE: Instant = Instant::from_nanos(100);

#[test]
fn entry_is_evictable_while_the_creator_of_its_page_stalls() {
    model("entry is evictable while the creator of its page stalls", || {
        let queue = EvictionQueue::default();
        let core = queue.shared().enlist();
        // Linking the leaves in advance keeps the model small.
        let _neighbour = core.open_page(1);

        let other = Arc::clone(&core);
        let creator = thread::spawn(move || (other.open_page(0), other));
        if let Some(page) = core.index.find(key(0)) {
            core.place_one(&page, 0, (), 0);
            assert_eq!(queue.evict_before(LATE, LATE).unwrap().entries, 1);
        }

        creator.join().unwrap();
        assert_eq!((queue.keys(), queue.pages()), (2, 2));
    });
}

/// Dropping the last inserter drops the cache during a pass. Each value is dropped once, and the cache is unregistered.
#[test]
fn cache_drop_racing_the_evictor() {
    model("cache drop racing the evictor", || {
        let queue = EvictionQueue::default();
        let mut inserter = RangeCache::new(&queue).with_weigher(|_: &Tracked<()>| 0).inserter();
        inserter.insert((1, 0), Tracked::new(()), 0, LATE).unwrap();

        let evictor = queue.clone();
        let evicts = thread::spawn(move || (evictor.evict_weight(1, LATE).unwrap().entries, evictor));
        drop(inserter);

        let (evicted, _evictor) = evicts.join().unwrap();
        assert!(evicted <= 1);
        assert_eq!(queue.0.caches.lock().len(), 0, "the cache is still registered");
        assert_eq!((queue.keys(), queue.pages()), (0, 0));
    });
}
