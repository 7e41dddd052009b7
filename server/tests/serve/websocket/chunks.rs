//! Chunked messages that are incomplete.

use folio::Server;
use folio_wire::{Entry, Metadata};

use super::{CONSUMER, await_backlog, open};
use crate::client::{Client, send_entry, server};

const EXPIRY: &str = "expireTimeOfIncompleteChunkedMessageMillis=1&subscriptionInitialPosition=Earliest";

/// Publishes one of the two chunks of the message `uuid`. Its payload is its index.
fn publish_chunk(server: &Server, topic: &str, uuid: &str, index: u32) {
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.chunk_uuid = Some(uuid);
    metadata.chunk_id = Some(index);
    metadata.chunks = Some(2);

    let mut producer = Client::producer(server, topic);
    producer.write(&send_entry(0, &Entry::new(metadata, index.to_string().as_bytes()).encode().unwrap()));
    producer.receipt(0);
}

#[test]
fn the_chunks_of_incomplete_messages_leave_the_backlog() {
    let sessions = ["Exclusive", "Shared", "Key_Shared"].map(|kind| {
        let server = server();
        publish_chunk(&server, "orders", "without a start", 1);
        publish_chunk(&server, "orders", "without an end", 0);
        Client::producer(&server, "orders").publish(0, b"plain");

        let mut consumer = open(&server, &format!("{CONSUMER}?{EXPIRY}&subscriptionType={kind}"));
        assert_eq!(consumer.take(), "plain");
        (consumer, server)
    });
    for (_consumer, server) in &sessions {
        await_backlog(server, 0);
    }
}

#[test]
fn a_message_whose_last_chunk_is_withheld_does_not_expire() {
    let server = server();
    let mut client = Client::producer(&server, "held");
    let id = client.begin();
    publish_chunk(&server, "held", "complete", 0);
    client.publish(0, b"plain");
    client.publish_in(id, "aborted");
    publish_chunk(&server, "held", "complete", 1);
    let mut consumer = open(&server, &format!("v3/consumer/sub?topics=held,orders&{EXPIRY}"));
    assert_eq!(consumer.take(), "plain");

    // The expiry of a later chunk shows that the session has checked the earlier one.
    publish_chunk(&server, "orders", "abandoned", 0);
    await_backlog(&server, 0);
    assert_eq!(client.end(id, false), Ok(()));
    assert_eq!(consumer.take(), "01");
}
