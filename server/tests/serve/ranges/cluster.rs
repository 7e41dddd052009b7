//! The settings of a cluster, on in-memory engines.
//!
//! A server applies the storage settings only to a cluster that it connects itself, which needs real engines.
//! These cases therefore pass the values to the cluster's builder.

use std::time::{Duration, Instant};

use folio::Server;
use folio_broker::wait;
use folio_cluster::test_util::MemoryEngines;
use folio_cluster::{Cluster, ClusterBuilder};
use folio_test_support::quick_or_long;

use super::{Case, End, MILLISECOND, ROUTE, SECOND, TOPIC, assert_after, publish, run};
use crate::client::{Client, change};
use crate::cluster::Brokers;

pub(super) const CASES: &[Case] = &[
    ("storageFlushIntervalMillis", flush_interval),
    ("storageObjectSizeBytes", object_size),
    ("storageCollectIntervalSeconds", collect_interval),
    ("storageBackupIntervalSeconds", backup_interval),
    ("etcdQuotaBytes", etcd_quota),
    ("brokerLeaseSeconds", lease),
];

#[test]
fn both_ends_have_their_effect() {
    run(CASES);
}

fn start(configure: impl FnOnce(ClusterBuilder) -> ClusterBuilder) -> (Server, MemoryEngines) {
    let engines = MemoryEngines::new();
    let log = configure(Cluster::builder("s3://unused", ["unused"]).flush_interval(2 * MILLISECOND));
    let builder = Server::builder().set("brokerLeaseSeconds", "120").unwrap();
    (builder.with_cluster(engines.link().connect_like(log).unwrap()).unwrap(), engines)
}

/// Sends `count` messages of `bytes` bytes, each after the receipt for the previous one.
fn publish_awaited(server: &Server, count: u32, bytes: usize) {
    let mut producer = Client::producer(server, TOPIC);
    for sequence in 0..count {
        producer.publish(sequence.into(), &vec![7; bytes]);
    }
}

/// Checks that a server makes no more PUTs than it has earned since its start.
fn flush_interval(end: &End) {
    let interval = end.time(MILLISECOND);
    let started = Instant::now();
    let (server, engines) = start(|log| log.flush_interval(interval).object_bytes(1_000));

    // A full object does not wait.
    publish(&server, 1, 1_000);
    assert!(engines.bucket_bytes() >= 1_000);

    let count = if end.is_low { 200 } else { quick_or_long(0, 1) };
    publish_awaited(&server, count, 1);
    assert!(started.elapsed() >= interval * count);
}

/// Checks that a message waits until a PUT is earned, unless it fills an object.
fn object_size(end: &End) {
    let interval = if end.is_low { 10 * SECOND } else { SECOND };
    let started = Instant::now();
    let (server, _) = start(|log| log.flush_interval(interval).object_bytes(end.value.try_into().unwrap()));

    publish_awaited(&server, 2, 1_000);
    assert_eq!(started.elapsed() < 2 * interval, end.is_low);
}

fn collect_interval(end: &End) {
    const BYTES: usize = 100_000;
    let (server, engines) = start(|log| log.collect_interval(end.time(SECOND)));
    publish(&server, 1, BYTES);
    change(&server, "DELETE", &format!("{ROUTE}?force=true"), "");
    assert_after(end.time(SECOND), || engines.bucket_bytes() < BYTES);
}

fn backup_interval(end: &End) {
    let (server, engines) = start(|log| log.backup_interval(end.time(SECOND)));
    publish(&server, 1, 1);
    let has_copy = || String::from_utf8_lossy(&engines.save()).contains("backups/");

    // The first copy is made after five seconds, whatever the interval.
    if quick_or_long(false, true) {
        std::thread::sleep(5 * SECOND);
        assert_after(if end.is_low { Duration::MAX } else { SECOND }, has_copy);
    } else if end.is_low {
        assert_after(Duration::MAX, has_copy);
    }
}

/// Checks that transactions are refused once they have used up their share of the quota.
fn etcd_quota(end: &End) {
    let (server, _) = start(|log| log.etcd_quota_bytes(end.value.try_into().unwrap()));
    let coordinator = server.broker().coordinator();

    let owner = "o".repeat(50_000);
    let begun = (0..3).take_while(|_| wait(coordinator.begin(60 * SECOND, &owner)).is_ok()).count();
    assert_eq!(begun, if end.is_low { 2 } else { 3 });
}

/// Checks when a broker that cannot reach etcd loses its topic.
fn lease(end: &End) {
    let mut brokers = Brokers::start(1);
    let cut = brokers.add_with(|builder| end.apply(builder));
    let topic = brokers.topic_on(cut, TOPIC);
    brokers.producer(&topic);

    brokers.link(cut).set_etcd_reachable(false);
    assert_after(end.time(SECOND), || brokers.lookup(0, &topic) == Some(0));
}
