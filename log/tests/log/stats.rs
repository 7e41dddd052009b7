//! Statistics of a store and of its logs.

use std::time::Duration;

use folio_log::storage::layer::SimDirectory;
use folio_log::{LogStore, WriteBatch, wait};
use folio_test_support::wait_until;

use crate::hooked::Hooked;
use crate::support::{fill, payload, small};

#[test]
fn sizes_follow_appends_truncations_compaction_and_a_restart() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let [slow, busy] = ["slow", "busy"].map(|name| wait(store.log(name)).unwrap());
    for index in 0..100 {
        fill(&slow, 1, index..index + 1);
        busy.blocking_append([0; 10_000]).unwrap();
    }
    wait(slow.set_value("vote")).unwrap();
    assert!(slow.stats().disk_bytes > 1_000_000);

    // Both truncations end within sealed files.
    wait(slow.truncate_front(3)).unwrap();
    wait(busy.truncate_back(5)).unwrap();
    let slow_bytes = 97 * payload(1, 0).len() as u64 + 4;
    assert_eq!([slow.stats().retained_bytes, busy.stats().retained_bytes], [slow_bytes, 50_000]);

    wait_until("the slow log is compacted", || slow.stats().disk_bytes < 400_000);
    wait_until("all files are counted", || store.stats().disk_bytes == directory.used());
    wait(slow.truncate_front(4)).unwrap();
    drop((slow, busy, store));

    let stats = small().read_only(true).open_in(directory.clone()).unwrap().stats();
    let retained_bytes = slow_bytes - payload(1, 0).len() as u64 + 50_000;
    assert_eq!((stats.disk_bytes, stats.retained_bytes, stats.syncs), (directory.used(), retained_bytes, 0));
}

#[test]
fn queued_bytes_are_counted_until_their_changes_complete() {
    let (directory, store) = Hooked::open_store(small());
    let [first, second] = ["first", "second"].map(|name| wait(store.log(name)).unwrap());
    let queued = || [store.stats(), first.stats(), second.stats()].map(|stats| stats.queued_bytes);

    let stall = directory.stall(&store);
    let commit = WriteBatch::new().append_all(&first, [[0; 100]]).truncate_front(&second, 1).commit();
    assert_eq!(queued(), [320 + 420 + 256, 420, 256]);

    drop(stall);
    wait(commit).unwrap();
    assert_eq!(queued(), [0; 3]);
}

#[test]
fn sync_counts_once_for_the_store_and_for_each_log_that_it_covers() {
    let (directory, store) = Hooked::open_store(LogStore::builder().sync_interval(Duration::MAX));
    let [first, second, idle] = ["first", "second", "idle"].map(|name| wait(store.log(name)).unwrap());
    let syncs = || [store.stats(), first.stats(), second.stats(), idle.stats()].map(|stats| stats.syncs);

    fill(&first.without_sync(), 1, 0..3);
    assert_eq!(syncs(), [0; 4]);
    fill(&second, 1, 0..2);
    wait(idle.flush()).unwrap();
    assert_eq!(syncs(), [2, 1, 2, 0]);

    let before = second.stats().sync_time;
    directory.append_here(&first, || std::thread::sleep(Duration::from_millis(20))).unwrap();
    assert!(first.stats().sync_time >= Duration::from_millis(20));
    assert!(store.stats().sync_time >= before + Duration::from_millis(20));
    assert_eq!(second.stats().sync_time, before);
}
