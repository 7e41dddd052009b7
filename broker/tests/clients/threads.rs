//! Producers on real threads, while appends fail intermittently and the topic is unloaded repeatedly.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, Sent, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, Deduplication, Dispatchers, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, StoreError};
use folio_ledger::{FactoryParts, LedgerFactory, LedgerOptions, Workers};
use folio_sync::Arc;
use folio_sync::test_util::ManualClock;
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;

use crate::support::node::retain_all;
use crate::support::{FaultyStorage, cache_manager, run_and_wait};

const PRODUCERS: usize = 4;
const MESSAGES: usize = 2_000;

fn open(pool: &OrderedExecutor, storage: &FaultyStorage) -> Broker {
    let (timers, cache) = (Arc::new(ThreadTimers::new()), cache_manager(&ManualClock::new(), 1 << 20));
    let workers = Workers::one(pool.workers()[0].clone());
    let parts =
        FactoryParts::new(storage.clone(), MemoryMetadata::new(), &cache, Arc::clone(&timers), workers);
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
    let mut options = BrokerOptions::default();
    options.topic = retain_all();
    options.topic.deduplication = Some(Deduplication::default());
    options.topic.max_pending_messages = 50;
    (options.topic.ledger.max_entries_per_ledger, options.topic.ledger.min_roll_age) = (300, Duration::ZERO);
    options.max_publish_bytes = Some(8_000);
    let dispatchers = Dispatchers::one(pool.workers()[1].clone());
    Broker::new(options, BrokerParts::new(&factory, dispatchers, timers, SystemClock::new())).unwrap()
}

/// Sends all messages of a producer, and waits until they are stored.
fn send_all(broker: &Broker, name: &str) {
    let mut settings = ProducerSettings::named(name);
    settings.max_pending = 100;
    let producer = Producer::new(broker, "orders", settings);
    let mut sent: VecDeque<Sent> = VecDeque::new();
    for n in 0..MESSAGES {
        let payload = format!("{name}:{n}");
        while sent.len() >= 100 {
            wait(sent.pop_front().unwrap()).unwrap();
        }
        sent.push_back(producer.send(payload).unwrap());
    }
    for sent in sent {
        wait(sent).unwrap();
    }
}

#[test]
fn concurrent_producers_store_each_message_once_through_faults() {
    let pool = OrderedExecutor::builder().threads(2).build().unwrap();
    let storage = FaultyStorage::default();
    let broker = open(&pool, &storage);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let producers: Vec<_> = (0..PRODUCERS)
            .map(|producer| {
                let broker = &broker;
                scope.spawn(move || send_all(broker, &producer.to_string()))
            })
            .collect();
        scope.spawn(|| {
            for round in 0.. {
                if is_done.load(Ordering::Acquire) {
                    break;
                }
                // Faults become less frequent, so that a slow machine still makes progress.
                thread::sleep(Duration::from_millis(5 + round as u64 / 50));
                storage.fail_appends(round % 5, [StoreError::Full]);
                if round % 10 == 9 {
                    run_and_wait(broker.unload_topic("orders"), || ()).unwrap();
                }
            }
        });
        for producer in producers {
            producer.join().unwrap();
        }
        is_done.store(true, Ordering::Release);
    });
    storage.fail_appends(0, []);
    let consumer =
        Consumer::join(&broker, "orders", "audit", ConsumerSettings::new(SubscriptionType::Failover));
    let mut next = [0; PRODUCERS];
    for _ in 0..PRODUCERS * MESSAGES {
        let message = wait(consumer.receive()).unwrap();
        let text = std::str::from_utf8(&message.payload).unwrap();
        let (producer, n) = text.split_once(':').unwrap();
        let next = &mut next[producer.parse::<usize>().unwrap()];
        assert_eq!(n.parse(), Ok(*next), "of producer {producer}");
        *next += 1;
        consumer.acknowledge(&message).unwrap();
    }
    assert_eq!(consumer.subscription().unwrap().statistics().backlog, 0, "no message is stored twice");
    drop(consumer);
    run_and_wait(broker.close(), || ()).unwrap();
    drop(broker);
    drop(pool.join());
}
