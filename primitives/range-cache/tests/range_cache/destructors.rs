//! Value destructors that call back into the cache, panic or block.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::common::{FAR_FUTURE, assert_drains, at, evicted, rejection, removed, run_threads, wait_until};
use crate::faulty_value::{DropHook, Fault, FaultyFixture, FaultyValue};
use folio_range_cache::EvictError;
use folio_sync::{Arc, Mutex};

/// Each way to remove all of ledger 1. Each returns the number of removed entries.
const REMOVALS: [fn(&FaultyFixture) -> u64; 5] = [
    |fixture| fixture.cache.remove_range((1, i64::MIN)..=(1, i64::MAX)).entries,
    |fixture| fixture.cache.remove_ledger(1).entries,
    |fixture| fixture.cache.clear().entries,
    |fixture| fixture.queue.evict_before(at(2), at(2)).unwrap().entries,
    |fixture| fixture.queue.evict_weight(u64::MAX, at(2)).unwrap().entries,
];

#[test]
fn destructor_can_call_any_cache_operation() {
    for remove in REMOVALS {
        let fixture = FaultyFixture::new();
        let ran = Arc::new(AtomicU64::new(0));
        for entry in 0..3 {
            let (cache, queue, alive) =
                (fixture.cache.clone(), fixture.queue.clone(), Arc::clone(&fixture.alive));
            let ran = Arc::clone(&ran);
            fixture.put_with_drop_hook((1, entry), move || {
                assert!(!cache.contains((1, entry)) && cache.get((1, entry)).is_none());
                assert_eq!(
                    cache.range((1, 0)..(2, 0)).len(),
                    0,
                    "all three are removed before the first is dropped"
                );
                alive.fetch_add(1, Ordering::Relaxed);
                let replacement =
                    FaultyValue { fault: None, on_drop: Mutex::new(None), alive: Arc::clone(&alive) };
                assert_eq!(
                    rejection(cache.insert((1, entry), replacement, 0, at(9))),
                    None,
                    "its slot is free"
                );
                assert_eq!(removed(cache.remove_range((1, entry)..=(1, entry))), (1, 10));
                assert_eq!((cache.mark_read((1, entry)), cache.expected_reads((1, entry))), (false, None));
                assert_eq!((cache.len(), cache.clear().entries), (0, 0));
                // Eviction may be `Busy` if this destructor runs inside an eviction pass.
                for result in [queue.evict_before(at(2), at(2)), queue.evict_weight(1, at(2))] {
                    assert!(matches!(result, Ok(_) | Err(EvictError::Busy)));
                }
                drop((cache, queue));
                ran.fetch_add(1, Ordering::Relaxed);
            });
        }
        assert_eq!(remove(&fixture), 3);
        assert_eq!(ran.load(Ordering::Relaxed), 3, "every destructor must pass its assertions");
        fixture.assert_empty();
    }
}

#[test]
fn destructors_can_remove_entries_recursively() {
    let fixture = FaultyFixture::new();
    for entry in 0..130 {
        let cache = fixture.cache.clone();
        // The destructors nest 130 deep.
        fixture.put_with_drop_hook((1, entry), move || {
            cache.remove_range((1, entry + 1)..=(1, entry + 1));
        });
    }

    // Without optimisation and under a sanitizer, that needs more than the default stack.
    let cache = fixture.cache.clone();
    let remover = std::thread::Builder::new().stack_size(16 << 20);
    let remover = remover.spawn(move || cache.remove_range((1, 0)..=(1, 0))).unwrap();
    assert_eq!(removed(remover.join().unwrap()), (1, 10));
    fixture.assert_empty();
}

#[test]
fn destructor_can_drop_the_last_cache_handle_during_eviction() {
    let FaultyFixture { queue, cache, alive } = FaultyFixture::new();
    let ran = Arc::new(AtomicU64::new(0));
    for entry in 0..5 {
        let (handle, ran) = (cache.clone(), Arc::clone(&ran));
        alive.fetch_add(1, Ordering::Relaxed);
        let on_drop: DropHook = Box::new(move || {
            drop(handle);
            ran.fetch_add(1, Ordering::Relaxed);
        });
        let value =
            FaultyValue { fault: None, on_drop: Mutex::new(Some(on_drop)), alive: Arc::clone(&alive) };
        assert_eq!(rejection(cache.insert((1, entry * 50), value, 0, at(1))), None);
    }
    drop(cache);
    assert_eq!((alive.load(Ordering::Relaxed), queue.pages()), (5, 4), "the values keep the cache alive");
    assert_eq!(evicted(queue.evict_before(FAR_FUTURE, at(2)).unwrap()), (5, 50));
    assert_eq!((alive.load(Ordering::Relaxed), ran.load(Ordering::Relaxed)), (0, 5));
    assert_drains(&queue);
}

#[test]
fn panicking_destructors_do_not_stop_a_removal() {
    for remove in REMOVALS {
        let fixture = FaultyFixture::new();
        for entry in 0..130 {
            fixture.put((1, entry), (entry % 3 == 0).then_some(Fault::Drop));
        }
        assert_eq!(remove(&fixture), 130);
        fixture.assert_empty();
        fixture.clear_and_check();
    }
}

#[test]
fn panicking_destructors_do_not_stop_the_drop_of_a_cache() {
    let fixture = FaultyFixture::new();
    for entry in 0..130 {
        fixture.put((1, entry), (entry % 3 == 0).then_some(Fault::Drop));
    }
    let FaultyFixture { queue, cache, alive } = fixture;
    drop(cache);
    assert_eq!(alive.load(Ordering::Relaxed), 0);
    assert_drains(&queue);
}

#[test]
fn destructor_panics_do_not_reach_the_last_reader() {
    let fixture = FaultyFixture::new();
    (0..10).for_each(|entry| fixture.put((1, entry), Some(Fault::Drop)));
    let mut visited = 0;
    fixture.cache.for_each_in_range(.., |_, _| {
        fixture.cache.clear();
        visited += 1;
    });
    assert_eq!(visited, 10);
    fixture.clear_and_check();
}

#[test]
fn blocked_destructor_does_not_block_other_threads() {
    for remove in REMOVALS {
        let fixture = FaultyFixture::new();
        let [blocked, unblock] = [const { AtomicBool::new(false) }; 2].map(Arc::new);
        let (arrived, go) = (Arc::clone(&blocked), Arc::clone(&unblock));
        fixture.put_with_drop_hook((1, 0), move || {
            arrived.store(true, Ordering::Release);
            wait_until("the test is done", || go.load(Ordering::Acquire));
        });
        (1..64).for_each(|entry| fixture.put((1, entry), None));
        let done = AtomicU64::new(0);
        run_threads(3, |thread| {
            if thread == 0 {
                assert_eq!(remove(&fixture), 64);
                return;
            }
            let _unblock = UnblockOnDrop(&unblock, thread == 1);
            wait_until("the destructor is blocked", || blocked.load(Ordering::Acquire));
            // Each thread uses its own page, so they do not conflict.
            let position = (1, 64 * (thread.cast_signed() as i64 - 1));
            for _ in 0..5_000 {
                assert_eq!(
                    rejection(fixture.cache.insert(position, fixture.value(None, None), 0, at(1))),
                    None
                );
                assert!(fixture.cache.get(position).is_some());
                assert_eq!(fixture.cache.remove_range(position..=position).entries, 1);
            }
            done.fetch_add(1, Ordering::Release);
            wait_until("both are done", || done.load(Ordering::Acquire) == 2);
            if thread == 1 {
                fixture.put((3, 0), None);
                assert_eq!(evicted(fixture.queue.evict_before(at(2), at(2)).unwrap()), (1, 10));
            }
        });
        fixture.assert_empty();
    }
}

/// Unblocks the destructor when dropped, if the flag is set or the thread is panicking.
struct UnblockOnDrop<'a>(&'a AtomicBool, bool);

impl Drop for UnblockOnDrop<'_> {
    fn drop(&mut self) {
        if self.1 || std::thread::panicking() {
            self.0.store(true, Ordering::Release);
        }
    }
}

#[test]
fn destructor_panic_whose_payload_panics_on_drop_is_contained() {
    /// Zero-sized, so that a panic payload that must be forgotten leaks no memory.
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            std::panic::panic_any(NestedPanic);
        }
    }
    struct NestedPanic;
    let fixture = FaultyFixture::new();
    (0..10).for_each(|entry| fixture.put_with_drop_hook((1, entry), || std::panic::panic_any(PanicsOnDrop)));
    assert_eq!(removed(fixture.cache.clear()), (10, 100));
    fixture.clear_and_check();
}
