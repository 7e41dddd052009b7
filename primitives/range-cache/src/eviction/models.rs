//! Loom models of a pass that races with the creation of a page, or with the drop of a cache.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::{Model, Tracked, model};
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
    let name = "entry is evictable while the creator of its page stalls";
    Model::new(name).few_executions("the second thread starts after the link").check(|| {
        let queue = EvictionQueue::default();
        let core = queue.shared().enlist();
        // Linking the leaves in advance keeps the model small.
        let _neighbour = core.open_page(1);

        let other = Arc::clone(&core);
        let evictor = queue.clone();
        let inserter = thread::spawn(move || {
            if let Some(page) = other.index.find(key(0)) {
                other.place_one(&page, 0, (), 0);
                assert_eq!(evictor.evict_before(LATE, LATE).unwrap().entries, 1);
            }
            (other, evictor)
        });
        let _page = core.open_page(0);

        inserter.join().unwrap();
        assert_eq!((queue.keys(), queue.pages()), (0, 2));
    });
}

/// The evictor may be the page's last reader. The value is dropped once, and the cache is unregistered.
#[test]
fn cache_drop_racing_the_evictor() {
    model("cache drop racing the evictor", || {
        let queue = EvictionQueue::default();
        let cache = RangeCache::new(&queue).with_weigher(|_: &Tracked<()>| 0);
        cache.insert((1, 0), Tracked::new(()), 0, LATE).unwrap();

        let evictor = queue.clone();
        let evicts = thread::spawn(move || {
            // These are the steps of a pass that hold the cache. A whole pass has too many schedules.
            let shared = evictor.shared();
            if let Some(core) = shared.core(0) {
                core.visit((1, 0), |entry| *entry.value.get());
            }
            evictor
        });
        drop(cache);

        evicts.join().unwrap();
        assert_eq!(queue.0.caches.lock().len(), 0, "the cache is still registered");
        assert_eq!((queue.keys(), queue.pages()), (0, 0));
    });
}
