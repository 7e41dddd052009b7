//! The stored state after reopening, and after a power loss.

use folio_log::storage::Seed;
use folio_log::storage::layer::SimDirectory;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::LogIdOf;
use openraft::{LogIdOptionExt, RaftLogReader, Vote};

use crate::{RaftLog, Types, entries, id, open, open_simulated, read_all};

#[tokio::test]
async fn state_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let vote = Vote::new_committed(2, 0);

    let mut storage = open(directory.path());
    storage.blocking_append(entries(1, 0..10)).await.unwrap();
    storage.save_vote(&vote).await.unwrap();
    storage.truncate_after(Some(id(1, 5))).await.unwrap();
    storage.blocking_append(entries(2, 6..8)).await.unwrap();
    storage.save_committed(Some(id(2, 6))).await.unwrap();
    storage.purge(id(1, 3)).await.unwrap();
    drop(storage);

    let mut storage = open(directory.path());
    assert_eq!(storage.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
    assert_eq!(storage.read_committed().await.unwrap(), Some(id(2, 6)));
    assert_eq!(read_all(&mut storage).await, [entries(1, 4..6), entries(2, 6..8)].concat());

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

/// Checks the recovery from power losses during a purge.
async fn check_power_losses_during_purge(purged: LogIdOf<Types>) {
    // The store's background writes count as operations too, so a single round can miss a point of the purge.
    for round in 0..16 {
        cut_power_at_each_operation(purged, &mut Seed::new(round)).await;
    }
}

/// Cuts the power after each disk operation of a purge in turn, and checks the recovered storage.
async fn cut_power_at_each_operation(purged: LogIdOf<Types>, seed: &mut Seed) {
    for operations in 0.. {
        let disk = SimDirectory::new();
        let mut storage = RaftLog::open(open_simulated(&disk).await).unwrap();
        storage.blocking_append(entries(1, 0..10)).await.unwrap();

        disk.power_off_after(operations);
        let has_succeeded = storage.purge(purged).await.is_ok();
        drop(storage);
        disk.crash(seed);

        let mut storage = RaftLog::open(open_simulated(&disk).await).unwrap();
        let state = storage.get_log_state().await.unwrap();
        let first_index = state.last_purged_log_id.next_index();
        if has_succeeded || state.last_purged_log_id.is_some() {
            assert_eq!(state.last_purged_log_id, Some(purged));
        }
        assert_eq!(read_all(&mut storage).await, entries(1, first_index..10));
        assert_eq!(state.last_log_id, state.last_purged_log_id.max(Some(id(1, 9))));

        // The log continues where openraft expects it to.
        let next_index = state.last_log_id.next_index();
        storage.blocking_append(entries(3, next_index..next_index + 1)).await.unwrap();

        if has_succeeded {
            assert!(operations > 0, "no power loss has interrupted the purge");
            break;
        }
    }
}
