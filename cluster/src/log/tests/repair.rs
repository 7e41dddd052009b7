//! Rebuilding etcd from the bucket.

use std::collections::BTreeMap;

use folio_ledger::storage::Seed;
use folio_ledger::{Position, RepairReport};
use tokio::time::timeout;

use super::*;
use crate::kv::{Kv, Op, Txn};
use crate::objects::Objects;
use crate::simulation::seeds;
use crate::test_util::{Faults, MemoryKv};
use crate::{Error, identity, repair};

pub(super) const ID: &str = "0123456789abcdef0123456789abcdef";

/// Returns the engines of a cluster that has an identity, without which etcd is not copied.
pub(super) async fn identified() -> MemoryEngines {
    let engines = MemoryEngines::new();
    let put = Op::Put(identity::NAME.to_owned(), identity::encode(ID), None);
    engines.kv.txn(Txn::always(vec![put])).await.unwrap();
    engines
}

async fn try_repair(engines: &MemoryEngines, faults: Faults) -> Result<RepairReport, Error> {
    repair::begin(&*engines.kv).await?;
    let node = Node::with_options(engines, repair::repair_options());
    node.link.set_faults(faults);
    let report = repair::run(&node.cluster, ID, &|_| {}).await;
    node.link.set_faults(Faults::default());
    if report.is_ok() {
        repair::end(&*engines.kv).await?;
    }
    node.cluster.close().await.and(report)
}

pub(super) async fn repaired(engines: &MemoryEngines) -> RepairReport {
    try_repair(engines, Faults::default()).await.unwrap()
}

/// Kills a repair after `millis`, or before it deletes its notes. Returns `true` in the second case.
pub(super) async fn interrupt_repair(engines: &MemoryEngines, millis: u64) -> bool {
    repair::begin(&*engines.kv).await.unwrap();
    let node = Node::with_options(engines, repair::repair_options());
    node.link.set_faults(Faults { latency: Duration::from_millis(10), ..Faults::default() });

    let run = timeout(Duration::from_millis(millis), repair::run(&node.cluster, ID, &|_| {})).await;
    node.set_reachable(false);
    run.is_ok()
}

/// Returns the ledger and the entry that each entry of `group` was written as, in the order of reading.
pub(super) async fn contents(engines: &MemoryEngines, group: &str) -> Vec<(i64, i64)> {
    let (node, mut found) = (Node::start(engines), Vec::new());
    let mut listed = ask(|done| node.log.list(group, done)).await.unwrap();
    listed.sort_by_key(|info| info.ledger);
    for info in listed {
        let mut next = 0;
        while next <= info.last {
            for entry in node.read(info.ledger, next).await.unwrap() {
                let (ledger, id) = std::str::from_utf8(&entry).unwrap().trim_end().split_once(':').unwrap();
                found.push((ledger.parse().unwrap(), id.parse().unwrap()));
                next += 1;
            }
        }
    }
    node.cluster.close().await.unwrap();
    found
}

pub(super) fn entries(ledger: i64, ids: Range<i64>) -> Vec<(i64, i64)> {
    ids.map(|id| (ledger, id)).collect()
}

#[tokio::test(start_paused = true)]
async fn an_intact_cluster_reports_nothing() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..300).await;
    assert!(repair::begin(&*engines.kv).await.unwrap_err().to_string().contains("stop all brokers"));
    node.set_reachable(false);
    let report = repaired(&engines).await;
    assert!(report.is_lossless() && report.held.is_empty(), "{report:?}");
    assert_eq!(contents(&engines, "group").await, entries(0, 0..300));
}

#[tokio::test(start_paused = true)]
async fn entries_that_brokers_have_cut_off_after_a_restore_follow_their_newer_ones() {
    let engines = identified().await;
    let before = Node::start(&engines);
    before.create(0).await;
    before.fill(0..1, 0..10).await;
    let snapshot = engines.kv.snapshot();
    before.fill(0..1, 10..40).await;
    before.create(1).await;
    before.fill(1..2, 0..5).await;
    before.set_reachable(false);
    engines.kv.restore(&snapshot);

    // The ID 1 is used again.
    let after = Node::start(&engines);
    assert_eq!(after.recover(0).await, Ok(9));
    after.create(1).await;
    after.fill(1..2, 0..2).await;
    collections(3).await;
    after.set_reachable(false);
    let expected = [entries(0, 0..10), entries(1, 0..2), entries(0, 10..40), entries(1, 0..5)].concat();
    for _ in 0..2 {
        assert_eq!(repaired(&engines).await.lost_entries, []);
        assert_eq!(contents(&engines, "group").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn newer_entries_return_although_brokers_have_deleted_their_ledger_after_the_restore() {
    for (known, collected) in [(0, 0), (0, 2), (3, 0), (3, 2)] {
        let engines = identified().await;
        let before = Node::start(&engines);
        before.create(0).await;
        before.create(1).await;
        before.fill(0..1, 0..1).await;
        before.fill(1..2, 0..known).await;
        let snapshot = engines.kv.snapshot();
        before.fill(1..2, known..8).await;
        before.cluster.close().await.unwrap();
        engines.kv.restore(&snapshot);
        let after = Node::start(&engines);
        assert_eq!(after.recover(1).await, Ok(known - 1));
        after.delete(1).await;
        collections(collected).await;
        after.set_reachable(false);
        assert!(engines.kv.contents().iter().all(|found| !found.key.starts_with("sealed/")));

        assert!(!repaired(&engines).await.held.is_empty());
        let collector = Node::start(&engines);
        collections(3).await;
        collector.set_reachable(false);
        assert_eq!(contents(&engines, "group").await, [entries(0, 0..1), entries(1, known..8)].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_runs_across_the_restore_does_not_take_newer_ledgers_for_deleted() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..1).await;
    let snapshot = engines.kv.snapshot();
    node.create(1).await;
    node.fill(1..2, 0..30).await;
    collections(2).await;
    engines.kv.restore(&snapshot);
    node.append(1, 30..31).await.unwrap_err();
    collections(4).await;
    node.set_reachable(false);
    repaired(&engines).await;
    assert!(contents(&engines, "group").await.starts_with(&[entries(0, 0..1), entries(1, 0..30)].concat()));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_lacks_only_metadata_is_outdated() {
    let engines = identified().await;
    let node = Node::start(&engines);
    let snapshot = engines.kv.snapshot();
    for _ in 0..10 {
        node.cluster.kv.apply([Op::Put("m/key".to_owned(), Bytes::new(), None)]).await.unwrap();
    }
    collections(1).await;
    node.set_reachable(false);
    engines.kv.restore(&snapshot);
    assert!(!repaired(&engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repair_that_is_interrupted_anywhere_can_be_repeated() {
    let start = identified().await;
    let before = Node::start(&start);
    before.create(0).await;
    before.create(1).await;
    before.fill(0..1, 0..2).await;
    let snapshot = start.kv.snapshot();
    before.fill(1..2, 0..3).await;
    before.fill(0..1, 2..20).await;
    before.set_reachable(false);
    start.objects.delete(vec![objects(&start)[3].0.clone()]).await.unwrap();
    start.kv.restore(&snapshot);
    let after = Node::start(&start);
    assert_eq!(after.recover(0).await, Ok(1));
    after.cluster.close().await.unwrap();

    for millis in (0..).step_by(10) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;
        if has_finished {
            break;
        }
        let report = repaired(&engines).await;
        let mut found = contents(&engines, "group").await;
        found.sort_unstable();
        assert_eq!(found, [entries(0, 0..20), entries(1, 0..1)].concat(), "after {millis} ms: {report:?}");
        let salvaged = contents(&engines, "lost+found-2").await;
        assert_eq!(salvaged, entries(1, 2..3), "after {millis} ms: {report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_object_is_reported_and_the_entries_after_it_are_saved() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..40).await;
    node.set_reachable(false);
    engines.objects.put(&objects(&engines)[5].0, "damaged".into()).await.unwrap();
    let report = repaired(&engines).await;
    let lost: Vec<_> =
        report.lost_entries.iter().map(|(_, ids)| (ids.start().entry, ids.end().entry)).collect();
    assert_eq!(lost, [(5, 5)]);
    assert_eq!(contents(&engines, "group").await, entries(0, 0..5));
    assert_eq!(contents(&engines, "lost+found-1").await, entries(0, 6..40));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_entry_behind_an_intact_table_is_reported() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..40).await;
    node.set_reachable(false);
    assert!(!engines.objects.damage(&payload(0, 5)).is_empty());

    let report = repaired(&engines).await;
    let lost = Position { ledger: 0, entry: 5 };
    assert_eq!(report.lost_entries, [("group".to_owned(), lost..=lost)]);
    assert_eq!(contents(&engines, "group").await, entries(0, 0..5));
    assert_eq!(contents(&engines, "lost+found-1").await, entries(0, 6..40));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_entry_among_those_that_are_saved_is_reported() {
    let engines = identified().await;
    let node = Node::with_options(&engines, LogOptions { is_repairing: true, ..LogOptions::default() });
    node.create(0).await;
    node.fill(0..1, 0..40).await;
    // The span gets an index, so that only the copy reads its entries.
    node.cluster.close().await.unwrap();
    engines.objects.delete(vec![objects(&engines)[5].0.clone()]).await.unwrap();
    assert!(!engines.objects.damage(&payload(0, 20)).is_empty());

    for millis in (0..).step_by(20) {
        let engines = MemoryEngines::load(&engines.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;

        let report = repaired(&engines).await;
        assert!(report.to_string().contains(r#"1 damaged entries of "lost+found-1""#), "{report}");
        assert_eq!(
            contents(&engines, "lost+found-1").await,
            [entries(0, 6..20), entries(0, 21..40)].concat()
        );
        if has_finished {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_object_with_the_last_entry_of_an_open_ledger_is_reported_once() {
    let engines = identified().await;
    let node = Node::start(&engines);
    node.create(0).await;
    node.fill(0..1, 0..3).await;
    node.set_reachable(false);
    let (last, _) = objects(&engines).remove(2);
    engines.objects.delete(vec![last.clone()]).await.unwrap();

    let report = repaired(&engines).await;
    assert!(report.to_string().contains(&last), "{report}");
    assert_eq!(contents(&engines, "group").await, entries(0, 0..2));
    assert!(repaired(&engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
async fn the_damaged_last_pack_of_a_sealed_writer_loses_only_the_entries_that_its_rows_name() {
    let engines = identified().await;
    let dead = Node::start(&engines);
    dead.create(0).await;
    dead.fill(0..1, 0..3).await;
    dead.set_reachable(false);

    let heir = Node::start(&engines);
    collections(5).await;
    heir.set_reachable(false);
    let [(pack, ObjectName::Pack(0))] = &objects(&engines)[..] else { panic!("{:?}", objects(&engines)) };
    engines.objects.put(pack, "damaged".into()).await.unwrap();

    let report = repaired(&engines).await;
    let lost = Position { ledger: 0, entry: 0 }..=Position { ledger: 0, entry: 2 };
    assert_eq!(report.lost_entries, [("group".to_owned(), lost)]);
    assert!(!report.to_string().contains("an unknown topic"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_replaces_a_damaged_one_and_an_empty_etcd_is_never_copied() {
    let engines = identified().await;
    let node = Node::start(&engines);
    for key in 0..5 {
        node.cluster.kv.apply([Op::Put(format!("m/key-{key}"), Bytes::new(), None)]).await.unwrap();
        collections(1).await;
    }
    engines.kv.restore(&MemoryKv::default());
    collections(5).await;
    node.set_reachable(false);
    let copies = engines.objects.list("backups").await.unwrap();
    assert_eq!(copies.len(), 3);
    engines.objects.put(&format!("backups/{}", copies[2]), "damaged".into()).await.unwrap();
    repaired(&engines).await;
    assert_eq!((&*engines.kv as &dyn Kv).scan("m/key-", true).await.unwrap().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_copy_omits_transient_keys() {
    let engines = identified().await;
    let node = Node::start(&engines);
    let secret = format!("m/{}", crate::transient_key("secret"));
    assert_eq!(secret, "m/server/secret", "all releases in a cluster must agree on the key");

    let puts = [secret, "m/setting".to_owned()].map(|key| Op::Put(key, Bytes::new(), None));
    node.cluster.kv.apply(puts).await.unwrap();
    collections(2).await;

    let copy = crate::log::backup::load_newest(&node.cluster.log).await.unwrap().unwrap();
    let copied: Vec<_> = copy.keys.keys().filter(|key| key.starts_with("m/")).collect();
    assert_eq!(copied, ["m/setting"]);
}

/// Writes, rolls over and trims one group through crashes. Returns a snapshot, and each remaining ledger's length.
async fn write_history(engines: &MemoryEngines, seed: &mut Seed) -> (MemoryKv, BTreeMap<i64, i64>) {
    let (mut node, mut lengths, mut open) = (Node::start(engines), BTreeMap::new(), 0);
    let (snapshot_step, mut snapshot) = (seed.below(30), MemoryKv::default());
    node.create(open).await;
    for step in 0..30 {
        if step == snapshot_step {
            snapshot = engines.kv.snapshot();
        }
        let length = *lengths.entry(open).or_insert(0);
        match seed.below(10) {
            0..4 => {
                let end = length + (1 << seed.below(8));
                node.fill(open..open + 1, length..end).await;
                lengths.insert(open, end);
            }
            4 | 5 => collections(1).await,
            6 if lengths.len() > 1 => node.delete(lengths.pop_first().unwrap().0).await,
            choice => {
                if choice == 7 {
                    node.set_reachable(false);
                    node = Node::start(engines);
                    node.recover(open).await.unwrap();
                } else {
                    node.close(open).await.unwrap();
                }
                open += 1;
                node.create(open).await;
            }
        }
    }
    node.set_reachable(false);
    (snapshot, lengths)
}

#[tokio::test(start_paused = true)]
async fn every_retained_entry_returns_in_order_even_if_repairs_fail() {
    for number in seeds(4, 60) {
        let (engines, seed) = (identified().await, &mut Seed::new(number));
        let (snapshot, lengths) = write_history(&engines, seed).await;
        engines.kv.restore(&if seed.happens(50) { snapshot } else { MemoryKv::default() });
        let faults = Faults { seed: number, lost_requests: 30, lost_replies: 30, ..Faults::default() };
        if seed.happens(50) {
            let _may_fail = try_repair(&engines, faults).await;
        }
        let report = repaired(&engines).await;
        assert!(!report.to_string().contains("missing spans"), "seed {number}: {report}");
        let collector = Node::start(&engines);
        collections(3).await;
        collector.set_reachable(false);

        let mut found = contents(&engines, "group").await;
        // Ledgers that were deleted shortly before the end may be back.
        found.retain(|(ledger, _)| lengths.contains_key(ledger));
        let expected: Vec<_> =
            lengths.iter().flat_map(|(ledger, length)| entries(*ledger, 0..*length)).collect();
        assert!(
            found == expected,
            "seed {number}: {} of {} entries; {report:?}",
            found.len(),
            expected.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_repetition_reports_the_topics_that_an_interrupted_repair_has_rebuilt() {
    let start = identified().await;
    let before = Node::start(&start);
    let snapshot = start.kv.snapshot();
    before.create(0).await;
    before.fill(0..1, 0..3).await;
    before.set_reachable(false);
    start.kv.restore(&snapshot);

    for millis in (0..).step_by(10) {
        let engines = MemoryEngines::load(&start.save()).unwrap();
        let has_finished = interrupt_repair(&engines, millis).await;

        assert_eq!(repaired(&engines).await.rebuilt, ["group"], "after {millis} ms");
        if has_finished {
            assert!(repaired(&engines).await.rebuilt.is_empty());
            break;
        }
    }
}
