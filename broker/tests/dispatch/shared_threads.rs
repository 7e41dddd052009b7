//! Shared and `Key_Shared` clients on real threads, while their topic is unloaded repeatedly.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use folio_broker::client::{
    Consumer, ConsumerSettings, Outgoing, Producer, ProducerSettings, ReceiveError, wait,
};
use folio_broker::{
    Broker, BrokerOptions, BrokerParts, Deduplication, Dispatchers, KeyShared, SubscriptionType,
};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::MemoryMetadata;
use folio_ledger::{FactoryParts, LedgerFactory, LedgerOptions, Workers};
use folio_sync::test_util::ManualClock;
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;
use folio_sync::{Arc, Mutex};

use crate::support::node::retain_all;
use crate::support::{FaultyStorage, cache_manager, run_and_wait, wait_until};

const MESSAGES: usize = 6_000;

fn open(pool: &OrderedExecutor) -> Broker {
    let (timers, cache) = (Arc::new(ThreadTimers::new()), cache_manager(&ManualClock::new(), 1 << 20));
    let workers = Workers::one(pool.workers()[0].clone());
    let parts = FactoryParts::new(
        FaultyStorage::default(),
        MemoryMetadata::new(),
        &cache,
        Arc::clone(&timers),
        workers,
    );
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
    let mut options = BrokerOptions::default();
    options.topic = retain_all();
    options.topic.deduplication = Some(Deduplication::default());
    let dispatchers = Dispatchers::one(pool.workers()[1].clone());
    Broker::new(options, BrokerParts::new(&factory, dispatchers, timers, SystemClock::new())).unwrap()
}

/// The state that the test's threads share.
struct Workload {
    broker: Broker,
    kind: SubscriptionType,
    acked: Mutex<BTreeSet<usize>>,
    finished: AtomicUsize,
    is_done: AtomicBool,
}

impl Workload {
    /// Consumes until the end of the topic, sometimes requesting redelivery or replacing the consumer.
    fn consume(&self, number: usize) {
        for connection in 0.. {
            let mut settings = ConsumerSettings::new(self.kind);
            settings.consumer.name = number.to_string();
            (settings.queue, settings.retry_after) = (20, Duration::from_millis(1));
            let consumer = Consumer::join(&self.broker, "orders", "billing", settings);
            for turn in 0..50 + 37 * (connection + number) % 200 {
                let message = match wait(consumer.receive()) {
                    Ok(message) => message,
                    Err(ReceiveError::Ended) => return,
                    Err(error) => panic!("{error}"),
                };
                let order = std::str::from_utf8(&message.payload).unwrap().parse().unwrap();
                match turn % 40 {
                    13 => consumer.negative_acknowledge(&message),
                    29 => consumer.redeliver(),
                    _ if consumer.acknowledge(&message).is_ok() => drop(self.acked.lock().insert(order)),
                    _ => {}
                }
            }
        }
    }

    fn unload(&self) {
        for round in (0..u64::MAX).take_while(|_| !self.is_done.load(Ordering::Acquire)) {
            // Unloads become less frequent, so that a slow machine still makes progress.
            thread::sleep(Duration::from_millis(7 + round / 20));
            run_and_wait(self.broker.unload_topic("orders"), || ()).unwrap();
        }
    }

    fn send_all(&self) {
        let producer = Producer::new(&self.broker, "orders", ProducerSettings::named("shop"));
        let send = |order: usize| {
            let message = Outgoing::new(order.to_string()).keyed((order % 97).to_string());
            producer.send_message(message).unwrap()
        };
        for orders in (0..MESSAGES).collect::<Vec<_>>().chunks(500) {
            let all: Vec<_> = orders.iter().map(|order| send(*order)).collect();
            assert!(all.into_iter().all(|receipt| wait(receipt).is_ok()));
        }
    }
}

/// Every consumer must also reach the end of the topic.
#[test]
fn every_message_is_acked_despite_unloads_and_consumer_churn() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared(KeyShared::default())] {
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let workload = Arc::new(Workload {
            broker: open(&pool),
            kind,
            acked: Mutex::default(),
            finished: AtomicUsize::new(0),
            is_done: AtomicBool::new(false),
        });
        // The threads are detached, so that a stuck one fails the test instead of hanging it.
        for number in 0..4 {
            let workload = Arc::clone(&workload);
            thread::spawn(move || {
                workload.consume(number);
                workload.finished.fetch_add(1, Ordering::Release);
            });
        }
        let unloads = Arc::clone(&workload);
        let unloads = thread::spawn(move || unloads.unload());
        workload.send_all();
        workload.is_done.store(true, Ordering::Release);
        unloads.join().unwrap();
        let topic = run_and_wait(workload.broker.topic("orders"), || ()).unwrap();
        run_and_wait(topic.terminate(), || ()).unwrap();
        wait_until("all consumers reach the end of the topic", || {
            workload.finished.load(Ordering::Acquire) == 4
        });
        assert!(workload.acked.lock().iter().copied().eq(0..MESSAGES));
        drop(topic);
        run_and_wait(workload.broker.close(), || ()).unwrap();
        drop(workload);
        drop(pool.join());
    }
}
