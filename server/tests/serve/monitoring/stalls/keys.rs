//! `Key_Shared` subscriptions in which keys wait.

use std::ops::Range;

use folio::Server;
use folio_wire::protocol::command::SubscriptionType::KeyShared;
use folio_wire::protocol::command::{HashRange, KeySharedPolicy, MessageId};
use folio_wire::{Entry, Metadata, message};

use super::{SUBSCRIPTION, assert_advancing, assert_reasons, concurrently, position};
use crate::client::{Client, send_entry, server};
use crate::monitoring::{acknowledge, eventually, join, receive, stats, subscription};
use crate::transactions::raw_http;

/// The low 16 bits of the `MurmurHash3` of "hello", 0x248bfa47.
const HASH: i32 = 0xfa47;

#[test]
fn reasons_appear_and_end_with_their_cause() {
    concurrently!(blocked_key, full_consumer_and_full_queue);
}

fn publish(server: &Server, key: &str, sequence_ids: Range<u64>) -> Vec<MessageId> {
    let (mut producer, mut frames) = (Client::producer(server, "t"), Vec::new());
    for sequence_id in sequence_ids.clone() {
        let mut metadata = Metadata::new("producer", sequence_id, 1);
        metadata.partition_key = Some(key.as_bytes());
        frames.extend(send_entry(sequence_id, &Entry::new(metadata, b"message").encode().unwrap()));
    }
    producer.write(&frames);
    sequence_ids.map(|sequence_id| producer.receipt(sequence_id)).collect()
}

fn sticky(server: &Server, name: &str, start: i32, end: i32) -> Client {
    let mut request = subscription("t", "s", KeyShared, name);
    let hash_ranges = vec![message!(HashRange { start, end })];
    request.key_shared = Some(message!(KeySharedPolicy { is_sticky: true, hash_ranges }));
    join(server, request)
}

fn blocked_key() {
    let server = Server::builder()
        .set("subscriptionKeySharedUseConsistentHashing", "false")
        .unwrap()
        .in_memory()
        .unwrap();
    let draining = || stats(&server, "t")["subscriptions"]["s"]["drainingHashesCount"].take();
    let mut old = join(&server, subscription("t", "s", KeyShared, "old"));
    let held = publish(&server, "a", 0..1);
    receive(&mut old, 1);
    old.flow(100);
    // The second consumer takes the lower half of the hashes.
    let mut new = join(&server, subscription("t", "s", KeyShared, "new"));
    new.flow(100);
    eventually(|| draining() == 1);
    let waiting = publish(&server, "a", 1..2).remove(0);
    let (waiting, held_at) = (position(&waiting), position(&held[0]));
    let text = format!(
        "Message {waiting} with key \"a\" (hash 27058) is blocked by consumer \"old\", which has not acknowledged \
         message {held_at} with the same hash. The key has moved to consumer \"new\""
    );
    assert_reasons(&server, SUBSCRIPTION, &[("keyBlocked", &text)]);
    let all = raw_http(&server, "GET", "/admin/v2/broker-stats/topics").1;
    assert!(all.contains(&format!("Message {waiting} with key hash 27058 is blocked")), "{all}");
    acknowledge(&mut old, &held);
    new.message();
    assert_advancing(&server);
    assert_eq!(draining(), 0);
}

fn full_consumer_and_full_queue() {
    let server = server();
    let (mut full, mut other) = (sticky(&server, "full", HASH, HASH), sticky(&server, "other", 0, HASH - 1));
    other.flow(100);
    let ids = publish(&server, "hello", 0..3);
    receive(&mut full, 1);
    let permits = ("noPermits", "\"full\" has no permits and 1 unacknowledged message,");
    let text = format!(
        "Message {} with key \"hello\" (hash {HASH}) belongs to consumer \"full\", which cannot take more messages \
         and has 2 entries queued.",
        position(&ids[1])
    );
    // Another key advances meanwhile.
    eventually(|| {
        let id = publish(&server, "a", 0..1);
        receive(&mut other, 1);
        acknowledge(&mut other, &id);
        std::thread::sleep(std::time::Duration::from_millis(50));
        stats(&server, "t").to_string().contains("keyConsumerFull")
    });
    assert_reasons(&server, SUBSCRIPTION, &[permits, ("keyConsumerFull", &text)]);

    publish(&server, "hello", 3..4_100);
    let queue = ("keyQueueFull", "is full, with 4,000 entries");
    assert_reasons(&server, SUBSCRIPTION, &[permits, ("keyConsumerFull", "4,000 entries queued"), queue]);
    receive(&mut full, 1);
    assert_advancing(&server);
}

#[test]
fn a_key_outside_all_hash_ranges_is_reported_until_it_has_a_consumer() {
    let server = server();
    let mut low = sticky(&server, "low", 0, HASH - 1);
    low.flow(100);
    let first = position(&publish(&server, "hello", 0..2)[0]);
    let text =
        format!("Message {first} has key \"hello\" (hash {HASH}), which is in no consumer's hash range.");
    assert_reasons(&server, SUBSCRIPTION, &[("keyWithoutConsumer", &text)]);
    let mut high = sticky(&server, "high", HASH, HASH);
    receive(&mut high, 1);
    assert_advancing(&server);
}
