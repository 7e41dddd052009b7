//! Negative acknowledgements and dead letters, in batches and at the limits.

use folio::Server;
use folio_wire::{BatchMessage, Entry, Metadata};
use serde_json::{Value, json};

use super::{CONSUMER, PRODUCER, Session, TOPIC, await_backlog, open, payload};
use crate::client::{Client, ENCRYPTION_KEY, change, send_entry, server, server_with, with_metadata_fields};

const SHARED: &str = "subscriptionType=Shared&negativeAckRedeliveryDelay=0";
const DEAD_LETTERS: &str = "v2/consumer/persistent/public/default/orders-sub-DLQ/sub";

fn publish_batch(server: &Server, size: u32) {
    let (mut metadata, mut batch) = (Metadata::new("p", 0, 1), Vec::new());
    (0..size)
        .for_each(|index| BatchMessage::new(index.to_string().as_bytes()).encode_into(&mut batch).unwrap());
    metadata.messages_in_batch = Some(size);
    let mut producer = Client::producer(server, "orders");
    producer.write(&send_entry(0, &Entry::new(metadata, &batch).encode().unwrap()));
    producer.receipt(0);
}

fn reject(consumer: &mut Session, message: &Value) {
    consumer.send(&json!({ "type": "negativeAcknowledge", "messageId": message["messageId"] }));
}

#[test]
fn only_the_rejected_messages_of_a_batch_are_redelivered_and_become_dead_letters() {
    for queue in [1, 1_000] {
        let server = server();
        let mut dead = open(&server, DEAD_LETTERS);
        let mut consumer =
            open(&server, &format!("{CONSUMER}?{SHARED}&maxRedeliverCount=1&receiverQueueSize={queue}"));
        publish_batch(&server, 20);
        for index in (0..20).chain([3]) {
            let message = consumer.receive();
            assert_eq!(payload(&message), index.to_string(), "{queue}");
            if index == 3 { reject(&mut consumer, &message) } else { consumer.acknowledge(&message) }
        }
        await_backlog(&server, 0);
        Client::producer(&server, "orders").publish(0, b"end");
        Client::producer(&server, "orders-sub-DLQ").publish(0, b"end");
        assert_eq!([consumer.take(), dead.take(), dead.take()], ["end", "3", "end"]);
    }
}

#[test]
fn a_rejected_message_does_not_wait_for_the_others_of_its_batch() {
    let server = server();
    let mut consumer = open(&server, &format!("{CONSUMER}?{SHARED}"));
    publish_batch(&server, 3);
    let held = [(); 3].map(|()| consumer.receive());
    for index in [1, 0] {
        reject(&mut consumer, &held[index]);
        assert_eq!(consumer.take(), index.to_string());
    }
    consumer.acknowledge(&held[2]);
    await_backlog(&server, 0);
}

/// Publishes a message, and rejects it until it has become a dead letter.
fn make_dead_letter(server: &Server, metadata: &Metadata<'_>, payload: &[u8]) {
    reject_until_dead(server, &Entry::new(*metadata, payload).encode().unwrap());
}

fn reject_until_dead(server: &Server, entry: &[u8]) {
    let mut consumer =
        open(server, &format!("{CONSUMER}?{SHARED}&maxRedeliverCount=1&cryptoFailureAction=CONSUME"));
    let mut producer = Client::producer(server, "orders");
    producer.write(&send_entry(0, entry));
    for _ in 0..2 {
        let message = consumer.receive();
        reject(&mut consumer, &message);
    }
    await_backlog(server, 0);
}

#[test]
fn a_dead_letter_that_exceeds_the_maximum_size_is_chunked() {
    let server = server_with(|limits| limits.max_message_bytes = 100_000);
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let mut dead = open(&server, DEAD_LETTERS);
    let text = "0123456".repeat(40_000);
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.compression = 1;
    metadata.uncompressed_bytes = text.len().try_into().unwrap();
    // Each chunk repeats this key.
    metadata.ordering_key = Some(&text.as_bytes()[..20_000]);

    make_dead_letter(&server, &metadata, &lz4_flex::block::compress(text.as_bytes()));
    let letter = dead.receive();
    assert_eq!(payload(&letter), text);
    assert_eq!(letter["properties"]["REAL_SUBSCRIPTION"], "sub");
}

#[test]
fn a_dead_letter_keeps_a_null_value_and_a_binary_key() {
    let server = server();
    let mut dead = Client::consumer(&server, "orders-sub-DLQ", "sub");
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.null_value = true;
    metadata.partition_key = Some(b"\xff");

    make_dead_letter(&server, &metadata, b"");
    dead.flow(1);
    let (_, entry) = dead.read().unwrap();
    let letter = Entry::parse(&entry).unwrap().metadata;
    assert!(letter.null_value && letter.partition_key_is_base64);
    assert_eq!(letter.partition_key, Some(&b"/w=="[..]));
}

#[test]
fn a_full_encrypted_batch_becomes_a_dead_letter_with_its_binary_properties() {
    // A protobuf field that `Metadata` cannot write.
    const BINARY_PROPERTY: &[u8] = b"\x22\x06\x0a\x01p\x12\x01\xff";

    let server = server_with(|limits| limits.max_message_bytes = 100_000);
    let mut dead = Client::consumer(&server, "orders-sub-DLQ", "sub");
    let ciphertext = vec![7; 100_000];
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.messages_in_batch = Some(2);

    let entry = Entry::new(metadata, &ciphertext).encode().unwrap();
    reject_until_dead(&server, &with_metadata_fields(&entry, &[ENCRYPTION_KEY, BINARY_PROPERTY].concat()));

    dead.flow(2);
    let (_, entry) = dead.read().unwrap();
    let letter = Entry::parse(&entry).unwrap();
    assert!(letter.metadata.is_encrypted() && letter.payload == ciphertext);
    assert_eq!(letter.metadata.messages_in_batch, Some(2));
    assert_eq!(letter.metadata.properties.get("p"), Some(&b"\xff"[..]));
}

#[test]
fn a_message_that_consumers_would_discard_as_a_dead_letter_is_delivered_again() {
    let store = tempfile::tempdir().unwrap();
    let server = Server::builder().open(store.path()).unwrap();
    drop(Client::consumer(&server, "orders", "sub"));

    // An encrypted batch cannot be split. This one fits into a frame, but exceeds the lowered limit on its payload.
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.messages_in_batch = Some(2);
    let entry = Entry::new(metadata, &vec![7; 101_000]).encode().unwrap();
    let mut producer = Client::producer(&server, "orders");
    producer.write(&send_entry(0, &with_metadata_fields(&entry, ENCRYPTION_KEY)));
    producer.receipt(0);
    drop(producer);
    server.shutdown().unwrap();

    let server = Server::builder().set("maxMessageSize", "100000").unwrap().open(store.path()).unwrap();
    let mut consumer =
        open(&server, &format!("{CONSUMER}?{SHARED}&maxRedeliverCount=1&cryptoFailureAction=CONSUME"));
    for count in 0..4 {
        let message = consumer.receive();
        assert_eq!(message["redeliveryCount"], count);
        reject(&mut consumer, &message);
    }
}

#[test]
fn a_non_durable_pull_consumer_gets_its_unacknowledged_messages_after_an_unload() {
    // With a queue of 1, the session remembers only the first delivery. Without permits for "b", it is still queued.
    for (kind, queue, delivered) in [("Exclusive", 1_000, 3), ("Failover", 1, 3), ("Exclusive", 1_000, 1)] {
        let server = server();
        let options = "subscriptionMode=NonDurable&pullMode=true&negativeAckRedeliveryDelay=0";
        let mut consumer =
            open(&server, &format!("{CONSUMER}?{options}&subscriptionType={kind}&receiverQueueSize={queue}"));
        crate::replication::publish(&server, "orders", "abc");
        consumer.send(&json!({ "type": "permit", "permitMessages": delivered }));
        let messages: Vec<_> = (0..delivered).map(|_| consumer.receive()).collect();
        consumer.acknowledge(&messages[0]);
        await_backlog(&server, 2);

        change(&server, "PUT", &format!("{TOPIC}/unload"), "");
        await_backlog(&server, 2);
        consumer.send(&json!({ "type": "permit", "permitMessages": 10 }));
        let again = [consumer.receive(), consumer.receive()];
        assert_eq!(again.each_ref().map(payload), ["b", "c"]);
        reject(&mut consumer, &again[0]);
        assert_eq!([consumer.take(), consumer.take()], ["b", "c"]);
    }
}

#[test]
fn a_non_durable_shared_consumer_gets_a_delayed_message_after_an_unload() {
    let server = server();
    let mut consumer = open(&server, &format!("{CONSUMER}?{SHARED}&subscriptionMode=NonDurable"));
    let mut producer = open(&server, PRODUCER);
    producer.send(&json!({ "payload": "QQ==", "deliverAfterMs": 1_500 }));
    producer.receive();
    producer.publish("B");
    let first = consumer.take();
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    // On a slow machine, the delay may have ended before the unload.
    while first != "A" && consumer.take() != "A" {}
}

#[test]
fn messages_rejected_in_reverse_order_survive_an_unload_without_a_durable_subscription() {
    let server = server();
    let options =
        "subscriptionMode=NonDurable&pullMode=true&receiverQueueSize=2&negativeAckRedeliveryDelay=200";
    let mut consumer = open(&server, &format!("{CONSUMER}?{options}"));
    crate::replication::publish(&server, "orders", "abcd");
    consumer.send(&json!({ "type": "permit", "permitMessages": 2 }));
    let messages = [consumer.receive(), consumer.receive()];

    // The delay of "b" ends during that of "a". No event shows this, because the broker has no permits left.
    for message in messages.iter().rev() {
        reject(&mut consumer, message);
        std::thread::sleep(std::time::Duration::from_millis(150));
    }
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    await_backlog(&server, 4);

    consumer.send(&json!({ "type": "permit", "permitMessages": 10 }));
    assert_eq!([consumer.take(), consumer.take()], ["a", "b"]);
}

#[test]
fn a_message_acknowledged_during_a_redelivery_stays_so_without_a_durable_subscription() {
    let server = server();
    let options =
        "subscriptionMode=NonDurable&pullMode=true&receiverQueueSize=2&negativeAckRedeliveryDelay=0";
    let mut consumer = open(&server, &format!("{CONSUMER}?{options}"));
    crate::replication::publish(&server, "orders", "abcd");
    consumer.send(&json!({ "type": "permit", "permitMessages": 2 }));
    let messages = [consumer.receive(), consumer.receive()];

    // The session requests the redelivery on its timer's next tick.
    reject(&mut consumer, &messages[1]);
    std::thread::sleep(std::time::Duration::from_millis(20));
    consumer.acknowledge(&messages[0]);
    await_backlog(&server, 3);

    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    await_backlog(&server, 3);
    consumer.send(&json!({ "type": "permit", "permitMessages": 10 }));
    assert_eq!(consumer.take(), "b");
}
