//! Readers that stop at the end of their topic.

use std::time::Duration;

use folio_broker::client::{Consumer, ReceiveError};
use folio_broker::{Broker, ErrorKind, Position, TopicPolicies};

use crate::{TOPIC, in_time, read_all, send, start_broker};

const NOTHING: [&str; 0] = [];

async fn reader(broker: &Broker) -> Consumer {
    broker.reader(TOPIC).stop_at_end().await.expect("the broker is running")
}

async fn set(broker: &Broker, values: &[(&str, &'static str)]) {
    let producer = broker.producer(TOPIC).await.expect("the broker is running");
    for (key, value) in values {
        producer.message(*value).key(key).send().await.expect("the store has space");
    }
}

#[tokio::test]
async fn later_messages_are_not_received() {
    for queue_size in [1, 2, 3, 1_000] {
        let broker = start_broker();
        send(&broker, &["a", "b", "c"]).await;
        let mut reader = broker.reader(TOPIC).queue_size(queue_size).stop_at_end().await.unwrap();
        send(&broker, &["late"]).await;

        assert_eq!(read_all(&mut reader).await, ["a", "b", "c"]);
        assert_eq!(reader.receive().await, Err(ReceiveError::ReachedEnd));
    }
}

#[tokio::test]
async fn reader_with_nothing_to_read_ends_at_once() {
    for _ in 0..50 {
        let broker = start_broker();
        let mut readers = vec![reader(&broker).await, reader(&broker).await];
        readers.push(broker.reader(TOPIC).compacted().stop_at_end().await.unwrap());
        let last = send(&broker, &["a"]).await[0];
        readers.push(broker.reader(TOPIC).start_after(last).stop_at_end().await.unwrap());
        readers.push(broker.reader(TOPIC).start_at_latest().stop_at_end().await.unwrap());

        for reader in &mut readers {
            assert_eq!(read_all(reader).await, NOTHING);
        }
    }
}

#[tokio::test]
async fn seek_and_unload_keep_the_end() {
    let broker = start_broker();
    let positions = send(&broker, &["a", "b", "c"]).await;
    let mut reader = broker.reader(TOPIC).queue_size(1).stop_at_end().await.unwrap();
    assert_eq!(reader.receive().await.unwrap().payload, "a");
    broker.unload_topic(TOPIC).await.unwrap();
    let late = send(&broker, &["late"]).await[0];
    assert_eq!(read_all(&mut reader).await, ["b", "c"]);

    for (position, expected) in
        [(positions[2], &["c"][..]), (late, &[]), (Position::EARLIEST, &["a", "b", "c"])]
    {
        reader.seek(position).await.unwrap();
        assert_eq!(read_all(&mut reader).await, expected);
    }
}

#[tokio::test]
async fn aborted_and_open_transactions_at_the_end_are_not_awaited() {
    let broker = start_broker();
    let producer = broker.producer(TOPIC).await.unwrap();
    let committed = broker.transaction().await.unwrap();
    producer.message("committed").transaction(&committed).send().await.unwrap();
    committed.commit().await.unwrap();
    let aborted = broker.transaction().await.unwrap();
    producer.message("aborted").transaction(&aborted).send().await.unwrap();
    aborted.abort().await.unwrap();
    let open = broker.transaction().await.unwrap();
    producer.message("open").transaction(&open).send().await.unwrap();

    assert_eq!(read_all(&mut reader(&broker).await).await, ["committed"]);
    let mut compacted = broker.reader(TOPIC).compacted().stop_at_end().await.unwrap();
    assert_eq!(read_all(&mut compacted).await, ["committed"]);
    open.commit().await.unwrap();
}

#[tokio::test]
async fn transaction_that_withholds_a_stored_message_is_awaited() {
    for commits in [true, false] {
        let broker = start_broker();
        let producer = broker.producer(TOPIC).await.unwrap();
        let open = broker.transaction().await.unwrap();
        producer.message("before").transaction(&open).send().await.unwrap();
        producer.message("stored").send().await.unwrap();
        producer.message("after").transaction(&open).send().await.unwrap();

        let mut reader = reader(&broker).await;
        assert_eq!(reader.receive_timeout(Duration::from_millis(50)).await.unwrap(), None);
        if commits {
            open.commit().await.unwrap();
            assert_eq!(read_all(&mut reader).await, ["before", "stored"]);
        } else {
            open.abort().await.unwrap();
            assert_eq!(read_all(&mut reader).await, ["stored"]);
        }
    }
}

#[tokio::test]
async fn compacted_reader_ends_although_the_last_message_was_removed() {
    let broker = Broker::in_memory().unwrap();
    broker.set_policies(TOPIC, TopicPolicies::new().compaction_threshold(1 << 30)).await.unwrap();
    set(&broker, &[("tea", "3"), ("milk", "2"), ("tea", "4"), ("milk", "")]).await;
    broker.compact_topic(TOPIC).await.unwrap();
    broker.unload_topic(TOPIC).await.unwrap();

    let builder = broker.reader(TOPIC).compacted().queue_size(1).stop_at_end();
    let mut first = builder.clone().await.unwrap();
    set(&broker, &[("rice", "7")]).await;
    let mut second = builder.await.unwrap();
    set(&broker, &[("late", "9")]).await;
    assert_eq!(read_all(&mut first).await, ["4"]);
    assert_eq!(read_all(&mut second).await, ["4", "7"]);
}

#[tokio::test]
async fn compaction_during_the_read_hides_no_key() {
    let broker = start_broker();
    set(&broker, &[("a", "a1"), ("b", "b1"), ("c", "c1"), ("d", "d1")]).await;
    let mut reader = broker.reader(TOPIC).compacted().queue_size(1).stop_at_end().await.unwrap();
    assert_eq!(in_time(reader.receive()).await.unwrap().payload, "a1");
    set(&broker, &[("c", "c2"), ("d", "d2")]).await;
    broker.compact_topic(TOPIC).await.unwrap();
    set(&broker, &[("e", "late")]).await;

    assert_eq!(read_all(&mut reader).await, ["b1", "c2", "d2"]);
}

#[tokio::test]
async fn consumer_cannot_stop_at_the_end() {
    let error = start_broker().consumer(TOPIC, "billing").stop_at_end().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn close_of_the_broker_before_the_end_is_an_error() {
    let broker = start_broker();
    send(&broker, &["message"; 10]).await;
    let mut reader = broker.reader(TOPIC).queue_size(1).stop_at_end().await.unwrap();
    in_time(reader.next()).await.unwrap().unwrap();
    broker.close().await.unwrap();

    assert_eq!(in_time(reader.next()).await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert!(in_time(reader.next()).await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_that_succeeds_during_an_unload_takes_effect() {
    let broker = start_broker();
    let positions = send(&broker, &["first", "second"]).await;

    // A reader reconnects after each seek, which takes a while, so many of them seek at once.
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let mut reader = broker.reader(TOPIC).stop_at_end().await.unwrap();
        let second = positions[1];
        readers.spawn(async move {
            let mut seeks = 0;
            for _ in 0..100 {
                read_all(&mut reader).await;
                if in_time(reader.seek(second)).await.is_ok() {
                    assert_eq!(read_all(&mut reader).await, ["second"]);
                    seeks += 1;
                }
            }
            seeks
        });
    }

    let unloads = tokio::spawn(async move {
        loop {
            broker.unload_topic(TOPIC).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let seeks: u32 = readers.join_all().await.into_iter().sum();
    unloads.abort();
    assert!(seeks > 0);
}
