//! Which removals a `LogReader` reports, and what it knows about a missing entry.

use folio_range_cache::{EvictionQueue, Instant, LogError, LogReader, NextEntry, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};

type Cache = RangeCache<u64, fn(&u64) -> u64>;

const LOG: u64 = 7;
const LEDGER: i64 = 7;

fn cache(entries: u64) -> Cache {
    RangeCache::with_budget(entries).with_weigher(|_| 1)
}

/// Returns a log of `end` entries, and a reader that has read those before `position`.
fn followed(end: u64, position: u64) -> (Cache, LogReader<u64>) {
    let cache = cache(1_000);
    cache.writer(LOG).append(0, 0..end).unwrap();

    let mut reader = cache.reader(LOG, 0).unwrap();
    assert_eq!(read(&mut reader, position), Ok((0..position).collect()));
    (cache, reader)
}

fn read(reader: &mut LogReader<u64>, max_entries: u64) -> Result<Vec<u64>, LogError> {
    let mut entries = Vec::new();
    reader.read(&mut entries, usize::try_from(max_entries).unwrap(), u64::MAX)?;
    Ok(entries)
}

#[test]
fn any_number_of_truncations_at_or_after_the_position_is_no_error() {
    for position in [2, 63, 64] {
        let (cache, mut reader) = followed(position + 3, position);
        let mut log = cache.writer(LOG);
        for (term, from) in (1..=1_000).zip([position + 1, position].into_iter().cycle()) {
            log.truncate(from).unwrap();
            log.append(from, [term; 2]).unwrap();
        }
        assert_eq!(read(&mut reader, 10), Ok(vec![1_000; 2]));
    }
}

#[test]
fn log_that_is_removed_and_written_again_is_an_error() {
    let removals: [fn(&Cache); 6] = [
        |cache| _ = cache.remove_ledger(LEDGER),
        |cache| _ = cache.clear(),
        |cache| _ = cache.remove_range((LEDGER, 0)..),
        |cache| _ = cache.remove_range(..(LEDGER + 1, 0)),
        |cache| _ = cache.remove_range((LEDGER, 0)..(LEDGER, 1_000)),
        |cache| (0..1_000).for_each(|entry| _ = cache.remove((LEDGER, entry))),
    ];

    for (number, remove) in removals.into_iter().enumerate() {
        for position in [3, 64, 130] {
            let (cache, mut reader) = followed(position, position);
            remove(&cache);
            cache.writer(LOG).append(0, 1_000..1_200).unwrap();
            assert_eq!(read(&mut reader, 5), Err(LogError::Truncated), "removal {number} at {position}");

            reader.seek(0).unwrap();
            assert_eq!(read(&mut reader, 1_000), Ok((1_000..1_200).collect()));
        }
    }
}

#[test]
fn removed_log_is_an_error_at_once_and_for_its_own_readers_only() {
    let (cache, mut reader) = followed(3, 3);
    let mut other = cache.reader(LOG + 1, 3).unwrap();
    cache.remove_ledger(LEDGER);
    assert_eq!([read(&mut reader, 1), read(&mut other, 1)], [Err(LogError::Truncated), Ok(vec![])]);

    let queue = EvictionQueue::<String>::default();
    let mut reader = RangeCache::new(&queue).reader(LOG, 3).unwrap();
    queue.clear();
    assert_eq!(reader.read(&mut Vec::new(), 1, 1), Err(LogError::Truncated));
}

#[test]
fn removal_from_the_middle_is_an_error_for_the_readers_that_have_passed_it() {
    for position in [5, 6, 64, 150] {
        for is_range in [false, true] {
            let (cache, mut reader) = followed(200, position);
            if is_range {
                cache.remove_range((LEDGER, 5)..(LEDGER, 8));
            } else {
                cache.remove((LEDGER, 5));
            }
            assert_eq!(read(&mut reader, 0).is_err(), position > 5, "at {position}");
        }
    }
}

#[test]
fn trimming_the_front_is_no_error() {
    let (cache, mut reader) = followed(200, 150);
    cache.remove_range(..(LEDGER, 10));
    cache.remove_range((LEDGER, 10)..(LEDGER, 100));
    (100..150).for_each(|entry| assert!(cache.remove((LEDGER, entry))));
    assert_eq!(read(&mut reader, 100), Ok((150..200).collect()));
}

#[test]
fn evicted_entries_can_be_cached_again_without_an_error() {
    let (cache, mut reader) = followed(10, 10);
    cache.set_budget(0).unwrap();
    cache.set_budget(100).unwrap();
    cache.writer(LOG).append(0, 0..12).unwrap();
    assert_eq!(read(&mut reader, 5), Ok(vec![10, 11]));
}

#[test]
fn evicted_entry_differs_from_an_unwritten_one_although_nothing_of_its_log_is_left() {
    for position in [0, 10, 63, 64, 128] {
        let (cache, reader) = followed(position, position);
        assert_eq!(reader.next_entry(), NextEntry::Unwritten);

        cache.put((LEDGER, position.cast_signed()), position).unwrap();
        assert_eq!(reader.next_entry(), NextEntry::Cached);

        cache.writer(LOG + 1).append(0, 0..3_000).unwrap();
        assert_eq!((reader.next_entry(), cache.cached_range(LOG)), (NextEntry::Evicted, None));

        cache.writer(LOG).truncate(position).unwrap();
        assert_eq!(reader.next_entry(), NextEntry::Unwritten);
    }
}

#[test]
fn new_reader_learns_from_later_entries_or_from_the_writer_that_its_entry_was_evicted() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue).with_weigher(|_: &u64| 1);
    let mut log = cache.writer(LOG);
    log.append(0, 0..300_000).unwrap();
    let next_entries = || [0, 299_999, 300_000].map(|index| cache.reader(LOG, index).unwrap().next_entry());

    queue.evict_weight(299_000, Instant::ORIGIN).unwrap();
    assert_eq!(next_entries(), [NextEntry::Evicted, NextEntry::Cached, NextEntry::Unwritten]);
    assert_eq!(cache.cached_range(LOG), Some(299_000..300_000));

    queue.evict_weight(1_000, Instant::ORIGIN).unwrap();
    assert_eq!(next_entries(), [NextEntry::Evicted, NextEntry::Evicted, NextEntry::Unwritten]);
}

#[test]
fn writer_remembers_the_end_of_a_truncated_log_whose_entries_are_evicted() {
    for (end, is_evicted_first) in [(150, false), (128, false), (150, true), (200, true)] {
        let cache = cache(500);
        let evict = || cache.writer(LOG + 1).append(0, 0..2_000).unwrap();
        let mut log = cache.writer(LOG);
        log.append(0, 0..200).unwrap();
        if is_evicted_first {
            evict();
            log.truncate(end).unwrap();
        } else {
            log.truncate(end).unwrap();
            evict();
        }

        // A truncation beyond the end writes nothing.
        log.truncate(1_000).unwrap();
        let next_entries = [10, end - 1, end].map(|index| cache.reader(LOG, index).unwrap().next_entry());
        assert_eq!(next_entries, [NextEntry::Evicted, NextEntry::Evicted, NextEntry::Unwritten]);
    }
}

#[test]
fn refused_entry_is_not_one_to_wait_for() {
    for index in [3, 64] {
        let cache = RangeCache::with_budget(100).with_weigher(|weight: &u64| *weight);
        let mut log = cache.writer(LOG);
        log.append(0, (0..index).map(|_| 1)).unwrap();
        let waiting = cache.reader(LOG, index).unwrap();

        log.append(index, [101]).unwrap_err();
        assert_eq!(waiting.next_entry(), NextEntry::Evicted);
        drop(waiting);
        let late = cache.reader(LOG, index).unwrap();
        assert_eq!(late.next_entry(), NextEntry::Evicted);
        assert_eq!(cache.reader(LOG, index + 1).unwrap().next_entry(), NextEntry::Unwritten);

        log.append(index, [1]).unwrap();
        assert_eq!(late.next_entry(), NextEntry::Cached);
        assert!(cache.remove((LEDGER, index.cast_signed())));
        assert_eq!(late.next_entry(), NextEntry::Evicted);

        log.truncate(index).unwrap();
        assert_eq!(late.next_entry(), NextEntry::Unwritten);
    }
}

#[test]
fn entry_that_is_refused_after_a_truncation_is_not_one_to_wait_for() {
    for index in [0, 1, 63, 64] {
        let cache = RangeCache::with_budget(100).with_weigher(|weight: &u64| *weight);
        let mut log = cache.writer(LOG);
        log.append(0, (0..=index).map(|_| 1)).unwrap();
        log.truncate(index).unwrap();

        log.append(index, [101]).unwrap_err();
        let next_entries = [index, index + 1].map(|index| cache.reader(LOG, index).unwrap().next_entry());
        assert_eq!(next_entries, [NextEntry::Evicted, NextEntry::Unwritten], "at {index}");
    }
}

#[test]
fn entry_that_is_refused_as_busy_is_not_one_to_wait_for() {
    let cache = cache(100);
    let mut log = cache.writer(LOG);
    log.append(0, [0, 1]).unwrap();

    let stop = Stop::new("page.remove", When::After);
    std::thread::scope(|scope| {
        scope.spawn(|| stop.run(|| cache.set_budget(0)));
        let _evicting = stop.stopped();
        cache.set_budget(100).unwrap();

        log.truncate(1).unwrap();
        assert_eq!(log.append(1, [2]).unwrap_err().reason, Reason::Busy);
    });
    assert_eq!(cache.reader(LOG, 1).unwrap().next_entry(), NextEntry::Evicted);
}

#[test]
fn truncation_remembers_an_end_that_an_earlier_truncation_covered() {
    let cache = cache(100);
    let mut log = cache.writer(LOG);
    log.append(0, 0..10).unwrap();
    log.truncate(2).unwrap();

    // The log skips the indexes 2 to 7.
    log.append(8, [8]).unwrap();
    log.truncate(5).unwrap();
    let next_entries = [4, 5].map(|index| cache.reader(LOG, index).unwrap().next_entry());
    assert_eq!(next_entries, [NextEntry::Evicted, NextEntry::Unwritten]);
}

#[test]
fn cached_range_covers_its_own_log_up_to_the_highest_index() {
    const MAX_INDEX: u64 = i64::MAX.cast_unsigned();
    let cache = cache(100);
    for position in [(LEDGER - 1, 5), (LEDGER, -1), (LEDGER + 1, 0)] {
        cache.put(position, 0).unwrap();
    }
    assert_eq!(cache.cached_range(LOG), None);

    cache.writer(LOG).append(MAX_INDEX - 1, [0, 0]).unwrap();
    assert_eq!(cache.cached_range(LOG), Some(MAX_INDEX - 1..MAX_INDEX + 1));
}
