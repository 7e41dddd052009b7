//! Tests geo-replication between servers, and with mocks of Pulsar's replicator and broker.

mod clusters;
#[cfg(unix)]
mod crash;
mod failures;
pub(crate) mod forwarder;
mod messages;
mod namespaces;
mod pulsar;
mod repair;
mod schemas;
mod security;
#[cfg(unix)]
mod shutdown;
mod subscriptions;
pub(crate) mod to_pulsar;
mod topics;

use std::net::SocketAddr;

use folio::{Server, ServerBuilder};
use folio_broker::{RemoteStatus, wait};
use folio_test_support::wait_until;
use folio_wire::Entry;
use folio_wire::protocol::Command;
use serde_json::json;

use crate::client::{Client, change, http};

const NAMESPACE: &str = "namespaces/public/default";
const REPLICATION: &str = "namespaces/public/default/replication";

fn builder(cluster: &str) -> ServerBuilder {
    Server::builder().set("clusterName", cluster).unwrap()
}

pub(crate) fn start(cluster: &str) -> Server {
    builder(cluster).in_memory().unwrap()
}

fn cluster_data(address: SocketAddr) -> String {
    json!({ "brokerServiceUrl": format!("pulsar://{address}") }).to_string()
}

#[track_caller]
fn set_clusters(server: &Server, clusters: &str) {
    assert_eq!(http(server, "POST", REPLICATION, clusters), (200, String::new()));
}

/// Makes `public/default` of `source`, whose name is `local`, replicate to `destinations`.
#[track_caller]
pub(crate) fn replicate(source: &Server, local: &str, destinations: &[(&str, SocketAddr)]) {
    for (name, address) in destinations {
        assert_eq!(http(source, "PUT", &format!("clusters/{name}"), &cluster_data(*address)).0, 200);
    }
    let names: Vec<_> = destinations.iter().map(|(name, _)| *name).chain([local]).collect();
    set_clusters(source, &json!(names).to_string());
}

/// Lets a copy of a store replicate.
#[track_caller]
pub(crate) fn resume_replication(server: &Server) {
    change(server, "POST", "brokers/resume-replication", "");
}

/// Starts the servers `us` and `eu`, of which the first replicates to the second.
fn pair() -> (Server, Server) {
    let (us, eu) = (start("us"), start("eu"));
    replicate(&us, "us", &[("eu", eu.address())]);
    (us, eu)
}

pub(crate) fn remotes(server: &Server, topic: &str) -> Vec<RemoteStatus> {
    wait(server.broker().existing_topic(topic)).unwrap().remotes()
}

#[track_caller]
fn wait_until_replicated(server: &Server, topic: &str) {
    assert!(!remotes(server, topic).is_empty());
    wait_until("the backlog is sent", || remotes(server, topic).iter().all(|remote| remote.backlog == 0));
}

/// Waits until the last error of the topic's only remote contains `text`, and returns that error.
#[track_caller]
fn wait_for_error(server: &Server, topic: &str, text: &str) -> String {
    let error = || remotes(server, topic).remove(0).last_error.map(|error| error.to_string());
    wait_until(text, || error().is_some_and(|error| error.contains(text)));
    error().unwrap()
}

/// Publishes one message for each character of `text`.
pub(crate) fn publish(server: &Server, topic: &str, text: &str) {
    let mut producer = Client::producer(server, topic);
    for (sequence_id, byte) in (0..).zip(text.bytes()) {
        producer.publish(sequence_id, &[byte]);
    }
}

/// Returns all entries of `topic`, which must not be empty.
fn entries(server: &Server, topic: &str) -> Vec<Vec<u8>> {
    let mut consumer = Client::consumer(server, topic, &format!("reader-{:?}", std::time::Instant::now()));
    let (last, mut entries) = (consumer.last_message_id(), Vec::new());
    assert!(last.entry >= 0, "{topic} is empty");
    consumer.flow(1_000_000);
    loop {
        let (Command::Message(message), entry) = consumer.read().unwrap() else { continue };
        entries.push(entry);
        if (message.message_id.ledger, message.message_id.entry) == (last.ledger, last.entry) {
            return entries;
        }
    }
}

/// Returns the concatenated payloads of `topic`.
pub(crate) fn text(server: &Server, topic: &str) -> String {
    let payload = |entry: &Vec<u8>| Entry::parse(entry).unwrap().payload.to_vec();
    String::from_utf8(entries(server, topic).iter().flat_map(payload).collect()).unwrap()
}

/// Reads `count` messages of `topic` as they arrive, and returns their concatenated payloads.
pub(crate) fn receive(server: &Server, topic: &str, count: u32) -> String {
    let mut consumer = Client::consumer(server, topic, &format!("receiver-{count}"));
    consumer.flow(count);
    String::from_utf8((0..count).flat_map(|_| consumer.message().2).collect()).unwrap()
}
