//! Limits on inserter credit, requeues, stale queue keys and page arguments.

use folio_range_cache::page::{Fate, Owner, Page, Values};
use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache, Reason, Weigh};
use folio_sync::time::Instant;
use folio_sync::{Arc, Counter, unwind};

/// A value with an explicit weight.
#[derive(Clone, Debug)]
struct Weighted(u64);

impl Weigh for Weighted {
    fn weight(&self) -> u64 {
        self.0
    }
}

const CREDIT: u64 = 64 << 10;
const NOW: Instant = Instant::ORIGIN;

#[test]
fn weight_of_rejected_entries_is_not_retained_as_credit() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    let mut inserter = cache.inserter();
    inserter.insert((1, 0), Weighted(10), 0, NOW).unwrap();
    for weight in [10 << 20, 1 << 40] {
        let refused = inserter.insert((1, 0), Weighted(weight), 0, NOW).unwrap_err();
        assert_eq!((refused.reason, refused.value.0), (Reason::Occupied, weight));
        assert!(queue.charged_weight() <= 10 + CREDIT, "{}", queue.charged_weight());
    }
    (1..64).for_each(|entry| cache.insert((1, entry), Weighted(0), 0, NOW).unwrap());
    let refused = inserter.insert_batch((0..64).map(|entry| ((1, entry), Weighted(10 << 20), 0)), NOW);
    assert_eq!(refused.len(), 64);
    assert!(cache.weight() <= 10 + CREDIT, "{}", cache.weight());
    drop(inserter);
    assert_eq!((cache.weight(), queue.charged_weight()), (10, 10));
}

#[test]
fn thousands_of_inserters_leave_most_of_the_budget_to_entries() {
    let mut options = EvictionOptions::default();
    options.budget = 64 << 20;
    let queue = EvictionQueue::new(options);
    let caches: Vec<_> = (0..6_000).map(|_| RangeCache::new(&queue)).collect();
    let mut inserters: Vec<_> = caches.iter().map(RangeCache::inserter).collect();
    for entry in 0..3 {
        for inserter in &mut inserters {
            inserter.insert((1, entry), Weighted(10), 0, NOW).unwrap();
        }
    }
    assert!(queue.charged_weight() < 180_000 + (64 << 20) / 2, "{}", queue.charged_weight());
    assert_eq!(queue.refused(), 0);
    drop(inserters);
    assert_eq!(caches.iter().map(RangeCache::weight).sum::<u64>(), 180_000);
    drop(caches);
    assert_eq!(queue.charged_weight(), 0);
}

#[test]
fn thousands_of_inserters_charge_the_shared_total_once_per_chunk() {
    const BUDGET: u64 = 256 << 20;
    const INSERTERS: u64 = 8_192;
    const WEIGHT: u64 = BUDGET / 16 / INSERTERS;
    let charges = Arc::new(Counter::default());
    let counted = Arc::clone(&charges);
    let options = EvictionOptions { budget: BUDGET, ..EvictionOptions::default() };
    let queue = EvictionQueue::with_pressure(options, move |_| counted.add(1));
    let cache = RangeCache::new(&queue);
    let mut inserters: Vec<_> = (0..INSERTERS).map(|_| cache.inserter()).collect();
    let mut insert = |id: u16| inserters[usize::from(id)].insert((1, id.into()), Weighted(WEIGHT), 0, NOW);

    // Each entry uses all the credit of its inserter.
    (0..1_000).for_each(|id| insert(id).unwrap());
    assert_eq!(charges.get(), 1_000_u64.div_ceil(CREDIT / WEIGHT + 1));
    assert_eq!(cache.weight(), 1_000 * WEIGHT);
    assert!((1..=CREDIT).contains(&(queue.charged_weight() - cache.weight())));

    queue.set_budget(0);
    assert_eq!(insert(1_000).unwrap_err().reason, Reason::OverBudget);
    assert_eq!(queue.charged_weight(), cache.weight());

    queue.set_budget(BUDGET);
    insert(1_000).unwrap();
    drop(inserters);
    assert_eq!(queue.charged_weight(), 1_001 * WEIGHT);
}

#[test]
fn thousands_of_inserters_fill_the_cache_exactly_to_its_hard_limit() {
    let queue = EvictionQueue::new(EvictionOptions { budget: 4 << 20, ..EvictionOptions::default() });
    let cache = RangeCache::new(&queue);
    let mut inserters: Vec<_> = (0..1_024).map(|_| cache.inserter()).collect();
    for (id, index) in (0..11_000).zip((0..inserters.len()).cycle()) {
        let _rejected = inserters[index].insert((1, id), Weighted(512), 0, NOW);
    }
    assert_eq!((cache.weight(), queue.charged_weight()), (5 << 20, 5 << 20));
}

#[test]
fn eviction_by_weight_terminates_with_the_largest_requeue_limit() {
    let mut options = EvictionOptions::default();
    options.max_requeues = u32::MAX;
    let queue = EvictionQueue::new(options);
    let cache = RangeCache::new(&queue);
    cache.insert((1, 0), Weighted(1), 1, NOW).unwrap();
    assert_eq!(queue.evict_weight(1, NOW).unwrap().entries, 1);
    assert!(cache.is_empty());
}

#[test]
fn stale_keys_are_dropped_once_they_outnumber_live_pages() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    let later = Instant::from_nanos(5);
    for page in 0..3 {
        cache.insert((1, page * 64), Weighted(1), 0, later).unwrap();
    }
    queue.evict_before(Instant::from_nanos(1), later).unwrap();
    cache.remove_range((1, 64)..);
    queue.evict_before(Instant::from_nanos(1), later).unwrap();
    assert_eq!((queue.keys(), queue.pages()), (1, 1));
}

/// A page owner that ignores all callbacks.
struct NoopOwner;

impl Owner<u32> for NoopOwner {
    #[allow(single_use_lifetimes, reason = "`impl Trait` cannot elide this lifetime")]
    fn retiring<'a>(&self, _values: impl Iterator<Item = &'a u32>) {}

    fn released(&self, _values: &Values<u32>, _retired: bool, _fate: Fate) {}
}

#[test]
fn invalid_page_arguments_panic_without_changing_the_page() {
    let page = Page::boxed(2);
    assert!(unwind::catch(|| page.insert(64, 7)).is_err());
    assert!(unwind::catch(|| page.reserve(65)).is_err());
    page.insert(0, 7).unwrap();
    page.insert(1, 8).unwrap();
    let mut values = Values::new();
    assert_eq!(page.remove(1, &NoopOwner, &mut values), 1);
    assert!(unwind::catch(|| page.remove(2, &NoopOwner, &mut values)).is_err());
    assert!(unwind::catch(|| page.read(2, |_, _| (), &NoopOwner, &mut values)).is_err());
    assert_eq!(page.present(u64::MAX), 2, "the second value is still there");
}

struct PanicsWhenRetiring;

impl Owner<u32> for PanicsWhenRetiring {
    fn retiring<'a>(&self, _: impl Iterator<Item = &'a u32>)
    where
        u32: 'a,
    {
        panic!("retiring failed");
    }

    fn released(&self, _: &Values<u32>, _: bool, _: Fate) {}
}

#[test]
fn value_is_reclaimed_after_a_panic_in_retiring() {
    let (page, mut reclaimed) = (Page::boxed(1), Values::new());
    page.insert(0, 7).unwrap();
    let remove = |_, _: &u32| {
        let result = unwind::catch(|| page.remove(1, &PanicsWhenRetiring, &mut Values::new()));
        assert!(result.is_err(), "the panic must reach the caller");
    };
    page.read(1, remove, &PanicsWhenRetiring, &mut reclaimed);
    assert_eq!((reclaimed.take(0), page.is_sealed()), (Some(7), true));
}
