//! A running broker, and numbered messages to send through it.

use std::ops::Range;
use std::sync::Arc;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, Received, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, SubscriptionType, Topic, TopicError};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{LogStorage, MetadataStore};
use folio_ledger::{CacheOptions, LedgerStatistics};
use folio_test_support::wait_until;

pub(crate) const ORDERS: &str = "orders";
pub(crate) const BILLING: &str = "billing";

pub(crate) fn payload(number: u64) -> String {
    format!("message {number:06} {}", ".".repeat(200))
}

pub(crate) fn number(message: &Received) -> u64 {
    let number = std::str::from_utf8(&message.payload[8..14]).unwrap().parse().unwrap();
    assert_eq!(message.payload, payload(number));
    number
}

pub(crate) fn numbers(range: Range<u64>) -> Vec<u64> {
    range.collect()
}

/// Shuts down and closes its stores when dropped.
pub(crate) struct Node {
    running: Option<(Broker, OrderedExecutor)>,
    log: Arc<dyn LogStorage>,
    metadata: Arc<dyn MetadataStore>,
}

impl Node {
    pub(crate) fn new(log: impl LogStorage, metadata: impl MetadataStore, options: BrokerOptions) -> Self {
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let (log, metadata) = (Arc::new(log), Arc::new(metadata));
        let parts =
            BrokerParts::ordered(&pool, Arc::clone(&log), Arc::clone(&metadata), CacheOptions::default())
                .unwrap();
        Self { running: Some((Broker::new(options, parts).unwrap(), pool)), log, metadata }
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.running.as_ref().unwrap().0
    }

    pub(crate) fn topic(&self, name: &str) -> Result<Topic, TopicError> {
        wait(self.broker().topic(name))
    }

    pub(crate) fn statistics(&self, topic: &str) -> LedgerStatistics {
        self.topic(topic).unwrap().ledger().statistics()
    }

    pub(crate) fn subscribe(&self, topic: &str, subscription: &str) -> Consumer {
        let consumer = Consumer::join(
            self.broker(),
            topic,
            subscription,
            ConsumerSettings::new(SubscriptionType::Shared),
        );
        wait(consumer.joined()).unwrap();
        consumer
    }

    /// Publishes one message at a time, so that each has its own record in the log.
    pub(crate) fn publish(&self, topic: &str, numbers: Range<u64>) {
        let producer = Producer::new(self.broker(), topic, ProducerSettings::default());
        for number in numbers {
            wait(producer.send(payload(number)).unwrap()).unwrap();
        }
    }

    /// Receives a subscription's backlog, and durably acknowledges the messages that `acknowledge` accepts.
    pub(crate) fn receive(
        &self,
        topic: &str,
        subscription: &str,
        mut acknowledge: impl FnMut(&Received) -> bool,
    ) {
        let consumer = self.subscribe(topic, subscription);
        let infos = self.topic(topic).unwrap().subscriptions();
        for _ in 0..infos.iter().find(|info| info.name == subscription).unwrap().backlog {
            let message = wait(consumer.receive()).unwrap();
            if acknowledge(&message) {
                consumer.acknowledge(&message).unwrap();
            }
        }
        wait(consumer.subscription().unwrap().flush()).unwrap();
    }

    /// Consumes the backlog of [`BILLING`] and returns the message numbers.
    pub(crate) fn drain(&self, topic: &str) -> Vec<u64> {
        let mut numbers = Vec::new();
        self.receive(topic, BILLING, |message| {
            numbers.push(number(message));
            true
        });
        numbers
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let (broker, pool) = self.running.take().unwrap();
        // Shutdown may fail on a damaged store. The tests check what the next start finds.
        let _closed = wait(broker.close());
        drop(broker);
        let _unrun = pool.join();
        // Otherwise a store's own thread could still be closing its files.
        wait_until("the broker has dropped its stores", || {
            Arc::strong_count(&self.log) == 1 && Arc::strong_count(&self.metadata) == 1
        });
    }
}
