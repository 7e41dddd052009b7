//! An etcd that is empty, or restored from a snapshot, must not cost the bucket its newer objects.

use super::*;
use crate::log::retire::GRACE_COLLECTIONS;
use crate::test_util::MemoryKv;

/// Enough collections to retire a writer and to remove the record of that.
const ENOUGH: u32 = GRACE_COLLECTIONS + 5;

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
    for keeps_running in [false, true] {
        let engines = MemoryEngines::new();
        let known = Node::start(&engines);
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
        // Other writes raise the revision beyond any that the running writers have seen.
        for _ in 0..1_500 {
            restored.create(3).await;
            restored.delete(3).await;
        }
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
    assert_eq!(node.append(2, 0..1).await, Err(StoreError::Dropped));
}

#[tokio::test(start_paused = true)]
async fn recovery_skips_objects_that_were_collected_after_the_snapshot_only_on_request() {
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
    assert!(matches!(strict.recover(2).await, Err(StoreError::Damaged(_))));
    let options = LogOptions { recover_with_missing_objects: true, ..LogOptions::default() };
    let lenient = Node::with_options(&engines, options);
    assert_eq!([lenient.recover(0).await, lenient.recover(2).await], [Ok(-1), Ok(19)]);
    strict.delete(1).await;
    collections(ENOUGH).await;
    Node::start(&engines).assert_holds(2, 20).await;
}
