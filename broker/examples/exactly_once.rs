//! Orders become bills, each exactly once, though the clerks who write them die in the middle of their work.
//!
//! Two clerks have one subscription of the orders: one works, and the other takes over. A clerk writes a bill for each order, with the order's number, and says only after that that it has done
//! with the order. So one that dies leaves orders which have a bill already; the next one writes these again, and the topic of the bills knows their numbers.
//!
//! usage: `exactly_once` [orders]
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

/// How many orders a clerk gets before it dies.
const LIFE: usize = 700;
/// How many orders it may have billed and not said so.
const BEHIND: usize = 90;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let orders = std::env::args().nth(1).map_or(Ok(5_000), |orders| orders.parse())?;
    let pool = OrderedExecutor::builder().threads(2).build()?;
    // In memory; `FileStorage` and `RedbMetadata` make it last.
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    let mut options = BrokerOptions::default();
    options.topic.deduplication = Some(Deduplication::default());
    // The bills are there until somebody counts them.
    (options.topic.ledger.retention_time, options.topic.ledger.retention_bytes) = (None, None);
    let broker = Broker::new(options, parts)?;

    let (dies, ends) = mpsc::channel();
    let again = Arc::new(AtomicUsize::new(0));
    let mut clerks = 0;
    let mut hire = || {
        clerks += 1;
        let (broker, dies, again, name) =
            (broker.clone(), dies.clone(), Arc::clone(&again), clerks.to_string());
        thread::spawn(move || dies.send(clerk(&broker, &name, &again)).unwrap_or_default());
    };
    (0..2).for_each(|_| hire());

    let shop = Producer::new(&broker, "orders", ProducerSettings::named("shop"));
    let mut sent = Vec::new();
    for order in 0..orders {
        wait(shop.room());
        sent.push(shop.send(format!("order {order}"))?);
    }
    for order in sent {
        wait(order)?;
    }
    end(&broker, "orders")?;
    let mut working = 2;
    while working > 0 {
        if ends.recv()?? {
            working -= 1;
        } else {
            hire();
        }
    }
    end(&broker, "bills")?;
    let bills = audit(&broker)?;
    println!(
        "{orders} orders, {clerks} clerks, {} bills written again, {bills} bills",
        again.load(Ordering::Relaxed)
    );

    drop(shop);
    wait(ask(|done| broker.shutdown(done)))?;
    drop(broker);
    let _left = pool.join();
    if bills == orders { Ok(()) } else { Err("each order has one bill".into()) }
}

/// Lets nothing more come to a topic.
fn end(broker: &Broker, topic: &str) -> Result<(), Failure> {
    let topic = wait(ask(|done| broker.topic(topic, done)))?;
    wait(ask(|done| topic.terminate(done)))?;
    Ok(())
}

/// Writes bills until it dies, or there are no more orders; whether these have ended.
fn clerk(broker: &Broker, name: &str, again: &AtomicUsize) -> Result<bool, Failure> {
    let mut settings = ConsumerSettings::new(SubscriptionType::Failover);
    name.clone_into(&mut settings.consumer.name);
    settings.subscription.takeover_delay = Duration::from_millis(10);
    let orders = Consumer::join(broker, "orders", "billing", settings);
    let mut bills = None;
    let mut written: Vec<(Received, Sent)> = Vec::new();
    for _ in 0..LIFE {
        let order = match wait(orders.receive()) {
            Ok(order) => order,
            Err(ReceiveError::Ended) => {
                settle(&orders, &mut written, again)?;
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        };
        // With the first order, and not before: whoever waits to take over does not need the name yet.
        let bills =
            bills.get_or_insert_with(|| Producer::new(broker, "bills", ProducerSettings::named("billing")));
        let bill = bills.send_numbered(order.number, order.payload.clone())?;
        written.push((order, bill));
        if written.len() == BEHIND {
            settle(&orders, &mut written, again)?;
        }
    }
    Ok(false)
}

/// Says of orders that have a bill that they are done with.
fn settle(
    orders: &Consumer,
    written: &mut Vec<(Received, Sent)>,
    again: &AtomicUsize,
) -> Result<(), Failure> {
    for (order, bill) in written.drain(..) {
        if wait(bill)? == Published::Duplicate {
            again.fetch_add(1, Ordering::Relaxed);
        }
        orders.acknowledge(&order)?;
    }
    Ok(())
}

/// Counts the bills, which are in the order of the orders.
fn audit(broker: &Broker) -> Result<usize, Failure> {
    let bills = Consumer::join(broker, "bills", "audit", ConsumerSettings::new(SubscriptionType::Exclusive));
    for order in 0.. {
        match wait(bills.receive()) {
            Ok(bill) if bill.payload == format!("order {order}") => bills.acknowledge(&bill)?,
            Ok(bill) => return Err(format!("{:?} is the bill of order {order}", bill.payload).into()),
            Err(ReceiveError::Ended) => return Ok(order),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(0)
}
