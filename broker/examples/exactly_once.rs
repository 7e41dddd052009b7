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

use folio_broker::client::{Consumer, Receipt, Received};
use folio_broker::{Broker, Published, TopicPolicies, wait};

/// Number of orders that a worker receives before it simulates a crash.
const ORDERS_PER_WORKER: usize = 700;
/// Maximum number of orders that a worker has billed but not acknowledged.
const MAX_UNACKED: usize = 90;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    let orders = std::env::args().nth(1).map_or(Ok(5_000), |orders| orders.parse())?;
    let broker = Broker::in_memory()?; // `Broker::open("data")` stores the topics on disk.
    // Create the subscription that the billing service resumes after each crash.
    drop(wait(broker.consumer("orders", "billing"))?);
    // Retain the bills, so that a reader can verify them at the end.
    wait(broker.set_policies("bills", TopicPolicies::new().deduplication(true).retain_all()))?;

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

    let producer = wait(broker.producer("orders"))?;
    for order in 0..orders {
        wait(producer.message(format!("order {order}")).enqueue())?;
    }
    wait(producer.flush())?;
    // The workers stop after the last order.
    wait(broker.terminate_topic("orders"))?;
    let mut running = 2;
    while running > 0 {
        if exit_rx.recv()?? {
            running -= 1;
        } else {
            spawn_worker();
        }
    }
    wait(broker.terminate_topic("bills"))?;
    let bills = verify_bills(&broker)?;
    println!(
        "{orders} orders, {workers} workers, {} duplicates discarded, {bills} bills",
        duplicates.load(Ordering::Relaxed)
    );

    wait(broker.close())?;
    if bills == orders { Ok(()) } else { Err("expected exactly one bill per order".into()) }
}

/// Bills up to `ORDERS_PER_WORKER` orders. Returns `true` if it reached the end of the topic.
fn run_worker(broker: &Broker, name: &str, duplicates: &AtomicUsize) -> Result<bool, BoxError> {
    let builder = broker.consumer("orders", "billing").failover().name(name);
    let mut orders = wait(builder.configure(|options| options.takeover_delay = Duration::from_millis(10)))?;
    let (mut bills, mut pending) = (None, Vec::new());
    for _ in 0..ORDERS_PER_WORKER {
        let Some(order) = wait(orders.next()).transpose()? else {
            acknowledge_billed(&orders, &mut pending, duplicates)?;
            return Ok(true);
        };
        // Create the producer lazily, so that a standby worker does not replace the active worker's producer.
        let bills = match &bills {
            Some(bills) => bills,
            None => bills.insert(wait(broker.producer("bills").name("billing"))?),
        };
        let bill = wait(bills.message(order.payload.clone()).sequence_id(order.number).enqueue())?;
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
    pending: &mut Vec<(Received, Receipt)>,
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
    let (mut bills, mut count) = (wait(broker.reader("bills"))?, 0);
    while let Some(bill) = wait(bills.next()).transpose()? {
        if bill.payload != format!("order {count}") {
            return Err(format!("wrong bill for order {count}: {:?}", bill.payload).into());
        }
        count += 1;
    }
    Ok(count)
}
