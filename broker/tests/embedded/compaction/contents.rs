//! Which messages a snapshot retains.

use folio_broker::{ErrorKind, PayloadFormat, TopicOptions};

use super::{TOPIC, batch_payload, broker, broker_with};
use crate::helpers::HOUR;
use crate::support::node::TestNode;

impl TestNode {
    /// Stores the chunk `index` of three.
    pub(super) fn put_chunk(&self, key: &str, uuid: &str, index: u32, payload: &str) {
        self.store(payload.as_bytes(), |metadata| {
            (metadata.partition_key, metadata.chunk_uuid) = (Some(key.as_bytes()), Some(uuid));
            (metadata.chunks, metadata.chunk_id) = (Some(3), Some(index));
        });
    }
}

#[test]
fn last_values_keep_their_positions_and_order_after_the_log_is_trimmed() {
    let node = broker();
    let positions = node.put("a=1 b=1 keyless =empty-key c=1 a=2 c= d=1 d=2");
    node.compact();
    assert!(!node.topic().ledger().contains(positions[5]));
    let reader = node.ok(node.broker.reader(TOPIC).compacted());
    let found: Vec<_> = node.available(&reader).iter().map(|message| message.position).collect();
    assert_eq!(found, [1, 3, 5, 8].map(|index| positions[index]));
    node.put("a=3 a=4 keyless");
    assert_eq!(node.read(), "b=1 =empty-key a=2 d=2 a=3 a=4 keyless");
    let status = node.topic().compaction_status();
    assert_eq!((status.removed, status.entries, status.horizon), (5, 4, Some(positions[8].next())));
}

#[test]
fn messages_without_a_key_can_be_retained() {
    let node = broker_with(|options| options.retains_keyless = true);
    for expected in ["one a=2 two", "one two one a=2 two"] {
        node.put("one a=1 a=2 two");
        node.compact();
        assert_eq!(node.read(), expected);
    }
}

#[test]
fn batches_lose_single_messages_over_several_runs() {
    let (node, long) = (broker(), "x".repeat(500));
    node.put_batch(&format!("a={long} b=1 c=1 a=2"));
    let payload = batch_payload(&format!("d={long} e=1 c="));
    node.store(&lz4_flex::block::compress(&payload), |metadata| {
        (metadata.messages_in_batch, metadata.compression) = (Some(3), 1);
        metadata.uncompressed_bytes = payload.len().try_into().unwrap();
    });
    node.compact();
    assert_eq!(node.read(), format!("b=1 a=2 d={long} e=1"));
    assert!(node.topic().compaction_status().bytes < 500, "the removed value takes no space");
    node.put("d=2 b=");
    node.compact();
    assert_eq!(node.read(), "a=2 e=1 d=2");
}

#[test]
fn chunked_values_survive_even_if_a_run_ends_between_their_chunks() {
    let node = broker();
    for (index, payload) in (0..).zip(["o", "l", "d"]) {
        node.put_chunk("a", "first", index, payload);
    }
    for (index, payload) in (0..).zip(["n", "e", "w"]) {
        node.put("b=1");
        node.compact();
        assert_eq!(node.ok(node.broker.table_view(TOPIC)).get("a").unwrap(), "old");
        node.put_chunk("a", "second", index, payload);
    }
    node.compact();
    assert_eq!(node.read(), "a=n a=e b=1 a=w");
    assert_eq!(node.ok(node.broker.table_view(TOPIC)).get("a").unwrap(), "new");
}

#[test]
fn a_chunked_value_survives_if_its_chunks_are_compacted_days_apart() {
    let node = broker();
    node.put_chunk("a", "split", 0, "n");
    node.compact();
    node.put_chunk("a", "split", 1, "e");
    node.put_chunk("a", "split", 2, "w");

    node.jump(48 * HOUR);
    node.compact();
    assert_eq!(node.ok(node.broker.table_view(TOPIC)).get("a").unwrap(), "new");
}

#[test]
fn abandoned_chunks_are_removed_after_a_day() {
    let node = broker();
    node.put("a=1");
    node.put_chunk("a", "abandoned", 0, "lost");
    for expected in ["a=1 a=lost b=1", "a=1 b=1"] {
        node.put("b=1");
        node.compact();
        assert_eq!(node.read(), expected);
        node.jump(25 * HOUR);
    }
}

#[test]
fn opaque_batches_survive_with_the_tombstones_that_follow_them() {
    // The producer, the sequence ID, the time, the key `a`, a batch size of 2, and an encryption key.
    let metadata = b"\x0a\x01p\x10\x00\x18\x01\x32\x01a\x58\x02\x6a\x06\x0a\x01k\x12\x01v";
    let node = broker();
    node.store_with(metadata, b"secret");
    node.store(b"garbage", |metadata| metadata.messages_in_batch = Some(2));
    node.put("a=1 b=");
    for _ in 0..2 {
        node.compact();
        node.jump(48 * HOUR);
        node.put("c=1");
    }
    assert_eq!(node.read(), "a=secret garbage a=1 b= c=1 c=1");
    assert_eq!(node.topic().compaction_status().opaque_entries, 2);
}

#[test]
fn encrypted_messages_without_a_size_are_values_unless_they_have_only_a_tag() {
    let node = broker();
    for (key, value) in [(b'a', "old"), (b'b', "old"), (b'a', "n"), (b'b', "")] {
        // The producer, the sequence ID, the time, an encryption key, and the key.
        let metadata = [b"\x0a\x01p\x10\x00\x18\x01\x6a\x06\x0a\x01k\x12\x01v\x32\x01", &[key][..]].concat();
        node.store_with(&metadata, &[value.as_bytes(), b"-tag-of-16-bytes"].concat());
    }
    node.compact();
    assert_eq!(node.read(), "a=n-tag-of-16-bytes");
}

#[test]
fn a_tombstone_does_not_expire_while_a_subscription_has_yet_to_receive_it() {
    let node = broker();
    node.put("a=1");
    assert_eq!(node.consume(&node.compacted_consumer()), "a=1");
    node.put("a=");
    for _ in 0..3 {
        node.put("b=1");
        node.compact();
        node.jump(48 * HOUR);
    }
    assert_eq!(node.consume(&node.compacted_consumer()), "a= b=1");
}

#[test]
fn tombstones_expire_after_their_retention() {
    let node = broker_with(|options| options.tombstone_retention = 2 * HOUR);
    let first = node.put("a=1 b=1 b=")[0];
    for expected in ["b= c=1", "b= c=1", "c=1"] {
        node.put("c=1");
        node.compact();
        assert_eq!(node.texts(&node.ok(node.broker.reader(TOPIC).compacted().start_after(first))), expected);
        node.jump(HOUR);
    }
}

#[test]
fn keys_beyond_the_memory_take_several_passes() {
    let node = broker_with(|options| options.max_key_bytes = 500);
    let all = |value: u32| (0..60).map(|key| format!("{key}={value}")).collect::<Vec<_>>().join(" ");
    node.put(&format!("{} {}", all(1), all(2)));
    node.compact();
    assert_eq!((node.read(), node.topic().compaction_status().removed), (all(2), 60));
    let [snapshot] = &node.snapshots()[..] else { panic!("{:?}", node.snapshots()) };
    assert!(snapshot.rsplit_once('.').unwrap().1.parse::<u32>().unwrap() > 2, "{snapshot}");
}

#[test]
fn an_entry_of_the_maximum_size_survives() {
    let node = broker();
    let value =
        vec![7; node.topic().ledger().max_entry_bytes().min(node.topic().options().max_message_bytes) - 40];
    node.store(&value, |metadata| metadata.partition_key = Some(b"a"));
    for _ in 0..2 {
        node.put("b=1");
        node.compact();
    }
    assert!(node.ok(node.broker.table_view(TOPIC)).get("a").is_some_and(|found| *found == value));
}

#[test]
fn raw_topics_and_shared_subscriptions_are_refused() {
    let raw = TestNode::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    raw.topic();
    assert_eq!(raw.error_kind(raw.broker.compact_topic(TOPIC)), ErrorKind::InvalidInput);
    assert_eq!(raw.error_kind(raw.broker.reader(TOPIC).compacted()), ErrorKind::InvalidInput);
    let node = broker();
    assert_eq!(
        node.error_kind(node.broker.consumer(TOPIC, "s").shared().compacted()),
        ErrorKind::InvalidInput
    );
}
