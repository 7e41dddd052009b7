//! An etcd that is empty, or restored from a snapshot, must not cause newer objects to be deleted.

use super::*;
use crate::log::retire::GRACE_COLLECTIONS;
use crate::objects::Objects;
use crate::test_util::MemoryKv;

/// Enough collections to retire a writer and to remove the record of that.
const ENOUGH: u32 = GRACE_COLLECTIONS + 5;

pub(super) fn lenient(engines: &MemoryEngines) -> Node {
    Node::with_options(engines, LogOptions { recover_with_missing_objects: true, ..LogOptions::default() })
}

#[tokio::test(start_paused = true)]
async fn an_empty_etcd_deletes_nothing() {
    let engines = MemoryEngines::new();
    let running = Node::start(&engines);
    running.create(0).await;
    running.fill(0..1, 0..600).await;
    let before = engines.objects.contents();
    engines.kv.restore(&MemoryKv::default());
    let _new = Node::start(&engines);
    assert_eq!(running.append(0, 600..601).await, Err(StoreError::Dropped));
    collections(ENOUGH).await;
    let after = engines.objects.contents();
    assert!(before.iter().all(|(name, contents)| after.get(name) == Some(contents)));
}

#[tokio::test(start_paused = true)]
async fn objects_written_after_a_snapshot_survive_its_restoration() {
    // A writer that does not collect leaves data objects, and one that does leaves packs.
    for (keeps_running, is_repairing) in [(false, true), (false, false), (true, false)] {
        let engines = MemoryEngines::new();
        let known = Node::with_options(&engines, LogOptions { is_repairing, ..LogOptions::default() });
        known.create(0).await;
        known.fill(0..1, 0..10).await;
        let (snapshot, old) = (engines.kv.snapshot(), engines.objects.contents());
        let unknown = Node::start(&engines);
        for (node, ledger) in [(&known, 1), (&unknown, 2)] {
            node.create(ledger).await;
            node.fill(ledger..ledger + 1, 0..600).await;
        }
        let mut newer = engines.objects.contents();
        newer.retain(|name, _| !old.contains_key(name));

        known.set_reachable(keeps_running);
        unknown.set_reachable(keeps_running);
        engines.kv.restore(&snapshot);
        let restored = Node::start(&engines);
        if keeps_running {
            assert_eq!(known.append(1, 600..601).await, Err(StoreError::Dropped));
        }
        assert_eq!(restored.recover(0).await, Ok(9));
        restored.assert_holds(0, 10).await;
        restored.delete(0).await;
        collections(ENOUGH).await;
        let after = engines.objects.contents();
        assert!(newer.iter().all(|(name, contents)| after.get(name) == Some(contents)));
        assert!(old.keys().all(|name| !after.contains_key(name)), "committed garbage is still collected");
    }
}

#[tokio::test(start_paused = true)]
async fn an_append_to_a_ledger_that_the_restored_etcd_lacks_is_not_acknowledged() {
    let engines = MemoryEngines::new();
    let node = Node::start(&engines);
    node.create(0).await;
    let snapshot = engines.kv.snapshot();
    for ledger in 1..3 {
        node.create(ledger).await;
    }
    engines.kv.restore(&snapshot);
    let other = Node::start(&engines);
    for ledger in 3..9 {
        other.create(ledger).await;
    }
    assert_eq!(node.append(2, 0..1).await, Err(StoreError::Dropped));
}

#[tokio::test(start_paused = true)]
async fn recovery_uses_the_pack_that_has_replaced_objects_after_the_snapshot() {
    let engines = MemoryEngines::new();
    let writer = Node::start(&engines);
    for ledger in 0..3 {
        writer.create(ledger).await;
    }
    writer.fill(0..3, 0..10).await;
    let snapshot = engines.kv.snapshot();
    writer.fill(0..3, 10..20).await;
    writer.delete(0).await;
    writer.delete(1).await;
    collections(2).await;
    writer.set_reachable(false);
    engines.kv.restore(&snapshot);

    let strict = Node::start(&engines);
    assert_eq!([strict.recover(0).await, strict.recover(2).await], [Ok(-1), Ok(19)]);
    strict.delete(1).await;
    collections(ENOUGH).await;
    Node::start(&engines).assert_holds(2, 20).await;
}

#[tokio::test(start_paused = true)]
async fn a_ledger_that_was_idle_at_the_snapshot_and_closed_later_keeps_its_entries() {
    // The index that recovery starts from is packed, or deleted once it is not the newest.
    for is_deleted in [false, true] {
        let engines = MemoryEngines::new();
        let writer = Node::start(&engines);
        writer.create(0).await;
        writer.create(1).await;
        writer.fill(0..2, 0..3).await;
        collections(1).await;
        for entry in 3..6 {
            writer.fill(1..2, entry..entry + 1).await;
            collections(1).await;
        }
        let snapshot = engines.kv.snapshot();
        writer.close(0).await.unwrap();
        writer.fill(1..2, 6..6 + i64::from(is_deleted)).await;
        writer.delete(1).await;
        collections(3).await;
        writer.set_reachable(false);
        engines.kv.restore(&snapshot);

        let node = Node::start(&engines);
        assert_eq!(node.recover(0).await, Ok(2));
        node.assert_holds(0, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lenient_recovery_keeps_the_entries_before_a_gap() {
    let engines = MemoryEngines::new();
    let writer = Node::start(&engines);
    writer.create(0).await;
    writer.fill(0..1, 0..10).await;
    writer.set_reachable(false);
    engines.objects.delete(vec![objects(&engines).remove(9).0]).await.unwrap();
    assert!(matches!(Node::start(&engines).recover(0).await, Err(StoreError::Damaged(_))));
    let node = lenient(&engines);
    assert_eq!(node.recover(0).await, Ok(8));
    node.assert_holds(0, 9).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_writer_does_not_raise_a_restored_head() {
    let engines = MemoryEngines::new();
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..1).await;
    let snapshot = engines.kv.snapshot();
    node.fill(0..1, 1..3).await;
    engines.kv.restore(&snapshot);
    assert_eq!(node.append(0, 3..4).await, Err(StoreError::Dropped));
    assert_eq!(Node::start(&engines).recover(0).await, Ok(0));
}
