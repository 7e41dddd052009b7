//! Filters that are closures.

use folio_broker::client::ConsumerBuilder;
use folio_broker::{Broker, ErrorKind, Filtered};
use futures_util::future::select;

use crate::{TOPIC, in_time, send, start_broker};

/// Returns a builder for a consumer that drops the message `unwanted`.
fn without(broker: &Broker, unwanted: &'static str) -> ConsumerBuilder {
    broker.consumer(TOPIC, "billing").shared().filter(move |entry| {
        if entry.payload.ends_with(unwanted.as_bytes()) { Filtered::Drop } else { Filtered::Accept }
    })
}

#[tokio::test]
async fn closure_filters_also_after_a_reconnect() {
    let broker = start_broker();
    let consumer = without(&broker, "spam").await.unwrap();
    for payload in ["one", "two"] {
        send(&broker, &["spam", payload]).await;
        let message = in_time(consumer.receive()).await.unwrap();
        assert_eq!(message.payload, payload);
        consumer.acknowledge(&message).unwrap();
        assert_eq!(consumer.backlog().await.unwrap(), 0);
        broker.unload_topic(TOPIC).await.unwrap();
    }
}

#[tokio::test]
async fn first_filter_applies_until_its_consumer_leaves() {
    let broker = start_broker();
    let first = without(&broker, "spam").await.unwrap();
    let second = without(&broker, "eggs").await.unwrap();
    send(&broker, &["spam", "eggs"]).await;
    let message = in_time(select(first.receive(), second.receive())).await.factor_first().0.unwrap();
    assert_eq!(message.payload, "eggs");
    first.acknowledge(&message).unwrap();

    first.close().await.unwrap();
    send(&broker, &["eggs", "spam"]).await;
    let message = in_time(second.receive()).await.unwrap();
    assert_eq!(message.payload, "spam");
    second.acknowledge(&message).unwrap();
    drop(second);

    let unfiltered = broker.consumer(TOPIC, "billing").shared().await.unwrap();
    let positions = send(&broker, &["spam"]).await;
    assert_eq!(in_time(unfiltered.receive()).await.unwrap().position, positions[0]);
}

#[tokio::test]
async fn filter_that_would_not_apply_is_refused() {
    let broker = start_broker();
    for builder in [without(&broker, "spam").exclusive(), broker.reader(TOPIC).filter(|_| Filtered::Drop)] {
        assert_eq!(builder.await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}
