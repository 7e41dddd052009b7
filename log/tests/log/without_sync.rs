//! Changes that do not wait for a sync.

use std::time::Duration;

use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{LogError, LogStore, LogStoreBuilder, WriteBatch, wait};
use folio_test_support::wait_until;

use crate::hooked::Hooked;
use crate::support::{contents, copy_of, damage_of, edit, fill, flip, locate, open, payload, payloads};

/// Returns options with which no timer syncs.
fn untimed() -> LogStoreBuilder {
    LogStore::builder().sync_interval(Duration::MAX)
}

#[test]
fn changes_are_visible_without_a_sync_and_survive_a_kill() {
    let (directory, store) = Hooked::open_store(untimed());
    let log = wait(store.log("log")).unwrap();
    let mut follower = log.follow(0);
    let syncs = directory.syncs();

    let unsynced = log.without_sync();
    fill(&unsynced, 1, 0..10);
    wait(unsynced.truncate_back(9)).unwrap();
    wait(wait(unsynced.append_when_ready([payload(1, 9)]))).unwrap();
    WriteBatch::new()
        .without_sync()
        .set_value(&log, "value")
        .truncate_front(&log, 1)
        .blocking_commit()
        .unwrap();

    assert_eq!(directory.syncs(), syncs);
    assert_eq!(contents(&log), payloads(1, 1..10));
    assert!(matches!(wait(follower.next_entries(1)), Err(LogError::Truncated { first: 1, .. })));

    directory.inner.kill();
    let log = open(untimed(), &directory.inner);
    let recovery = log.store().recovery().clone();
    assert!(recovery.may_lack_unsynced_changes && recovery.cut.is_none());

    // The open has shown these changes to its caller, so it has synced them.
    directory.inner.crash(&mut Seed::new(0));
    let log = open(untimed(), &directory.inner);
    assert_eq!((contents(&log), log.value()), (payloads(1, 1..10), "value".into()));
    drop(log);
    assert!(!open(untimed(), &directory.inner).store().recovery().may_lack_unsynced_changes);
}

#[test]
fn flush_close_timer_and_any_synced_change_sync_the_earlier_ones() {
    for case in 0..5 {
        let interval = if case == 0 { Duration::from_millis(20) } else { Duration::MAX };
        let (directory, store) = Hooked::open_store(LogStore::builder().sync_interval(interval));
        let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());
        let syncs = directory.syncs();
        log.without_sync().blocking_append_all(payloads(1, 0..50)).unwrap();

        match case {
            0 => {
                wait_until("the timer has fired", || directory.syncs() > syncs);
                wait(log.without_sync().truncate_front(0)).unwrap();
            }
            1 => wait(other.without_sync().flush()).unwrap(),
            2 => wait(store.close()).unwrap(),
            3 => WriteBatch::new().set_value(&other.without_sync(), "").blocking_commit().unwrap(),
            // This has no effect, and writes nothing.
            _ => wait(other.truncate_front(0)).unwrap(),
        }
        assert!(directory.syncs() > syncs, "case {case}");

        directory.inner.crash(&mut Seed::new(1));
        let log = open(untimed(), &directory.inner);
        assert_eq!(contents(&log), payloads(1, 0..50), "case {case}");
        assert_eq!(log.store().recovery().may_lack_unsynced_changes, case != 2, "case {case}");
    }
}

#[test]
fn timer_syncs_while_blocking_appends_keep_the_writer_busy() {
    let (directory, store) = Hooked::open_store(LogStore::builder().sync_interval(Duration::from_millis(5)));
    let log = wait(store.log("log")).unwrap().without_sync();
    let syncs = directory.syncs();

    // A full segment would cause a sync too.
    let mut appends = 0;
    while directory.syncs() == syncs {
        assert!(appends < 2_000, "the timer has not fired");
        log.blocking_append("").unwrap();
        std::thread::sleep(Duration::from_micros(500));
        appends += 1;
    }
}

#[test]
fn queued_change_does_not_wait_for_the_sync_of_a_later_one() {
    let (directory, store) = Hooked::open_store(untimed());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    directory.fail_sync(0);
    let appends = [log.without_sync().append("a"), log.append("b")];
    drop(stall);
    assert_eq!(appends.map(|append| wait(append).is_ok()), [true, false]);
}

#[test]
fn flush_and_close_report_a_failed_sync_of_changes_that_had_succeeded() {
    let (directory, store) = Hooked::open_store(untimed());
    let log = wait(store.log("log")).unwrap();
    fill(&log.without_sync(), 1, 0..50);

    directory.fail_sync(0);
    for result in [wait(log.flush()), wait(log.flush()), wait(store.close())] {
        assert!(matches!(result, Err(LogError::Store(StoreError::Failed(_)))), "{result:?}");
    }

    // The entries are only in the page cache, so the open writes them again.
    let log = open(untimed(), &directory.inner);
    directory.inner.crash(&mut Seed::new(0));
    drop(log);
    assert_eq!(contents(&open(untimed(), &directory.inner)), payloads(1, 0..50));
}

/// Returns a store with 100 synced entries and 100 later ones, whose head is from before all but the first.
fn half_synced() -> SimDirectory {
    let directory = SimDirectory::new();
    let log = open(untimed(), &directory).without_sync();
    fill(&log, 1, 0..1);
    let head = directory.bytes("wal-head");
    fill(&log, 1, 1..100);
    wait(log.flush()).unwrap();
    fill(&log, 1, 100..200);

    let copy = copy_of(&directory);
    copy.put("wal-head", head);
    copy
}

/// Replaces the records of `indexes` with zeros, apart from the start of the first.
fn erase(directory: &SimDirectory, indexes: std::ops::Range<u64>) {
    let (file, start) = locate(directory, &payload(1, indexes.start));
    let (_, end) = locate(directory, &payload(1, indexes.end - 1));
    edit(directory, &file, |bytes| bytes[start..end + 100].fill(0));
}

#[test]
fn store_is_cut_at_the_first_hole_after_its_last_sync() {
    let directory = half_synced();
    flip(&directory, &payload(1, 170));
    erase(&directory, 120..130);

    let log = open(untimed(), &directory);
    let recovery = log.store().recovery().clone();
    assert_eq!(contents(&log), payloads(1, 0..120));
    assert!(recovery.may_lack_unsynced_changes && recovery.damages.is_empty());
    assert_eq!((recovery.cut.unwrap().records, recovery.cut_logs), (70, vec!["log".to_owned()]));
}

#[test]
fn later_record_proves_a_sync_although_the_first_after_it_is_lost() {
    let directory = SimDirectory::new();
    let log = open(untimed(), &directory).without_sync();
    fill(&log, 1, 0..100);
    let before = copy_of(&directory);
    wait(log.flush()).unwrap();
    fill(&log, 1, 100..200);

    // Of the writes after the sync, the power loss leaves only those of the last entries.
    let (file, offset) = locate(&directory, &payload(1, 150));
    edit(&before, &file, |bytes| bytes[offset..].copy_from_slice(&directory.bytes(&file)[offset..]));
    flip(&before, &payload(1, 50));

    let store = untimed().open_in(before).unwrap();
    assert_eq!(damage_of(wait(store.log("log"))).index(), Some(50));
}

#[test]
fn erased_records_before_the_last_sync_are_damage() {
    let directory = half_synced();
    erase(&directory, 95..200);
    damage_of(wait(untimed().open_in(directory).unwrap().log("log")));

    // The same holds for synced changes in one page, once others have skipped their sync.
    let directory = SimDirectory::new();
    let log = open(untimed(), &directory);
    fill(&log.without_sync(), 1, 0..1);
    let head = directory.bytes("wal-head");
    fill(&log, 1, 1..6);

    let directory = copy_of(&directory);
    directory.put("wal-head", head);
    erase(&directory, 3..6);
    damage_of(wait(untimed().open_in(directory).unwrap().log("log")));
}

#[test]
fn discarded_records_do_not_return_after_new_ones_have_filled_their_hole() {
    let directory = half_synced();
    erase(&directory, 120..150);
    let (file, offset) = locate(&directory, &payload(1, 150));
    let old = directory.bytes(&file);

    let log = open(untimed(), &directory);
    fill(&log.without_sync(), 2, 120..150);

    // The next power loss undoes whatever has overwritten the discarded records.
    let directory = copy_of(&directory);
    let rest = offset - 80..offset + 10_000;
    edit(&directory, &file, |bytes| bytes[rest.clone()].copy_from_slice(&old[rest]));
    assert_eq!(contents(&open(untimed(), &directory)), [payloads(1, 0..120), payloads(2, 120..150)].concat());
}

#[test]
fn file_that_an_unsynced_truncation_frees_is_removed_only_after_a_sync() {
    let (directory, store) = Hooked::open_store(untimed().segment_bytes(32 << 10));
    let log = wait(store.log("log")).unwrap();
    fill(&log, 1, 0..1_000);
    let removals = directory.inner.count(Op::Remove);
    let syncs = directory.syncs();

    wait(log.without_sync().truncate_front(990)).unwrap();
    wait_until("a file is removed", || directory.inner.count(Op::Remove) > removals + 2);
    assert!(directory.syncs() > syncs);

    directory.inner.crash(&mut Seed::new(0));
    assert_eq!(contents(&open(untimed(), &directory.inner)), payloads(1, 990..1_000));
}
