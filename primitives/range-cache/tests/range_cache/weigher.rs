//! Caches whose values are weighed by a closure.

use folio_range_cache::{EvictionQueue, RangeCache, Reason};
use folio_sync::time::Instant;
use folio_sync::unwind;

use crate::common::{assert_cache_empty, rejection};

/// A value that does not implement `Weigh`.
#[derive(Clone, Debug, PartialEq)]
struct Record(u64);

#[test]
fn every_kind_of_insert_uses_the_weigher() {
    for cache in [RangeCache::with_budget(1_000), RangeCache::new(&EvictionQueue::default())] {
        let cache = cache.with_weigher(|record: &Record| record.0);
        cache.put((0, 0), Record(1)).unwrap();
        cache.clone().inserter().put((0, 1), Record(10)).unwrap();
        assert!(cache.inserter().insert_batch([((0, 2), Record(100), 0)], Instant::ORIGIN).is_empty());
        assert_eq!((cache.weight(), cache.get((0, 1))), (111, Some(Record(10))));
    }
}

#[test]
fn weigher_overrides_the_weight_of_a_value() {
    let overhead = 40;
    let cache = RangeCache::with_budget(100).with_weigher(move |text: &String| text.len() as u64 + overhead);
    (0..3).for_each(|entry| cache.put((0, entry), "ten bytes.".to_owned()).unwrap());
    assert_eq!((cache.first(), cache.weight()), (Some((0, 1)), 100));
    assert_eq!(rejection(cache.put((0, 3), "x".repeat(61))), Some(Reason::TooLarge));
}

#[test]
fn panicking_weigher_leaves_the_cache_unchanged() {
    let cache = RangeCache::with_budget(100);
    let weighed = cache.clone().with_weigher(|_: &String| -> u64 { panic!("a weigher that panics") });
    assert!(unwind::catch(|| weighed.put((0, 0), String::new())).is_err());
    assert_cache_empty(&cache);
}
