//! The accessors of producers and of their results.

use folio_broker::TopicPolicies;

use crate::{TOPIC, start_broker};

#[tokio::test]
async fn only_a_stored_message_has_a_position() {
    let broker = start_broker();
    broker.set_policies(TOPIC, TopicPolicies::new().deduplication(true)).await.unwrap();
    let producer = broker.producer(TOPIC).await.unwrap();
    let stored = producer.message("one").sequence_id(1).send().await.unwrap();
    let duplicate = producer.message("one").sequence_id(1).send().await.unwrap();

    let received = broker.reader(TOPIC).await.unwrap().receive().await.unwrap();
    assert_eq!((stored.position(), duplicate.position()), (Some(received.position), None));
}

#[tokio::test]
async fn producer_is_closed_once_it_accepts_no_messages() {
    let broker = start_broker();
    let closed = broker.producer(TOPIC).await.unwrap();
    let open = broker.producer(TOPIC).await.unwrap();
    closed.clone().close().await.unwrap();
    broker.unload_topic(TOPIC).await.unwrap();
    assert_eq!((closed.is_closed(), open.is_closed()), (true, false));

    let stopped = broker.producer("deleted").await.unwrap();
    broker.force_delete_topic("deleted").await.unwrap();
    stopped.message("one").send().await.unwrap_err();
    assert!(stopped.is_closed());

    broker.close().await.unwrap();
    assert!(open.is_closed());
}
