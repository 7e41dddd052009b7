//! The path from a producer thread to the broker.

use std::time::Duration;

use folio_broker::{Producer, ProducerOptions, Publish, Topic};
use folio_ledger::wait;

use super::Hears;
use crate::payload::KeyFormat;
use crate::run::RunError;

/// Carries the entries of one thread's producers, which are numbered in the order of their creation.
pub(crate) trait Transport: Send {
    /// Creates a producer on the topic with the index `topic`, whose receipts go to `listener`.
    fn create_producer(&mut self, name: &str, topic: usize, listener: Hears) -> Result<(), RunError>;

    /// Publishes and removes all of `entries`, which must not be empty.
    fn publish(&mut self, producer: usize, entries: &mut Vec<Publish>);

    /// Waits briefly for receipts, after `idle` consecutive passes that made no progress.
    fn wait(&mut self, idle: u32);

    /// Serves the connections without blocking.
    fn keep_alive(&mut self);

    /// Returns the largest number of unread entries in a subscription of `topic`, or 0 if it is unknown.
    fn unread(&self, topic: usize) -> u64;

    /// Returns the format of partition keys.
    fn key_format(&self) -> KeyFormat;

    /// Returns `true` if the producers take turns to send first, so that a limited rate uses all of them.
    fn takes_turns(&self) -> bool;
}

/// Publishes through the API of a broker in this process.
pub(crate) struct LocalTransport {
    topics: Vec<Topic>,
    producers: Vec<Producer>,
}

impl LocalTransport {
    pub(crate) fn new(topics: Vec<Topic>) -> Self {
        Self { topics, producers: Vec::new() }
    }
}

impl Transport for LocalTransport {
    fn create_producer(&mut self, name: &str, topic: usize, listener: Hears) -> Result<(), RunError> {
        let created = wait(self.topics[topic].producer(ProducerOptions::named(name), listener));
        self.producers.push(created.map_err(|error| RunError::Settings(error.to_string()))?);
        Ok(())
    }

    /// Publishes in one call, as a server would after reading several messages from a connection.
    fn publish(&mut self, producer: usize, entries: &mut Vec<Publish>) {
        let producer = &mut self.producers[producer];
        // The driver limits the messages in flight itself.
        let _backpressure = match entries.len() {
            1 => entries.pop().map(|entry| producer.publish(entry)),
            _ => Some(producer.publish_all(entries)),
        };
    }

    /// Backs off, first by yielding and then by sleeping.
    fn wait(&mut self, idle: u32) {
        match idle {
            0 => {}
            1..8 => std::thread::yield_now(),
            _ => std::thread::sleep(Duration::from_micros(20)),
        }
    }

    fn keep_alive(&mut self) {}

    fn unread(&self, topic: usize) -> u64 {
        self.topics[topic].unread()
    }

    fn key_format(&self) -> KeyFormat {
        KeyFormat::Binary
    }

    fn takes_turns(&self) -> bool {
        false
    }
}
