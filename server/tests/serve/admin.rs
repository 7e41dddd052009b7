//! The admin routes, and their effect on clients.

mod orphans;

use std::io::Read;

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use crate::client::{Client, ID, change, http, http_with, server};

const PARTITIONS: &str = "persistent/public/default/orders/partitions";

/// Returns the number of partitions that a client sees.
fn partitions(server: &Server, topic: &str) -> u32 {
    let request =
        Command::PartitionedMetadata(message!(command::PartitionedMetadata { topic: topic.to_owned() }));
    match Client::connect(server.address()).request(&request) {
        Command::PartitionedMetadataResponse(response) => response.partitions.unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Returns `true` if `topic` recognizes a repeated message as a duplicate.
fn deduplicates(server: &Server, topic: &str) -> bool {
    let mut producer = Client::producer(server, topic);
    assert!(producer.publish(0, b"message").entry >= 0);
    producer.publish(0, b"message").entry == -1
}

#[test]
fn partition_counts_survive_a_restart() {
    let directory = TempDir::new("serve-partitions");
    let server = Server::builder().open(directory.path()).unwrap();
    let [fixed, deleted] = ["fixed", "deleted"].map(|topic| PARTITIONS.replace("orders", topic));
    for path in [PARTITIONS, &fixed, &deleted] {
        change(&server, "PUT", path, "2");
    }
    change(&server, "POST", PARTITIONS, "5");
    change(&server, "DELETE", &deleted, "");
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(["orders", "fixed", "deleted"].map(|topic| partitions(&server, topic)), [5, 2, 0]);
    assert_eq!(http(&server, "PUT", PARTITIONS, "7").0, 409);
    assert_eq!(http(&server, "GET", &deleted, "").0, 404);
}

#[test]
fn deduplication_policies_override_the_namespace_and_survive_a_restart() {
    const TOPICS: [&str; 4] = ["inherits", "own", "inherits-all-partition-1", "own-all-partition-1"];
    const NAMESPACE: &str = "namespaces/public/default/deduplication";
    let policy = |topic: &str| format!("persistent/public/default/{topic}/deduplicationEnabled");
    let observe = |server: &Server| TOPICS.map(|topic| deduplicates(server, topic));
    let directory = TempDir::new("serve-deduplication");
    let mut server = Server::builder().open(directory.path()).unwrap();
    for topic in ["inherits-all", "own-all"] {
        change(&server, "PUT", &PARTITIONS.replace("orders", topic), "2");
    }
    assert_eq!(observe(&server), [false; 4]);

    for namespace in [true, false] {
        change(&server, "POST", NAMESPACE, &namespace.to_string());
        for topic in ["own", "own-all"] {
            change(&server, "POST", &policy(topic), &(!namespace).to_string());
        }
        let expected = [namespace, !namespace, namespace, !namespace];
        assert_eq!(observe(&server), expected);
        server.shutdown().unwrap();
        server = Server::builder().open(directory.path()).unwrap();
        assert_eq!(observe(&server), expected);
        assert_eq!(http(&server, "GET", NAMESPACE, ""), (200, namespace.to_string()));
        assert_eq!(http(&server, "GET", &policy("own-all"), ""), (200, (!namespace).to_string()));
        assert_eq!(http(&server, "GET", &policy("inherits"), ""), (200, String::new()));
    }
    for topic in ["own", "own-all"] {
        change(&server, "DELETE", &policy(topic), "");
    }
    assert_eq!(observe(&server), [false; 4]);
    assert_eq!(partitions(&server, "own-all"), 2);
}

#[test]
fn a_refused_delete_removes_no_partition() {
    let server = server();
    change(&server, "PUT", PARTITIONS, "2");
    let mut idle = Client::producer(&server, "orders-partition-0");
    idle.publish(0, b"kept");
    idle.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
    let mut busy = Client::producer(&server, "orders-partition-1");

    assert_eq!(http(&server, "DELETE", PARTITIONS, "").0, 412);
    assert_eq!(partitions(&server, "orders"), 2);
    assert_eq!(busy.publish(0, b"message").entry, 0);
    assert_eq!(Client::consumer(&server, "orders-partition-0", "subscription").last_message_id().entry, 0);

    change(&server, "DELETE", &format!("{PARTITIONS}?force=true"), "");
    assert!(matches!(busy.response(), Command::CloseProducer(_)));
    assert_eq!(partitions(&server, "orders"), 0);
}

#[test]
fn a_request_head_over_64_kib_is_refused() {
    let server = server();
    for (padding, status) in [(65_000, 200), (65_536, 431), (70_000, 431)] {
        let mut client = Client::open(server.http_address());
        let head = format!(
            "GET /admin/v2/clusters HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n",
            "x".repeat(padding)
        );
        client.write(head.as_bytes());
        let mut start = [0; 12];
        client.0.read_exact(&mut start).unwrap();
        assert_eq!(start, format!("HTTP/1.1 {status}").as_bytes(), "{padding}");
    }
}

#[test]
fn a_request_from_a_web_page_is_refused() {
    let server = server();
    assert_eq!(http_with(&server, "PUT", PARTITIONS, "Origin: http://localhost\r\n", "2").0, 403);
    assert_eq!(partitions(&server, "orders"), 0);
    assert_eq!(http(&server, "GET", "brokers/health", ""), (200, "ok".to_owned()));
}
