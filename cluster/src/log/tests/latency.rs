//! When appends are uploaded, and how many PUTs that takes.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::*;
use crate::log::budget::MAX_SAVED_PUTS;
use crate::test_util::Faults;

const INTERVAL: Duration = Duration::from_millis(100);

/// Starts a node with one ledger. It does not collect, so each of its PUTs leaves an object.
async fn node(engines: &MemoryEngines) -> Node {
    let node = Node::with_options(engines, LogOptions { is_repairing: true, ..LogOptions::default() });
    node.create(0).await;
    node
}

fn data_objects(engines: &MemoryEngines) -> u32 {
    let count = objects(engines).iter().filter(|(_, name)| matches!(name, ObjectName::Data(_))).count();
    count.try_into().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_lone_append_does_not_wait_for_the_interval() {
    let engines = MemoryEngines::new();
    let node = node(&engines).await;

    for entry in 0..50 {
        sleep(INTERVAL).await;
        let started = Instant::now();
        node.append(0, entry..entry + 1).await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO, "entry {entry}");
    }
}

#[tokio::test(start_paused = true)]
async fn awaited_appends_use_the_saved_puts_and_then_one_per_interval() {
    for (idle_intervals, saved) in [(0, 0), (30, 30), (5 * MAX_SAVED_PUTS, MAX_SAVED_PUTS)] {
        let engines = MemoryEngines::new();
        let node = node(&engines).await;
        sleep(INTERVAL * idle_intervals).await;

        let started = Instant::now();
        node.fill(0..1, 0..i64::from(saved) + 20).await;
        assert_eq!(started.elapsed(), 20 * INTERVAL, "after {idle_intervals} idle intervals");
    }
}

#[tokio::test(start_paused = true)]
async fn random_appends_never_wait_longer_than_the_interval_nor_exceed_the_budget() {
    let engines = MemoryEngines::new();
    let started = Instant::now();
    let node = node(&engines).await;
    let mut seed = folio_ledger::storage::Seed::new(1);

    let mut waits = Vec::new();
    for entry in 0..1_000 {
        let longest_pause = if entry % 100 < 10 { 600 } else { 40 };
        sleep(Duration::from_millis(seed.below(longest_pause))).await;

        let sent_at = Instant::now();
        let appended = node.append(0, entry..entry + 1);
        waits.push(tokio::spawn(async move { appended.await.map(|_| sent_at.elapsed()) }));
        if entry % 50 == 0 {
            assert!(INTERVAL * data_objects(&engines) <= started.elapsed(), "entry {entry}");
        }
    }

    let waits: Vec<_> = join_all(waits).await.into_iter().map(|wait| wait.unwrap().unwrap()).collect();
    assert!(waits.iter().all(|wait| *wait <= INTERVAL));
    assert!(waits.contains(&Duration::ZERO) && waits.iter().any(|wait| *wait > INTERVAL / 2));
}

#[tokio::test(start_paused = true)]
async fn appends_that_arrive_during_an_upload_share_the_next_object() {
    let engines = MemoryEngines::new();
    let node = node(&engines).await;
    sleep(100 * INTERVAL).await;
    node.link.set_faults(Faults { seed: 1, latency: Duration::from_millis(20), ..Faults::default() });

    let started = Instant::now();
    let mut appends = Vec::new();
    for entry in 0..5 {
        appends.push(node.append(0, entry..entry + 1));
        sleep(Duration::from_millis(1)).await;
    }
    assert!(join_all(appends).await.iter().all(Result::is_ok));

    assert_eq!(data_objects(&engines), 2);
    assert!(started.elapsed() < INTERVAL, "the second object waited for the interval");
}
