//! Following a log through a `LogReader`.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use folio_range_cache::{EvictionOptions, EvictionQueue, Instant, LogError, LogReader, RangeCache};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::unwind;
use folio_test_support::{Random, quick_or_long};

use crate::common::{ValueTracker, assert_cache_empty};

const MAX_INDEX: u64 = i64::MAX.cast_unsigned();

/// An entry's term and index. It weighs 10.
type Entry = (u64, u64);
type Cache = RangeCache<Entry, fn(&Entry) -> u64>;

fn cache(entries: u64) -> Cache {
    RangeCache::with_budget(entries * 10).with_weigher(|_| 10)
}

fn run(term: u64, indexes: Range<u64>) -> Vec<Entry> {
    indexes.map(|index| (term, index)).collect()
}

/// Returns a cache whose log 0 has the entries of term 1 before `end`, and a reader that has read to `position`.
fn followed(end: u64, position: u64) -> (Cache, LogReader<Entry>) {
    let cache = cache(1_000);
    cache.writer(0).append(0, run(1, 0..end)).unwrap();
    let mut reader = cache.reader(0, 0).unwrap();
    assert_eq!(read(&mut reader, position), Ok(run(1, 0..position)));
    (cache, reader)
}

fn read(reader: &mut LogReader<Entry>, max_entries: u64) -> Result<Vec<Entry>, LogError> {
    let mut buffer = vec![(0, 0)];
    let result = reader.read(&mut buffer, usize::try_from(max_entries).unwrap(), u64::MAX);
    assert_eq!((buffer.remove(0), buffer.len()), ((0, 0), result.unwrap_or(0)));
    result.map(|_| buffer)
}

/// Replaces the entries from `from` with those of `term`, up to the index 300.
fn overwrite(cache: &Cache, term: u64, from: u64) {
    let mut log = cache.writer(0);
    log.truncate(from).unwrap();
    log.append(from, run(term, from..300)).unwrap();
}

#[test]
fn reads_continue_across_pages_and_stop_at_a_gap() {
    let (cache, mut reader) = followed(200, 10);
    assert_eq!(read(&mut reader, 0), Ok(vec![]));
    assert_eq!(read(&mut reader, 54), Ok(run(1, 10..64)));
    assert_eq!(read(&mut reader, 1_000), Ok(run(1, 64..200)));

    cache.writer(0).append(201, run(1, 201..203)).unwrap();
    assert_eq!((read(&mut reader, 5), reader.position()), (Ok(vec![]), 200));
    reader.seek(201).unwrap();
    assert_eq!(read(&mut reader, 5), Ok(run(1, 201..203)));

    drop(reader);
    cache.clear();
    assert_eq!(cache.pages(), 0);
}

#[test]
fn read_stops_at_its_weight_but_returns_one_entry() {
    let (_cache, mut reader) = followed(200, 60);
    let counts =
        [0, 9, 29, 30, 705].map(|max_weight| reader.read(&mut Vec::new(), 1_000, max_weight).unwrap());
    assert_eq!((counts, reader.position()), ([1, 1, 2, 3, 70], 137));
}

#[test]
fn only_a_truncation_before_the_position_is_reported() {
    for position in [1, 10, 63, 64, 65, 128] {
        for from in [0, position - 1, position, position + 1, position + 64] {
            let (cache, mut reader) = followed(200, position);
            overwrite(&cache, 2, from);
            if from >= position {
                let expected = [run(1, position..from), run(2, from..300)].concat();
                assert_eq!(read(&mut reader, 1_000), Ok(expected));
                continue;
            }

            assert_eq!([0, 1, 1].map(|max| read(&mut reader, max)), [const { Err(LogError::Truncated) }; 3]);
            reader.seek(from).unwrap();
            assert_eq!(read(&mut reader, 1_000), Ok(run(2, from..300)));
        }
    }
}

#[test]
fn truncation_is_reported_although_a_later_one_follows_the_position() {
    let (cache, mut reader) = followed(50, 10);
    overwrite(&cache, 2, 5);
    overwrite(&cache, 3, 20);
    assert_eq!(read(&mut reader, 1), Err(LogError::Truncated));
}

#[test]
fn truncations_after_the_position_are_forgotten_with_each_read() {
    let (cache, mut reader) = followed(10, 10);
    for _ in 0..3 {
        cache.writer(0).truncate(10).unwrap();
        assert_eq!(read(&mut reader, 1), Ok(vec![]));
    }

    reader.seek(0).unwrap();
    overwrite(&cache, 2, 0);
    overwrite(&cache, 3, 0);
    assert_eq!(read(&mut reader, 1), Ok(run(3, 0..1)), "nothing precedes the index 0");
}

#[test]
fn truncation_is_reported_after_the_entries_are_evicted_and_for_its_own_log_only() {
    let (cache, mut reader) = followed(64, 64);
    let mut unread = cache.reader(0, 500).unwrap();
    cache.writer(1).append(0, run(1, 0..2_000)).unwrap();
    assert!(!cache.contains((0, 63)));

    cache.writer(1).truncate(0).unwrap();
    assert_eq!([read(&mut reader, 1), read(&mut unread, 1)], [Ok(vec![]), Ok(vec![])]);
    overwrite(&cache, 2, 63);
    assert_eq!([read(&mut reader, 1), read(&mut unread, 1)], [const { Err(LogError::Truncated) }; 2]);
}

#[test]
fn truncation_during_a_read_never_joins_two_terms() {
    // The position, the first truncated index, and whether the stalled read has copied the old entries.
    for (position, from) in [(10, 5), (10, 15), (64, 60), (64, 70)] {
        for when in [When::Before, When::After] {
            let (cache, mut reader) = followed(100, position);
            let stop = Stop::new("reader.copy", when);
            let result = std::thread::scope(|scope| {
                let reading = scope.spawn(|| stop.run(|| read(&mut reader, 20)));
                let stalled = stop.stopped();
                overwrite(&cache, 2, from);
                drop(stalled);
                reading.join().unwrap()
            });

            if from < position {
                assert_eq!(result, Err(LogError::Truncated));
            } else {
                assert_eq!(result, Ok([run(1, position..from), run(2, from..position + 20)].concat()));
                assert_eq!(read(&mut reader, 1), Ok(run(2, position + 20..position + 21)));
            }
        }
    }
}

#[test]
fn page_that_is_freed_during_a_read_does_not_hide_a_truncation() {
    let (cache, mut reader) = followed(70, 64);
    let stop = Stop::new("reader.copy", When::After);
    let result = std::thread::scope(|scope| {
        let reading = scope.spawn(|| stop.run(|| read(&mut reader, 3)));
        let stalled = stop.stopped();
        cache.remove_range((0, 64)..);
        overwrite(&cache, 2, 64);
        drop(stalled);
        reading.join().unwrap()
    });
    assert_eq!(result, Ok(run(2, 64..67)));
}

#[test]
fn idle_reader_holds_one_page_and_no_value() {
    let queue = EvictionQueue::default();
    for cache in [RangeCache::with_budget(1_000), RangeCache::new(&queue)] {
        let tracker = ValueTracker::new(200);
        cache.writer(0).append(0, (0..200).map(|index| tracker.value((0, index), 1))).unwrap();
        let mut reader = cache.reader(0, 0).unwrap();
        assert_eq!(reader.read(&mut Vec::new(), 150, u64::MAX), Ok(150));

        cache.clear();
        assert_eq!((cache.pages(), cache.retired_weight(), tracker.copies()), (1, 0, 0));
        drop(reader);
        assert_cache_empty(&cache);
    }
}

#[test]
fn queue_evicts_from_a_page_that_a_reader_created_unless_it_was_just_read() {
    let queue =
        EvictionQueue::new(EvictionOptions { extend_recently_accessed: true, ..EvictionOptions::default() });
    let cache = RangeCache::new(&queue);
    let mut reader = cache.reader(0, 0).unwrap();
    cache.writer(0).append(0, [vec![0_u8], vec![0]]).unwrap();
    assert_eq!(reader.read(&mut Vec::new(), 1, u64::MAX), Ok(1));

    assert_eq!(queue.evict_weight(1, Instant::ORIGIN).unwrap().entries, 1);
    assert_eq!(cache.first(), Some((0, 0)));
}

#[test]
fn panic_of_a_clone_leaves_the_position_after_the_buffer() {
    struct Fragile(u64);

    impl Clone for Fragile {
        fn clone(&self) -> Self {
            assert_ne!(self.0, 70, "the clone fails");
            Self(self.0)
        }
    }

    let cache = RangeCache::with_budget(1_000).with_weigher(|_: &Fragile| 1);
    cache.writer(0).append(0, (0..100).map(Fragile)).unwrap();
    let mut reader = cache.reader(0, 0).unwrap();
    let mut buffer = Vec::new();
    assert!(unwind::catch(|| reader.read(&mut buffer, 100, u64::MAX)).is_err());
    assert_eq!((buffer.len(), reader.position()), (64, 64));

    drop(reader);
    cache.clear();
    assert_eq!((cache.pages(), cache.retired_weight()), (0, 0));
}

#[test]
fn reader_ends_at_the_highest_index_and_refuses_to_start_beyond_it() {
    let cache = cache(10);
    cache.writer(0).append(MAX_INDEX, [(1, 0)]).unwrap();
    let error = cache.reader(0, MAX_INDEX + 1).unwrap_err();
    assert_eq!(error.to_string(), "the index must be at most 9223372036854775807, got 9223372036854775808");

    let mut reader = cache.reader(0, MAX_INDEX).unwrap();
    assert_eq!(reader.seek(u64::MAX), Err(LogError::IndexTooLarge(u64::MAX)));
    assert_eq!([read(&mut reader, 5), read(&mut reader, 5)], [Ok(vec![(1, 0)]), Ok(vec![])]);
}

/// Each entry names the term of its predecessor, as in Raft, so a follower can check every join.
#[test]
fn followers_never_join_the_entries_of_two_leaders() {
    type Chained = (u64, u64);
    let cache = RangeCache::with_budget(300).with_weigher(|_: &Chained| 1);
    let is_done = AtomicBool::new(false);

    let follow = |seed| {
        let mut random = Random::new(seed);
        let mut reader = cache.reader(0, 0).unwrap();
        let mut last_term = None;
        while !is_done.load(Ordering::Relaxed) {
            let mut entries = Vec::new();
            let result = reader.read(&mut entries, 100, 1 + random.below(100));
            for (previous_term, term) in entries {
                assert!(last_term.is_none_or(|last| last == previous_term), "two leaders are joined");
                last_term = Some(term);
            }

            let first = cache.first().map_or(0, |(_, first)| first.cast_unsigned());
            if result.is_err() || reader.position() < first {
                reader.seek(first + random.below(100)).unwrap();
                last_term = None;
            }
        }
    };

    std::thread::scope(|scope| {
        scope.spawn(|| follow(1));
        scope.spawn(|| follow(2));

        let mut random = Random::new(0);
        let mut log = cache.writer(0);
        let mut terms = vec![0];
        for term in 1..quick_or_long(5_000, 200_000) {
            terms.truncate(terms.len().saturating_sub(usize::try_from(random.below(70)).unwrap()).max(1));
            let first = terms.len();
            log.truncate(first as u64).unwrap();
            terms.extend((0..random.below(90)).map(|_| term));
            log.append(first as u64, terms[first - 1..].windows(2).map(|pair| (pair[0], pair[1]))).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn two_readers_bridge_a_read_from_storage() {
    for (from, is_earlier) in [(5, true), (50, false)] {
        let (cache, mut reader) = followed(10, 10);
        let mut next = cache.reader(0, 200).unwrap();
        overwrite(&cache, 2, from);

        assert_eq!(read(&mut reader, 0).is_err(), is_earlier);
        assert_eq!(read(&mut next, 1), Err(LogError::Truncated));
    }
}
