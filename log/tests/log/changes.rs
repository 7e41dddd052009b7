//! Appending, reading, truncating and deleting.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::thread;

use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::{Log, LogEntry, LogError, LogStore, wait};

use crate::support::{contents, fill, open, payload, payloads, small};

fn indexes(entries: Result<Vec<LogEntry>, LogError>) -> Vec<u64> {
    entries.unwrap().iter().map(|entry| entry.index).collect()
}

#[test]
fn entries_survive_reopening_without_a_reader() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let log = Log::open(directory.path().join("a/b")).unwrap();
        assert_eq!(contents(&log), payloads(1, 0..round * 10));
        fill(&log, 1, round * 10..round * 10 + 10);
    }
}

#[test]
fn entries_of_any_size_are_read_from_real_files_in_each_way() {
    let directory = tempfile::tempdir().unwrap();
    let store = LogStore::builder().cache_bytes(0).segment_bytes(8 << 20).open(directory.path()).unwrap();
    let log = wait(store.log("log")).unwrap();

    let sizes = [0, 1, 700, 90_000, 0, 262_144, 1_000_000, 5].into_iter().cycle();
    let entries: Vec<_> = (0..64).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
    for batch in entries.chunks(3) {
        log.blocking_append_all(batch).unwrap();
    }

    for range in [0..64, 0..1, 3..12, 60..64] {
        let indexes = range.start as u64..range.end as u64;
        let read = wait(log.read(indexes.clone())).unwrap();
        assert!(read.iter().map(|entry| &entry.payload).eq(&entries[range]));
        assert!(log.blocking_read(indexes, usize::MAX).unwrap() == read);
    }
    assert_eq!(indexes(log.blocking_read(1.., 90_701)), [1, 2, 3, 4]);
}

#[test]
fn log_is_cached_only_while_it_is_read() {
    let directory = SimDirectory::new();
    let log = open(LogStore::builder(), &directory);
    let is_last_cached_after = |appends: u8| {
        let index = (0..appends).map(|byte| log.blocking_append(vec![byte; 1 << 20]).unwrap()).max().unwrap();
        let reads = directory.count(Op::Read);
        assert!(wait(log.read(index..)).unwrap()[0].payload == vec![appends - 1; 1 << 20]);
        directory.count(Op::Read) == reads
    };
    assert_eq!([4, 5, 1].map(is_last_cached_after), [true, false, true]);
}

#[test]
fn ranges_are_clamped_at_the_end_and_refused_before_the_start() {
    for cache_bytes in [0, 500, 1 << 20] {
        let log = open(small().cache_bytes(cache_bytes), &SimDirectory::new());
        fill(&log, 1, 0..40);
        wait(log.truncate_front(9)).unwrap();

        assert_eq!(contents(&log), payloads(1, 9..40));
        assert_eq!(indexes(wait(log.read(..=10))), [9, 10]);
        assert_eq!(indexes(wait(log.read(38..=u64::MAX))), [38, 39]);
        assert_eq!(indexes(wait(log.read((Bound::Excluded(8), Bound::Excluded(10))))), [9]);
        for empty in [3..3, 20..20, 40..50, 99..u64::MAX] {
            assert_eq!(indexes(wait(log.read(empty))), []);
        }
        assert!(matches!(wait(log.read(8..20)), Err(LogError::Truncated { index: 8, first: 9 })));
    }
}

#[test]
fn limited_read_stops_before_its_limit_but_returns_one_entry() {
    for cache_bytes in [0, 1 << 20] {
        let log = open(small().cache_bytes(cache_bytes), &SimDirectory::new());
        wait(log.append_all(["abc", "", "de", "f"])).unwrap();

        let read = |max_bytes| indexes(wait(log.read_limited(.., max_bytes)));
        assert_eq!([read(0), read(4), read(5), read(6)], [&[0][..], &[0, 1], &[0, 1, 2], &[0, 1, 2, 3]]);
    }
}

#[test]
fn truncated_back_is_replaced_and_stays_hidden() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    fill(&log, 1, 0..40);
    wait(log.truncate_back(41)).unwrap();
    wait(log.truncate_back(30)).unwrap();
    fill(&log, 2, 30..33);
    wait(log.truncate_back(15)).unwrap();
    fill(&log, 3, 15..17);

    let expected = [payloads(1, 0..15), payloads(3, 15..17)].concat();
    assert_eq!(contents(&log), expected);
    drop(log);
    assert_eq!(contents(&open(small(), &directory)), expected);
}

#[test]
fn back_cannot_be_truncated_before_the_first_index() {
    let log = open(small(), &SimDirectory::new());
    fill(&log, 1, 0..10);
    wait(log.truncate_front(5)).unwrap();

    assert!(matches!(wait(log.truncate_back(4)), Err(LogError::Truncated { index: 4, first: 5 })));
    assert_eq!(log.indexes(), 5..10);
    wait(log.truncate_back(5)).unwrap();
    assert_eq!(log.indexes(), 5..5);
}

#[test]
fn front_truncated_past_the_end_sets_the_next_index_and_keeps_the_value() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    fill(&log, 1, 0..20);
    wait(log.set_value("vote")).unwrap();
    wait(log.truncate_front(1_000)).unwrap();
    wait(log.truncate_front(7)).unwrap();
    drop(log);

    let log = open(small(), &directory);
    assert_eq!((log.indexes(), log.value()), (1_000..1_000, "vote".into()));
    fill(&log, 2, 1_000..1_002);
    assert_eq!(contents(&log), payloads(2, 1_000..1_002));
}

#[test]
fn conditional_append_needs_the_next_index() {
    let log = open(small(), &SimDirectory::new());
    let appends = [log.append_at(0, ["a", "b"]), log.append_at(2, ["c"]), log.append_at(4, ["x"])];

    let [first, second, wrong] = appends.map(wait);
    assert_eq!((first.unwrap(), second.unwrap()), (0..2, 2..3));
    assert!(matches!(wrong, Err(LogError::NotNext { index: 4, next: 3 })));
    assert_eq!(wait(log.append_all([""; 0])).unwrap(), 3..3);
    assert_eq!(contents(&log), ["a", "b", "c"]);
}

#[test]
fn indexes_do_not_overflow() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    wait(log.truncate_front(u64::MAX - 1)).unwrap();

    assert!(matches!(wait(log.append_all(["a", "b"])), Err(LogError::IndexOverflow)));
    assert_eq!(wait(log.append("a")).unwrap(), u64::MAX - 1);
    drop(log);
    assert_eq!(contents(&open(small(), &directory)), ["a"]);
}

#[test]
fn sizes_up_to_the_limits_are_stored_and_larger_ones_refused() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let log = wait(store.log("log")).unwrap();
    let limit = |error: Option<LogError>| match error {
        Some(LogError::TooLarge { what, max_bytes, .. }) => (what, max_bytes),
        other => panic!("{other:?}"),
    };

    let rest = (32 << 10) - 2 * 64;
    let batch = |second: usize| ["a".repeat(512 << 10), "b".repeat(second)];
    assert_eq!(limit(wait(log.append(vec![0; (512 << 10) + 1])).err()), ("entry", 512 << 10));
    assert_eq!(limit(wait(log.append_all(batch(rest + 1))).err()), ("batch", 544 << 10));
    assert_eq!(limit(wait(log.append_all(std::iter::repeat(""))).err()).0, "batch");
    assert_eq!(limit(wait(log.set_value([0; (8 << 10) + 1])).err()), ("value", 8 << 10));
    assert_eq!(limit(wait(store.log(&"n".repeat(513))).err()), ("name", 512));

    wait(log.append_all(batch(rest))).unwrap();
    wait(log.set_value([1; 8 << 10])).unwrap();
    drop((log, store));
    let log = open(small(), &directory);
    assert_eq!((contents(&log), log.value().len()), (batch(rest).into(), 8 << 10));
}

#[test]
fn dropped_changes_apply_in_order() {
    let log = open(small(), &SimDirectory::new());
    drop(log.append_all(["a", "b", "c"]));
    drop(log.truncate_back(2));
    drop(log.append("d"));
    drop(log.set_value("vote"));
    drop(log.truncate_front(1));

    wait(log.flush()).unwrap();
    assert_eq!((contents(&log), log.value()), (vec!["b".into(), "d".into()], "vote".into()));
}

#[test]
fn concurrent_writers_get_the_indexes_of_their_own_entries() {
    let log = open(small(), &SimDirectory::new());
    let write = |writer| {
        let log = log.clone();
        let append = move |entry| {
            let index = if writer == 0 { wait(log.append(&entry)) } else { log.blocking_append(&entry) };
            (index.unwrap(), entry)
        };
        thread::spawn(move || payloads(writer, 0..50).into_iter().map(append).collect::<Vec<_>>())
    };

    let appended: BTreeMap<_, _> =
        [0, 1, 2, 3].map(write).into_iter().flat_map(|writer| writer.join().unwrap()).collect();
    assert!(appended.keys().copied().eq(0..200));
    assert!(appended.into_values().eq(contents(&log)));
}

#[test]
fn read_beside_truncations_returns_one_state_of_the_log() {
    let log = open(small().cache_bytes(0), &SimDirectory::new());
    let writer = log.clone();
    let leader = thread::spawn(move || {
        for term in 0..30 {
            wait(writer.truncate_back(0)).unwrap();
            fill(&writer, term, 0..20);
        }
    });

    while !leader.is_finished() {
        let entries = wait(log.read(..)).unwrap();
        let Some(first) = entries.first() else { continue };
        let term = (0..30).find(|&term| first.payload == payload(term, 0)).unwrap();
        assert!(entries.iter().all(|entry| entry.payload == payload(term, entry.index)), "{entries:?}");
    }
    leader.join().unwrap();
}

#[test]
fn handles_of_one_name_share_a_log_and_deletion_resets_it() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let [log, same, other] = ["log", "log", "lo"].map(|name| wait(store.log(name)).unwrap());
    assert_eq!(wait(store.names()).unwrap(), [""; 0]);

    fill(&log, 1, 0..30);
    fill(&same, 1, 30..31);
    fill(&other, 2, 0..3);
    wait(log.set_value("vote")).unwrap();
    wait(log.truncate_front(4)).unwrap();
    assert_eq!(wait(store.names()).unwrap(), ["lo", "log"]);

    wait(same.delete()).unwrap();
    assert_eq!((log.indexes(), log.value().len()), (0..0, 0));
    assert_eq!(wait(store.names()).unwrap(), ["lo"]);
    assert_eq!(contents(&other), payloads(2, 0..3));

    fill(&log, 3, 0..2);
    drop((log, same, other));
    assert_eq!(format!("{store:?}"), "LogStore { open_logs: 0, .. }");
    drop(store);
    assert_eq!(contents(&open(small(), &directory)), payloads(3, 0..2));
}

#[test]
fn deletion_by_name_applies_before_an_append_that_is_called_later() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    let log = wait(store.log("log")).unwrap();
    fill(&log, 1, 0..3);

    let deleted = store.delete("log");
    assert_eq!(wait(log.append("kept")).unwrap(), 0);
    wait(deleted).unwrap();
    assert_eq!(contents(&log), ["kept"]);
}
