//! Reads through an entry cache: hits, misses, gaps, failures and invalidations.

use std::sync::mpsc;

use crate::common::{Value, at};
use crate::fixture::{CONFIRMED, Fixture, cache_options, request};
use crate::storage::{ReadRange, WEIGHT, failure};
use folio_cache::pending::{ReadDone, ReadStorage, StorageFailure};
use folio_cache::{EntryCache, EntryCacheOptions, ReadEntry, ReadError, ReadRequest};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Arc, Mutex};

#[test]
fn hit_completes_synchronously_into_the_callers_buffer() {
    let fixture = Fixture::new();
    fixture.append(0..10);
    fixture.read("a", 2, 6);
    let entries = fixture.results.one("a").unwrap();
    assert_eq!(
        entries.iter().map(|entry| entry.position).collect::<Vec<_>>(),
        (2..=6).map(|id| (1, id)).collect::<Vec<_>>()
    );
    assert_eq!(fixture.tracker.with_copies(2), 5, "the reader has a clone of each");
    let (buffer, capacity) = (entries.as_ptr(), entries.capacity());
    fixture.cache.read(request(0, 3), entries, fixture.results.callback("again"));
    let entries = fixture.results.one("again").unwrap();
    assert_eq!((entries.as_ptr(), entries.capacity(), entries.len()), (buffer, capacity, 4));
    drop(entries);
    assert_eq!((fixture.storage.log(), fixture.counts().hits, fixture.counts().entries_hit), (vec![], 2, 9));
    fixture.assert_no_leaks();
}

#[test]
fn miss_reads_storage_once_and_fills_the_cache() {
    let fixture = Fixture::new();
    fixture.read("a", 3, 7);
    fixture.read("b", 3, 7);
    assert_eq!(fixture.storage.log(), [(1, 3, 5)]);
    fixture.storage.next().complete();
    let results = fixture.results.take();
    assert!(results.iter().all(|(_, outcome)| outcome.as_ref().unwrap().len() == 5));
    drop(results);
    fixture.read("c", 4, 6);
    assert_eq!(fixture.results.entries("c"), [4, 5, 6]);
    let counts = fixture.counts();
    assert_eq!((counts.hits, counts.misses, counts.coalesced), (1, 2, 1));
    assert_eq!((counts.storage_reads, counts.storage_entries, counts.entries_missed), (1, 5, 10));
    fixture.assert_no_leaks();
}

#[test]
fn partial_hit_reads_each_gap_once_and_concurrently() {
    let cases: [(&[i64], &[ReadRange]); 9] = [
        (&[0], &[(1, 1, 9)]),
        (&[0, 1, 2], &[(1, 3, 7)]),
        (&[9], &[(1, 0, 9)]),
        (&[7, 8, 9], &[(1, 0, 7)]),
        (&[5], &[(1, 0, 5), (1, 6, 4)]),
        (&[4, 5], &[(1, 0, 4), (1, 6, 4)]),
        (&[0, 9], &[(1, 1, 8)]),
        (&[1, 3, 5, 7], &[(1, 0, 1), (1, 2, 1), (1, 4, 1), (1, 6, 1), (1, 8, 2)]),
        (&[0, 1, 3, 4, 6, 7, 9], &[(1, 2, 1), (1, 5, 1), (1, 8, 1)]),
    ];
    for (cached, gaps) in cases {
        let fixture = Fixture::new();
        fixture.append(cached.iter().copied());
        fixture.read("a", 0, 9);
        assert_eq!(fixture.storage.log(), gaps, "all gaps are requested before any completes");
        assert!(fixture.results.take().is_empty());
        assert_eq!(fixture.storage.complete_all(), gaps.len());
        assert_eq!(fixture.results.entries("a"), (0..10).collect::<Vec<_>>(), "with {cached:?} cached");
        let counts = fixture.counts();
        assert_eq!((counts.partial, counts.entries_hit), (1, cached.len() as u64));
        fixture.assert_no_leaks();
    }
}

#[test]
fn failed_gap_falls_back_to_one_read_of_the_whole_range() {
    for fails_again in [false, true] {
        let fixture = Fixture::new();
        fixture.append([4, 5]);
        fixture.read("a", 0, 9);
        fixture.storage.take(1).complete();
        assert_eq!(fixture.tracker.with_copies(2), 2 + 4, "two hits, and four entries from storage");
        fixture.storage.next().fail();
        assert_eq!(fixture.storage.log()[2..], [(1, 0, 10)], "two gap reads, then the whole range");
        assert_eq!(
            fixture.tracker.with_copies(1),
            fixture.tracker.copies(),
            "the collected entries were dropped"
        );
        if fails_again {
            fixture.storage.next().fail();
            assert!(matches!(fixture.results.error("a"), ReadError::Storage(StorageFailure::Failed(_))));
        } else {
            fixture.storage.next().complete();
            assert_eq!(fixture.results.entries("a"), (0..10).collect::<Vec<_>>());
        }
        assert_eq!((fixture.counts().fallbacks, fixture.counts().failures), (1, u64::from(fails_again)));
        fixture.assert_no_leaks();
    }
}

#[test]
fn entries_reread_after_a_failed_gap_can_be_evicted() {
    let fixture = Fixture::new();
    fixture.append([4, 5]);
    fixture.read("a", 0, 9);
    fixture.storage.next().fail();
    fixture.storage.next().complete();
    assert_eq!(
        fixture.cache.range_cache().expected_reads((1, 4)),
        Some(1),
        "a dropped entry does not count as delivered"
    );
    fixture.storage.next().complete();
    let entries = fixture.results.one("a").unwrap();
    assert_eq!(fixture.cache.mark_read(&entries), 10);
    drop(entries);
    for entry in 0..10 {
        assert_eq!(fixture.cache.range_cache().expected_reads((1, entry)), Some(0));
    }
    assert_eq!(fixture.cache.range_cache().expected_weight(), 0);
    fixture.timers.advance(std::time::Duration::from_secs(2));
    fixture.executor.run_all();
    assert_eq!(fixture.cached(), [], "one pass evicts every entry");
    fixture.assert_no_leaks();
}

#[test]
fn mark_read_decrements_exactly_the_given_entries() {
    let fixture = Fixture::with(cache_options(0), EntryCacheOptions::default(), 3);
    fixture.read("a", 0, 9);
    fixture.storage.next().complete();
    let mut entries = fixture.results.one("a").unwrap();
    assert_eq!(fixture.cache.mark_read(&entries[..3]), 3);
    entries.retain(|entry| ![3, 6].contains(&entry.position.1));
    assert_eq!(fixture.cache.mark_read(&entries), 8);
    let expected: Vec<_> =
        (0..10).map(|entry| fixture.cache.range_cache().expected_reads((1, entry)).unwrap()).collect();
    assert_eq!(expected, [1, 1, 1, 3, 2, 2, 3, 2, 2, 2]);
    assert_eq!(fixture.cache.mark_read(&[]), 0);
    drop(entries);
    fixture.assert_no_leaks();
}

#[test]
fn read_beyond_the_last_confirmed_entry_is_rejected() {
    let fixture = Fixture::new();
    fixture.append(0..10);
    let read = |first, count, last_confirmed| {
        let request = ReadRequest { ledger: 1, first, count, last_confirmed };
        fixture.cache.read(request, Vec::new(), fixture.results.callback("a"));
        fixture.results.one("a")
    };
    for confirmed in [(1, 8), (1, -1), (0, i64::MAX), (-1, -1)] {
        let refused = read(5, 5, confirmed).err();
        assert!(
            matches!(refused, Some(ReadError::Unconfirmed { last: (1, 9), confirmed: c }) if c == confirmed)
        );
    }
    for confirmed in [(1, 9), (1, 10), (2, -1)] {
        assert_eq!(read(5, 5, confirmed).unwrap().len(), 5);
    }
    assert_eq!(read(50, 0, (0, 0)).unwrap().len(), 0, "an empty read always succeeds");
    assert!(read(5, u32::MAX, (1, 9)).is_err());
    let (sender, receiver) = mpsc::channel();
    fixture.cache.read_one((1, 9), (1, 8), move |one| sender.send(one.is_err()).unwrap());
    assert!(receiver.recv().unwrap());
    assert_eq!(fixture.storage.log(), []);
    fixture.assert_no_leaks();
}

#[test]
fn short_storage_result_yields_a_prefix_or_missing_error() {
    for returned in 0..=12 {
        let fixture = Fixture::new();
        fixture.read("a", 5, 14);
        fixture.storage.next().complete_with(returned);
        let outcome = fixture.results.one("a");
        match (returned, outcome) {
            (0, Err(ReadError::Missing((1, 5)))) => {}
            (1.., Ok(entries)) => {
                let prefix: Vec<_> = (5..15).take(returned as usize).collect();
                assert_eq!(entries.iter().map(|entry| entry.position.1).collect::<Vec<_>>(), prefix);
                assert_eq!(fixture.cached(), prefix, "nothing is cached beyond the requested range");
            }
            (_, outcome) => panic!("{returned} of 10: {:?}", outcome.map(|entries| entries.len())),
        }
        fixture.assert_no_leaks();
    }
}

#[test]
fn short_gap_truncates_the_result_and_releases_the_rest() {
    for (first_gap, second_gap, prefix) in [(4, 3, 9), (4, 0, 6), (2, 4, 2), (0, 4, 0)] {
        let fixture = Fixture::new();
        fixture.append([4, 5]);
        fixture.read("a", 0, 9);
        fixture.storage.take(1).complete_with(second_gap);
        fixture.storage.next().complete_with(first_gap);
        match fixture.results.one("a") {
            Ok(entries) => {
                assert_eq!(
                    entries.iter().map(|entry| entry.position.1).collect::<Vec<_>>(),
                    (0..prefix).collect::<Vec<_>>()
                );
                let share = fixture.manager.permits().in_use() / prefix.unsigned_abs();
                assert!(
                    share > 0 && share <= 10 * fixture.cache.estimate(),
                    "missing entries hold no permit bytes"
                );
            }
            Err(error) => assert!(matches!(error, ReadError::Missing((1, 0))) && prefix == 0),
        }
        assert_eq!(fixture.tracker.copies(), fixture.cached().len());
        fixture.assert_no_leaks();
    }
}

#[test]
fn storage_that_drops_or_panics_fails_the_read() {
    struct FaultyStorage;
    impl ReadStorage<Value> for FaultyStorage {
        fn read(&self, _: i64, first: i64, _: u32, done: ReadDone<Value>) {
            let _held = done;
            assert_ne!(first, 1, "intentional panic");
        }
    }
    let fixture = Fixture::new();
    let cache = EntryCache::new(&fixture.manager, FaultyStorage, |_| 1, EntryCacheOptions::default());
    for first in [0, 1] {
        cache.read(request(first, 4), Vec::new(), fixture.results.callback("a"));
        assert!(matches!(fixture.results.error("a"), ReadError::Storage(StorageFailure::Abandoned)));
    }
    assert_eq!((cache.snapshot().storage_failures, cache.snapshot().failures), (2, 2));
    fixture.assert_no_leaks();
}

#[test]
fn closed_storage_error_is_retried_once() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 4);
    fixture.storage.next().done.fail(StorageFailure::Closed);
    fixture.read("joins", 0, 4);
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (1, 0, 5)]);
    fixture.storage.next().complete();
    assert_eq!(fixture.results.take().len(), 2);
    fixture.read("b", 5, 9);
    fixture.storage.next().done.fail(StorageFailure::Closed);
    fixture.storage.next().done.fail(StorageFailure::Closed);
    assert!(matches!(fixture.results.error("b"), ReadError::Storage(StorageFailure::Closed)));
    assert_eq!(fixture.storage.log().len(), 4, "exactly two attempts");
    fixture.assert_no_leaks();
}

#[test]
fn read_one_uses_the_cache_but_does_not_fill_it() {
    let fixture = Fixture::new();
    fixture.append([3]);
    let (sender, receiver) = mpsc::channel();
    let one = |entry| {
        let sender = sender.clone();
        fixture.cache.read_one((1, entry), CONFIRMED, move |one| {
            sender.send(one.map(|entry: ReadEntry<Value>| entry.position.1)).unwrap();
        });
    };
    one(3);
    assert_eq!(receiver.recv().unwrap().unwrap(), 3);
    one(4);
    one(4);
    assert_eq!(fixture.storage.log(), [(1, 4, 1), (1, 4, 1)], "single reads are not coalesced");
    fixture.storage.next().complete_with(3);
    assert_eq!(receiver.recv().unwrap().unwrap(), 4);
    fixture.storage.next().done.fail(StorageFailure::Closed);
    fixture.storage.next().complete_with(0);
    assert!(matches!(receiver.recv().unwrap(), Err(ReadError::Missing((1, 4)))));
    one(5);
    fixture.storage.next().fail();
    assert!(matches!(receiver.recv().unwrap(), Err(ReadError::Storage(_))));
    assert_eq!(fixture.cached(), [3]);
    assert_eq!(fixture.counts().storage_reads, 3);
    fixture.assert_no_leaks();
}

#[test]
fn entries_without_expected_reads_are_not_cached() {
    let fixture = Fixture::new();
    let cache = EntryCache::new(
        &fixture.manager,
        fixture.storage.clone(),
        |(_, entry): (i64, i64)| u32::from(entry % 3 == 0),
        EntryCacheOptions::default(),
    );
    cache.read(request(0, 9), Vec::new(), fixture.results.callback("a"));
    fixture.storage.next().complete();
    assert_eq!(fixture.results.entries("a").len(), 10);
    let cached: Vec<_> = cache.range_cache().range(..).into_iter().map(|(position, _)| position.1).collect();
    assert_eq!(cached, [0, 3, 6, 9]);
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn panics_in_expected_reads_and_callbacks_are_contained() {
    let fixture = Fixture::new();
    let expected = |(_, entry): (i64, i64)| if entry == 7 { panic!("intentional panic") } else { 1 };
    let cache =
        EntryCache::new(&fixture.manager, fixture.storage.clone(), expected, EntryCacheOptions::default());
    cache.read(request(5, 9), Vec::new(), fixture.results.callback("a"));
    fixture.storage.next().complete();
    assert_eq!(fixture.results.entries("a"), [5, 6, 7, 8, 9]);
    cache.read(request(0, 3), Vec::new(), |_| panic!("intentional panic"));
    fixture.storage.next().complete();
    cache.read(request(0, 3), Vec::new(), |_| panic!("intentional panic"));
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn panic_while_filling_leaves_nothing_that_was_read_before_an_invalidation() {
    let fixture = Fixture::new();
    let shared = Arc::new(Mutex::new(None::<Arc<EntryCache<Value>>>));
    let taken = Arc::clone(&shared);
    // The entries before 64 are published as a page when the next one is buffered.
    let expected = move |(_, entry): (i64, i64)| {
        if entry == 62 {
            taken.lock().take().unwrap().invalidate_all(1);
        }
        assert!(entry < 65, "planted panic");
        1
    };
    let options = EntryCacheOptions::default();
    let cache = Arc::new(EntryCache::new(&fixture.manager, fixture.storage.clone(), expected, options));
    *shared.lock() = Some(Arc::clone(&cache));
    cache.read(request(62, 65), Vec::new(), fixture.results.callback("a"));
    fixture.storage.next().complete();
    assert_eq!(fixture.results.entries("a"), [62, 63, 64, 65]);
    assert_eq!(cache.range_cache().len(), 0);
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn callback_can_reenter_the_cache() {
    let fixture = Fixture::new();
    let (cache, storage, results) = (fixture.cache.clone(), fixture.storage.clone(), fixture.results.clone());
    fixture.cache.read(request(0, 4), Vec::new(), move |outcome| {
        assert_eq!(outcome.unwrap().len(), 5);
        cache.read(request(2, 9), Vec::new(), results.callback("partial"));
        storage.next().complete();
        cache.invalidate_all(1);
        cache.read(request(2, 3), Vec::new(), results.callback("anew"));
        storage.next().complete();
        cache.clear();
    });
    fixture.storage.next().complete();
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (1, 5, 5), (1, 2, 2)]);
    let results: Vec<_> =
        fixture.results.take().into_iter().map(|(label, outcome)| (label, outcome.unwrap().len())).collect();
    assert_eq!(results, [("partial", 8), ("anew", 2)]);
    fixture.assert_no_leaks();
}

#[test]
fn invalidations_remove_and_report_their_entries() {
    let fixture = Fixture::new();
    fixture.append(0..10);
    fixture.cache.inserter().insert((2, 0), fixture.tracker.value((2, 0), WEIGHT), 1, at(1));
    let removed = fixture.cache.invalidate_before((1, 4));
    assert_eq!((removed.entries, removed.weight), (4, 40));
    assert_eq!(fixture.cached(), [4, 5, 6, 7, 8, 9]);
    assert_eq!(fixture.cache.invalidate_all(1).entries, 6);
    assert_eq!(fixture.cache.invalidate_all(1).entries, 0);
    assert_eq!(fixture.cache.clear().entries, 1);
    fixture.assert_no_leaks();
}

#[test]
fn read_started_before_an_invalidation_completes_but_is_not_cached() {
    for clears in [false, true] {
        let fixture = Fixture::new();
        fixture.read("old", 0, 4);
        if clears {
            fixture.cache.clear();
        } else {
            fixture.cache.invalidate_all(1);
        }
        fixture.read("new", 0, 4);
        assert_eq!(fixture.storage.log().len(), 2);
        fixture.storage.next().complete();
        assert_eq!(fixture.results.entries("old").len(), 5);
        assert_eq!(fixture.cached(), []);
        fixture.storage.next().complete();
        assert_eq!(fixture.results.entries("new").len(), 5);
        assert_eq!(fixture.cached(), [0, 1, 2, 3, 4]);
        fixture.assert_no_leaks();
    }
}

#[test]
fn fill_stalled_across_an_invalidation_leaves_nothing_cached() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 4);
    let (read, stop) = (fixture.storage.next(), Stop::new("entry_cache.current", When::Before));
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| stop.run(|| read.complete()));
        let stopped = stop.stopped();
        assert_eq!(fixture.cached(), [0, 1, 2, 3, 4]);
        fixture.cache.invalidate_all(1);
        fixture.append([2]);
        assert!(fixture.results.take().is_empty());
        drop(stopped);
        thread.join().unwrap();
    });
    assert_eq!(fixture.results.entries("a").len(), 5);
    assert_eq!(fixture.cached(), []);
    fixture.assert_no_leaks();
}

#[test]
fn invalidation_stalled_across_a_fill_leaves_nothing_cached() {
    for when in [When::Before, When::After] {
        let fixture = Fixture::new();
        fixture.read("a", 0, 4);
        let stop = Stop::new("entry_cache.invalidate", when);
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| stop.run(|| fixture.cache.invalidate_all(1)));
            let stopped = stop.stopped();
            fixture.storage.next().complete();
            assert_eq!(fixture.results.entries("a").len(), 5);
            drop(stopped);
            thread.join().unwrap();
        });
        assert_eq!(fixture.cached(), []);
        fixture.assert_no_leaks();
    }
}

/// Other reads fill the gap, or parts of it, after the first lookup. Only the rest is read from storage.
#[test]
fn read_rechecks_the_cache_before_reading_a_gap() {
    for (fails, gaps) in [(false, 0), (false, 2), (true, 2)] {
        let fixture = Fixture::new();
        fixture.append([0]);
        let stop = Stop::new("entry_cache.gap", When::Before);
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| stop.run(|| fixture.read("late", 0, 8)));
            let stopped = stop.stopped();
            let parts: &[(i64, i64)] = if gaps == 0 { &[(1, 8)] } else { &[(1, 2), (5, 6)] };
            for (first, last) in parts {
                fixture.read("early", *first, *last);
                fixture.storage.next().complete();
                assert_eq!(
                    fixture.results.entries("early").len(),
                    usize::try_from(last - first + 1).unwrap()
                );
            }
            drop(stopped);
            thread.join().unwrap();
        });
        if gaps > 0 {
            assert_eq!(
                fixture.storage.log(),
                [(1, 1, 2), (1, 5, 2), (1, 3, 2), (1, 7, 2)],
                "nothing is read twice"
            );
            fixture.storage.take(1).complete_with(5);
            let left = fixture.storage.next();
            if fails {
                left.fail();
                assert_eq!(fixture.storage.log()[4..], [(1, 0, 9)], "a gap has failed");
            } else {
                left.complete_with(3);
            }
            fixture.storage.complete_all();
        }
        assert_eq!(fixture.results.entries("late"), (0..=8).collect::<Vec<_>>());
        fixture.assert_no_leaks();
    }
}

/// The average is 10 KiB until an entry has been appended or read. The overhead is 64 bytes.
#[test]
fn estimate_is_the_average_weight_plus_overhead() {
    let fixture = Fixture::with(cache_options(0), EntryCacheOptions::default(), 0);
    assert_eq!(fixture.cache.estimate(), 10 * 1024 + 64);
    fixture.append([0, 1]);
    assert_eq!(fixture.cache.estimate(), WEIGHT + 64);
    fixture.cache.inserter().insert((1, 2), fixture.tracker.value((1, 2), 70), 1, at(1));
    assert_eq!(fixture.cache.estimate(), 30 + 64);
    fixture.read("a", 10, 12);
    let read = fixture.storage.next();
    read.done.succeed(vec![
        fixture.tracker.value((1, 10), 150),
        fixture.tracker.value((1, 11), 210),
        fixture.tracker.value((1, 12), 90),
    ]);
    assert_eq!(fixture.results.entries("a").len(), 3);
    assert_eq!(fixture.cache.estimate(), 90 + 64, "entries that were not cached count too");
    fixture.assert_no_leaks();
}

#[test]
fn extreme_positions_can_be_read() {
    let fixture = Fixture::with(cache_options(0), EntryCacheOptions::default(), 1);
    let confirmed = (i64::MAX, i64::MAX);
    let read = |ledger, first, count| {
        let request = ReadRequest { ledger, first, count, last_confirmed: confirmed };
        fixture.cache.read(request, Vec::new(), fixture.results.callback("a"));
    };
    read(i64::MAX, i64::MAX - 2, u32::MAX);
    fixture.storage.next().complete_with(2);
    assert_eq!(fixture.results.entries("a"), [i64::MAX - 2, i64::MAX - 1]);
    read(i64::MAX, i64::MAX - 2, 3);
    let last = fixture.storage.next();
    assert_eq!(last.range, (i64::MAX, i64::MAX, 1));
    last.done.succeed(vec![fixture.tracker.value((i64::MAX, i64::MAX), 1)]);
    assert_eq!(fixture.results.entries("a").len(), 3);
    read(i64::MAX, i64::MAX - 2, 4);
    assert_eq!(fixture.results.entries("a").len(), 3, "the read stops at the largest entry ID");
    read(i64::MIN, i64::MIN, u32::MAX);
    fixture.storage.next().complete_with(1);
    assert_eq!(fixture.results.entries("a"), [i64::MIN]);
    fixture.assert_no_leaks();
}

#[test]
fn errors_name_their_cause_once() {
    use std::error::Error;
    let storage = ReadError::Storage(failure());
    assert_eq!(storage.to_string(), "storage failed: out of order");
    assert!(storage.source().is_none());
    let beyond = ReadError::Unconfirmed { last: (1, 9), confirmed: (1, 8) };
    assert_eq!(beyond.to_string(), "entry 1:9 is beyond the last confirmed entry 1:8");
}
