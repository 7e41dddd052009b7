//! Delivery to consumers.

use folio_wire::protocol::{Command, command};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use crate::client::{Client, ID, send_entry, server, subscribe};

#[test]
fn a_stalled_consumer_of_a_non_persistent_topic_loses_the_oldest_messages() {
    const TOPIC: &str = "non-persistent://public/default/topic";
    const MESSAGES: u64 = 200;
    let (server, payload) = (server(), vec![7; 256 << 10]);
    let (mut consumer, mut producer) =
        (Client::consumer(&server, TOPIC, "s"), Client::producer(&server, TOPIC));
    for sequence_id in 0..MESSAGES {
        producer.publish(sequence_id, &payload);
    }
    consumer.flow(1_000);
    let mut received = Vec::new();
    while received.last() != Some(&(MESSAGES - 1)) {
        received.push(consumer.message().1);
    }
    assert!(received.len() < 100 && received.is_sorted_by(|a, b| a < b), "{received:?}");
}

#[test]
fn a_seek_with_an_ack_set_resumes_inside_the_batch() {
    let server = server();
    let (mut consumer, mut producer) =
        (Client::consumer(&server, "topic", "s"), Client::producer(&server, "topic"));
    let (mut metadata, mut batch) = (Metadata::new("producer", 1, 1), Vec::new());
    metadata.messages_in_batch = Some(4);
    for _ in 0..4 {
        BatchMessage::new(b"message").encode_into(&mut batch).unwrap();
    }
    producer.publish(0, b"before");
    producer.write(&send_entry(1, &Entry::new(metadata, &batch).encode().unwrap()));
    let mut id = producer.receipt(1);
    producer.publish(5, b"after");

    id.ack_set = vec![0b1100];
    let seek = Command::Seek(message!(command::Seek { consumer_id: ID, message_id: Some(id) }));
    // Clients expect the consumer to be closed before the seek succeeds.
    assert!(matches!(consumer.request(&seek), Command::CloseConsumer(_)));
    assert!(matches!(consumer.response(), Command::Success(_)));
    consumer.succeed(&subscribe("topic", "s", ID));
    consumer.flow(10);
    for expected in [(1, vec![0b1100]), (5, vec![])] {
        let (message, sequence_id, _) = consumer.message();
        assert_eq!((sequence_id, message.ack_set), expected);
    }
}
