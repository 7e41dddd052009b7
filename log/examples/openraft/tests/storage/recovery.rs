//! The stored state after reopening, and after a power loss.

use folio_ledger::storage::Seed;
use folio_ledger::storage::layer::SimDirectory;
use folio_ledger::{Log, LogStore};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::LogIdOf;
use openraft::{LogIdOptionExt, RaftLogReader, Vote};

use crate::{RaftLog, Types, entries, id, open};

#[tokio::test]
async fn state_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let vote = Vote::new_committed(2, 0);

    let mut storage = open(directory.path()).await;
    storage.blocking_append(entries(1, 0..10)).await.unwrap();
    storage.save_vote(&vote).await.unwrap();
    storage.truncate_after(Some(id(1, 5))).await.unwrap();
    storage.blocking_append(entries(2, 6..8)).await.unwrap();
    storage.save_committed(Some(id(2, 6))).await.unwrap();
    storage.purge(id(1, 3)).await.unwrap();
    drop(storage);

    let mut storage = open(directory.path()).await;
    assert_eq!(storage.read_vote().await.unwrap(), Some(vote));
    assert_eq!(storage.read_committed().await.unwrap(), Some(id(2, 6)));
    assert_eq!(
        storage.try_get_log_entries(0..).await.unwrap(),
        [entries(1, 4..6), entries(2, 6..8)].concat()
    );

    let state = storage.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(id(1, 3)));
    assert_eq!(state.last_log_id, Some(id(2, 7)));
}

#[tokio::test]
async fn interrupted_purge_is_applied_whole_or_not_at_all() {
    check_power_losses_during_purge(id(1, 4)).await;
}

#[tokio::test]
async fn interrupted_purge_past_the_last_entry_is_applied_whole_or_not_at_all() {
    check_power_losses_during_purge(id(2, 20)).await;
}

/// Checks the recovery from power losses during a purge, including one between its two steps.
async fn check_power_losses_during_purge(purged: LogIdOf<Types>) {
    let mut crashes_between_steps = 0;

    // The store's background writes count as operations too, so a single round can miss a point of the purge.
    for round in 0..16 {
        crashes_between_steps += cut_power_at_each_operation(purged, &mut Seed::new(round)).await;
    }

    assert!(crashes_between_steps > 0, "no power loss fell between the value and the truncation");
}

/// Cuts the power after each disk operation of a purge in turn, and checks the recovered storage.
///
/// Returns the number of power losses that left the value stored and the log not yet truncated.
async fn cut_power_at_each_operation(purged: LogIdOf<Types>, seed: &mut Seed) -> usize {
    let mut crashes_between_steps = 0;

    for operations in 0.. {
        let disk = SimDirectory::new();
        let mut storage = RaftLog::open(open_simulated(&disk).await).await.unwrap();
        storage.blocking_append(entries(1, 0..10)).await.unwrap();

        disk.power_off_after(operations);
        let has_succeeded = storage.purge(purged).await.is_ok();
        drop(storage);
        disk.crash(seed);

        let log = open_simulated(&disk).await;
        if !log.value().is_empty() && log.indexes() == (0..10) {
            crashes_between_steps += 1;
        }

        let mut storage = RaftLog::open(log).await.unwrap();
        let state = storage.get_log_state().await.unwrap();
        let first_index = state.last_purged_log_id.next_index();
        if has_succeeded || state.last_purged_log_id.is_some() {
            assert_eq!(state.last_purged_log_id, Some(purged));
        }
        assert_eq!(storage.try_get_log_entries(..).await.unwrap(), entries(1, first_index..10));
        assert_eq!(state.last_log_id, state.last_purged_log_id.max(Some(id(1, 9))));

        // The log continues where openraft expects it to.
        let next_index = state.last_log_id.next_index();
        storage.blocking_append(entries(3, next_index..next_index + 1)).await.unwrap();

        if has_succeeded {
            break;
        }
    }

    crashes_between_steps
}

async fn open_simulated(disk: &SimDirectory) -> Log {
    let store = LogStore::builder().open_in(disk.clone()).unwrap();
    store.log("raft").await.unwrap()
}
