//! Recognizing an etcd that is older than the bucket, before a broker starts on it.

use super::repair::{identified, repaired};
use super::*;
use crate::Error;
use crate::kv::{Kv, Op};
use crate::log::check_current;
use crate::test_util::{Faults, MemoryKv};

pub(super) async fn check(engines: &MemoryEngines, is_allowed: bool) -> Result<(), Error> {
    check_current(&*engines.kv, engines.objects.clone(), is_allowed).await
}

async fn assert_refused(engines: &MemoryEngines) {
    let result = check(engines, false).await;
    assert!(matches!(&result, Err(Error::Mismatch(text)) if text.contains("folio repair")), "{result:?}");
}

/// Raises etcd's revision by `count`.
async fn write_keys(engines: &MemoryEngines, count: usize) {
    for _ in 0..count {
        <dyn Kv>::apply(&*engines.kv, [Op::Put("m/key".to_owned(), Bytes::new(), None)]).await.unwrap();
    }
}

/// Restores a snapshot that lacks only metadata.
pub(super) async fn restore_older_metadata(engines: &MemoryEngines) {
    let node = Node::start(engines);
    collections(1).await;
    let snapshot = engines.kv.snapshot();
    write_keys(engines, 1).await;
    collections(1).await;
    node.set_reachable(false);
    engines.kv.restore(&snapshot);
}

#[tokio::test(start_paused = true)]
async fn an_etcd_that_lacks_a_recorded_commit_is_refused_until_it_is_repaired() {
    // The next object records the commit, or the index of a writer that stops.
    for (objects, is_stopped) in [(2, false), (40, false), (1, true)] {
        let engines = identified().await;
        let options =
            LogOptions { backup_interval: Duration::ZERO, is_repairing: true, ..LogOptions::default() };
        let node = Node::with_options(&engines, options);
        node.create(0).await;
        node.fill(0..1, 0..3).await;
        let snapshot = engines.kv.snapshot();
        node.fill(0..1, 3..3 + objects).await;
        if is_stopped {
            node.cluster.close().await.unwrap();
        }
        node.set_reachable(false);
        assert_eq!(check(&engines, false).await, Ok(()));

        engines.kv.restore(&snapshot);
        assert_refused(&engines).await;
        assert!(!repaired(&engines).await.held.is_empty());
        assert_eq!(check(&engines, false).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_the_end_of_a_span_is_refused() {
    // The next span is still open, or has been packed.
    for later_collections in [0, 3] {
        let engines = identified().await;
        let options = LogOptions { backup_interval: Duration::ZERO, ..LogOptions::default() };
        let node = Node::with_options(&engines, options);
        node.create(0).await;
        node.fill(0..1, 0..3).await;
        let snapshot = engines.kv.snapshot();

        // The index of this span records no more than the snapshot has.
        collections(1).await;
        node.fill(0..1, 3..4).await;
        collections(later_collections).await;
        node.set_reachable(false);
        assert_eq!(check(&engines, false).await, Ok(()));

        engines.kv.restore(&snapshot);
        assert_refused(&engines).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_lacks_a_writer_is_refused_until_it_is_repaired() {
    // The writer has a single data object, or only a pack.
    for later_collections in [0, 3] {
        let engines = identified().await;
        let options = LogOptions { backup_interval: Duration::ZERO, ..LogOptions::default() };
        let earlier = Node::with_options(&engines, options.clone());
        earlier.create(1).await;
        earlier.cluster.close().await.unwrap();
        let snapshot = engines.kv.snapshot();

        let node = Node::with_options(&engines, options);
        node.create(0).await;
        node.fill(0..1, 0..1).await;
        collections(later_collections).await;
        node.set_reachable(false);
        assert_eq!(check(&engines, false).await, Ok(()));

        engines.kv.restore(&snapshot);
        write_keys(&engines, 100).await;
        assert_refused(&engines).await;
        assert!(!repaired(&engines).await.held.is_empty());
        assert_eq!(check(&engines, false).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_whose_next_spans_have_been_collected_is_refused() {
    let engines = identified().await;
    let node =
        Node::with_options(&engines, LogOptions { backup_interval: Duration::ZERO, ..LogOptions::default() });
    node.create(0).await;
    let snapshot = engines.kv.snapshot();
    node.fill(0..1, 0..600).await;
    node.delete(0).await;
    node.create(1).await;
    node.fill(1..2, 0..1).await;
    collections(3).await;
    node.set_reachable(false);
    assert!(objects(&engines).iter().all(|(_, name)| name.span() >= 2));
    assert_eq!(check(&engines, false).await, Ok(()));

    engines.kv.restore(&snapshot);
    assert_refused(&engines).await;
}

#[tokio::test(start_paused = true)]
async fn a_pack_records_the_commits_of_the_objects_that_it_has_replaced() {
    let engines = identified().await;
    let node =
        Node::with_options(&engines, LogOptions { backup_interval: Duration::ZERO, ..LogOptions::default() });
    node.create(0).await;
    let snapshot = engines.kv.snapshot();
    node.fill(0..1, 0..3).await;
    collections(2).await;
    node.set_reachable(false);
    assert!(matches!(objects(&engines)[..], [(_, ObjectName::Pack(0))]));

    engines.kv.restore(&snapshot);
    assert_refused(&engines).await;
}

#[tokio::test(start_paused = true)]
async fn a_newer_copy_is_recognized_although_the_restore_has_raised_the_revision() {
    let engines = identified().await;
    restore_older_metadata(&engines).await;
    write_keys(&engines, 100).await;

    assert_refused(&engines).await;
    assert!(!repaired(&engines).await.is_lossless());
    assert_eq!(check(&engines, false).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_etcd_that_was_rebuilt_from_a_copy_is_current_despite_its_low_revision() {
    let engines = identified().await;
    let node = Node::start(&engines);
    write_keys(&engines, 100).await;
    collections(1).await;
    node.set_reachable(false);
    engines.kv.restore(&MemoryKv::default());

    assert!(!repaired(&engines).await.is_lossless());
    assert_eq!(check(&engines, false).await, Ok(()));
    assert!(repaired(&engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
async fn an_etcd_stays_outdated_until_its_repair_although_brokers_were_allowed_to_run() {
    let engines = identified().await;
    restore_older_metadata(&engines).await;
    assert_eq!(check(&engines, true).await, Ok(()));

    let node = Node::start(&engines);
    collections(2).await;
    node.set_reachable(false);
    assert_refused(&engines).await;
    assert!(!repaired(&engines).await.is_lossless());
    assert!(repaired(&engines).await.is_lossless());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_running_cluster_is_never_refused() {
    let engines = identified().await;
    let interval = Duration::from_millis(100);
    let options = LogOptions {
        flush_interval: Duration::from_millis(2),
        collect_interval: 10 * interval,
        backup_interval: interval,
        ..LogOptions::default()
    };
    let node = Node::with_options(&engines, options);
    node.create(0).await;

    let link = engines.link();
    link.set_faults(Faults { seed: 1, latency: interval, ..Faults::default() });
    let checks = async {
        for _ in 0..10 {
            assert_eq!(check_current(&link, std::sync::Arc::new(link.clone()), false).await, Ok(()));
        }
    };
    tokio::select! {
        () = checks => {}
        () = node.fill(0..1, 0..i64::MAX) => {}
    }
}
