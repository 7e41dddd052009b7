//! Appending runs through a `LogWriter`.

use folio_range_cache::{EvictionOptions, EvictionQueue, LogError, NotAppended, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::unwind;

use crate::common::{Value, ValueTracker, assert_cache_empty, rejection};

const MAX_INDEX: u64 = i64::MAX.cast_unsigned();

fn both_kinds<V>() -> [RangeCache<V>; 2] {
    [RangeCache::with_budget(1 << 20), RangeCache::new(&EvictionQueue::default())]
}

fn texts(numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(|number| number.to_string()).collect()
}

fn indexes<V>(error: &NotAppended<V>) -> Vec<u64> {
    error.values.iter().map(|(index, _)| *index).collect()
}

#[test]
fn runs_of_any_length_and_start_are_cached_at_their_indexes() {
    for cache in both_kinds() {
        let mut log = cache.writer(u64::MAX);
        let mut next = 60;
        for len in [0, 1, 3, 64, 1, 63, 200] {
            log.append(next, texts(next..next + len)).unwrap();
            next += len;
        }

        assert_eq!(cache.contiguous((-1, 60), usize::MAX), texts(60..next));
        drop(log);
        assert_eq!(cache.weight(), texts(60..next).concat().len() as u64);
        cache.clear();
        assert_cache_empty(&cache);
    }
}

#[test]
fn refused_values_are_returned_in_order_and_the_others_are_cached() {
    let cache = RangeCache::with_budget(1_000);
    let mut log = cache.writer(0);
    log.append(62, texts([7, 7, 7])).unwrap();

    let mut run = texts(60..67);
    run[5] = "x".repeat(1_001);
    let error = log.append(60, run).unwrap_err();
    assert_eq!((indexes(&error), error.reason), (vec![62, 63, 64, 65], Reason::Occupied));
    assert_eq!((error.values[0].1.as_str(), error.values[3].1.len()), ("62", 1_001));
    assert_eq!(
        error.to_string(),
        "entry 62 was not cached, nor were 3 after it: the position is already occupied"
    );

    let cached: Vec<_> = cache.range(..).into_iter().map(|(_, text)| text).collect();
    assert_eq!((cached, cache.weight()), (texts([60, 61, 7, 7, 7, 66]), 9));

    let error = log.append(66, texts([1])).unwrap_err();
    assert_eq!(error.to_string(), "entry 66 was not cached: the position is already occupied");
}

#[test]
fn queue_takes_the_part_of_a_run_that_fits() {
    let queue = EvictionQueue::new(EvictionOptions { budget: 80, ..EvictionOptions::default() });
    let cache = RangeCache::new(&queue);
    let mut log = cache.writer(0);

    let error = log.append(0, vec![vec![0_u8; 10]; 12]).unwrap_err();
    assert_eq!((indexes(&error), error.reason, cache.len()), (vec![10, 11], Reason::OverBudget, 10));

    queue.close();
    assert_eq!(log.append(20, [vec![], vec![]]).unwrap_err().reason, Reason::Closed);
}

#[test]
fn indexes_beyond_the_highest_are_refused() {
    for cache in both_kinds() {
        let mut log = cache.writer(0);
        let error = log.append(MAX_INDEX - 1, texts(0..4)).unwrap_err();
        assert_eq!(error.values, [(MAX_INDEX + 1, "2".into()), (MAX_INDEX + 2, "3".into())]);
        assert_eq!(error.reason, Reason::IndexTooLarge);
        assert!(error.to_string().contains(&format!("at most {MAX_INDEX}")), "{error}");

        for len in [1, 2] {
            let error = log.append(u64::MAX, texts(0..len)).unwrap_err();
            assert_eq!((error.values.len() as u64, error.values[0].0), (len, u64::MAX));
        }
        assert_eq!(log.truncate(MAX_INDEX + 1), Err(LogError::IndexTooLarge(MAX_INDEX + 1)));
        assert_eq!(cache.range(..), [((0, i64::MAX - 1), "0".into()), ((0, i64::MAX), "1".into())]);

        assert_eq!(log.truncate(MAX_INDEX - 1).unwrap().entries, 2);
        log.append(MAX_INDEX - 1, texts(0..2)).unwrap();
    }
}

#[test]
fn iterator_that_understates_its_length_loses_no_value() {
    struct ClaimsOne(std::vec::IntoIter<String>);

    impl Iterator for ClaimsOne {
        type Item = String;

        fn next(&mut self) -> Option<String> {
            self.0.next()
        }

        fn size_hint(&self) -> (usize, Option<usize>) {
            (1, Some(1))
        }
    }

    let cache = RangeCache::with_budget(1_000);
    let mut log = cache.writer(0);
    log.append(0, ClaimsOne(texts(0..3).into_iter())).unwrap();
    assert_eq!(indexes(&log.append(2, ClaimsOne(texts(2..5).into_iter())).unwrap_err()), [2]);
    assert_eq!(cache.contiguous((0, 0), 10), texts(0..5));
}

#[test]
fn panic_of_the_iterator_keeps_full_pages_and_drops_the_rest() {
    for cache in both_kinds::<Value>() {
        let tracker = ValueTracker::new(200);
        let mut log = cache.writer(0);
        let run = (0..100).map(|index| {
            assert!(index < 70, "the iterator fails");
            tracker.value((0, index), 1)
        });
        assert!(unwind::catch(|| log.append(0, run)).is_err());
        assert_eq!((cache.len(), tracker.copies()), (64, 64));

        log.append(64, (64..100).map(|index| tracker.value((0, index), 1))).unwrap();
        drop(log);
        assert_eq!(cache.clear().weight, 100);
        assert_cache_empty(&cache);
        tracker.assert_all_dropped();
    }
}

#[test]
fn stalled_run_is_invisible_and_blocks_only_its_own_slots() {
    for cache in both_kinds() {
        let stop = Stop::new("page.publish_append", When::Before);
        cache.put((0, 1), "1".to_owned()).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| stop.run(|| cache.writer(0).append(3, texts(3..6)).unwrap()));
            let _stalled = stop.stopped();

            let put = |index: i64| rejection(cache.put((0, index), index.to_string()));
            let busy = Some(Reason::Busy);
            assert_eq!([2, 3, 4, 5, 6].map(put), [None, busy, busy, busy, None]);
            assert_eq!(cache.contiguous((0, 1), 10), texts(1..3));
        });
        assert_eq!(cache.contiguous((0, 1), 10), texts(1..7));
    }
}

#[test]
fn page_of_runs_and_single_entries_is_evicted_only_as_far_as_needed() {
    // A heavy entry is inserted alone at this index, before or after the run that ends the page.
    for (index, is_before_the_run) in [(5, false), (2, true), (2, false)] {
        let cache = RangeCache::with_budget(1_000);
        let mut log = cache.writer(0);
        let put_heavy = || cache.put((0, index), vec![0_u8; 100]).unwrap();

        log.append(0, [vec![0; 5], vec![]]).unwrap();
        if is_before_the_run {
            put_heavy();
        }
        log.append(3, [vec![], vec![0]]).unwrap();
        if !is_before_the_run {
            put_heavy();
        }
        if index == 5 {
            cache.put((0, 6), vec![0]).unwrap();
        }

        cache.set_budget(90).unwrap();
        assert_eq!(cache.weight(), 1, "the entry after the heavy one at {index} fits");
    }
}
