//! Readers that stop at the end of a topic whose entries a client producer cannot create, or that is trimmed.

use std::time::Duration;

use bytes::Bytes;
use folio_broker::client::{Consumer, ReceiveError};
use folio_broker::{Publish, TopicPolicies};
use folio_wire::{BatchMessage, Entry, Metadata};

use crate::helpers::{MINUTE, SECOND, broker};
use crate::support::node::{TestNode, producer};

fn read_all(node: &TestNode, reader: &Consumer) -> Vec<Bytes> {
    let mut payloads = Vec::new();
    loop {
        match node.done(reader.receive()) {
            Ok(message) => payloads.push(message.payload),
            Err(error) => break assert_eq!(error, ReceiveError::ReachedEnd),
        }
    }
    payloads
}

#[test]
fn last_batch_is_received_whole_and_a_last_marker_is_skipped() {
    let node = broker();
    let (_, mut raw) = producer(&node.topic(), "raw");
    let mut payload = Vec::new();
    for body in ["a", "b", "c"] {
        BatchMessage::new(body.as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut batch = Metadata::new("raw", 0, 0);
    batch.messages_in_batch = Some(3);
    let batch = Entry::new(batch, &payload).encode().unwrap();
    let _backpressure = raw.publish(Publish { messages: 3, ..Publish::new(0, batch.into()) });
    node.run();
    let builder = node.broker.reader("orders").queue_size(1).stop_at_end();
    let ends_at_batch = node.ok(builder.clone());

    let mut marker = Metadata::new("raw", 3, 0);
    marker.marker_type = Some(10);
    let _backpressure = raw.publish(Publish::new(3, Entry::new(marker, &[]).encode().unwrap().into()));
    node.run();
    let ends_at_marker = node.ok(builder);
    node.send(&node.producer(), "late");

    assert_eq!(node.ok(ends_at_batch.receive()).payload, "a");
    node.ok(node.broker.unload_topic("orders"));
    assert_eq!(read_all(&node, &ends_at_batch), ["b", "c"]);
    assert_eq!(read_all(&node, &ends_at_marker), ["a", "b", "c"]);
}

#[test]
fn reader_ends_at_once_if_everything_up_to_its_end_is_trimmed() {
    let node = broker();
    let consumer = node.consumer();
    let first = node.send(&node.producer(), "trimmed");
    let reader = node.ok(node.broker.reader("orders").stop_at_end());
    assert_eq!(read_all(&node, &reader), ["trimmed"]);

    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retention(Duration::ZERO, 0)));
    node.drain(&consumer);
    node.ok(node.broker.unload_topic("orders"));
    node.send(&node.producer(), "late");
    node.pass(10 * MINUTE, MINUTE);
    assert!(!node.topic().ledger().contains(first));

    node.ok(reader.seek(first));
    // The reader attaches again after a backoff.
    node.pass(SECOND, SECOND);
    assert!(read_all(&node, &reader).is_empty());
}
