//! Garbage collection.

use super::*;
use crate::kv::{Op, Txn};
use crate::log::retire::GRACE_COLLECTIONS;
use crate::objects::Objects;

/// Starts a node that has written 300 entries to each of 10 ledgers. All objects are shared.
async fn filled(engines: &MemoryEngines) -> Node {
    fill(Node::start(engines)).await
}

/// Like [`filled`], but the node does not collect, so its spans keep their data objects and indexes.
async fn filled_without_packs(engines: &MemoryEngines) -> Node {
    fill(Node::with_options(engines, LogOptions { is_repairing: true, ..LogOptions::default() })).await
}

async fn fill(node: Node) -> Node {
    for ledger in 0..10 {
        node.create(ledger).await;
    }
    node.fill(0..10, 0..300).await;
    node
}

#[tokio::test(start_paused = true)]
async fn the_bucket_shrinks_to_at_most_twice_the_remaining_entries() {
    let engines = MemoryEngines::new();
    let (writer, reader) = (filled(&engines).await, Node::start(&engines));
    assert_eq!(writer.close(8).await, Ok(299));
    for deleted in 0..9 {
        // The reader's cached tables go stale.
        assert_eq!(reader.read(9, deleted).await.unwrap()[0], payload(9, deleted));
        writer.delete(deleted).await;
        collections(2).await;
        let remaining = usize::try_from(9 - deleted).unwrap() * 300 * 1_100;
        assert!(engines.bucket_bytes() <= 2 * remaining, "after deleting ledger {deleted}");
        Node::start(&engines).assert_holds(9, 300).await;
    }
    reader.assert_holds(9, 300).await;
    writer.fill(9..10, 300..301).await;
    assert_eq!(reader.recover(9).await, Ok(300));
    reader.delete(9).await;
    collections(2).await;
    assert!(matches!(objects(&engines)[..], [(_, ObjectName::Pack(_))]), "only the newest table remains");
    assert!(engines.bucket_bytes() < 100);
}

#[tokio::test(start_paused = true)]
async fn an_idle_open_ledger_is_recovered_after_everything_around_it_was_collected() {
    let engines = MemoryEngines::new();
    let writer = filled(&engines).await;
    writer.create(10).await;
    writer.fill(0..1, 300..900).await;
    for ledger in 0..9 {
        writer.delete(ledger).await;
    }
    collections(2).await;
    let other = Node::start(&engines);
    assert_eq!([other.recover(9).await, other.recover(10).await], [Ok(299), Ok(-1)]);
    collections(1).await;
    assert_eq!(objects(&engines).len(), 3, "two spans with entries, and the newest");
    Node::start(&engines).assert_holds(9, 300).await;
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_recovery_is_finished_before_its_objects_are_collected() {
    let engines = MemoryEngines::new();
    let (writer, abandoning) = (filled(&engines).await, Node::start(&engines));
    abandoning.link.set_bucket_reachable(false);
    assert!(matches!(abandoning.recover(9).await, Err(StoreError::ReadFailed(_))));
    // This entry is in the bucket, but beyond the cut. A pack could not tell.
    writer.append(9, 300..301).await.unwrap_err();
    writer.fill(0..1, 300..900).await;
    for ledger in 0..9 {
        writer.delete(ledger).await;
    }
    collections(2).await;
    assert!(engines.bucket_bytes() < 400_000);
    let other = Node::start(&engines);
    assert_eq!(other.recover(9).await, Ok(299));
    other.assert_holds(9, 300).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_copy_of_an_index_does_not_hide_its_pack() {
    let engines = MemoryEngines::new();
    filled_without_packs(&engines).await.set_reachable(false);
    let heir = Node::start(&engines);
    let (index, _) = objects(&engines).into_iter().find(|(_, kind)| *kind == ObjectName::Index(0)).unwrap();
    let contents = engines.objects.contents()[&index].clone();
    for ledger in 0..7 {
        heir.delete(ledger).await;
    }
    collections(2).await;
    engines.objects.put(&index, contents).await.unwrap();
    Node::start(&engines).assert_holds(9, 300).await;
    heir.delete(7).await;
    heir.delete(8).await;
    collections(2).await;
    assert!(!engines.objects.contents().contains_key(&index));
    Node::start(&engines).assert_holds(9, 300).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_span_is_kept_and_the_others_are_collected() {
    let engines = MemoryEngines::new();
    filled_without_packs(&engines).await.set_reachable(false);
    let heir = Node::start(&engines);
    let (name, contents) = engines.objects.contents().pop_first().unwrap();
    engines.objects.put(&name, contents.slice(..contents.len() - 1)).await.unwrap();
    for ledger in 0..9 {
        heir.delete(ledger).await;
    }
    collections(2).await;
    let kinds: Vec<_> = objects(&engines).into_iter().map(|(_, kind)| kind).collect();
    let expected = (0..255).map(ObjectName::Data).chain([ObjectName::Index(0), ObjectName::Pack(1)]);
    assert_eq!(kinds, expected.collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_left_of_a_dead_writer_once_its_ledgers_are_deleted() {
    let engines = MemoryEngines::new();
    let dead = filled(&engines).await;
    let options = LogOptions { debris_time: Duration::ZERO, ..LogOptions::default() };
    let survivors = [options.clone(), options].map(|options| Node::with_options(&engines, options));
    let writer = objects(&engines)[0].0[..16].to_owned();
    dead.link.set_etcd_reachable(false);
    let _uncommitted = dead.append(0, 300..301);
    sleep(Duration::from_secs(1)).await;
    dead.set_reachable(false);
    for ledger in 0..9 {
        survivors[0].delete(ledger).await;
    }
    collections(2).await;
    assert!(engines.bucket_bytes() < 1_000_000);
    survivors[1].assert_holds(9, 300).await;
    survivors[1].delete(9).await;
    collections(2).await;
    assert_eq!(objects(&engines), []);

    engines.objects.put(&format!("{writer}/data/{:016x}", 7), "a late copy".into()).await.unwrap();
    collections(GRACE_COLLECTIONS).await;
    assert_eq!(objects(&engines), []);
    let keys = survivors[0].cluster.kv.scan("", true).await.unwrap();
    assert!(keys.iter().all(|found| !found.key.contains(&writer)), "{keys:?}");
}

#[tokio::test(start_paused = true)]
async fn writer_retired_while_disconnected_starts_again() {
    let engines = MemoryEngines::new();
    let (paused, other) = (filled(&engines).await, Node::start(&engines));
    paused.set_reachable(false);
    let held = paused.append(0, 300..301);
    for ledger in 0..10 {
        other.delete(ledger).await;
    }
    collections(3).await;
    assert_eq!(objects(&engines), []);
    paused.set_reachable(true);
    paused.create(10).await;
    assert_eq!(held.await, Err(StoreError::Dropped));
    paused.fill(10..11, 0..3).await;
    collections(GRACE_COLLECTIONS + 2).await;
    other.assert_holds(10, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_cannot_be_finished_keeps_only_the_spans_that_it_needs() {
    let engines = MemoryEngines::new();
    let writer = filled_without_packs(&engines).await;
    writer.fill(0..10, 300..530).await;
    let (name, contents) =
        engines.objects.contents().into_iter().rfind(|(name, _)| name.contains("/data/")).unwrap();
    writer.set_reachable(false);
    engines.objects.delete(vec![name.clone()]).await.unwrap();
    let other = Node::start(&engines);
    assert!(matches!(other.recover(9).await, Err(StoreError::Damaged(_))));
    for ledger in 0..9 {
        other.delete(ledger).await;
    }
    collections(2).await;
    let tables = || {
        objects(&engines)
            .into_iter()
            .map(|(_, kind)| kind)
            .filter(|kind| !matches!(kind, ObjectName::Data(_)))
            .collect::<Vec<_>>()
    };
    assert_eq!(tables(), [ObjectName::Pack(0), ObjectName::Index(1)]);
    engines.objects.put(&name, contents).await.unwrap();
    collections(1).await;
    assert_eq!(tables(), [0, 1, 2].map(ObjectName::Pack));
    other.assert_holds(9, 530).await;
}

#[tokio::test(start_paused = true)]
async fn a_writer_forgets_a_ledger_whose_close_seemed_to_fail() {
    let engines = MemoryEngines::new();
    let (writer, other) = (Node::start(&engines), Node::start(&engines));
    writer.create(0).await;
    writer.fill(0..1, 0..1).await;
    writer.link.set_etcd_reachable(false);
    writer.close(0).await.unwrap_err();
    // Simulates a close that was applied, which leaves no fence.
    other.recover(0).await.unwrap();
    other.cluster.kv.txn(Txn::always(vec![Op::DeletePrefix("fence/".to_owned())])).await.unwrap();
    writer.link.set_etcd_reachable(true);
    let is_known = async || writer.append(0, 1..2).await == Err(StoreError::LedgerClosed { last: 0 });
    assert!(is_known().await);
    collections(1).await;
    assert!(!is_known().await);
}

#[tokio::test(start_paused = true)]
async fn a_small_ledger_does_not_keep_the_unfinished_span_of_a_dead_writer() {
    let engines = MemoryEngines::new();
    let (dead, heir) = (Node::start(&engines), Node::start(&engines));
    for ledger in 0..2 {
        dead.create(ledger).await;
    }
    dead.append(0, 0..1_000).await.unwrap();
    dead.append(1, 0..1).await.unwrap();
    dead.set_reachable(false);
    heir.delete(0).await;
    collections(3).await;
    assert!(engines.bucket_bytes() < 2_000, "{}", engines.bucket_bytes());
    assert_eq!(heir.recover(1).await, Ok(0));
    heir.assert_holds(1, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_was_sealed_while_disconnected_commits_nothing_more() {
    let engines = MemoryEngines::new();
    let (paused, other) = (Node::start(&engines), Node::start(&engines));
    paused.create(0).await;
    paused.fill(0..1, 0..3).await;
    paused.set_reachable(false);
    let held = paused.append(0, 3..4);
    collections(3).await;
    paused.set_reachable(true);
    held.await.unwrap_err();
    paused.create(1).await;
    paused.fill(1..2, 0..2).await;
    collections(GRACE_COLLECTIONS + 2).await;
    other.assert_holds(0, 3).await;
    other.assert_holds(1, 2).await;
}
