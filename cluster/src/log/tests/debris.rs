//! The objects of a retired writer: those that a restored etcd has forgotten, and those that a replica has kept.

use folio_ledger::Position;

use super::repair::{contents, entries, identified, interrupt_repair, repaired};
use super::*;
use crate::log::retire::GRACE_COLLECTIONS;
use crate::objects::Objects;
use crate::test_util::MemoryKv;

const DEBRIS_COLLECTIONS: u32 = 30;

/// Starts a node that keeps debris for [`DEBRIS_COLLECTIONS`].
fn heir(engines: &MemoryEngines) -> Node {
    let debris_time = LogOptions::default().collect_interval * DEBRIS_COLLECTIONS;
    Node::with_options(engines, LogOptions { debris_time, ..LogOptions::default() })
}

/// Uploads `entry` of ledger 0, and kills `node` before etcd commits it.
async fn crash_while_appending(node: &Node, entry: i64) {
    node.link.set_etcd_reachable(false);
    let _uncommitted = node.append(0, entry..entry + 1);
    sleep(Duration::from_secs(1)).await;
    node.set_reachable(false);
}

/// Writes 3 committed entries to ledger 0, and one that is uploaded but has no receipt. The writer then dies.
async fn crash_during_a_commit(engines: &MemoryEngines) {
    let dead = Node::start(engines);
    dead.create(0).await;
    dead.fill(0..1, 0..3).await;
    crash_while_appending(&dead, 3).await;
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
    assert!(report.held == report.rebuilt && report.rebuilt == ["lost+found-1"], "{report:?}");
    assert_eq!(contents(&engines, "group").await, []);
    assert_eq!(contents(&engines, "lost+found-1").await, entries(0, 3..4));
}

/// Uploads the first entry of ledger 0, which gets no receipt. Returns the heir, which has deleted the empty ledger.
async fn crash_during_a_first_commit(engines: &MemoryEngines) -> Node {
    let dead = Node::start(engines);
    dead.create(0).await;
    crash_while_appending(&dead, 0).await;

    let backup_interval = Duration::from_secs(1);
    let heir = Node::with_options(engines, LogOptions { backup_interval, ..LogOptions::default() });
    assert_eq!(heir.recover(0).await, Ok(-1));
    heir.delete(0).await;
    heir
}

#[tokio::test(start_paused = true)]
async fn the_debris_of_a_deleted_snapshot_or_journal_becomes_no_topic() {
    let cases = [
        ("folio://compacted/events/7.1", [].as_slice()),
        ("folio://server/transactions/20000-0123456789abcdef", &[]),
        ("folio://not-reserved", &["lost+found-1"]),
    ];
    for (group, expected) in cases {
        for committed in [0, 3] {
            let engines = identified().await;
            let dead = Node::start(&engines);
            ask(|done| dead.log.create(group, 0, 1, done)).await.unwrap();
            dead.fill(0..1, 0..committed).await;
            crash_while_appending(&dead, committed).await;

            let heir = heir(&engines);
            heir.delete(0).await;
            collections(3).await;
            heir.set_reachable(false);

            let report = repaired(&engines).await;
            assert_eq!(report.rebuilt, expected, "{group} with {committed} entries");
            assert_eq!(report.is_lossless(), expected.is_empty(), "{report}");
            assert_eq!(contents(&engines, group).await, []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_debris_that_is_a_whole_ledger_is_reported() {
    let engines = identified().await;
    let heir = crash_during_a_first_commit(&engines).await;
    collections(3).await;
    heir.set_reachable(false);
    assert!(!engines.objects.damage(&payload(0, 0)).is_empty());

    let lost = Position { ledger: 0, entry: 0 };
    assert_eq!(repaired(&engines).await.lost_entries, [("group".to_owned(), lost..=lost)]);
}

#[tokio::test(start_paused = true)]
async fn debris_that_is_a_whole_ledger_does_not_bring_its_topic_back() {
    // The heir has copied etcd at both times, and has retired the writer only at the second.
    for (seconds, is_etcd_lost) in [(50, false), (50, true), (200, false), (200, true)] {
        let engines = identified().await;
        let heir = crash_during_a_first_commit(&engines).await;
        sleep(Duration::from_secs(seconds)).await;
        heir.set_reachable(false);
        if is_etcd_lost {
            engines.kv.restore(&MemoryKv::default());
        }

        let report = repaired(&engines).await;
        assert_eq!(report.rebuilt, ["lost+found-1"], "{:?}", (seconds, is_etcd_lost));
        assert_eq!(contents(&engines, "group").await, []);
        assert_eq!(contents(&engines, "lost+found-1").await, entries(0, 0..1));
    }
}

#[tokio::test(start_paused = true)]
async fn debris_that_is_a_whole_ledger_does_not_look_like_a_divergence() {
    let engines = identified().await;
    let heir = crash_during_a_first_commit(&engines).await;
    heir.create(1).await;
    heir.fill(1..2, 0..2).await;
    collections(3).await;
    heir.set_reachable(false);

    let report = repaired(&engines).await;
    assert!(report.lost_entries.is_empty() && !report.has_diverged, "{report:?}");
    assert_eq!(contents(&engines, "group").await, [entries(1, 0..2), entries(0, 0..1)].concat());
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_first_entry_returns_although_a_restored_etcd_has_deleted_its_open_ledger() {
    let engines = identified().await;
    let before = Node::start(&engines);
    before.create(0).await;
    before.fill(0..1, 0..2).await;
    before.create(1).await;
    let snapshot = engines.kv.snapshot();
    before.fill(1..2, 0..1).await;
    before.set_reachable(false);
    engines.kv.restore(&snapshot);

    // Ledger 0 keeps the writer from being retired.
    let after = Node::start(&engines);
    after.delete(1).await;
    collections(3).await;
    after.set_reachable(false);

    repaired(&engines).await;
    assert_eq!(contents(&engines, "group").await, [entries(0, 0..2), entries(1, 0..1)].concat());
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_entry_returns_if_the_snapshot_that_brokers_have_run_on_is_restored_again() {
    let engines = identified().await;
    let before = Node::start(&engines);
    before.create(0).await;
    before.fill(0..1, 0..3).await;
    let snapshot = engines.kv.snapshot();
    before.fill(0..1, 3..4).await;
    before.set_reachable(false);
    engines.kv.restore(&snapshot);

    let after = Node::start(&engines);
    after.delete(0).await;
    collections(3).await;
    after.set_reachable(false);
    engines.kv.restore(&snapshot);

    repaired(&engines).await;
    assert_eq!(contents(&engines, "group").await, entries(0, 3..4));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_interrupted_copy_of_debris_does_not_cost_a_newer_ledger_its_id() {
    let start = identified().await;
    let heir = crash_during_a_first_commit(&start).await;
    heir.create(1).await;
    let snapshot = start.kv.snapshot();
    heir.create(2).await;
    heir.fill(2..3, 0..2).await;
    heir.set_reachable(false);
    start.kv.restore(&snapshot);

    for millis in (0..).step_by(5) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;

        assert!(!repaired(&engines).await.has_diverged, "after {millis} ms");
        assert_eq!(contents(&engines, "group").await, [entries(2, 0..2), entries(0, 0..1)].concat());
        if has_finished {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repair_of_a_current_etcd_restores_only_the_debris_of_a_trimmed_ledger_even_if_it_is_interrupted() {
    let start = identified().await;
    let dead = Node::start(&start);
    for ledger in 0..3 {
        dead.create(ledger).await;
    }
    dead.fill(0..3, 0..3).await;
    crash_while_appending(&dead, 3).await;

    // The other ledgers keep the pack, and with it the consumed entries.
    let heir = heir(&start);
    collections(3).await;
    heir.delete(0).await;
    collections(1).await;
    heir.set_reachable(false);

    for millis in (0..).step_by(10) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;

        let report = repaired(&engines).await;
        let expected = [entries(1, 0..3), entries(2, 0..3), entries(0, 3..4)].concat();
        assert_eq!(contents(&engines, "group").await, expected, "after {millis} ms: {report:?}");
        if has_finished {
            assert!(report.lost_entries.is_empty() && !report.has_diverged, "{report:?}");
            assert!(repaired(&engines).await.is_lossless());
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_pack_before_debris_is_reported_after_each_restore() {
    let engines = identified().await;
    let snapshot = engines.kv.snapshot();
    crash_during_a_commit(&engines).await;
    let heir = heir(&engines);
    collections(5).await;
    heir.set_reachable(false);

    let (pack, _) = objects(&engines).into_iter().find(|(_, name)| *name == ObjectName::Pack(0)).unwrap();
    engines.objects.put(&pack, "damaged".into()).await.unwrap();
    for _ in 0..2 {
        engines.kv.restore(&snapshot);
        let report = repaired(&engines).await;
        assert!(report.to_string().contains("missing or damaged object"), "{report}");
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

    // The tombstone must be enough, because the record of deleted ledgers can lack tags.
    let records = engines.objects.contents().into_keys().filter(|name| name.ends_with("/deleted"));
    engines.objects.delete(records.collect()).await.unwrap();

    engines.kv.restore(&MemoryKv::default());
    assert_eq!(repaired(&engines).await.lost_entries, []);
    assert_eq!(contents(&engines, "group").await, entries(1, 0..2));
}
