//! The replication clusters and the replicator's rate of single topics.

use std::fs;
use std::path::Path;

use folio::Server;
use folio_broker::wait;
use folio_test_support::{TempDir, wait_until};

use super::wait_until_replicated;
use super::{NAMESPACE, builder, cluster_data, pair, publish, receive, remotes, set_clusters, start, text};
use crate::client::{change, http};
use crate::cluster::Brokers;

const ORDERS: &str = "persistent/public/default/orders";
const OWN: &str = "persistent/public/default/orders/replication";
const BOTH: &str = r#"["eu","us"]"#;

fn add_cluster(source: &Server, address: std::net::SocketAddr) {
    assert_eq!(http(source, "PUT", "clusters/eu", &cluster_data(address)).0, 200);
}

#[test]
fn a_topic_has_its_own_list_until_it_is_removed() {
    let (us, eu) = (start("us"), start("eu"));
    add_cluster(&us, eu.address());
    publish(&us, "orders", "a");
    wait(us.broker().unload_topic("orders")).unwrap();
    assert_eq!(http(&us, "GET", OWN, ""), (200, String::new()));
    assert_eq!(http(&us, "GET", &format!("{OWN}?applied=true"), "").1, r#"["us"]"#);
    change(&us, "POST", OWN, BOTH);
    publish(&us, "orders", "b");
    publish(&us, "other", "x");
    assert_eq!((receive(&eu, "orders", 1), remotes(&us, "other").len()), ("b".to_owned(), 0));

    // The namespace's list neither restarts nor removes the topic's remote.
    set_clusters(&us, BOTH);
    set_clusters(&us, r#"["us"]"#);
    publish(&us, "orders", "c");
    wait_until_replicated(&us, "orders");
    set_clusters(&us, BOTH);
    change(&us, "POST", OWN, r#"["us"]"#);
    publish(&us, "orders", "d");
    assert_eq!((remotes(&us, "orders").len(), remotes(&us, "other").len()), (0, 1));
    change(&us, "DELETE", OWN, "");
    publish(&us, "orders", "e");
    wait_until_replicated(&us, "orders");
    assert_eq!((text(&us, "orders"), text(&eu, "orders")), ("abcde".to_owned(), "bce".to_owned()));
}

/// Damages the records that have a limit on unacknowledged messages, and serves the repaired store.
fn repair_after_damage(data: &Path, repaired: &Path) -> Server {
    let mut bytes = fs::read(data.join("metadata.redb")).unwrap();
    for at in 0..bytes.len() {
        if bytes[at] == b'm' && bytes[at..].starts_with(b"maxUnacked") {
            bytes[at] ^= 1;
        }
    }
    fs::write(data.join("metadata.redb"), bytes).unwrap();
    let losses = folio::repair_directory(data, repaired, true, &mut drop).unwrap().other_losses;
    assert!(losses.iter().any(|loss| loss.contains("of the topic")), "{losses:?}");
    builder("us").open(repaired).unwrap()
}

#[test]
fn a_topic_whose_record_is_lost_is_held_and_replicated_as_before() {
    let (folder, eu) = (TempDir::new("serve-topic-replication"), start("eu"));
    let [data, repaired] = ["data", "repaired"].map(|name| folder.path().join(name));
    let us = builder("us").open(&data).unwrap();
    add_cluster(&us, eu.address());
    set_clusters(&us, BOTH);
    let copied = "persistent/public/default/copied";
    for topic in [ORDERS, copied] {
        change(&us, "PUT", topic, "");
        change(&us, "POST", &format!("{topic}/maxUnackedMessagesOnConsumer"), "5");
    }
    change(&us, "POST", OWN, r#"["us"]"#);
    publish(&us, "orders", "a");
    publish(&us, "copied", "a");
    us.shutdown().unwrap();

    let us = repair_after_damage(&data, &repaired);
    for (topic, count) in [("orders", 0), ("copied", 1)] {
        publish(&us, topic, "b");
        assert_eq!(remotes(&us, topic).len(), count, "{topic}");
        let properties = wait(us.broker().existing_topic(topic)).unwrap().ledger().properties();
        assert!(properties.contains_key("folio.held"), "{topic}");
    }
    assert_eq!(http(&us, "GET", OWN, "").1, r#"["us"]"#);
    assert_eq!(http(&us, "GET", &format!("{copied}/replication"), "").1, "");
}

#[test]
fn a_backlog_survives_the_move_between_lists_and_the_loss_of_the_topics_record() {
    let (folder, eu) = (TempDir::new("serve-topic-replication"), start("eu"));
    let [data, repaired] = ["data", "repaired"].map(|name| folder.path().join(name));
    let (us, silent) =
        (builder("us").open(&data).unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    add_cluster(&us, silent.local_addr().unwrap());
    set_clusters(&us, BOTH);
    publish(&us, "orders", "ab");
    change(&us, "POST", OWN, BOTH);
    change(&us, "POST", &format!("{ORDERS}/maxUnackedMessagesOnConsumer"), "5");
    set_clusters(&us, r#"["us"]"#);
    // Earlier releases would remove a remote that the first property lists.
    let properties = wait(us.broker().existing_topic("orders")).unwrap().ledger().properties();
    assert_eq!((&*properties["folio.geo"], &*properties["folio.geo.topic"]), ("", "eu"));
    us.shutdown().unwrap();

    let us = repair_after_damage(&data, &repaired);
    assert_eq!(http(&us, "GET", OWN, "").1, BOTH);
    assert_eq!(http(&us, "POST", "clusters/eu", &cluster_data(eu.address())).0, 200);
    assert_eq!(receive(&eu, "orders", 2), "ab");
}

#[test]
fn partitions_share_the_list_and_the_rate_of_their_topic() {
    let (us, eu) = (start("us"), start("eu"));
    add_cluster(&us, eu.address());
    change(&us, "PUT", &format!("{ORDERS}/partitions"), "2");
    change(&us, "POST", OWN, BOTH);
    change(&us, "POST", &format!("{ORDERS}/partitions"), "3");
    wait_until("the destination has all partitions", || {
        http(&eu, "GET", &format!("{ORDERS}/partitions"), "").1.contains(r#""partitions":3"#)
    });
    publish(&us, "orders-partition-0", "a");
    assert_eq!(receive(&eu, "orders-partition-0", 1), "a");
    let rate = || {
        let options = remotes(&us, "orders-partition-0").remove(0).options;
        (options.rate.messages, options.is_rate_relative)
    };
    let [of_namespace, own] = [NAMESPACE, ORDERS].map(|owner| format!("{owner}/replicatorDispatchRate"));
    change(&us, "POST", &own, r#"{"dispatchThrottlingRateInMsg":10,"relativeToPublishRate":true}"#);
    change(&us, "POST", &of_namespace, r#"{"dispatchThrottlingRateInMsg":20}"#);
    assert_eq!(rate(), (10, true));
    change(&us, "DELETE", &own, "");
    assert_eq!(rate(), (20, false));
}

#[test]
fn a_listed_cluster_stays_until_the_topic_is_deleted() {
    let (us, _eu) = pair();
    publish(&us, "orders", "a");
    for (path, body, status) in [
        (OWN, "[]", 412),
        (OWN, "null", 412),
        (OWN, r#"["eu"]"#, 412),
        (OWN, r#""us""#, 400),
        (OWN, r#"["us","mars"]"#, 403),
        ("persistent/public/default/missing/replication", BOTH, 404),
        ("persistent/public/default/orders-partition-0/replication", BOTH, 412),
        ("non-persistent/public/default/orders/replication", BOTH, 412),
        ("persistent/public/default/orders/replication?isGlobal=true", BOTH, 501),
    ] {
        assert_eq!(http(&us, "POST", path, body).0, status, "{path} {body}");
    }
    assert_eq!(text(&us, "orders"), "a");
    change(&us, "POST", OWN, BOTH);
    set_clusters(&us, r#"["us"]"#);
    for (method, path, body) in [
        ("DELETE", "clusters/eu", ""),
        ("POST", "tenants/public", r#"{"allowedClusters":["us"]}"#),
        ("DELETE", ORDERS, ""),
    ] {
        let (status, reason) = http(&us, method, path, body);
        assert!(status == 412 && reason.contains("default/orders"), "{path}: {status} {reason}");
    }
    change(&us, "DELETE", &format!("{ORDERS}?force=true"), "");
    publish(&us, "orders", "b");
    assert_eq!(remotes(&us, "orders").len(), 0);
    change(&us, "DELETE", "clusters/eu", "");
}

#[test]
fn the_owner_replicates_a_topic_whose_list_was_set_on_another_broker() {
    let (mut us, eu) =
        (Brokers::start_with(2, |builder| builder.set("clusterName", "us").unwrap()), start("eu"));
    let topic = us.topic_on(1, "orders");
    let path = format!("persistent/public/default/{}/replication", topic.rsplit('/').next().unwrap());
    add_cluster(us.server(0), eu.address());
    publish(us.server(1), &topic, "a");
    change(us.server(0), "POST", &path, BOTH);
    assert_eq!(receive(&eu, &topic, 1), "a");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    assert_eq!(http(us.server(1), "POST", "clusters/eu", &cluster_data(silent.local_addr().unwrap())).0, 200);
    publish(us.server(1), &topic, "b");
    us.stop(1).unwrap();
    assert_eq!(http(us.server(0), "POST", "clusters/eu", &cluster_data(eu.address())).0, 200);
    assert_eq!(receive(&eu, &topic, 2), "ab");
}
