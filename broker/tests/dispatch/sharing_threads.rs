//! Clients that share messages on threads of their own, while their topic is closed again and again: each message is dealt with, and nobody waits for ever.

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

use crate::support::house::kept;
use crate::support::{Shelf, manager, told, until};

const MESSAGES: usize = 6_000;

fn open(pool: &OrderedExecutor) -> Broker {
    let (timers, cache) = (Arc::new(ThreadTimers::new()), manager(&ManualClock::new(), 1 << 20));
    let workers = Workers::one(pool.workers()[0].clone());
    let parts =
        FactoryParts::new(Shelf::default(), MemoryMetadata::new(), &cache, Arc::clone(&timers), workers);
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
    let mut options = BrokerOptions::default();
    options.topic = kept();
    options.topic.deduplication = Some(Deduplication::default());
    let dispatchers = Dispatchers::one(pool.workers()[1].clone());
    Broker::new(options, BrokerParts::new(&factory, dispatchers, timers, SystemClock::new())).unwrap()
}

/// What the threads of a test share.
struct Office {
    broker: Broker,
    kind: SubscriptionType,
    dealt_with: Mutex<BTreeSet<usize>>,
    gone: AtomicUsize,
    is_over: AtomicBool,
}

impl Office {
    /// Deals with messages until there are no more, and leaves and comes again meanwhile.
    fn work(&self, number: usize) {
        for shift in 0.. {
            let mut settings = ConsumerSettings::new(self.kind);
            settings.consumer.name = number.to_string();
            (settings.queue, settings.retry_after) = (20, Duration::from_millis(1));
            let consumer = Consumer::join(&self.broker, "orders", "billing", settings);
            for turn in 0..50 + 37 * (shift + number) % 200 {
                let message = match wait(consumer.receive()) {
                    Ok(message) => message,
                    Err(ReceiveError::Ended) => return,
                    Err(error) => panic!("{error}"),
                };
                let order = std::str::from_utf8(&message.payload).unwrap().parse().unwrap();
                match turn % 40 {
                    13 => consumer.negative_acknowledge(&message),
                    29 => consumer.redeliver(),
                    _ if consumer.acknowledge(&message).is_ok() => drop(self.dealt_with.lock().insert(order)),
                    _ => {}
                }
            }
        }
    }

    fn unload(&self) {
        for round in (0..u64::MAX).take_while(|_| !self.is_over.load(Ordering::Acquire)) {
            // Unloads become less frequent, so that a slow machine still makes progress.
            thread::sleep(Duration::from_millis(7 + round / 20));
            told(|done| self.broker.unload("orders", done), || ()).unwrap();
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
            assert!(all.into_iter().all(|answer| wait(answer).is_ok()));
        }
    }
}

/// X9, X10, X12, G3, G17: whatever closes them, and however they come and go, all is dealt with, and all hear of the end.
#[test]
fn clients_that_share_messages_deal_with_all_of_them() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared(KeyShared::default())] {
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let office = Arc::new(Office {
            broker: open(&pool),
            kind,
            dealt_with: Mutex::default(),
            gone: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
        });
        // If one of them waits for ever the test does not.
        for number in 0..4 {
            let office = Arc::clone(&office);
            thread::spawn(move || {
                office.work(number);
                office.gone.fetch_add(1, Ordering::Release);
            });
        }
        let unloads = Arc::clone(&office);
        let unloads = thread::spawn(move || unloads.unload());
        office.send_all();
        office.is_over.store(true, Ordering::Release);
        unloads.join().unwrap();
        let topic = told(|done| office.broker.topic("orders", done), || ()).unwrap();
        told(|done| topic.terminate(done), || ()).unwrap();
        until("all hear of the end", || office.gone.load(Ordering::Acquire) == 4);
        assert!(office.dealt_with.lock().iter().copied().eq(0..MESSAGES));
        drop(topic);
        told(|done| office.broker.shutdown(done), || ()).unwrap();
        drop(office);
        drop(pool.join());
    }
}
