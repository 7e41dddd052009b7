//! Backups of a store that is being written.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{OpenError, Seed, StoreError};
use folio_log::{Log, LogError, LogStore, WriteBatch, wait};
use folio_test_support::{quick_or_long, wait_until};

use crate::hooked::Hooked;
use crate::support::{
    contents, copy_of, damage_of, edit, fill, flip, flip_in_place, locate, open, payload, payloads, small,
};

/// Makes step `index` of a history in which a busy log frees files, and a slow one must be compacted.
fn step([slow, busy]: &[Log; 2], index: u64) {
    let mut batch = WriteBatch::new();
    batch.append_all(slow, [payload(1, index)]).append_all(busy, [format!("{index:<5000}")]);
    batch.truncate_front(busy, index.saturating_sub(20)).set_value(slow, index.to_string());
    batch.without_sync().blocking_commit().unwrap();
}

fn open_logs(store: &LogStore) -> [Log; 2] {
    ["slow", "busy"].map(|name| wait(store.log(name)).unwrap())
}

/// Checks that a store is whole and has the state after some step, and returns the number of steps.
fn check_steps(directory: &SimDirectory) -> u64 {
    let store = small().create_if_missing(false).open_in(directory.clone()).unwrap();
    let recovery = store.recovery();
    assert!(recovery.cut.is_none() && !recovery.was_interrupted && !recovery.may_lack_unsynced_changes);

    let [slow, busy] = open_logs(&store);
    let end = slow.indexes().end;
    assert_eq!((contents(&slow), slow.value()), (payloads(1, 0..end), (end - 1).to_string().into()));
    assert!(
        contents(&busy).into_iter().eq((end.saturating_sub(21)..end).map(|index| format!("{index:<5000}")))
    );
    end
}

#[test]
fn backup_during_writes_is_one_whole_and_durable_state() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    let logs = open_logs(&store);
    step(&logs, 0);

    let is_finished = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let indexes = (1..10_000).take_while(|_| !is_finished.load(Ordering::Relaxed));
            indexes.for_each(|index| step(&logs, index));
        });

        for number in 0..quick_or_long(20, 100) {
            let destination = SimDirectory::new();
            let before = logs[0].indexes().end;
            wait(store.backup_in(destination.clone())).unwrap();

            destination.crash(&mut Seed::new(number));
            assert!(check_steps(&destination) >= before);
        }
        is_finished.store(true, Ordering::Relaxed);
    });
}

#[test]
fn files_are_not_reused_until_they_are_copied_and_are_freed_afterwards() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let logs = open_logs(&store);
    (0..100).for_each(|index| step(&logs, index));

    // The backup has copied only the active segment when it stalls.
    let destination = Hooked::new(SimDirectory::new());
    let mut backup = None;
    let stall = destination.stall_sync_of(|| backup = Some(store.backup_in(destination.clone())));
    (100..1_000).for_each(|index| step(&logs, index));
    for log in &logs {
        wait(log.delete()).unwrap();
    }
    drop(stall);

    wait(backup.unwrap()).unwrap();
    assert_eq!(check_steps(&destination.inner), 100);
    wait_until("the pinned files are freed", || directory.used() < 200_000);
}

#[test]
fn backup_has_the_changes_that_started_before_it() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    (0..50).for_each(|_| drop(log.append([0; 10_000])));
    let destination = SimDirectory::new();
    let backup = store.backup_in(destination.clone());
    drop(stall);

    wait(backup).unwrap();
    assert_eq!(open(small(), &destination).indexes(), 0..50);
}

#[test]
fn interrupted_backup_does_not_open_and_can_be_made_again() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    let logs = open_logs(&store);
    (0..30).for_each(|index| step(&logs, index));

    let mut refusals = 0;
    for number in 0.. {
        let destination = SimDirectory::new();
        destination.power_off_after(number);
        let has_finished = wait(store.backup_in(destination.clone())).is_ok();
        destination.crash(&mut Seed::new(number));

        if let Err(error) = small().read_only(true).open_in(destination.clone()) {
            assert!(!has_finished);
            if !matches!(error, LogError::Open(OpenError::NotFound { .. })) {
                let message = small().open_in(destination.clone()).unwrap_err().to_string();
                assert!(message.contains("a backup that has not finished"), "{message}");
                refusals += 1;
            }
            wait(store.backup_in(destination.clone())).unwrap();
        }

        assert_eq!(check_steps(&destination), 30);
        if has_finished {
            break;
        }
    }
    assert!(refusals > 10, "{refusals}");
}

#[test]
fn unusable_destination_is_named_and_left_alone() {
    let root = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| root.path().join(name));
    let store = LogStore::open(&data).unwrap();
    wait(store.backup(&backup)).unwrap();

    for path in [&data, &backup, root.path()] {
        let message = wait(store.backup(path)).unwrap_err().to_string();
        assert!(message.contains(path.to_str().unwrap()) && message.contains("new or empty"), "{message}");
    }
    assert_eq!(std::fs::read_dir(&root).unwrap().count(), 2);

    let small_disk = SimDirectory::new();
    small_disk.set_room(Some(260 << 10));
    let message = wait(store.backup_in(small_disk.clone())).unwrap_err().to_string();
    assert!(message.contains("cannot write the backup"), "{message}");
    assert_eq!(small_disk.used(), 0);
}

#[test]
fn damage_fails_the_backup_whether_the_open_has_found_it_or_not() {
    let original = SimDirectory::new();
    fill(&open(small(), &original), 1, 0..400);

    let flipped = copy_of(&original);
    flip(&flipped, &payload(1, 7));
    let erased = copy_of(&original);
    let (file, offset) = locate(&erased, &payload(1, 398));
    edit(&erased, &file, |bytes| bytes[offset + 102..].fill(0));

    for directory in [flipped, erased] {
        let store = small().verified_bytes(0).open_in(directory).unwrap();
        let destination = SimDirectory::new();
        damage_of(wait(store.backup_in(destination.clone())));
        assert_eq!(destination.list().unwrap(), ["LOCK", "wal-copying"]);
    }
}

#[test]
fn close_fails_a_backup_that_has_files_left_to_copy() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    fill(&wait(store.log("log")).unwrap(), 1, 0..400);

    let destination = Hooked::new(SimDirectory::new());
    let mut backup = None;
    let stall = destination.stall_sync_of(|| backup = Some(store.backup_in(destination.clone())));
    drop((store, stall));
    assert!(matches!(wait(backup.unwrap()), Err(LogError::Store(StoreError::Shut))));
}

#[test]
fn full_disk_and_read_only_store_can_be_backed_up() {
    let directory = SimDirectory::new();
    directory.set_room(Some(300 << 10));
    let log = open(small(), &directory);
    while log.without_sync().blocking_append(payload(1, log.indexes().end)).is_ok() {}
    let expected = contents(&log);

    let reader = small().read_only(true).open_in(copy_of(&directory)).unwrap();
    for store in [log.store(), reader] {
        let destination = SimDirectory::new();
        wait(store.backup_in(destination.clone())).unwrap();
        assert!(contents(&open(small(), &destination)) == expected);
    }
}

#[test]
fn failure_of_the_destination_names_it_and_does_not_blame_the_store() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    fill(&wait(store.log("log")).unwrap(), 1, 0..400);

    for op in [Op::Read, Op::Write, Op::Sync, Op::SyncDirectory, Op::Open, Op::Preallocate] {
        for skipped in 0.. {
            let destination = SimDirectory::new();
            (skipped..skipped + 100).for_each(|after| destination.fail(op, after, ErrorKind::Other));

            let Err(error) = wait(store.backup_in(destination)) else { break };
            assert!(matches!(error, LogError::Open(OpenError::Io { .. })), "{op:?} {skipped}: {error}");
            assert!(!error.to_string().contains("salvage"), "{op:?} {skipped}: {error}");
        }
    }
}

#[test]
fn destination_that_damages_the_copy_is_told_from_a_damaged_store() {
    let store = small().open_in(SimDirectory::new()).unwrap();
    fill(&wait(store.log("log")).unwrap(), 1, 0..400);

    // The active segment is copied and synced first.
    let destination = Hooked::new(SimDirectory::new());
    let mut backup = None;
    let stall = destination.stall_sync_of(|| backup = Some(store.backup_in(destination.clone())));
    flip_in_place(&destination.inner, &payload(1, 398));
    drop(stall);

    let error = wait(backup.unwrap()).unwrap_err();
    assert!(matches!(error, LogError::Open(OpenError::Io { .. })), "{error}");
    assert!(error.to_string().contains("cannot write the backup"), "{error}");
}
