//! Negative acknowledgements and dead letters, in batches and at the limits.

use folio::Server;
use folio_wire::{BatchMessage, Entry, Metadata};
use serde_json::{Value, json};

use super::{CONSUMER, PRODUCER, Session, TOPIC, await_backlog, open, payload};
use crate::client::{Client, change, send_entry, server, server_with};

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

#[test]
fn a_message_that_is_too_large_for_a_dead_letter_is_delivered_again() {
    let server = server_with(|limits| limits.max_message_bytes = 100_000);
    let mut consumer = open(&server, &format!("{CONSUMER}?{SHARED}&maxRedeliverCount=1"));
    let (mut metadata, compressed) =
        (Metadata::new("p", 0, 1), lz4_flex::block::compress(&vec![b'x'; 100_001]));
    (metadata.compression, metadata.uncompressed_bytes) = (1, 100_001);
    let mut producer = Client::producer(&server, "orders");
    producer.write(&send_entry(0, &Entry::new(metadata, &compressed).encode().unwrap()));
    for count in 0..4 {
        let message = consumer.receive();
        assert_eq!(message["redeliveryCount"], count);
        reject(&mut consumer, &message);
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
