//! An idle store gives back the space of removed entries, and then stops writing.

use std::io::ErrorKind;
use std::thread;
use std::time::Duration;

use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, LogStore, LogStoreBuilder, WriteBatch, wait};
use folio_test_support::{quick_or_long, wait_until};

use crate::hooked::Hooked;
use crate::support::{
    contents, copy_of, damage_of, fill, flip, flip_in_place, locate, open, payload, payloads, small,
};

const LONGER_THAN_A_TICK: Duration = Duration::from_millis(1_500);

/// Waits until the store takes less than `max_bytes`, and has not written for longer than one of its ticks.
fn wait_until_settled(directory: &SimDirectory, max_bytes: u64) {
    wait_until("the store settles", || {
        let activity = || [directory.bytes_written(), directory.count(Op::Preallocate)];
        let before = activity();
        thread::sleep(LONGER_THAN_A_TICK);
        directory.used() < max_bytes && activity() == before
    });
}

/// Writes one entry to each of many logs, and calls `write_busily` after each.
fn check_idle_logs_retain_no_files(write_busily: impl Fn(&Log)) {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let busy = wait(store.log("busy")).unwrap();

    let idle: Vec<_> = (0..30).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();
    for (n, log) in (0..).zip(&idle) {
        fill(log, n, 0..1);
        write_busily(&busy);
    }

    wait_until_settled(&directory, 1_000_000);
    for (n, log) in (0..).zip(&idle) {
        assert_eq!(contents(log), payloads(n, 0..1));
    }
}

#[test]
fn entries_that_were_moved_among_appends_retain_no_files() {
    check_idle_logs_retain_no_files(|busy| {
        for _ in 0..50 {
            let index = busy.blocking_append([0; 15_000]).unwrap();
            wait(busy.truncate_front(index + 1)).unwrap();
        }
    });
}

#[test]
fn entries_that_were_moved_among_values_retain_no_files() {
    check_idle_logs_retain_no_files(|busy| {
        for value in 0..150 {
            wait(busy.set_value([value; 2_000])).unwrap();
        }
    });
}

#[test]
fn entry_that_is_larger_than_a_new_segment_is_not_moved_for_ever() {
    let directory = SimDirectory::new();
    let log = open(LogStore::builder(), &directory);
    let entry = "e".repeat(300_000);
    log.blocking_append(&entry).unwrap();

    wait_until_settled(&directory, 1_500_000);
    assert!(contents(&log) == [entry]);
}

/// About the number of files in a sparse store.
const FILES: u64 = 24;

fn tiny() -> LogStoreBuilder {
    LogStore::builder().segment_bytes(32 << 10)
}

fn large_entry(number: u64) -> String {
    format!("{number:<4000}")
}

fn append_copies(log: &Log, entry: &str, count: usize) {
    for _ in 0..count {
        log.blocking_append(entry).unwrap();
    }
}

/// Returns a store that was killed right after a truncation that left an eighth of each file live.
fn sparse_store() -> SimDirectory {
    loop {
        let directory = SimDirectory::new();
        let store = tiny().open_in(directory.clone()).unwrap();
        let mut truncations = WriteBatch::new();
        for n in 0..FILES {
            let log = wait(store.log(&n.to_string())).unwrap();
            append_copies(&log, &large_entry(n), 7);
            truncations.truncate_front(&log, 6);
        }
        truncations.blocking_commit().unwrap();
        directory.kill();

        // On a slow machine, compaction can come first.
        if directory.used() > 700_000 {
            return directory;
        }
    }
}

#[test]
fn compaction_continues_after_passing_errors() {
    let original = sparse_store();
    let faults = [
        (Op::Write, ErrorKind::StorageFull, 1, (0..64).step_by(1)),
        // The store asks for less space after a single refusal.
        (Op::Preallocate, ErrorKind::StorageFull, 3, (0..6).step_by(1)),
        (Op::Open, ErrorKind::StorageFull, 1, (0..16).step_by(1)),
        // Each failure can end a merge, and double the delay before the next.
        (Op::Read, ErrorKind::Other, 2, (0..64).step_by(quick_or_long(8, 1))),
    ];

    // The stores wait for their ticks side by side.
    let mut cases = Vec::new();
    for (op, kind, count, firsts) in faults {
        for first in firsts {
            let directory = copy_of(&original);
            let store = tiny().open_in(directory.clone()).unwrap();
            for after in first..first + count {
                directory.fail(op, after, kind);
            }
            cases.push((format!("{op:?} {first}"), directory, store));
        }
    }

    for (case, directory, store) in cases {
        wait_until(&format!("the space returns after {case} has failed"), || directory.used() < 475_000);
        for n in 0..FILES {
            // The remaining faults can hit these reads.
            let log = wait(store.log(&n.to_string())).unwrap();
            let entries = (0..=FILES).find_map(|_| wait(log.read(..)).ok()).unwrap();
            assert!(entries.len() == 1 && entries[0].payload == large_entry(n), "{case}");
        }
    }
}

#[test]
fn store_stops_writing_while_its_reads_keep_failing() {
    let directory = copy_of(&sparse_store());
    let _store = tiny().open_in(directory.clone()).unwrap();
    for after in 0..1_000 {
        directory.fail(Op::Read, after, ErrorKind::Other);
    }

    wait_until_settled(&directory, u64::MAX);
}

#[test]
fn store_backs_off_while_the_writes_of_its_merges_are_refused() {
    let directory = Hooked::new(copy_of(&sparse_store()));
    directory.refuse_writes_above(10_000);
    let _store = tiny().open_in(directory.clone()).unwrap();

    let opened = directory.inner.bytes_read();
    wait_until("a merge has begun", || directory.inner.bytes_read() > opened + 10_000);
    wait_until_settled(&directory.inner, u64::MAX);
    assert!(directory.inner.used() > 700_000);

    directory.refuse_writes_above(usize::MAX);
    wait_until("the space returns", || directory.inner.used() < 475_000);
}

/// Fails a write of compaction after `skipped` others, and cuts the power after `operations` more operations.
fn lose_power_after_failed_write(directory: &SimDirectory, skipped: u64, operations: u64) {
    let _store = tiny().open_in(directory.clone()).unwrap();
    let failed_write = directory.count(Op::Write) + skipped;
    directory.fail(Op::Write, skipped, ErrorKind::StorageFull);
    wait_until("the write fails", || directory.count(Op::Write) > failed_write);

    directory.power_off_after(operations);
    thread::sleep(LONGER_THAN_A_TICK);
    directory.crash(&mut Seed::new(100 * skipped + operations));
}

/// The failed write can be that of a move, of a table or of a snapshot.
#[test]
fn power_loss_during_the_retry_of_a_write_loses_nothing() {
    let original = &sparse_store();
    let check = move |skipped, operations| {
        let directory = copy_of(original);
        lose_power_after_failed_write(&directory, skipped, operations);

        let store = tiny().open_in(directory).unwrap();
        for n in 0..FILES {
            let log = wait(store.log(&n.to_string())).unwrap();
            assert!(contents(&log) == [large_entry(n)], "write {skipped}, and {operations} operations");
        }
    };

    thread::scope(|scope| {
        for skipped in 0..16 {
            for operations in (0..12).step_by(quick_or_long(3, 1)) {
                scope.spawn(move || check(skipped, operations));
            }
        }
    });
}

#[test]
fn damaged_log_retains_only_its_damaged_file_until_it_is_salvaged() {
    let directory = SimDirectory::new();
    let store = tiny().open_in(directory.clone()).unwrap();
    let [slow, bulk] = ["slow", "bulk"].map(|name| wait(store.log(name)).unwrap());
    for index in 0..FILES {
        fill(&slow, 1, index..index + 1);
        append_copies(&bulk, &large_entry(index), 7);
    }
    drop((slow, bulk, store));
    let (damaged_file, _) = locate(&directory, &payload(1, FILES - 2));
    flip(&directory, &payload(1, FILES - 2));

    let store = tiny().open_in(directory.clone()).unwrap();
    assert_eq!(damage_of(wait(store.log("slow"))).index(), Some(FILES - 2));
    wait(wait(store.log("bulk")).unwrap().truncate_front(7 * FILES)).unwrap();
    wait_until_settled(&directory, 250_000);
    assert!(!directory.bytes(&damaged_file).is_empty());

    assert_eq!(wait(store.salvage()).unwrap().logs.len(), 1);
    assert_eq!(contents(&wait(store.log("slow")).unwrap()), payloads(1, 0..FILES - 2));
}

#[test]
fn entry_that_is_damaged_in_an_open_store_retains_only_its_file() {
    let directory = SimDirectory::new();
    let store = small().cache_bytes(0).open_in(directory.clone()).unwrap();
    let [slow, busy] = ["slow", "busy"].map(|name| wait(store.log(name)).unwrap());

    for index in 0..600 {
        let mut batch = WriteBatch::new();
        batch.append_all(&slow, [payload(1, index)]).append_all(&busy, [[0; 15_000]]);
        batch.truncate_front(&busy, index).blocking_commit().unwrap();
        if index == 3 {
            flip_in_place(&directory, &payload(1, 3));
        }
    }

    wait_until_settled(&directory, 600_000);
    assert_eq!(damage_of(wait(slow.read(..))).index(), Some(3));
    assert_eq!(wait(slow.read(4..)).unwrap().len(), 596);
}

/// A copy-on-write file system can allocate a file, and then lack the space to write it.
#[test]
fn append_that_no_compaction_can_help_is_refused() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    // These leave an eighth of a file free, which is worth compacting, but too little for the append.
    append_copies(&log, &large_entry(0), 26);
    directory.refuse_writes_above(28_000);
    let append = thread::spawn({
        let log = log.clone();
        move || log.blocking_append_all(vec![vec![0; 15_000]; 2])
    });
    wait_until("the append ends", || append.is_finished());

    let result = append.join().unwrap();
    assert!(matches!(result, Err(LogError::Store(StoreError::Full))), "{result:?}");

    // Without a removal, the next append reads no entry to move it.
    let bytes_read = directory.inner.bytes_read();
    assert!(log.blocking_append_all(vec![vec![0; 15_000]; 2]).is_err());
    assert!(directory.inner.bytes_read() - bytes_read < large_entry(0).len() as u64);
    assert!(contents(&log) == vec![large_entry(0); 26]);
}
