//! Replicates a topic between two brokers in one process, with a pause in between.
//!
//! Each broker publishes to its own `orders` topic, and a consumer in `eu` receives the orders of both.
//!
//! Usage: `replicate`

use std::error::Error;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, ask, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, RemoteOptions, SubscriptionType};
use folio_executor::OrderedExecutor;
use folio_ledger::CacheOptions;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};

fn start(pool: &OrderedExecutor) -> Result<Broker, Box<dyn Error>> {
    // Use `FileStorage` and `RedbMetadata` instead for durable storage.
    let parts =
        BrokerParts::ordered(pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
    Ok(Broker::new(BrokerOptions::default(), parts)?)
}

fn publish(broker: &Broker, orders: &[&'static str]) -> Result<(), Box<dyn Error>> {
    let producer = Producer::new(broker, "orders", ProducerSettings::default());
    for order in orders {
        wait(producer.send(*order)?)?;
    }
    Ok(())
}

fn receive(consumer: &Consumer, orders: &[&str]) -> Result<(), Box<dyn Error>> {
    for order in orders {
        let message = wait(consumer.receive())?;
        assert_eq!(message.payload, order.as_bytes());
        println!("eu received {order:?}");
        consumer.acknowledge(&message)?;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let pool = OrderedExecutor::builder().threads(2).build()?;
    let (us, eu) = (start(&pool)?, start(&pool)?);

    // Subscribe first: a topic deletes the entries that no subscription or remote needs.
    let consumer =
        Consumer::join(&eu, "orders", "billing", ConsumerSettings::new(SubscriptionType::Exclusive));
    wait(consumer.joined())?;

    // Replicate in both directions. A copy is never copied back.
    us.register_cluster("eu", eu.connector());
    eu.register_cluster("us", us.connector());
    let us_orders = wait(ask(|done| us.topic("orders", done)))?;
    let eu_orders = wait(ask(|done| eu.topic("orders", done)))?;
    wait(ask(|done| us_orders.add_remote(RemoteOptions::geo("us", "eu"), done)))?;
    wait(ask(|done| eu_orders.add_remote(RemoteOptions::geo("eu", "us"), done)))?;

    publish(&us, &["us 1", "us 2"])?;
    receive(&consumer, &["us 1", "us 2"])?;

    // While the remote is paused, `us` retains its backlog and both brokers keep working.
    wait(ask(|done| us_orders.pause_remote("eu", done)))?;
    publish(&us, &["us 3", "us 4"])?;
    publish(&eu, &["eu 1"])?;
    receive(&consumer, &["eu 1"])?;
    for remote in us_orders.remotes() {
        println!("us to {}: {:?}, with a backlog of {} entries", remote.name, remote.state, remote.backlog);
    }

    wait(ask(|done| us_orders.resume_remote("eu", done)))?;
    receive(&consumer, &["us 3", "us 4"])?;

    drop((consumer, us_orders, eu_orders));
    for broker in [us, eu] {
        wait(ask(|done| broker.shutdown(done)))?;
    }
    let _unfinished = pool.join();
    Ok(())
}
