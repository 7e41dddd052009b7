//! A producer gets no receipt for a message that a consumer would discard, or whose frame it would refuse.

use folio_wire::protocol::command::ErrorCode;
use folio_wire::protocol::{Command, FRAME_PADDING, MAX_MESSAGE_BYTES};
use folio_wire::{Entry, Metadata};

use crate::client::{
    Client, ENCRYPTION_KEY, ID, send, send_entry, server, server_with, subscribe, with_metadata_fields,
};
use crate::replication::{receive, replicate};

const JAVA: &str = "Pulsar-Java-v5.0.1";
const MAX_BYTES: usize = 100_000;

fn java_consumer(server: &folio::Server, topic: &str) -> Client {
    let mut consumer = Client::with_version(server, JAVA);
    consumer.succeed(&subscribe(topic, "s", ID));
    consumer.flow(1_000_000);
    consumer
}

fn start(cluster: &str, max_bytes: usize) -> folio::Server {
    let builder = folio::Server::builder().set("clusterName", cluster).unwrap();
    builder.set("maxMessageSize", &max_bytes.to_string()).unwrap().in_memory().unwrap()
}

fn entry_with(payload_bytes: usize, change: impl FnOnce(&mut Metadata<'static>)) -> Vec<u8> {
    let mut metadata = Metadata::new("producer", 0, 1);
    change(&mut metadata);
    Entry::new(metadata, &vec![7; payload_bytes]).encode().unwrap()
}

fn chunk(metadata: &mut Metadata<'static>) {
    metadata.chunk_uuid = Some("uuid");
    metadata.chunks = Some(2);
    metadata.chunk_id = Some(0);
}

/// Returns `true` if `entry` gets a receipt, and `false` if it is refused for its size.
#[track_caller]
fn is_accepted(producer: &mut Client, entry: &[u8]) -> bool {
    producer.write(&send_entry(0, entry));
    match producer.response() {
        Command::SendReceipt(_) => true,
        Command::SendError(error) if error.message.contains("`maxMessageSize`") => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_payload_above_the_limit_is_refused_between_messages_that_are_delivered() {
    for topic in ["orders", "non-persistent://public/default/orders"] {
        let server = server();
        let mut consumer = java_consumer(&server, topic);
        consumer.assert_open();

        let mut producer = Client::producer(&server, topic);
        let large = vec![7; MAX_MESSAGE_BYTES + 100];
        producer.write(&[send(0, b"before"), send(1, &large), send(2, b"after")].concat());

        producer.receipt(0);
        let Command::SendError(error) = producer.response() else { panic!("the message was accepted") };
        assert_eq!((error.sequence_id, error.error()), (1, ErrorCode::NotAllowed));
        assert!(error.message.contains("`maxMessageSize` is 5242880"), "{error:?}");
        producer.receipt(2);

        assert_eq!(consumer.message().2, b"before");
        assert_eq!(consumer.message().2, b"after");
    }
}

#[test]
fn each_kind_of_entry_is_accepted_only_if_the_strictest_client_receives_it() {
    let server = server_with(|limits| limits.max_message_bytes = MAX_BYTES);
    let mut consumer = java_consumer(&server, "orders");
    let mut producer = Client::producer(&server, "orders");

    let encrypted = |bytes| with_metadata_fields(&entry_with(bytes, |_| ()), ENCRYPTION_KEY);
    let with_key = |key: &'static [u8]| entry_with(MAX_BYTES, |metadata| metadata.ordering_key = Some(key));
    let batch = |count| entry_with(MAX_BYTES, |metadata| metadata.messages_in_batch = Some(count));

    for (kind, accepted, refused) in [
        ("plain", entry_with(MAX_BYTES, |_| ()), entry_with(MAX_BYTES + 1, |_| ())),
        ("encrypted", encrypted(MAX_BYTES + 16), encrypted(MAX_BYTES + 17)),
        ("chunk", entry_with(MAX_BYTES + 9_000, chunk), entry_with(MAX_BYTES + 10_000, chunk)),
        ("metadata", with_key(&[7; 9_000]), with_key(&[7; 10_000])),
        ("ack set", batch(1_000), batch(90_000)),
    ] {
        assert!(!is_accepted(&mut producer, &refused), "{kind}");
        assert!(is_accepted(&mut producer, &accepted), "{kind}");
        assert!(consumer.read().unwrap().1 == accepted, "{kind}");
    }
}

#[test]
fn the_largest_entry_reaches_the_consumers_of_a_cluster_with_the_same_limit() {
    let us = start("us", MAX_BYTES);
    let eu = start("eu", MAX_BYTES);
    replicate(&us, "us", &[("eu", eu.address())]);
    let mut consumer = java_consumer(&eu, "orders");

    let mut producer = Client::producer(&us, "orders");
    let mut sizes = (MAX_BYTES..MAX_BYTES + FRAME_PADDING - 100).rev().step_by(10);
    let largest = sizes.find(|bytes| is_accepted(&mut producer, &entry_with(*bytes, chunk)));

    assert_eq!(Some(consumer.message().2.len()), largest);
}

#[test]
fn a_copy_above_the_limit_is_stored_and_does_not_stall_its_stream() {
    let us = start("us", MAX_BYTES + 100);
    let eu = start("eu", MAX_BYTES);
    replicate(&us, "us", &[("eu", eu.address())]);

    let large = "a".repeat(MAX_BYTES + 100);
    let mut producer = Client::producer(&us, "orders");
    producer.publish(0, large.as_bytes());
    producer.publish(1, b"b");

    assert!(receive(&eu, "orders", 2) == large + "b");
}
