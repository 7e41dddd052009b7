//! Tests the routes that cover all topics: the metrics and the console's overview.

use std::time::Duration;

use folio::Server;
use folio_broker::{Broker, wait};
use folio_wire::protocol::command::SubscriptionType;
use serde_json::json;

use super::{acknowledge, assert_has, bytes, eventually, join, leave, publish, receive, stats, subscription};
use crate::client::{Client, change, http, server};
use crate::http::Request;

/// Returns the head and the body of the response.
pub(super) fn fetch(server: &Server, path: &str) -> (String, String) {
    let response = Request::get(path).send(server.http_address());
    (response.head.clone(), response.text())
}

/// Returns the value of the only sample of `name` whose labels contain `labels`.
#[track_caller]
fn sample(metrics: &str, name: &str, labels: &str) -> Option<u64> {
    let is_match = |line: &&str| line.starts_with(&format!("{name}{{")) && line.contains(labels);
    let lines: Vec<_> = metrics.lines().filter(is_match).collect();
    assert!(lines.len() <= 1, "{lines:?}");
    lines.first().map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

#[test]
fn metrics_have_pulsars_names_and_escaped_labels() {
    let server = server();
    let (head, empty) = fetch(&server, "/metrics/");
    assert!(head.contains("text/plain; version=0.0.4"), "{head}");
    assert!(empty.contains("\npulsar_broker_msg_backlog{cluster=\"standalone\"} 0\n"), "{empty}");

    let topic = "shop/eu/a\"b\\é";
    let mut consumer = Client::consumer(&server, topic, "two\nlines");
    let (_producer, ids) = publish(&server, topic, 5);
    receive(&mut consumer, 3);
    acknowledge(&mut consumer, &ids[..1]);
    let (_, metrics) = fetch(&server, "/metrics");
    let of_topic = r#"{cluster="standalone",namespace="shop/eu",topic="persistent://shop/eu/a\"b\\é""#;
    let of_subscription = format!(r#"{of_topic},subscription="two\nlines"}}"#);
    for (name, labels, expected) in [
        ("pulsar_version_info", env!("CARGO_PKG_VERSION"), 1),
        ("pulsar_active_connections", "", 2),
        ("pulsar_broker_msg_backlog", "", 4),
        ("pulsar_topics_count", "shop/eu", 1),
        ("pulsar_in_messages_total", of_topic, 5),
        ("pulsar_in_bytes_total", of_topic, bytes(5)),
        ("pulsar_storage_size", of_topic, bytes(5)),
        ("pulsar_storage_backlog_size", of_topic, bytes(4)),
        ("pulsar_producers_count", of_topic, 1),
        ("pulsar_consumers_count", of_topic, 1),
        ("pulsar_subscription_back_log", &of_subscription, 4),
        ("pulsar_out_messages_total", &of_subscription, 3),
        ("pulsar_out_bytes_total", &of_subscription, bytes(3)),
    ] {
        assert_eq!(sample(&metrics, name, labels), Some(expected), "{name}");
    }
    assert!(!metrics.contains("pulsar_consumer_"));
}

#[test]
fn settings_add_the_partition_label_and_the_metrics_of_consumers() {
    let builder = Server::builder().set("splitTopicAndPartitionLabelInPrometheus", "true").unwrap();
    let server = builder.in_memory().unwrap();
    let path = "brokers/configuration/exposeConsumerLevelMetricsInPrometheus/true";
    assert_eq!(http(&server, "POST", path, "").0, 200);
    change(&server, "PUT", "persistent/public/default/p/partitions", "2");
    leave(Client::consumer(&server, "p-partition-1", "s"));
    let mut twins = [(); 2].map(|()| join(&server, subscription("t", "s", SubscriptionType::Shared, "twin")));
    let _published = [publish(&server, "p-partition-1", 2), publish(&server, "t", 3)];
    receive(&mut twins[1], 3);

    for (name, labels, expected) in [
        ("pulsar_in_messages_total", r#"default/p",partition="1"}"#, 2),
        ("pulsar_in_messages_total", r#"default/t",partition="-1"}"#, 3),
        ("folio_subscription_stalled", r#"default/p",partition="1",subscription="s",reason="#, 1),
        ("pulsar_consumer_unacked_messages", r#"consumer_name="twin",consumer_id="1"}"#, 0),
        ("pulsar_consumer_unacked_messages", r#"consumer_name="twin",consumer_id="2"}"#, 3),
    ] {
        eventually(|| sample(&fetch(&server, "/metrics").1, name, labels) == Some(expected));
    }
}

#[test]
fn backlog_of_an_unopened_topic_is_reported_without_opening_it() {
    let directory = tempfile::tempdir().unwrap();
    let check = |server: &Server| {
        let (_, metrics) = fetch(server, "/metrics");
        for (name, labels, expected) in [
            ("folio_topic_open", "", Some(0)),
            ("folio_stored_topics_read_errors", "", Some(0)),
            ("pulsar_subscription_back_log", "\"slow\"", Some(6)),
            ("pulsar_subscription_back_log", "\"gaps\"", Some(3)),
            ("pulsar_subscriptions_count", "", Some(2)),
            ("pulsar_storage_size", "", Some(bytes(6))),
            ("pulsar_storage_backlog_size", "", Some(bytes(6))),
            ("pulsar_in_messages_total", "", None),
        ] {
            assert_eq!(sample(&metrics, name, labels), expected, "{name}");
        }
        assert!(fetch(server, "/").1.contains("not open"));
        assert_eq!(server.broker().open_topics(), [""; 0]);
    };
    let server = Server::builder().open(directory.path()).unwrap();
    // Deduplication has a cursor, and the policy is stored in a ledger. Neither may be listed.
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    leave(Client::consumer(&server, "t", "slow"));
    let mut consumer = Client::consumer(&server, "t", "gaps");
    let (_producer, ids) = publish(&server, "t", 6);
    acknowledge(&mut consumer, &[ids[0].clone(), ids[2].clone(), ids[5].clone()]);
    // The metadata of an open ledger has no size, which is also the state after a crash.
    let (_, stored) = wait(server.broker().stored_topics(|name| name == "t")).unwrap().remove(0);
    let stored = stored.unwrap();
    assert_eq!((stored.bytes, stored.subscriptions[1].0.backlog), (bytes(6), 6));

    wait(server.broker().unload_topic("t")).unwrap();
    check(&server);
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    check(&server);
    wait(server.broker().delete_topic("t")).unwrap();
    assert_eq!(sample(&fetch(&server, "/metrics").1, "folio_topic_open", ""), None);
}

#[test]
fn visits_do_not_keep_an_idle_topic_open() {
    let broker = Broker::builder().unload_idle_after(Duration::from_millis(100)).in_memory().unwrap();
    wait(broker.create_topic("idle")).unwrap();
    eventually(|| {
        let mut visited = Vec::new();
        broker.visit_open_topics(|topic| visited.push(topic.name().to_owned()));
        visited.is_empty()
    });
    assert_eq!(broker.open_topics(), [""; 0]);
}

#[test]
fn replication_backlog_and_state_are_reported() {
    let start = |cluster| Server::builder().set("clusterName", cluster).unwrap().in_memory().unwrap();
    let (east, west) = (start("east"), start("west"));
    let cluster = json!({ "brokerServiceUrl": west.url() }).to_string();
    assert_eq!(http(&east, "PUT", "clusters/west", &cluster).0, 200);
    let (status, reason) =
        http(&east, "POST", "namespaces/public/default/replication", r#"["east", "west"]"#);
    assert!(status < 300, "{reason}");
    let (mut producer, _) = publish(&east, "t", 2);
    let remote = || stats(&east, "t")["replication"]["west"].clone();
    eventually(|| remote()["msgOutCount"] == 2 && remote()["replicationBacklog"] == 0);
    let state = || {
        let (_, metrics) = fetch(&east, "/metrics");
        let names = ["pulsar_replication_connected_count", "pulsar_replication_backlog"];
        names.map(|name| sample(&metrics, name, "remote_cluster=\"west\"").unwrap())
    };
    assert_eq!(state(), [1, 0]);
    assert!(fetch(&east, "/").1.contains(">1 of 1<"));

    let has_inbound_rate = |server| {
        let (_, metrics) = fetch(server, "/metrics");
        metrics.lines().any(|line| {
            line.starts_with("pulsar_replication_rate_in{") && line.contains("remote_cluster=\"east\"")
        })
    };
    assert_eq!([&east, &west].map(has_inbound_rate), [false, true]);

    drop(west);
    producer.publish(2, b"late");
    eventually(|| state() == [0, 1]);
    assert_has(&remote(), &json!({ "connected": false, "replicationBacklog": 1 }));
    eventually(|| remote()["lastError"].as_str().is_some_and(|error| error.contains("west")));
    assert!(fetch(&east, "/").1.contains(">0 of 1<"));
    wait(east.broker().unload_topic("t")).unwrap();
    eventually(|| state() == [0, 1]);
}
