//! Compaction, compacted consumers and table views.

mod consumers;
mod contents;
mod lifecycle;
mod simulation;

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use folio_broker::client::{Consumer, Received};
use folio_broker::{CompactionOptions, Position, Publish, Published};
use folio_wire::{BatchMessage, Entry, Metadata};

use crate::support::node::{ProducerEvent, TestNode, producer, retain_nothing};

/// The topic of [`TestNode::topic`].
const TOPIC: &str = "orders";

/// Returns a broker that trims each three entries as soon as it may, with the settings that `change` makes.
fn broker_with(change: impl FnOnce(&mut CompactionOptions)) -> TestNode {
    let mut topic = retain_nothing();
    let mut compaction = CompactionOptions::default();
    (topic.ledger.max_entries_per_ledger, topic.ledger.min_roll_age) = (3, Duration::ZERO);
    change(&mut compaction);
    let node = TestNode::compacting(topic, compaction);
    node.topic();
    // The first run makes the topic retain what is not compacted.
    node.compact();
    node
}

fn broker() -> TestNode {
    broker_with(|_| ())
}

/// Splits `KEY=VALUE`, or a value without a key.
fn split(text: &str) -> (Option<&[u8]>, &[u8]) {
    text.split_once('=')
        .map_or((None, text.as_bytes()), |(key, value)| (Some(key.as_bytes()), value.as_bytes()))
}

fn text(message: &Received) -> String {
    let key = message.key.as_ref().map(|key| format!("{}=", String::from_utf8_lossy(key)));
    key.unwrap_or_default() + &String::from_utf8_lossy(&message.payload)
}

fn batch_payload(messages: &str) -> Vec<u8> {
    let mut payload = Vec::new();
    for (key, value) in messages.split(' ').map(split) {
        let mut message = BatchMessage::new(value);
        message.partition_key = key;
        message.encode_into(&mut payload).unwrap();
    }
    payload
}

impl TestNode {
    fn store_encoded(&self, entry: Vec<u8>) -> Position {
        let (listener, mut producer) = producer(&self.topic(), "raw");
        let messages = Entry::parse(&entry).unwrap().metadata.messages();
        let _backpressure = producer.publish(Publish { messages, ..Publish::new(0, entry.into()) });
        self.run();
        match listener.take()[..] {
            [ProducerEvent::Completed(_, Ok(Published::At(position)))] => position,
            ref events => panic!("{events:?}"),
        }
    }

    /// Stores an entry with the encoded `metadata`.
    fn store_with(&self, metadata: &[u8], payload: &[u8]) {
        let checked = [&[0, 0, 0, metadata.len().try_into().unwrap()], metadata, payload].concat();
        let entry = [&[0x0e, 0x01, 0, 0, 0, 0], &checked[..]].concat();
        // Encoding it again computes the checksum.
        self.store_encoded(Entry::parse_trusted(&entry).unwrap().encode().unwrap());
    }

    fn store<'a>(&self, payload: &'a [u8], change: impl FnOnce(&mut Metadata<'a>)) -> Position {
        let mut metadata = Metadata::new("raw", 0, self.clock_minutes() * 60_000);
        change(&mut metadata);
        self.store_encoded(Entry::new(metadata, payload).encode().unwrap())
    }

    /// Stores an entry for each of `messages`, which spaces separate.
    fn put(&self, messages: &str) -> Vec<Position> {
        let store = |(key, value)| self.store(value, |metadata| metadata.partition_key = key);
        messages.split(' ').map(split).map(store).collect()
    }

    fn put_batch(&self, messages: &str) -> Position {
        let size = messages.split(' ').count().try_into().ok();
        self.store(&batch_payload(messages), |metadata| metadata.messages_in_batch = size)
    }

    /// Polls `future` for up to 10 seconds, because deleting a snapshot waits until that is closed.
    fn patiently<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        (0..500).find_map(|_| {
            let Poll::Ready(output) = self.poll(future.as_mut()) else {
                self.advance(Duration::from_millis(20));
                return None;
            };
            Some(output)
        })
    }

    /// Compacts the topic, and lets it trim its log.
    #[track_caller]
    fn compact(&self) {
        self.patiently(self.broker.compact_topic(TOPIC)).unwrap().unwrap();
        self.run();
    }

    fn compacted_consumer(&self) -> Consumer {
        self.ok(self.broker.consumer(TOPIC, "table").compacted())
    }

    /// Receives what is available, without acknowledging it.
    fn texts(&self, consumer: &Consumer) -> String {
        self.available(consumer).iter().map(text).collect::<Vec<_>>().join(" ")
    }

    /// Receives and acknowledges what is available.
    fn consume(&self, consumer: &Consumer) -> String {
        let messages = self.available(consumer);
        for message in &messages {
            consumer.acknowledge(message).unwrap();
        }
        messages.iter().map(text).collect::<Vec<_>>().join(" ")
    }

    /// Returns what a new compacted reader receives.
    #[track_caller]
    fn read(&self) -> String {
        self.texts(&self.ok(self.broker.reader(TOPIC).compacted()))
    }

    fn snapshots(&self) -> Vec<String> {
        self.ok(self.broker.ledger_factory().names("folio://compacted/"))
    }
}
