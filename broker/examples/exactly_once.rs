//! Publishes exactly one bill per order, although the workers crash repeatedly.
//!
//! Two workers consume orders through a `Failover` subscription. The active worker publishes each bill with
//! the order's sequence ID, and acknowledges the order only after the bill is stored. After a crash, orders
//! that were billed but not acknowledged are redelivered. The next worker bills them again, and deduplication
//! discards those bills.
//!
//! Usage: `exactly_once [orders]`
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use folio_broker::client::{
    Consumer, ConsumerSettings, Producer, ProducerSettings, ReceiveError, Received, Sent, ask, wait,
};
use folio_broker::{Broker, BrokerOptions, BrokerParts, Deduplication, Published, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::CacheOptions;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};

/// Number of orders that a worker receives before it simulates a crash.
const ORDERS_PER_WORKER: usize = 700;
/// Maximum number of orders that a worker has billed but not acknowledged.
const MAX_UNACKED: usize = 90;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    let orders = std::env::args().nth(1).map_or(Ok(5_000), |orders| orders.parse())?;
    let pool = OrderedExecutor::builder().threads(2).build()?;
    // Use `FileStorage` and `RedbMetadata` instead for durable storage.
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    let mut options = BrokerOptions::default();
    options.topic.deduplication = Some(Deduplication::default());
    // Retain all messages, because the subscription that verifies the bills is created last.
    (options.topic.ledger.retention_time, options.topic.ledger.retention_bytes) = (None, None);
    let broker = Broker::new(options, parts)?;

    let (exit_tx, exit_rx) = mpsc::channel();
    let duplicates = Arc::new(AtomicUsize::new(0));
    let mut workers = 0;
    let mut spawn_worker = || {
        workers += 1;
        let (broker, exit_tx, duplicates, name) =
            (broker.clone(), exit_tx.clone(), Arc::clone(&duplicates), workers.to_string());
        thread::spawn(move || exit_tx.send(run_worker(&broker, &name, &duplicates)).unwrap_or_default());
    };
    (0..2).for_each(|_| spawn_worker());

    let producer = Producer::new(&broker, "orders", ProducerSettings::named("shop"));
    let mut sent = Vec::new();
    for order in 0..orders {
        wait(producer.room());
        sent.push(producer.send(format!("order {order}"))?);
    }
    for order in sent {
        wait(order)?;
    }
    terminate(&broker, "orders")?;
    let mut running = 2;
    while running > 0 {
        if exit_rx.recv()?? {
            running -= 1;
        } else {
            spawn_worker();
        }
    }
    terminate(&broker, "bills")?;
    let bills = verify_bills(&broker)?;
    println!(
        "{orders} orders, {workers} workers, {} duplicates discarded, {bills} bills",
        duplicates.load(Ordering::Relaxed)
    );

    drop(producer);
    wait(ask(|done| broker.shutdown(done)))?;
    drop(broker);
    let _unfinished = pool.join();
    if bills == orders { Ok(()) } else { Err("expected exactly one bill per order".into()) }
}

/// Terminates `topic`, so that its consumers stop after the last message.
fn terminate(broker: &Broker, topic: &str) -> Result<(), BoxError> {
    let topic = wait(ask(|done| broker.topic(topic, done)))?;
    wait(ask(|done| topic.terminate(done)))?;
    Ok(())
}

/// Bills up to `ORDERS_PER_WORKER` orders. Returns `true` if it reached the end of the topic.
fn run_worker(broker: &Broker, name: &str, duplicates: &AtomicUsize) -> Result<bool, BoxError> {
    let mut settings = ConsumerSettings::new(SubscriptionType::Failover);
    name.clone_into(&mut settings.consumer.name);
    settings.subscription.takeover_delay = Duration::from_millis(10);
    let orders = Consumer::join(broker, "orders", "billing", settings);
    let mut bills = None;
    let mut pending: Vec<(Received, Sent)> = Vec::new();
    for _ in 0..ORDERS_PER_WORKER {
        let order = match wait(orders.receive()) {
            Ok(order) => order,
            Err(ReceiveError::Ended) => {
                acknowledge_billed(&orders, &mut pending, duplicates)?;
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        };
        // Create the producer lazily, so that a standby worker does not replace the active worker's producer.
        let bills =
            bills.get_or_insert_with(|| Producer::new(broker, "bills", ProducerSettings::named("billing")));
        let bill = bills.send_numbered(order.number, order.payload.clone())?;
        pending.push((order, bill));
        if pending.len() == MAX_UNACKED {
            acknowledge_billed(&orders, &mut pending, duplicates)?;
        }
    }
    Ok(false)
}

/// Waits for each pending bill to be stored, then acknowledges its order.
fn acknowledge_billed(
    orders: &Consumer,
    pending: &mut Vec<(Received, Sent)>,
    duplicates: &AtomicUsize,
) -> Result<(), BoxError> {
    for (order, bill) in pending.drain(..) {
        if wait(bill)? == Published::Duplicate {
            duplicates.fetch_add(1, Ordering::Relaxed);
        }
        orders.acknowledge(&order)?;
    }
    Ok(())
}

/// Checks that the bills match the orders in sequence, and returns the number of bills.
fn verify_bills(broker: &Broker) -> Result<usize, BoxError> {
    let bills = Consumer::join(broker, "bills", "audit", ConsumerSettings::new(SubscriptionType::Exclusive));
    for order in 0.. {
        match wait(bills.receive()) {
            Ok(bill) if bill.payload == format!("order {order}") => bills.acknowledge(&bill)?,
            Ok(bill) => return Err(format!("wrong bill for order {order}: {:?}", bill.payload).into()),
            Err(ReceiveError::Ended) => return Ok(order),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(0)
}
