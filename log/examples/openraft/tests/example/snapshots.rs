//! Snapshots on a disk that fills.

use folio_log::LogStore;
use folio_log::storage::layer::SimDirectory;
use folio_openraft_example::StateMachine;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;

#[tokio::test]
async fn snapshot_reuses_the_space_of_a_failed_one() {
    let disk = SimDirectory::new();
    let store = LogStore::builder().segment_bytes(128 << 10).open_in(disk.clone()).unwrap();
    let log = store.log("snapshot").await.unwrap();
    let mut state_machine = StateMachine::open(log.clone()).await.unwrap();

    // These stand for the chunks of a save that has filled the disk.
    disk.set_room(Some(disk.used() + (1 << 20)));
    while log.append([0; 16 << 10]).await.is_ok() {}
    while log.append([0]).await.is_ok() {}

    let built = state_machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert_eq!(state_machine.get_current_snapshot().await.unwrap().unwrap().snapshot, built.snapshot);
    assert_eq!(log.indexes(), 0..1);
}
