//! Replicates a topic between two brokers in one process, with a pause in between.
//!
//! Each broker publishes to its own `orders` topic, and a consumer in `eu` receives the orders of both.
//!
//! Usage: `replicate`

use std::error::Error;

use folio_broker::client::Consumer;
use folio_broker::{Broker, RemoteOptions, wait};

fn publish(broker: &Broker, orders: &[&'static str]) -> Result<(), Box<dyn Error>> {
    let producer = wait(broker.producer("orders"))?;
    for order in orders {
        wait(producer.message(*order).send())?;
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
    let (us, eu) = (Broker::in_memory()?, Broker::in_memory()?);

    let consumer = wait(eu.consumer("orders", "billing"))?;

    // Replicate in both directions. A copy is never copied back.
    us.register_cluster("eu", eu.connector());
    eu.register_cluster("us", us.connector());
    let us_orders = wait(us.create_topic("orders"))?;
    let eu_orders = wait(eu.create_topic("orders"))?;
    wait(us_orders.add_remote(RemoteOptions::geo("us", "eu")))?;
    wait(eu_orders.add_remote(RemoteOptions::geo("eu", "us")))?;

    publish(&us, &["us 1", "us 2"])?;
    receive(&consumer, &["us 1", "us 2"])?;

    // While the remote is paused, `us` retains its backlog and both brokers keep working.
    wait(us_orders.pause_remote("eu"))?;
    publish(&us, &["us 3", "us 4"])?;
    publish(&eu, &["eu 1"])?;
    receive(&consumer, &["eu 1"])?;
    for remote in us_orders.remotes() {
        println!("us to {}: {:?}, with a backlog of {} entries", remote.name, remote.state, remote.backlog);
    }

    wait(us_orders.resume_remote("eu"))?;
    receive(&consumer, &["us 3", "us 4"])?;

    wait(us.close())?;
    wait(eu.close())?;
    Ok(())
}
