//! Recording the first ledger ID that is newer than every loss.

use futures_util::future::try_join_all;

use super::outdated::{check, restore_older_metadata};
use super::repair::{identified, repaired};
use super::restore::lenient;
use super::*;
use crate::kv::{Kv, Op};
use crate::losses;
use crate::test_util::Faults;

const NEXT_LEDGER: &str = "m/next-ledger";
const INTACT_FROM: &str = "m/intact-from";

async fn put(engines: &MemoryEngines, key: &str, value: &[u8]) {
    let kv: &dyn Kv = &*engines.kv;
    kv.apply([Op::Put(key.to_owned(), Bytes::copy_from_slice(value), None)]).await.unwrap();
}

async fn reserve_below(engines: &MemoryEngines, next: i64) {
    put(engines, NEXT_LEDGER, &next.to_le_bytes()).await;
}

async fn stored_id(engines: &MemoryEngines, key: &str) -> Option<i64> {
    let kv: &dyn Kv = &*engines.kv;
    kv.get(key).await.unwrap().map(|found| i64::from_le_bytes(found.value[..].try_into().unwrap()))
}

/// Leaves `ledger` open with two entries, as a killed broker would.
async fn abandon(engines: &MemoryEngines, ledger: i64) {
    let writer = Node::start(engines);
    writer.create(ledger).await;
    writer.fill(ledger..ledger + 1, 0..2).await;
    writer.set_reachable(false);
}

#[tokio::test(start_paused = true)]
async fn only_a_possible_loss_marks_the_existing_ledgers() {
    let engines = identified().await;
    reserve_below(&engines, 1_000).await;
    for is_allowed in [false, true] {
        check(&engines, is_allowed).await.unwrap();
        assert_eq!(stored_id(&engines, INTACT_FROM).await, None);
    }

    restore_older_metadata(&engines).await;
    check(&engines, true).await.unwrap();
    assert_eq!(stored_id(&engines, INTACT_FROM).await, Some(1_001));

    reserve_below(&engines, 2_000).await;
    assert!(!repaired(&engines).await.is_lossless());
    reserve_below(&engines, 3_000).await;
    assert!(repaired(&engines).await.is_lossless());
    assert_eq!(stored_id(&engines, INTACT_FROM).await, Some(2_001));
}

#[tokio::test(start_paused = true)]
async fn each_lossy_recovery_raises_the_mark() {
    let engines = MemoryEngines::new();
    reserve_below(&engines, 1_000).await;
    let node = lenient(&engines);

    abandon(&engines, 0).await;
    assert_eq!(node.recover(0).await, Ok(1));
    assert_eq!(stored_id(&engines, INTACT_FROM).await, None);

    for ledger in 1..3 {
        abandon(&engines, ledger).await;
        engines.lose_objects_with(&payload(ledger, 1)).unwrap();

        // A query closes nothing, so it does not count, even after a strict recovery has cut the ledger.
        assert_eq!(ask(|done| node.log.last_confirmed(ledger, done)).await, Ok(0));
        Node::start(&engines).recover(ledger).await.unwrap_err();
        assert_eq!(ask(|done| node.log.last_confirmed(ledger, done)).await, Ok(0));

        assert_eq!(node.recover(ledger).await, Ok(0));
        assert_eq!(stored_id(&engines, INTACT_FROM).await, Some(1_000 + ledger));
    }
}

#[tokio::test(start_paused = true)]
async fn the_collector_marks_a_loss_in_a_ledger_that_nobody_opens() {
    let engines = MemoryEngines::new();
    reserve_below(&engines, 1_000).await;
    abandon(&engines, 0).await;
    engines.lose_objects_with(&payload(0, 1)).unwrap();

    let _collector = lenient(&engines);
    collections(30).await;
    assert_eq!(stored_id(&engines, INTACT_FROM).await, Some(1_001));
    assert_eq!(Node::start(&engines).recover(0).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn no_ledger_is_shortened_without_a_mark() {
    let mut shortened = 0;
    for seed in 0..100 {
        let engines = MemoryEngines::new();
        reserve_below(&engines, 1_000).await;
        abandon(&engines, 0).await;
        engines.lose_objects_with(&payload(0, 1)).unwrap();

        let node = lenient(&engines);
        node.link.set_faults(Faults { seed, lost_requests: 50, lost_replies: 20, ..Faults::default() });
        let _may_fail = node.recover(0).await;
        node.set_reachable(false);

        if Node::start(&engines).recover(0).await.is_ok() {
            shortened += 1;
            assert!(stored_id(&engines, INTACT_FROM).await > Some(1_000), "seed {seed}");
        }
    }
    assert!((1..100).contains(&shortened), "{shortened} recoveries have succeeded");
}

#[tokio::test(start_paused = true)]
async fn concurrent_marks_share_writes_and_keep_a_reservation() {
    for seed in 0..40 {
        let engines = MemoryEngines::new();
        reserve_below(&engines, 1_000).await;
        let link = engines.link();
        link.set_faults(Faults { seed, latency: Duration::from_millis(20), ..Faults::default() });

        let reservation = async {
            sleep(Duration::from_millis(seed)).await;
            reserve_below(&engines, 2_000).await;
        };
        let (marked, ()) = tokio::join!(try_join_all((0..100).map(|_| losses::mark(&link))), reservation);
        marked.unwrap();

        let mark = stored_id(&engines, INTACT_FROM).await.unwrap();
        assert!((1..10).contains(&(mark % 1_000)), "seed {seed}: {mark}");
        assert_eq!(stored_id(&engines, NEXT_LEDGER).await, Some(mark.max(2_000)), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_replaces_a_damaged_mark() {
    for damaged in [&b"short"[..], &(-1_i64).to_le_bytes()] {
        let engines = identified().await;
        reserve_below(&engines, 1_000).await;
        put(&engines, INTACT_FROM, damaged).await;

        assert!(repaired(&engines).await.is_lossless());
        assert_eq!(stored_id(&engines, INTACT_FROM).await, Some(1_001));
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_names_a_damaged_next_id() {
    let engines = MemoryEngines::new();
    put(&engines, NEXT_LEDGER, b"short").await;

    let error = losses::mark_after_repair(&*engines.kv, true).await.unwrap_err();
    assert!(error.to_string().contains("`next-ledger`"), "{error}");
}
