//! Telling the spans that a bucket has lost from those that were collected.

use super::repair::{contents, identified, interrupt_repair, repaired};
use super::*;
use crate::log::check_current;
use crate::log::names::SPAN_OBJECTS;
use crate::log::retire::GRACE_COLLECTIONS;
use crate::objects::Objects;
use crate::test_util::MemoryKv;

/// Writes one entry to each of the ledgers 0 to 3, in the span of the same number. The last span stays unfinished.
///
/// Returns snapshots from before the writer's start and from before its first entry.
async fn write_spans(engines: &MemoryEngines) -> (Node, [MemoryKv; 2]) {
    let before_start = engines.kv.snapshot();
    let node = Node::start(engines);
    node.create(0).await;
    let before_entries = engines.kv.snapshot();

    for ledger in 0..3 {
        node.fill(ledger..ledger + 1, 0..1).await;
        node.close(ledger).await.unwrap();
        collections(1).await;
        node.create(ledger + 1).await;
    }
    node.fill(3..4, 0..1).await;
    (node, [before_start, before_entries])
}

async fn lose(engines: &MemoryEngines, is_lost: impl Fn(ObjectName) -> bool) {
    let lost: Vec<_> =
        objects(engines).into_iter().filter(|(_, name)| is_lost(*name)).map(|(name, _)| name).collect();
    assert!(!lost.is_empty());
    engines.objects.delete(lost).await.unwrap();
}

/// Asserts that a repair reports the loss of only `span`, and that the next repair reports nothing.
async fn assert_lost(engines: &MemoryEngines, span: u64) {
    let report = repaired(engines).await.to_string();
    assert!(report.contains("an unknown topic in 1 missing spans"), "{report}");
    assert!(report.contains(&format!("from {span:016x} to {span:016x}")), "{report}");
    assert!(repaired(engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
async fn a_lost_span_that_is_newer_than_etcd_is_reported() {
    let start = identified().await;
    let (node, snapshots) = write_spans(&start).await;
    node.set_reachable(false);

    for snapshot in snapshots {
        for span in 0..3 {
            let engines = MemoryEngines::load(&start.save()).unwrap();
            engines.kv.restore(&snapshot);
            lose(&engines, |name| name.span() == span).await;

            assert_lost(&engines, span).await;
            let expected: Vec<_> =
                (0..4).filter(|ledger| *ledger != span.cast_signed()).map(|id| (id, 0)).collect();
            assert_eq!(contents(&engines, "group").await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_last_span_that_etcd_has_committed_is_reported() {
    // The span is unfinished, or has ended.
    for later_collections in [0, 2] {
        let engines = identified().await;
        let (node, _) = write_spans(&engines).await;
        collections(later_collections).await;
        node.set_reachable(false);

        lose(&engines, |name| name.span() == 3).await;
        assert_lost(&engines, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_folder_that_etcd_has_committed_is_reported() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..1).await;
    node.set_reachable(false);

    lose(&engines, |_| true).await;
    assert!(repaired(&engines).await.to_string().contains("the missing folder"));
    assert!(repaired(&engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
async fn the_lost_end_of_a_span_is_reported_although_an_interrupted_repair_has_packed_the_rest() {
    let start = identified().await;
    let snapshot = start.kv.snapshot();
    let node = Node::with_options(&start, LogOptions { is_repairing: true, ..LogOptions::default() });
    node.create(0).await;
    node.fill(0..1, 0..3).await;
    collections(1).await;
    node.create(1).await;
    node.fill(1..2, 0..30).await;
    node.set_reachable(false);
    start.kv.restore(&snapshot);
    lose(&start, |name| matches!(name, ObjectName::Data(2) | ObjectName::Index(0))).await;

    for millis in (0..).step_by(30) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;
        assert_lost(&engines, 0).await;
        if has_finished {
            // An operator who sees the loss may well start again.
            engines.kv.restore(&snapshot);
            assert!(repaired(&engines).await.to_string().contains("an unknown topic"));
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_newer_copy_of_etcd_shows_that_the_last_span_or_the_folder_is_lost() {
    let start = identified().await;
    let (node, snapshots) = write_spans(&start).await;
    collections(3).await;
    node.set_reachable(false);

    for snapshot in snapshots {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        engines.kv.restore(&snapshot);
        lose(&engines, |name| name.span() == 3).await;
        assert_lost(&engines, 3).await;

        engines.kv.restore(&snapshot);
        lose(&engines, |_| true).await;
        assert!(repaired(&engines).await.to_string().contains("the missing folder"));
        assert!(repaired(&engines).await.is_lossless());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_span_is_reported_although_brokers_have_run_on_the_snapshot() {
    let engines = identified().await;
    let (node, [snapshot, _]) = write_spans(&engines).await;
    node.set_reachable(false);
    engines.kv.restore(&snapshot);
    lose(&engines, |name| name.span() == 1).await;

    check_current(&*engines.kv, engines.objects.clone(), true).await.unwrap();
    let node = Node::start(&engines);
    collections(2).await;
    node.set_reachable(false);
    assert_lost(&engines, 1).await;
}

#[tokio::test(start_paused = true)]
async fn an_index_that_was_in_flight_at_a_crash_is_not_lost() {
    let engines = identified().await;
    let snapshot = engines.kv.snapshot();
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..30).await;

    // Neither the index nor the first object of the next span is committed, and only the latter is stored.
    node.link.set_etcd_reachable(false);
    collections(1).await;
    let _uncommitted = node.append(0, 30..31);
    sleep(Duration::from_secs(1)).await;
    node.set_reachable(false);
    lose(&engines, |name| name == ObjectName::Index(0)).await;
    assert!(objects(&engines).iter().any(|(_, name)| name.span() == 1));

    for _ in 0..2 {
        engines.kv.restore(&snapshot);
        let report = repaired(&engines).await;
        assert!(!report.to_string().contains("an unknown topic"), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_span_of_debris_that_a_repair_has_sealed_is_not_lost_after_another_restore() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..1).await;
    collections(1).await;
    let snapshot = engines.kv.snapshot();

    // Of two uploads in flight, only the second is stored.
    node.link.set_etcd_reachable(false);
    for entry in 1..3 {
        let _uncommitted = node.append(0, entry..entry + 1);
        sleep(Duration::from_secs(1)).await;
    }
    node.set_reachable(false);
    lose(&engines, |name| name == ObjectName::Data(SPAN_OBJECTS)).await;
    assert!(objects(&engines).iter().any(|(_, name)| name.span() == 1));
    repaired(&engines).await;

    let heir = Node::start(&engines);
    collections(2).await;
    heir.set_reachable(false);
    engines.kv.restore(&snapshot);
    let report = repaired(&engines).await;
    assert!(!report.to_string().contains("an unknown topic"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn collected_spans_are_not_lost() {
    // The writer is sealed, retired or forgotten.
    for (deleted, later_collections) in [(1..4, 4), (0..4, 4), (0..4, 4 + GRACE_COLLECTIONS)] {
        let start = identified().await;
        let (node, snapshots) = write_spans(&start).await;
        node.set_reachable(false);

        let heir = Node::start(&start);
        for ledger in deleted {
            heir.delete(ledger).await;
        }
        collections(later_collections).await;
        heir.set_reachable(false);
        assert!(objects(&start).iter().all(|(_, name)| name.span() != 1));

        for snapshot in snapshots {
            let engines = MemoryEngines::load(&start.save()).unwrap();
            engines.kv.restore(&snapshot);
            let report = repaired(&engines).await;
            assert!(!report.to_string().contains("an unknown topic"), "{report}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_late_upload_of_a_forgotten_writer_shows_neither_a_restore_nor_a_loss() {
    let start = identified().await;
    let (node, snapshots) = write_spans(&start).await;
    node.set_reachable(false);
    let _uncommitted = node.append(3, 1..2);

    let heir = Node::start(&start);
    for ledger in 0..4 {
        heir.delete(ledger).await;
    }
    collections(4 + GRACE_COLLECTIONS).await;
    node.link.set_bucket_reachable(true);
    collections(1).await;
    node.set_reachable(false);
    heir.set_reachable(false);
    assert!(!objects(&start).is_empty());
    assert_eq!(check_current(&*start.kv, start.objects.clone(), false).await, Ok(()));

    for snapshot in snapshots.into_iter().chain([start.kv.snapshot(), MemoryKv::default()]) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        engines.kv.restore(&snapshot);
        let report = repaired(&engines).await;
        assert!(!report.to_string().contains("missing spans"), "{report}");
    }

    // Brokers are allowed to run on a snapshot from after the writer was forgotten.
    let snapshot = start.kv.snapshot();
    let node = Node::start(&start);
    collections(2).await;
    node.set_reachable(false);
    start.kv.restore(&snapshot);
    check_current(&*start.kv, start.objects.clone(), false).await.unwrap_err();
    check_current(&*start.kv, start.objects.clone(), true).await.unwrap();
    assert!(!repaired(&start).await.to_string().contains("missing spans"));
}
