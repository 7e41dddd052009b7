//! The objects of a retired writer: those that a restored etcd has forgotten, and those that a replica has kept.

use tokio::time::timeout;

use super::repair::{ID, contents, entries, identified, repaired};
use super::*;
use crate::log::retire::GRACE_COLLECTIONS;
use crate::repair;
use crate::test_util::{Faults, MemoryKv};

const DEBRIS_COLLECTIONS: u32 = 30;

/// Starts a node that keeps debris for [`DEBRIS_COLLECTIONS`].
fn heir(engines: &MemoryEngines) -> Node {
    let debris_time = LogOptions::default().collect_interval * DEBRIS_COLLECTIONS;
    Node::with_options(engines, LogOptions { debris_time, ..LogOptions::default() })
}

/// Writes 3 committed entries to ledger 0, and one that is uploaded but has no receipt. The writer then dies.
async fn crash_during_a_commit(engines: &MemoryEngines) {
    let dead = Node::start(engines);
    dead.create(0).await;
    dead.fill(0..1, 0..3).await;
    dead.link.set_etcd_reachable(false);
    let _uncommitted = dead.append(0, 3..4);
    sleep(Duration::from_secs(1)).await;
    dead.set_reachable(false);
}

#[tokio::test(start_paused = true)]
async fn a_few_acknowledged_objects_return_after_brokers_have_run_on_a_restored_etcd() {
    for (known, new_objects, is_sealed_first) in
        [(0, 1, false), (3, 1, false), (3, 1, true), (3, 5, false), (3, 5, true)]
    {
        let engines = identified().await;
        let before = Node::start(&engines);
        before.create(0).await;
        before.fill(0..1, 0..known).await;
        let snapshot = engines.kv.snapshot();
        before.fill(0..1, known..known + new_objects).await;
        before.set_reachable(false);
        engines.kv.restore(&snapshot);

        // The topic goes on, and its first ledger is consumed and trimmed.
        let after = Node::start(&engines);
        assert_eq!(after.recover(0).await, Ok(known - 1));
        after.create(1).await;
        after.fill(1..2, 0..1).await;
        collections(if is_sealed_first { 3 } else { 0 }).await;
        after.delete(0).await;
        collections(GRACE_COLLECTIONS + 5).await;
        after.set_reachable(false);

        let expected = [entries(1, 0..1), entries(0, known..known + new_objects)].concat();
        for _ in 0..2 {
            repaired(&engines).await;
            let case = (known, new_objects, is_sealed_first);
            assert_eq!(contents(&engines, "group").await, expected, "{case:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_debris_of_a_deleted_topic_is_set_aside() {
    let engines = identified().await;
    crash_during_a_commit(&engines).await;
    let heir = heir(&engines);
    heir.delete(0).await;
    collections(3).await;
    heir.set_reachable(false);
    assert!(matches!(objects(&engines)[..], [(_, ObjectName::Data(3))]));

    let report = repaired(&engines).await;
    assert!(report.held.is_empty() && report.rebuilt == ["lost+found-1"], "{report:?}");
    assert_eq!(contents(&engines, "group").await, []);
    assert_eq!(contents(&engines, "lost+found-1").await, entries(0, 3..4));
}

#[tokio::test(start_paused = true)]
async fn a_repair_of_a_current_etcd_restores_only_the_debris_of_a_trimmed_ledger_even_if_it_is_interrupted() {
    let start = identified().await;
    let dead = Node::start(&start);
    for ledger in 0..3 {
        dead.create(ledger).await;
    }
    dead.fill(0..3, 0..3).await;
    dead.link.set_etcd_reachable(false);
    let _uncommitted = dead.append(0, 3..4);
    sleep(Duration::from_secs(1)).await;
    dead.set_reachable(false);

    // The other ledgers keep the pack, and with it the consumed entries.
    let heir = heir(&start);
    collections(3).await;
    heir.delete(0).await;
    collections(1).await;
    heir.set_reachable(false);

    for millis in (0..).step_by(10) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        repair::begin(&*engines.kv).await.unwrap();
        let node = Node::with_options(&engines, repair::repair_options());
        node.link.set_faults(Faults { latency: Duration::from_millis(10), ..Faults::default() });
        let first = timeout(Duration::from_millis(millis), repair::run(&node.cluster, ID, &|_| {})).await;
        node.set_reachable(false);

        let report = repaired(&engines).await;
        let expected = [entries(1, 0..3), entries(2, 0..3), entries(0, 3..4)].concat();
        assert_eq!(contents(&engines, "group").await, expected, "after {millis} ms: {report:?}");
        if first.is_ok() {
            assert!(report.is_lossless(), "{report:?}");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn debris_expires_and_leaves_nothing() {
    let engines = MemoryEngines::new();
    crash_during_a_commit(&engines).await;
    let writer = objects(&engines)[0].0[..16].to_owned();
    let heir = heir(&engines);
    heir.delete(0).await;

    collections(DEBRIS_COLLECTIONS - 1).await;
    assert_eq!(objects(&engines).len(), 1);
    collections(4).await;
    assert_eq!(engines.bucket_bytes(), 0);
    assert!(engines.kv.contents().iter().all(|found| !found.key.contains(&writer)));
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_deletions_does_not_bring_back_what_went_before_the_copy() {
    let engines = identified().await;
    crash_during_a_commit(&engines).await;
    engines.objects.start_replica();

    let heir = heir(&engines);
    heir.create(1).await;
    heir.fill(1..2, 0..2).await;
    heir.delete(0).await;
    collections(DEBRIS_COLLECTIONS + 5).await;
    heir.set_reachable(false);

    engines.objects.switch_to_replica();
    engines.kv.restore(&MemoryKv::default());
    assert_eq!(repaired(&engines).await.lost_entries, []);
    assert_eq!(contents(&engines, "group").await, entries(1, 0..2));
}
