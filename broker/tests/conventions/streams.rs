//! Streams that borrow their consumer.

use std::time::Duration;

use folio_broker::{Error, ErrorKind};
use futures_util::{StreamExt, TryStreamExt};

use crate::{TOPIC, in_time, send, start_broker};

#[tokio::test]
async fn messages_in_progress_are_acknowledged_after_the_stream_has_ended() {
    let broker = start_broker();
    let consumer = broker.consumer(TOPIC, "billing").shared().await.unwrap();
    send(&broker, &["one", "bad", "last"]).await;

    // A task must be able to own the whole loop.
    let task = tokio::spawn(async move {
        let borrowed = &consumer;
        let work = consumer.stream().for_each_concurrent(8, |message| async move {
            let message = message.unwrap();
            if message.payload == "last" {
                borrowed.stop();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;

            if message.payload == "bad" {
                borrowed.negative_acknowledge(&message);
            } else {
                borrowed.acknowledge(&message).unwrap();
            }
        });
        work.await;
        consumer.close().await
    });
    in_time(task).await.unwrap().unwrap();

    let consumer = broker.consumer(TOPIC, "billing").shared().await.unwrap();
    assert_eq!(consumer.backlog().await.unwrap(), 1);
    assert_eq!(in_time(consumer.receive()).await.unwrap().payload, "bad");
}

#[tokio::test]
async fn negatively_acknowledged_message_returns_to_the_stream() {
    let broker = start_broker();
    let builder = broker.consumer(TOPIC, "billing").shared().negative_ack_delay(Duration::ZERO);
    let consumer = builder.await.unwrap();
    send(&broker, &["one", "two"]).await;
    broker.terminate_topic(TOPIC).await.unwrap();

    let work = consumer.stream().try_for_each_concurrent(8, async |message| {
        if message.redeliveries == 0 {
            consumer.negative_acknowledge(&message);
        } else {
            consumer.acknowledge(&message)?;
        }
        Ok::<(), Error>(())
    });
    in_time(work).await.unwrap();
    assert_eq!(consumer.backlog().await.unwrap(), 0);
}

#[tokio::test]
async fn stream_ends_after_a_final_error() {
    let broker = start_broker();
    let consumer = broker.consumer(TOPIC, "billing").await.unwrap();
    broker.force_delete_topic(TOPIC).await.unwrap();

    let items: Vec<_> = in_time(consumer.stream().map_err(|error| error.kind()).collect()).await;
    assert_eq!(items, [Err(ErrorKind::Closed)]);
}
