//! The conventions that a Rust program expects of the client API.
#![cfg(not(any(loom, shuttle)))]
mod control;
mod errors;
mod filters;
#[cfg(feature = "tokio")]
mod on_tokio;
mod producers;
mod readers;
#[cfg(feature = "serde")]
mod serialization;
mod streams;

use std::time::Duration;

use folio_broker::client::Consumer;
use folio_broker::{Broker, Position, TopicPolicies};

const TOPIC: &str = "orders";

/// Returns a broker whose topics retain all messages.
fn start_broker() -> Broker {
    let policies = TopicPolicies::new().retain_all();
    Broker::builder().threads(2).default_policies(policies).in_memory().expect("the options are valid")
}

/// Sends `payloads` to [`TOPIC`], and returns their positions.
async fn send(broker: &Broker, payloads: &[&'static str]) -> Vec<Position> {
    let producer = broker.producer(TOPIC).await.expect("the broker is running");
    let mut positions = Vec::new();
    for payload in payloads {
        let published = producer.message(*payload).send().await.expect("the store has space");
        positions.extend(published.position());
    }
    positions
}

/// Returns the output of `future`. Panics if it hangs.
async fn in_time<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("the future completes")
}

/// Returns the payloads that `consumer` receives until its stream ends.
async fn read_all(consumer: &mut Consumer) -> Vec<String> {
    let mut payloads = Vec::new();
    while let Some(message) = in_time(consumer.next()).await {
        payloads.push(String::from_utf8_lossy(&message.expect("the read succeeds").payload).into_owned());
    }
    payloads
}
