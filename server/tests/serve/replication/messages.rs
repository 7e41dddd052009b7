//! What arrives at the destination.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::MAX_MESSAGE_BYTES;
use folio_wire::{Entry, Metadata};

use super::forwarder::Forwarder;
use super::{entries, pair, publish, receive, replicate, start, text, wait_for_error, wait_until_replicated};
use crate::client::{Client, change, http, send_entry};

const PARTITIONS: &str = "persistent/public/default/orders/partitions";

pub(super) fn publish_entries(server: &Server, entries: &[Vec<u8>]) {
    let mut producer = Client::producer(server, "orders");
    for (sequence_id, entry) in (0..).zip(entries) {
        producer.write(&send_entry(sequence_id, entry));
        producer.receipt(sequence_id);
    }
}

pub(super) fn encode(payload: &[u8], change: impl FnOnce(&mut Metadata<'static>)) -> Vec<u8> {
    let mut metadata = Metadata::new("producer", 0, 1);
    change(&mut metadata);
    Entry::new(metadata, payload).encode().unwrap()
}

#[test]
fn a_copy_keeps_its_payload_and_metadata() {
    let (us, eu) = pair();
    let chunk = |id| {
        move |metadata: &mut Metadata<'static>| {
            (metadata.chunk_uuid, metadata.chunks, metadata.chunk_id) = (Some("uuid"), Some(2), Some(id));
        }
    };
    let originals = [
        encode(&vec![1; MAX_MESSAGE_BYTES], chunk(0)),
        encode(b"last chunk", chunk(1)),
        encode(b"batch", |metadata| (metadata.messages_in_batch, metadata.compression) = (Some(3), 3)),
        encode(b"", |metadata| {
            (metadata.deliver_at_ms, metadata.partition_key) = (Some(1 << 50), Some(&b"key"[..]));
        }),
    ];
    publish_entries(&us, &originals);
    wait_until_replicated(&us, "orders");
    let copies = entries(&eu, "orders");
    assert_eq!(copies.len(), originals.len());
    for (copy, original) in copies.iter().zip(&originals) {
        let mut copy = Entry::parse(copy).unwrap();
        assert_eq!(copy.metadata.replicated_from.take(), Some("us"));
        copy.metadata.properties = folio_wire::Properties::default();
        assert!(copy.encode().unwrap() == *original);
    }
}

#[test]
fn a_full_mesh_delivers_each_message_once_to_the_clusters_that_it_names() {
    let servers = ["a", "b", "c"].map(|name| (name, start(name)));
    for (local, server) in &servers {
        let others = servers.iter().filter(|(name, _)| name != local);
        replicate(server, local, &others.map(|(name, server)| (*name, server.address())).collect::<Vec<_>>());
    }
    let only = |clusters| move |metadata: &mut Metadata<'static>| metadata.set_replicate_to(clusters);
    publish_entries(&servers[0].1, &[encode(b"L", only(&["__local__"])), encode(b"C", only(&["c"]))]);
    for (name, server) in &servers {
        publish(server, "orders", name);
    }
    // The second pass would let a copy be forwarded.
    for (_, server) in servers.iter().chain(&servers) {
        wait_until_replicated(server, "orders");
    }
    let sorted = |server| {
        let mut characters: Vec<_> = text(server, "orders").chars().collect();
        characters.sort_unstable();
        String::from_iter(characters)
    };
    assert_eq!(servers.each_ref().map(|(_, server)| sorted(server)), ["CLabc", "abc", "Cabc"]);
}

#[test]
fn all_topics_share_one_connection() {
    let (us, eu) = (start("us"), start("eu"));
    let forwarder = Forwarder::new(Some(eu.address()));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    for topic in (0..20).map(|index| index.to_string()) {
        publish(&us, &topic, "x");
        assert_eq!(receive(&eu, &topic, 1), "x");
    }
    assert_eq!(forwarder.state().connections, 1);
}

#[test]
fn a_partitioned_topic_arrives_with_its_count_and_grows() {
    let (us, eu) = pair();
    let has = |count: u32| http(&eu, "GET", PARTITIONS, "").1.contains(&format!("\"partitions\":{count}"));
    change(&us, "PUT", PARTITIONS, "3");
    publish(&us, "orders-partition-1", "abc");
    wait_until_replicated(&us, "orders-partition-1");
    assert!(has(3));
    assert_eq!(text(&eu, "orders-partition-1"), "abc");
    change(&us, "POST", PARTITIONS, "5");
    wait_until("the destination has grown without a publish", || has(5));
}

#[test]
fn a_topic_that_is_partitioned_on_one_side_only_is_reported() {
    let (us, eu) = pair();
    publish(&eu, "orders", "x");
    change(&us, "PUT", PARTITIONS, "2");
    publish(&us, "orders-partition-0", "a");
    wait_for_error(&us, "orders-partition-0", "is not partitioned");
    change(&eu, "PUT", &PARTITIONS.replace("orders", "events"), "2");
    publish(&us, "events", "a");
    wait_for_error(&us, "events", "is partitioned");
}
