//! Many Raft groups on one store.

use folio_log::LogStore;
use folio_log::storage::Seed;
use folio_log::storage::layer::{Op, SimDirectory};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};
use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use crate::disk::Disk;
use crate::{RaftLog, append, entries, id, read_all, sized_entries};

const GROUPS: u64 = 1000;

#[tokio::test]
async fn groups_share_syncs_and_recover_their_own_entries() {
    let disk = Disk::default();
    let store = LogStore::builder().open_in(disk.clone()).unwrap();
    let mut groups = open_groups(&store, GROUPS).await;

    // The stall stands for a slow sync, during which the other groups append.
    let syncs_before = disk.sim.count(Op::Sync);
    let stall = disk.stall_syncs().await;
    let mut callbacks = Vec::new();
    for (term, group) in (1..).zip(&mut groups) {
        callbacks.push(append(group, entries(term, 0..2)).await);
    }
    drop(stall);

    for callback in callbacks {
        callback.await.unwrap().unwrap();
    }
    let syncs = disk.sim.count(Op::Sync) - syncs_before;
    assert!((1..GROUPS / 20).contains(&syncs), "{syncs} syncs");

    disk.sim.power_off_after(0);
    drop((groups, store));
    disk.sim.crash(&mut Seed::new(1));

    let store = LogStore::builder().open_in(disk).unwrap();
    for (term, mut group) in (1..).zip(open_groups(&store, GROUPS).await) {
        assert_eq!(read_all(&mut group).await, entries(term, 0..2));
    }
}

#[tokio::test]
async fn failure_purge_and_truncation_affect_only_their_group() {
    let store = LogStore::builder().segment_bytes(32 << 10).open_in(SimDirectory::new()).unwrap();
    let mut groups = open_groups(&store, 5).await;
    for group in &mut groups {
        group.blocking_append(entries(1, 0..5)).await.unwrap();
    }

    assert!(groups[0].blocking_append(sized_entries(5..6, 128 << 10)).await.is_err());
    assert!(groups[1].blocking_append(entries(1, 9..10)).await.is_err());
    groups[2].purge(id(1, 3)).await.unwrap();
    groups[2].save_vote(&Vote::new(9, 0)).await.unwrap();
    groups[3].truncate_after(Some(id(1, 1))).await.unwrap();
    groups[4].blocking_append(entries(1, 5..6)).await.unwrap();

    for (group, indexes) in groups.iter_mut().zip([0..5, 0..5, 4..5, 0..2, 0..6]) {
        assert_eq!(read_all(group).await, entries(1, indexes));
    }
    assert_eq!(groups[4].get_log_reader().await.read_vote().await.unwrap(), None);
    assert_eq!(groups[4].get_log_state().await.unwrap().last_purged_log_id, None);
}

#[tokio::test]
async fn group_has_one_task_which_ends_with_it() {
    let store = LogStore::builder().open_in(SimDirectory::new()).unwrap();
    let metrics = Handle::current().metrics();

    let groups = open_groups(&store, GROUPS).await;
    assert_eq!(metrics.num_alive_tasks(), groups.len());

    // Each yield runs at least one task.
    drop(groups);
    for _ in 0..GROUPS {
        yield_now().await;
    }
    assert_eq!(metrics.num_alive_tasks(), 0);
}

#[test]
fn idle_group_takes_under_2_kib() {
    let runtime = runtime::Builder::new_current_thread().build().unwrap();
    let store = LogStore::builder().open_in(SimDirectory::new()).unwrap();

    // This counts the allocations of the current thread, which include the tasks but not those of the store's threads.
    let mut groups = Vec::new();
    let allocations = allocation_counter::measure(|| groups = runtime.block_on(open_groups(&store, GROUPS)));

    let bytes = u64::try_from(allocations.bytes_current).unwrap() / GROUPS;
    assert!((1..2048).contains(&bytes), "{bytes} bytes for each group");
}

async fn open_groups(store: &LogStore, count: u64) -> Vec<RaftLog> {
    let mut groups = Vec::new();
    for group in 0..count {
        let log = store.log(&format!("group-{group}")).await.unwrap();
        groups.push(RaftLog::open(log).unwrap());
    }
    groups
}
