//! Appends that are in flight.

use std::pin::pin;
use std::time::Duration;

use folio_log::storage::StoreError;
use folio_log::storage::layer::SimDirectory;
use folio_log::{LogError, LogStore, wait};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};
use tokio::runtime;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::disk::Disk;
use crate::{RaftLog, append, entries, id, open_simulated, read_all, sized_entries};

/// How long a future that must not complete is watched.
const GRACE: Duration = Duration::from_millis(50);

#[tokio::test]
async fn entries_are_readable_before_their_sync_and_confirmed_after_it() {
    let disk = Disk::default();
    let store = LogStore::builder().open_in(disk.clone()).unwrap();
    let mut storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();

    let stall = disk.stall_syncs().await;
    let mut first = append(&mut storage, entries(1, 0..3)).await;
    let mut second = append(&mut storage, entries(1, 3..5)).await;
    assert_eq!(read_all(&mut storage).await, entries(1, 0..5));
    assert_eq!(storage.get_log_state().await.unwrap().last_log_id, Some(id(1, 4)));
    assert!(timeout(GRACE, &mut first).await.is_err());
    assert!(timeout(GRACE, &mut second).await.is_err());

    drop(stall);
    second.await.unwrap().unwrap();
    first.try_recv().unwrap().unwrap();
}

#[tokio::test]
async fn append_waits_while_the_queue_is_full() {
    let disk = Disk::default();
    let store = LogStore::builder().max_queued_bytes(1).open_in(disk.clone()).unwrap();
    let mut storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();

    let stall = disk.stall_syncs().await;
    let first = append(&mut storage, entries(1, 0..3)).await;
    let mut queueing = pin!(append(&mut storage, entries(1, 3..5)));
    assert!(timeout(GRACE, &mut queueing).await.is_err());

    drop(stall);
    let second = queueing.await;
    first.await.unwrap().unwrap();
    second.await.unwrap().unwrap();
}

#[tokio::test]
async fn failed_append_fails_later_writes_and_reads_of_its_entries() {
    let disk = SimDirectory::new();
    let log = LogStore::builder().open_in(disk.clone()).unwrap().log("raft").await.unwrap();
    let mut storage = RaftLog::open(log.clone()).unwrap();
    storage.blocking_append(entries(1, 0..3)).await.unwrap();
    let value = log.value();

    // Only the large entry does not fit.
    disk.set_room(Some(disk.used() + (1 << 20)));
    let first = append(&mut storage, sized_entries(3..4, 4 << 20)).await;
    storage.save_committed(Some(id(1, 3))).await.unwrap();
    let second = append(&mut storage, entries(1, 4..5)).await;

    assert!(storage.save_vote(&Vote::new(2, 0)).await.is_err());
    assert!(first.await.unwrap().is_err());
    assert!(second.await.unwrap().is_err());
    assert_eq!((log.indexes(), log.value()), (0..3, value));
    assert!(storage.get_log_reader().await.try_get_log_entries(2..4).await.is_err());
}

#[tokio::test]
async fn no_entry_takes_the_place_of_a_failed_one() {
    let disk = SimDirectory::new();
    let log = open_simulated(&disk).await;
    let mut storage = RaftLog::open(log.clone()).unwrap();
    storage.blocking_append(entries(1, 0..3)).await.unwrap();

    disk.set_room(Some(disk.used() + (1 << 20)));
    let failed = append(&mut storage, sized_entries(3..4, 4 << 20)).await;
    let in_flight = append(&mut storage, entries(1, 3..4)).await;
    assert!(failed.await.unwrap().is_err());
    assert!(in_flight.await.unwrap().is_err());
    assert!(storage.blocking_append(entries(1, 3..4)).await.is_err());
    assert_eq!(log.indexes(), 0..3);

    // The purge moves the log's end past the failed entry.
    storage.purge(id(1, 3)).await.unwrap();
    assert!(storage.blocking_append(entries(1, 4..5)).await.is_err());
    assert_eq!(log.indexes(), 4..4);

    drop(storage);
    RaftLog::open(log).unwrap().blocking_append(entries(1, 4..5)).await.unwrap();
}

#[tokio::test]
async fn open_waits_for_the_writes_of_a_dropped_storage() {
    let disk = Disk::default();
    let log = LogStore::builder().open_in(disk.clone()).unwrap().log("raft").await.unwrap();
    let mut storage = RaftLog::open(log.clone()).unwrap();

    let stall = disk.stall_syncs().await;
    let vote = Vote::new(2, 0);
    while log.stats().queued_bytes == 0 {
        assert!(timeout(GRACE, storage.save_vote(&vote)).await.is_err());
    }
    drop(storage);

    let mut opening = spawn_blocking(|| RaftLog::open(log));
    assert!(timeout(GRACE, &mut opening).await.is_err());
    drop(stall);

    let mut storage = opening.await.unwrap().unwrap();
    storage.blocking_append(entries(1, 0..1)).await.unwrap();
    assert_eq!(storage.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
}

#[test]
fn close_returns_the_error_that_no_callback_has_received() {
    let error = wait(stop_before_an_append_fails().close()).unwrap_err();
    assert!(matches!(error, LogError::Store(StoreError::Full)), "{error}");
}

#[test]
fn open_clears_the_error_that_no_callback_has_received() {
    let store = stop_before_an_append_fails();

    runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let mut storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();
        storage.blocking_append(entries(1, 4..6)).await.unwrap();
        assert_eq!(read_all(&mut storage).await, entries(1, 0..6));
        store.close().await.unwrap();
    });
}

/// Returns a store in which the entry 4 fails after its storage and its runtime were dropped.
fn stop_before_an_append_fails() -> LogStore {
    let disk = Disk::default();
    let store = LogStore::builder().open_in(disk.clone()).unwrap();
    let runtime = runtime::Builder::new_current_thread().build().unwrap();

    let stall = runtime.block_on(async {
        let mut storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();
        storage.blocking_append(entries(1, 0..3)).await.unwrap();
        disk.sim.set_room(Some(disk.sim.used() + (1 << 20)));

        // The large entry waits for the sync of the small one, which outlasts the runtime.
        let stall = disk.stall_syncs().await;
        drop(append(&mut storage, entries(1, 3..4)).await);
        drop(append(&mut storage, sized_entries(4..5, 4 << 20)).await);
        stall
    });
    drop(runtime);
    drop(stall);
    store
}
