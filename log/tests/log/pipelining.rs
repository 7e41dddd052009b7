//! Changes that wait in the queue: sharing syncs, reading them early, and waiting for room.

use std::pin::pin;
use std::thread;

use folio_log::storage::StoreError;
use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::{Log, LogError, LogStore, WriteBatch, wait};

use crate::hooked::{Hooked, Stall};
use crate::support::{contents, copy_of, is_pending, open, payloads, small};

/// Joins the entries from `start` on.
fn unsynced(log: &Log, start: u64, max_bytes: usize) -> String {
    let entries = wait(log.read_unsynced(start.., max_bytes)).unwrap();
    assert!(entries.iter().zip(start..).all(|(entry, index)| entry.index == index));
    entries.iter().map(|entry| str::from_utf8(&entry.payload).unwrap()).collect()
}

#[test]
fn waiting_changes_of_all_logs_share_one_sync() {
    let (directory, store) = Hooked::open_store(LogStore::builder());
    let logs: Vec<_> = (0..20).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();

    let stall = directory.stall(&store);
    let syncs = directory.syncs();
    let vote = logs[0].set_value("vote");
    let appends: Vec<_> = logs.iter().flat_map(|log| (0..10).map(|_| log.append("entry"))).collect();
    drop(stall);

    wait(vote).unwrap();
    assert!(appends.into_iter().map(|append| wait(append).unwrap()).eq((0..10).cycle().take(200)));
    assert_eq!(directory.syncs() - syncs, 1);
}

#[test]
fn queued_changes_are_visible_only_on_request() {
    for cache_bytes in [0, 1 << 20] {
        let (directory, store) = Hooked::open_store(small().cache_bytes(cache_bytes));
        let log = wait(store.log("log")).unwrap();
        log.blocking_append_all(["a", "bbb", "c"]).unwrap();

        let stall = directory.stall(&store);
        drop(log.append_all(["d", "e"]));
        assert_eq!(
            [unsynced(&log, 0, 99), unsynced(&log, 4, 99), unsynced(&log, 9, 99)],
            ["abbbcde", "e", ""]
        );
        assert_eq!([unsynced(&log, 0, 2), unsynced(&log, 0, 6)], ["a", "abbbcd"]);

        drop(WriteBatch::new().truncate_back(&log, 4).append_all(&log, ["f"]).commit());
        assert_eq!(unsynced(&log, 2, 99), "cdf");
        drop(
            WriteBatch::new().truncate_back(&log, 2).append_all(&log, ["g"]).truncate_front(&log, 1).commit(),
        );
        assert_eq!((log.unsynced_indexes(), unsynced(&log, 1, 99)), (1..3, "bbbg".into()));
        assert!(matches!(wait(log.read_unsynced(0.., 99)), Err(LogError::Truncated { index: 0, first: 1 })));

        assert_eq!(contents(&log), ["a", "bbb", "c"]);
        drop(stall);
        wait(log.flush()).unwrap();
        assert_eq!(contents(&log), ["bbb", "g"]);
    }
}

#[test]
fn changes_after_a_refused_append_are_planned_without_it() {
    let (directory, store) = Hooked::open_store(LogStore::builder());
    let log = wait(store.log("log")).unwrap();
    directory.inner.set_room(Some(directory.inner.used()));

    let stall = directory.stall(&store);
    let appends = [log.append_all([vec![0; 1 << 20]]), log.append_at(1, ["a"]), log.append_all(["b"])];
    let truncation = log.truncate_front(1);
    drop(stall);

    let [large, conditional, plain] = appends.map(wait);
    assert!(matches!(large, Err(LogError::Store(StoreError::Full))));
    assert!(follows_full_disk(&conditional) && follows_full_disk(&plain));
    wait(truncation).unwrap();
    assert_eq!((log.unsynced_indexes(), log.blocking_append("c").unwrap()), (1..1, 1));
}

#[test]
fn full_disk_refuses_queued_appends_at_once_and_stores_the_values_between_them() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    directory.inner.set_room(Some(directory.inner.used()));
    while log.blocking_append([0; 5_000]).is_ok() {}

    let stall = directory.stall(&store);
    let attempts = directory.inner.count(Op::Preallocate);
    let pairs: Vec<_> =
        (0..1_000_u32).map(|term| (log.append([0; 5_000]), log.set_value(term.to_le_bytes()))).collect();
    drop(stall);

    for (index, (append, value)) in pairs.into_iter().enumerate() {
        let result = wait(append);
        assert!(if index == 0 { is_full(&result) } else { follows_full_disk(&result) });
        wait(value).unwrap();
    }
    assert!(directory.inner.count(Op::Preallocate) - attempts < 200);
}

/// Returns a stalled store on a disk that has no space for another append to its log, or for a long name.
fn stalled_full_store() -> (Log, Stall) {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    wait(log.set_value("vote 1")).unwrap();
    wait(wait(store.log("stalled")).unwrap().set_value("")).unwrap();

    directory.inner.set_room(Some(300 << 10));
    while log.blocking_append([0; 5_000]).is_ok() {}
    directory.inner.set_room(Some(directory.inner.used()));
    (log, directory.stall(&store))
}

fn is_full<T>(result: &Result<T, LogError>) -> bool {
    matches!(result, Err(LogError::Store(StoreError::Full)))
}

fn follows_full_disk<T>(result: &Result<T, LogError>) -> bool {
    let Err(LogError::EarlierAppendFailed(cause)) = result else { return false };
    matches!(**cause, LogError::Store(StoreError::Full))
}

#[test]
fn refused_truncation_of_a_new_log_fails_alone() {
    let (log, stall) = stalled_full_store();
    let store = log.store();
    let new_logs: Vec<_> = (0..200).map(|n| wait(store.log(&format!("{n:<500}"))).unwrap()).collect();

    let truncations: Vec<_> = new_logs.iter().map(|new| new.truncate_front(1)).collect();
    let vote = log.set_value("vote 2");
    let truncation = log.truncate_front(1);
    let deletion = store.delete(&"x".repeat(512));
    drop(stall);

    assert!(truncations.into_iter().map(wait).any(|result| is_full(&result)));
    for answer in [vote, truncation, deletion] {
        wait(answer).unwrap();
    }
}

#[test]
fn refused_batch_of_values_does_not_fail_a_vote() {
    let (log, stall) = stalled_full_store();
    let mut batch = WriteBatch::new();
    for name in ["a", "b", "c"] {
        batch.set_value(&wait(log.store().log(name)).unwrap(), [0; 8_000]);
    }

    let values = batch.commit();
    let vote = log.set_value("vote 2");
    drop(stall);

    assert!(is_full(&wait(values)));
    wait(vote).unwrap();
}

#[test]
fn queued_append_can_use_what_an_earlier_queued_truncation_frees() {
    let (log, stall) = stalled_full_store();
    let end = log.indexes().end;

    let refused = wait(log.store().log("other")).unwrap().append([1; 15_000]);
    let truncation = log.truncate_front(end);
    let append = log.append([2; 15_000]);
    drop(stall);

    assert!(is_full(&wait(refused)));
    wait(truncation).unwrap();
    assert_eq!(wait(append).unwrap(), end);
}

#[test]
fn append_without_a_file_descriptor_fails_alone() {
    let (directory, store) = Hooked::open_store(LogStore::builder());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    directory.inner.set_open_files(Some(1));
    let append = log.append(vec![0; 1 << 20]);
    let truncation = log.truncate_front(7);
    drop(stall);

    assert!(matches!(wait(append), Err(LogError::Store(StoreError::TooManyFiles))));
    wait(truncation).unwrap();
}

#[test]
fn append_that_is_refused_after_a_partial_write_does_not_reappear() {
    let (directory, store) = Hooked::open_store(small().segment_bytes(32 << 10));
    let log = wait(store.log("log")).unwrap();
    directory.tear_writes_of("refused");

    // Most of a write that enters a new page is padding, so its first half can hold the whole record.
    for count in 0..300 {
        let refusing = if count % 2 == 0 { log.clone() } else { log.without_sync() };
        assert!(is_full(&refusing.blocking_append(format!("{:<100}", "refused"))));

        assert_eq!(open(small(), &copy_of(&directory.inner)).indexes(), 0..count);
        log.without_sync().blocking_append([2; 100]).unwrap();
    }
}

#[test]
fn appends_of_a_failed_sync_fail_together_and_are_not_reported_as_truncated() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    log.blocking_append("a").unwrap();

    let stall = directory.stall(&store);
    directory.fail_sync(0);
    let appends = ["b", "c"].map(|entry| log.append(entry));
    drop(stall);

    let is_failure = |error| matches!(error, LogError::Store(StoreError::Failed(_)));
    assert_eq!(appends.map(|append| wait(append).map_err(is_failure)), [Err(true), Err(true)]);
    assert!(is_failure(wait(log.read_unsynced(.., 99)).unwrap_err()));
    assert_eq!(contents(&log), ["a"]);

    // The failed entries may be on the disk, so this must not succeed without writing.
    assert!(is_failure(wait(log.truncate_back(1)).unwrap_err()));
}

#[test]
fn changes_beyond_the_queue_limit_are_refused_until_it_drains() {
    let (directory, store) = Hooked::open_store(small().max_queued_bytes(1_300));
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let appends = [(); 3].map(|()| log.append([0; 100]));
    let flush = log.flush();
    drop(stall);

    assert!(matches!(wait(flush), Err(LogError::Busy)), "no future has returned the error yet");
    assert_eq!(log.indexes(), 0..2);
    let results = appends.map(wait);
    assert!(matches!(results, [Ok(0), Ok(1), Err(LogError::Busy)]), "{results:?}");
    assert_eq!(wait(log.append([0; 5_000])).unwrap(), 2, "a single change may exceed the limit");
}

#[test]
fn waiting_appends_start_in_order_and_a_cancelled_one_has_no_effect() {
    let (directory, store) = Hooked::open_store(small().max_queued_bytes(1_000));
    let log = wait(store.log("log")).unwrap();
    let large = "l".repeat(2_000);

    let stall = directory.stall(&store);
    let mut cancelled = Box::pin(log.append_when_ready([&large]));
    let mut first = pin!(log.append_when_ready([&large]));
    let mut second = pin!(log.append_when_ready(["small"]));
    assert!(is_pending(cancelled.as_mut()) && is_pending(first.as_mut()) && is_pending(second.as_mut()));
    assert!(matches!(wait(log.append("overtakes")), Err(LogError::Busy)));
    drop((cancelled, stall));

    assert!(is_pending(second.as_mut()));
    let appends = [wait(first), wait(second)];
    assert_eq!(appends.map(|append| wait(append).unwrap()), [0..1, 1..2]);
    assert_eq!(contents(&log), [&large, "small"]);
}

#[test]
fn producers_that_wait_for_room_are_never_refused() {
    let store = small().max_queued_bytes(1_000).open_in(SimDirectory::new()).unwrap();
    let produce = |term: u64| {
        let log = wait(store.log(&term.to_string())).unwrap();
        thread::spawn(move || {
            let start = |entry| wait(WriteBatch::new().append_all(&log, [entry]).commit_when_ready());
            let commits: Vec<_> = payloads(term, 0..200).into_iter().map(start).collect();
            commits.into_iter().try_for_each(wait).unwrap();
            assert_eq!(contents(&log), payloads(term, 0..200));
        })
    };

    for producer in [0, 1, 2, 3].map(produce) {
        producer.join().unwrap();
    }
}
