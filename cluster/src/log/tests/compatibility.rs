//! Opens a log that was written in each format version. Never regenerate one; add a file instead:
//!
//! ```sh
//! FOLIO_STORE=$PWD/cluster/src/log/tests/NAME.bin cargo test -p folio-cluster --lib write_log -- --ignored
//! ```

use prost::Message;

use super::*;
use crate::log::table::Table;
use crate::objects::Objects;

/// Each remaining ledger and its length: closed, open, and cut but not closed.
const LEDGERS: [(i64, i64); 3] = [(0, 5), (1, 7), (2, 7)];

#[tokio::test(start_paused = true)]
async fn a_log_in_format_1_opens_whole_and_is_collected() {
    let engines = MemoryEngines::load(include_bytes!("format-1.bin")).unwrap();
    let node = Node::start(&engines);
    let listed = ask(|done| node.log.list("group", done)).await.unwrap();
    let listed: Vec<_> =
        listed.iter().map(|info| (info.ledger, info.epoch, info.last + 1, info.closed)).collect();
    assert_eq!(listed, [(0, 1, 5, true), (1, 1, 7, false), (2, 1, 7, true)]);
    assert_eq!(node.close(2).await, Err(StoreError::Fenced { epoch: 2 }));
    for (ledger, count) in LEDGERS {
        assert_eq!(node.recover(ledger).await, Ok(count - 1));
        node.assert_holds(ledger, count).await;
        node.delete(ledger).await;
    }
    collections(2).await;
    assert_eq!(objects(&engines), []);
}

/// This log also has the optional parts of format 1: copies of etcd and of small objects, and a sealed writer.
#[tokio::test(start_paused = true)]
async fn a_log_with_copies_of_etcd_opens_whole_with_or_without_etcd() {
    for has_etcd in [true, false] {
        let engines = MemoryEngines::load(include_bytes!("format-1-copies.bin")).unwrap();
        if has_etcd {
            let node = Node::start(&engines);
            assert_eq!(node.recover(3).await, Ok(19));
            node.cluster.close().await.unwrap();
        } else {
            engines.kv.restore(&crate::test_util::MemoryKv::default());
            assert_eq!(repair::repaired(&engines).await.lost_entries, []);
        }
        let expected = [(0, 3), (2, 2), (3, 20)].map(|(ledger, count)| repair::entries(ledger, 0..count));
        assert_eq!(repair::contents(&engines, "group").await, expected.concat());
    }
}

/// This log also has a retired writer with a tombstone and one uncommitted entry, and counted copies.
#[tokio::test(start_paused = true)]
async fn a_log_with_a_tombstone_opens_whole_with_or_without_etcd() {
    for has_etcd in [true, false] {
        let engines = MemoryEngines::load(include_bytes!("format-1-tombstone.bin")).unwrap();
        let mut expected = vec![(0, 0..3), (2, 0..2), (3, 0..20)];
        if has_etcd {
            crate::log::check_current(&*engines.kv, engines.objects.clone(), false).await.unwrap();
            let node = Node::start(&engines);
            assert_eq!(node.recover(3).await, Ok(19));
            node.cluster.close().await.unwrap();
        } else {
            engines.kv.restore(&crate::test_util::MemoryKv::default());
            assert_eq!(repair::repaired(&engines).await.lost_entries, []);
            expected.push((4, 1..2));
        }

        let mut found = repair::contents(&engines, "group").await;
        found.sort_unstable();
        let expected: Vec<_> =
            expected.into_iter().flat_map(|(ledger, ids)| repair::entries(ledger, ids)).collect();
        assert_eq!(found, expected);
    }
}

/// This log also has registrations, and a writer with a collected span.
#[tokio::test(start_paused = true)]
async fn a_log_with_a_collected_span_opens_whole_without_etcd() {
    let engines = MemoryEngines::load(include_bytes!("format-1-collected.bin")).unwrap();
    crate::log::check_current(&*engines.kv, engines.objects.clone(), false).await.unwrap();

    // Without the copies, only the registrations show that etcd is outdated, and only the record explains the span.
    let copies = engines.objects.contents().into_keys().filter(|name| name.starts_with("backups/"));
    engines.objects.delete(copies.collect()).await.unwrap();
    engines.kv.restore(&crate::test_util::MemoryKv::default());
    crate::log::check_current(&*engines.kv, engines.objects.clone(), false).await.unwrap_err();
    let report = repair::repaired(&engines).await;
    assert!(report.lost_entries.is_empty() && !report.to_string().contains("missing"), "{report}");

    let mut found = repair::contents(&engines, "group").await;
    found.retain(|(ledger, _)| *ledger != 4);
    let expected = [(0, 3), (2, 2), (3, 20)].map(|(ledger, count)| repair::entries(ledger, 0..count));
    assert_eq!(found, expected.concat());
}

#[test]
fn the_unreadable_objects_of_a_pack_keep_their_encoding() {
    let stored = [0x10, 3, 0x2a, 2, 0, 2];
    let table = Table { data_objects: 3, unreadable: vec![0, 2], ..Table::default() };
    assert_eq!(table.encode_to_vec(), stored);
    assert_eq!(Table::decode(&stored[..]), Ok(table));
}

#[tokio::test(start_paused = true)]
#[ignore = "writes a new log to the file FOLIO_STORE"]
async fn write_log() {
    let engines = repair::identified().await;
    let dead = Node::start(&engines);
    for ledger in 0..2 {
        dead.create(ledger).await;
    }
    dead.fill(0..2, 0..3).await;
    dead.set_reachable(false);

    let retired = Node::start(&engines);
    retired.create(4).await;
    retired.fill(4..5, 0..1).await;
    retired.link.set_etcd_reachable(false);
    let _uncommitted = retired.append(4, 1..2);
    sleep(Duration::from_secs(1)).await;
    retired.set_reachable(false);

    let writer = Node::start(&engines);
    writer.delete(1).await;
    writer.delete(4).await;
    for ledger in 5..7 {
        writer.create(ledger).await;
        writer.fill(ledger..ledger + 1, 0..1).await;
        writer.delete(ledger).await;
        collections(2).await;
    }
    for (ledger, count) in [(2, 2), (3, 20)] {
        writer.create(ledger).await;
        writer.fill(ledger..ledger + 1, 0..count).await;
    }
    writer.close(2).await.unwrap();
    std::fs::write(std::env::var("FOLIO_STORE").unwrap(), engines.save()).unwrap();
}
