//! The expected-read count of an entry: deliveries decrement it, and duplicate inserts replace it.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::{Fixture, at, options, rejection, removed, repeat_until, run_threads};
use folio_range_cache::Reason;
use folio_test_support::Random;

/// Creates a fixture that requeues expected entries up to five times.
fn fixture() -> Fixture {
    Fixture::with(options(5, false), 50_000)
}

/// Inserts at an occupied position. The value is rejected, but its count replaces the cached one.
#[track_caller]
fn insert_duplicate(fixture: &Fixture, entry: i64, expected_reads: u32) {
    let rejected = fixture.cache.insert((1, entry), fixture.value((1, entry), 1), expected_reads, at(1));
    assert_eq!(rejection(rejected), Some(Reason::Occupied));
}

#[test]
fn mark_read_decrements_the_count_even_below_zero() {
    let fixture = fixture();
    fixture.put_at((1, 0), 1, 2, 1);
    assert_eq!(fixture.cache.expected_reads((1, 0)), Some(2));
    for left in [1, 0, -1, -2] {
        assert!(fixture.cache.mark_read((1, 0)));
        assert_eq!(fixture.cache.expected_reads((1, 0)), Some(left));
    }
    fixture.put((1, 1), 1);
    assert_eq!(fixture.cache.expected_reads((1, 1)), Some(0));
    assert_eq!(fixture.cache.expected_reads((1, 2)), None);
    assert!(!fixture.cache.mark_read((1, 2)) && !fixture.cache.mark_read((2, 0)));
    fixture.clear_and_check();
}

#[test]
fn very_large_counts_stay_positive() {
    let fixture = fixture();
    for (entry, count) in
        [i32::MAX.cast_unsigned(), i32::MAX.cast_unsigned() + 1, u32::MAX].into_iter().enumerate()
    {
        let position = (1, entry.cast_signed() as i64);
        fixture.put_at(position, 1, count, 1);
        assert!(fixture.cache.expected_reads(position).unwrap() > 0);
        assert!(fixture.cache.mark_read(position));
        assert!(fixture.cache.expected_reads(position).unwrap() > 0);
    }
    assert_eq!(fixture.cache.expected_weight(), 3);
    fixture.clear_and_check();
}

#[test]
fn mark_range_read_decrements_each_cached_entry_once() {
    let fixture = fixture();
    (0..200).filter(|entry| entry % 3 != 0).for_each(|entry| fixture.put_at((1, entry), 1, 2, 1));
    assert_eq!(fixture.cache.mark_range_read((1, 60)..=(1, 70)), 7);
    assert_eq!(fixture.cache.mark_range_read((Excluded((1, 68)), Unbounded)), 87);
    let expected = |entry| fixture.cache.expected_reads((1, entry));
    assert_eq!(
        [59, 60, 61, 68, 70, 71, 199].map(expected),
        [2, -1, 1, 1, 0, 1, 1].map(|count| (count >= 0).then_some(count))
    );
    fixture.clear_and_check();
}

#[test]
fn lookups_and_visits_do_not_change_the_count() {
    let fixture = fixture();
    fixture.put_at((1, 0), 1, 1, 1);
    for _ in 0..3 {
        drop(fixture.cache.get((1, 0)));
        drop(fixture.cache.range(..));
        fixture.cache.for_each_in_range(.., |_, _| ());
        assert!(fixture.cache.contains((1, 0)));
        drop(fixture.value((1, 0), 1));
    }
    assert_eq!(fixture.cache.expected_reads((1, 0)), Some(1));
    assert_eq!(fixture.evict_before(2, 2), (0, 0), "it is still expected");
    fixture.clear_and_check();
}

#[test]
fn duplicate_insert_replaces_the_count_but_not_the_value() {
    let fixture = fixture();
    fixture.put_at((1, 0), 1, 3, 1);
    let cached = fixture.cache.get((1, 0)).unwrap();
    for count in [7, 0, 1] {
        insert_duplicate(&fixture, 0, count);
        assert_eq!(fixture.cache.expected_reads((1, 0)), Some(count.cast_signed()));
        assert_eq!(fixture.cache.get((1, 0)).unwrap().id, cached.id);
    }
    drop(cached);
    // Batches do the same.
    fixture.put_at((1, 2), 1, 9, 1);
    let batch = (0..4).map(|entry| ((1, entry), fixture.value((1, entry), 1), 4));
    assert_eq!(fixture.cache.inserter().insert_batch(batch, at(1)).len(), 2);
    assert!((0..4).all(|entry| fixture.cache.expected_reads((1, entry)) == Some(4)));
    fixture.clear_and_check();
}

#[test]
fn deliveries_of_the_original_and_the_duplicate_both_count() {
    let fixture = fixture();
    fixture.put_at((1, 0), 1, 1, 1);
    let original = fixture.cache.get((1, 0)).unwrap();
    let duplicate = fixture.value((1, 0), 1);
    let rejected = fixture.cache.insert((1, 0), duplicate, 2, at(1)).unwrap_err();
    for delivered in [original, rejected.value] {
        assert!(fixture.cache.mark_read(delivered.position));
    }
    assert_eq!(fixture.cache.expected_reads((1, 0)), Some(0));
    assert_eq!(fixture.evict_before(2, 2), (1, 1), "no reads are expected any more");
    fixture.assert_empty();
}

#[test]
fn retry_after_a_failed_partial_read_leaves_no_expected_reads() {
    let fixture = fixture();
    (0..5).for_each(|entry| fixture.put_at((1, entry), 1, 1, 1));
    // A read of ten entries finds five in the cache, and drops them when the storage read fails.
    drop(fixture.cache.range((1, 0)..(1, 10)));
    // The retry reads all ten from storage, inserts them and delivers them.
    for entry in 0..10 {
        let result = fixture.cache.insert((1, entry), fixture.value((1, entry), 1), 1, at(1));
        assert_eq!(rejection(result), (entry < 5).then_some(Reason::Occupied));
    }
    assert_eq!(fixture.cache.mark_range_read((1, 0)..(1, 10)), 10);
    assert_eq!(fixture.cache.expected_weight(), 0);
    assert_eq!(fixture.evict_before(2, 2), (10, 10));
    fixture.assert_empty();
}

/// At worst, this makes the current entry eligible for eviction earlier.
#[test]
fn late_mark_read_applies_to_the_current_entry() {
    let fixture = fixture();
    fixture.put_at((1, 0), 1, 1, 1);
    assert_eq!(removed(fixture.cache.clear()), (1, 1));
    assert!(!fixture.cache.mark_read((1, 0)));
    fixture.put_at((1, 0), 1, 1, 1);
    assert_eq!(fixture.cache.expected_reads((1, 0)), Some(1), "the new entry has its own count");
    assert!(fixture.cache.mark_read((1, 0)));
    assert_eq!(fixture.evict_before(2, 2), (1, 1));
    fixture.assert_empty();
}

#[test]
fn duplicate_insert_keeps_the_timestamp_and_requeue_count() {
    let fixture = Fixture::with(options(1, false), 100);
    fixture.put_at((1, 0), 1, 1, 1);
    assert_eq!(fixture.evict_before(5, 5), (0, 0), "requeued once");
    let rejected = fixture.cache.insert((1, 0), fixture.value((1, 0), 1), 1, at(100));
    assert_eq!(rejection(rejected), Some(Reason::Occupied));
    assert_eq!(fixture.evict_before(6, 6), (1, 1));
    fixture.assert_empty();
}

#[test]
fn concurrent_deliveries_each_count_once() {
    const THREADS: i32 = 4;
    const MARKS: i32 = 10_000;
    let fixture = fixture();
    (0..3).for_each(|entry| fixture.put_at((1, entry), 1, 50_000, 1));
    run_threads(4, |thread| {
        for round in 0..MARKS {
            if (round + i32::try_from(thread).unwrap()) % 2 == 0 {
                assert_eq!(fixture.cache.mark_range_read((1, 0)..(1, 3)), 3);
            } else {
                assert!((0..3).all(|entry| fixture.cache.mark_read((1, entry))));
            }
        }
    });
    assert!((0..3).all(|entry| fixture.cache.expected_reads((1, entry)) == Some(50_000 - THREADS * MARKS)));
    fixture.clear_and_check();
}

#[test]
fn count_stays_valid_while_deliveries_race_inserts_and_removals() {
    const ROUNDS: usize = 10_000;
    let marked = AtomicU64::new(0);
    let run = || {
        let fixture = Fixture::with(options(5, false), 3 * ROUNDS);
        fixture.tracker.enable_yields();
        run_threads(4, |thread| {
            let mut random = Random::new(thread as u64);
            for _ in 0..ROUNDS {
                let position = (1, random.below(4));
                match thread {
                    2 => _ = fixture.cache.remove_range(position..=position),
                    3 if fixture.cache.mark_read(position) => _ = marked.fetch_add(1, Ordering::Relaxed),
                    // Thread 3 inserts after a miss, so it finds entries even if no other thread is running.
                    _ => drop(fixture.cache.insert(position, fixture.value(position, 1), 1_000_000, at(1))),
                }
                if let Some(count) = fixture.cache.expected_reads(position) {
                    assert!((1_000_000 - 10_000..=1_000_000).contains(&count), "{count}");
                }
            }
        });
        fixture.clear_and_check();
    };
    repeat_until("deliveries that find an entry", run, || marked.load(Ordering::Relaxed) > 100);
}
