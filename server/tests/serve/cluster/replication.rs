//! Geo-replication from and to a cluster.

use folio::Server;
use folio_test_support::wait_until;

use super::Brokers;
use crate::client::Client;
use crate::replication::{publish, receive, replicate, start, text};

fn cluster(count: usize, name: &'static str) -> Brokers {
    Brokers::start_with(count, move |builder| builder.set("clusterName", name).unwrap())
}

/// Replicates to a port that never answers, so that a backlog builds up.
fn unreachable_destination(source: &Server) -> std::net::TcpListener {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    replicate(source, "us", &[("eu", silent.local_addr().unwrap())]);
    silent
}

fn move_destination(source: &Server, destination: &Server) {
    let data = serde_json::json!({ "brokerServiceUrl": destination.url() }).to_string();
    assert_eq!(crate::client::http(source, "POST", "clusters/eu", &data).0, 200);
}

#[test]
fn a_stream_follows_its_topic_between_the_brokers_of_the_destination() {
    let (us, mut eu) = (start("us"), cluster(2, "eu"));
    let topics = [0, 1].map(|index| eu.topic_on(index, "topic"));
    replicate(&us, "us", &[("eu", eu.server(0).address())]);
    for (index, topic) in topics.iter().enumerate() {
        publish(&us, topic, "ab");
        assert_eq!(receive(eu.server(index), topic, 2), "ab");
    }
    eu.stop(1).unwrap();
    publish(&us, &topics[1], "c");
    assert_eq!(receive(eu.server(0), &topics[1], 3), "abc");
    assert_eq!(text(eu.server(0), &topics[1]), "abc");
}

#[test]
fn the_backlog_of_a_stopped_broker_is_sent_without_any_client() {
    let (mut us, eu) = (cluster(2, "us"), start("eu"));
    let _silent = unreachable_destination(us.server(0));
    let topics = [0, 1].map(|index| us.topic_on(index, "topic"));
    for (index, topic) in topics.iter().enumerate() {
        publish(us.server(index), topic, "ab");
    }
    us.stop(1).unwrap();
    move_destination(us.server(0), &eu);
    for topic in &topics {
        assert_eq!(receive(&eu, topic, 2), "ab");
    }
}

#[test]
fn each_topic_is_replicated_by_one_broker_after_another_has_joined() {
    let (mut us, eu) = (cluster(1, "us"), start("eu"));
    let _silent = unreachable_destination(us.server(0));
    let topics: Vec<_> = (0..40).map(|index| format!("topic-{index}")).collect();
    for topic in &topics {
        Client::producer(us.server(0), topic).publish(0, b"a");
    }
    us.add();
    wait_until("the brokers have divided the topics", || {
        let [old, new] = [0, 1].map(|index| us.server(index).broker().open_topics());
        let count = |topic| usize::from(old.contains(topic)) + usize::from(new.contains(topic));
        !new.is_empty() && topics.iter().all(|topic| count(topic) == 1)
    });
    move_destination(us.server(1), &eu);
    for topic in &topics {
        assert_eq!(receive(&eu, topic, 1), "a");
        assert_eq!(text(&eu, topic), "a");
    }
}
