//! Lookups, and topics that move between brokers.

use std::collections::BTreeSet;
use std::io::Write;

use folio::{Server, ServerBuilder};
use folio_broker::{ErrorKind, wait};
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use serde_json::Value;

use super::{Brokers, lookup, try_request};
use crate::client::{Client, ID, frame, producer, send, subscribe};
use crate::http::Request;

const NON_PERSISTENT: &str = "non-persistent://public/default/topic";

/// Gives a broker a lease that a test can wait for. On a slow machine, it may also lapse at any other time.
pub(super) fn short_lease(builder: ServerBuilder) -> ServerBuilder {
    builder.set("brokerLeaseSeconds", "1").unwrap()
}

/// Publishes `payload` to the owner of `topic`, and repeats that if the connection is closed first.
pub(super) fn publish(brokers: &Brokers, topic: &str, payload: &[u8]) {
    wait_until("the message is stored", || {
        let mut producer = brokers.producer(topic);
        producer.0.write_all(&send(0, payload)).is_ok()
            && matches!(producer.read(), Some((Command::SendReceipt(_), _)))
    });
}

/// Cuts a broker off from the bucket, and returns a producer that has a message in flight on it.
fn hold_message(brokers: &Brokers, index: usize, topic: &str) -> Client {
    let (server, mut held) = (brokers.server(index), None);
    let is_held = || {
        let mut is_held = false;
        server.broker().visit_open_topics(|open| {
            is_held |= open.statistics().producers.iter().any(|(_, in_flight)| *in_flight > 0);
        });
        is_held
    };
    wait_until("a message is in flight", || {
        brokers.link(index).set_bucket_reachable(true);
        let Some((Command::ProducerSuccess(_), mut client)) = try_request(server, &producer(topic, ID))
        else {
            return false;
        };
        brokers.link(index).set_bucket_reachable(false);
        let ping = frame(&Command::Ping(command::Empty::default()), &[]);
        let is_read =
            client.0.write_all(&[send(0, b"held"), ping].concat()).is_ok() && client.read().is_some();
        held = Some(client);
        is_read && is_held()
    });
    held.unwrap()
}

fn http_lookup(server: &Server, topic: &str) -> Value {
    Request::get(&format!("/lookup/v2/topic/persistent/public/default/{topic}"))
        .send(server.http_address())
        .json()
}

#[test]
fn all_brokers_name_the_same_owner_and_partitions_are_spread() {
    let brokers = Brokers::start(3);
    let mut owners = BTreeSet::new();
    for topic in (0..100).map(|index| format!("orders-partition-{index}")) {
        let owner = brokers.lookup(0, &topic).unwrap();
        for asked in 1..3 {
            assert_eq!(brokers.lookup(asked, &format!("persistent://public/default/{topic}")), Some(owner));
        }
        owners.insert(owner);
    }
    assert_eq!(owners.len(), 3);

    let (topic, owner) = (brokers.topic_on(1, "topic"), brokers.server(1));
    for (_, asked) in brokers.running() {
        assert!(!lookup(asked, &topic).proxy_through_service_url());
        let urls = http_lookup(asked, &topic);
        assert_eq!(urls["brokerUrl"], owner.url());
        assert_eq!(urls["httpUrl"], format!("http://{}", owner.http_address()));
    }
}

#[test]
fn a_broker_refuses_the_topics_of_another() {
    let brokers = Brokers::start(2);
    for topic in ["topic", NON_PERSISTENT].map(|prefix| brokers.topic_on(0, prefix)) {
        let mut rightful = brokers.producer(&topic);
        let mut misled = Client::connect(brokers.server(1).address());
        for request in [producer(&topic, ID), subscribe(&topic, "subscription", ID)] {
            let response = misled.request(&request);
            assert!(
                matches!(&response, Command::Error(error) if error.error() == ErrorCode::ServiceNotReady),
                "{response:?}"
            );
        }
        let embedded = brokers.server(1).broker();
        assert_eq!(wait(embedded.create_topic(&topic)).unwrap_err().kind(), ErrorKind::NotOwned);
        assert_eq!(wait(embedded.force_delete_topic(&topic)).unwrap_err().kind(), ErrorKind::NotOwned);
        assert_eq!(rightful.publish(0, b"not fenced").entry, 0);
    }
}

#[test]
fn a_stopping_broker_hands_over_its_topics_with_their_acknowledgements() {
    let mut brokers = Brokers::start(2);
    let topic = brokers.topic_on(0, "topic");
    let (mut consumer, mut producer) = (brokers.consumer(&topic, "subscription"), brokers.producer(&topic));
    let first = producer.publish(0, b"first");
    producer.publish(1, b"second");
    let ack = message!(command::Ack { consumer_id: ID, message_ids: vec![first], request_id: Some(1) });
    assert!(matches!(consumer.request(&Command::Ack(ack)), Command::AckResponse(_)));
    drop((consumer, producer));

    brokers.stop(0).unwrap();
    // The lease would last longer than one lookup waits.
    assert_eq!(brokers.lookup(1, &topic), Some(1));
    let mut consumer = brokers.consumer(&topic, "subscription");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"second");
}

#[test]
fn a_new_broker_takes_over_topics_and_their_clients_are_told_to_reconnect() {
    let mut brokers = Brokers::start(1);
    let names = (0..40).flat_map(|index| [format!("topic-{index}"), format!("{NON_PERSISTENT}-{index}")]);
    let mut producers: Vec<_> = names.map(|topic| (brokers.producer(&topic), topic)).collect();
    for (producer, _) in &mut producers {
        producer.publish(0, b"before");
    }
    brokers.add();
    for is_persistent in [true, false] {
        let mut candidates: Vec<_> =
            producers.iter_mut().filter(|(_, topic)| topic.starts_with("topic") == is_persistent).collect();
        let mut moved = None;
        wait_until("a topic has moved", || {
            moved = candidates.iter().position(|(_, topic)| brokers.lookup(0, topic) == Some(1));
            moved.is_some()
        });
        let (producer, topic) = candidates.swap_remove(moved.unwrap());
        assert!(matches!(producer.response(), Command::CloseProducer(_)));
        assert!(!brokers.server(0).broker().loaded_topics().contains(topic));
        let mut consumer = brokers.consumer(topic, "subscription");
        brokers.producer(topic).publish(0, b"after");
        consumer.flow(2);
        if is_persistent {
            assert_eq!(consumer.message().2, b"before");
        }
        assert_eq!(consumer.message().2, b"after");
    }
}

#[test]
fn an_isolated_broker_drops_its_clients_and_rejoins() {
    let mut brokers = Brokers::start(1);
    let isolated = brokers.add_with(short_lease);
    let topic = brokers.topic_on(isolated, "topic");
    publish(&brokers, &topic, b"acknowledged");
    let mut producer = hold_message(&brokers, isolated, &topic);
    brokers.link(isolated).set_etcd_reachable(false);
    // The message in flight can be neither stored nor failed.
    while let Some((command, _)) = producer.read() {
        assert!(matches!(command, Command::CloseProducer(_)), "{command:?}");
    }
    wait_until("the topic has moved", || brokers.lookup(0, &topic) == Some(0));
    let mut consumer = Client::consumer(brokers.server(0), &topic, "subscription");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"acknowledged");

    brokers.link(isolated).set_bucket_reachable(true);
    brokers.link(isolated).set_etcd_reachable(true);
    wait_until("the topic has moved back", || brokers.lookup(0, &topic) == Some(isolated));
    publish(&brokers, &topic, b"after the outage");
}

#[test]
#[ignore = "slow"]
fn stopping_fails_instead_of_waiting_for_the_bucket() {
    let mut brokers = Brokers::start_with(1, short_lease);
    let _producer = hold_message(&brokers, 0, "topic");
    assert!(matches!(brokers.stop(0), Err(folio::Error::Cluster(_))));
}

#[test]
fn stopping_fails_instead_of_waiting_for_etcd() {
    let mut brokers = Brokers::start_with(1, short_lease);
    publish(&brokers, "topic", b"message");
    brokers.link(0).set_etcd_reachable(false);
    assert!(matches!(brokers.stop(0), Err(folio::Error::Cluster(_))));
}

#[test]
fn generated_producer_names_differ_between_brokers() {
    let mut brokers = Brokers::start(2);
    let topics = ["topic", NON_PERSISTENT].map(|prefix| brokers.topic_on(0, prefix));
    let name = |server: &Server, topic: &String| match Client::connect(server.address())
        .request(&producer(topic, ID))
    {
        Command::ProducerSuccess(success) => success.producer_name,
        other => panic!("{other:?}"),
    };
    let mut names = Vec::from(topics.each_ref().map(|topic| name(brokers.server(0), topic)));
    names.push(name(brokers.server(1), &brokers.topic_on(1, "topic")));
    brokers.stop(0).unwrap();
    names.extend(topics.each_ref().map(|topic| name(brokers.server(1), topic)));
    assert_eq!(BTreeSet::from_iter(&names).len(), 5, "{names:?}");
}
