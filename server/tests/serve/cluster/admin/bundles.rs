//! Unloading and transferring bundles.

use folio_wire::protocol::Command;

use super::{change, request, send, settled};
use crate::cluster::Brokers;

const NAMESPACE: &str = "namespaces/public/default";

fn bundle(brokers: &Brokers, topic: &str) -> String {
    let path = format!("/lookup/v2/topic/persistent/public/default/{topic}/bundle");
    send(brokers.server(0).http_address(), "GET", &path, "", "").body
}

#[test]
fn a_bundle_moves_to_the_named_broker_or_to_any_other() {
    let brokers = settled(Brokers::start(3));
    let (topic, neighbor) = (brokers.topic_on(0, "moved"), brokers.topic_on(0, "neighbor"));
    let (mut consumer, _stays) = (brokers.consumer(&topic, "audit"), brokers.producer(&neighbor));
    brokers.producer(&topic).publish(0, b"before");
    let path = format!("{NAMESPACE}/{}/unload", bundle(&brokers, &topic));

    let destination = brokers.server(2).http_address();
    change(brokers.server(1), "PUT", &format!("{path}?destinationBroker={destination}"), "");
    assert!(matches!(consumer.response(), Command::CloseConsumer(_)));
    assert_eq!((brokers.owner(&topic), brokers.owner(&neighbor)), (2, 0));
    assert_eq!(brokers.producer(&topic).publish(1, b"after").entry, 0);
    let stats = super::get(brokers.server(0), &format!("{}/{topic}/stats", super::TOPICS));
    assert_eq!(stats["subscriptions"]["audit"]["msgBacklog"], 2);

    change(brokers.server(2), "PUT", &path, "");
    assert_ne!(brokers.owner(&topic), 2);
}

#[test]
fn invalid_requests_are_refused_and_a_lone_broker_only_unloads() {
    let brokers = Brokers::start(1);
    let mut producer = brokers.producer("orders");
    let all = "0x00000000_0xffffffff/unload";
    for (path, status, cause) in [
        (format!("{NAMESPACE}/0x0_0x1/unload"), 412, "must be a range"),
        (format!("{NAMESPACE}/{all}?destinationBroker=nobody:1"), 409, "not a live broker"),
        (format!("namespaces/public/absent/{all}"), 404, "does not exist"),
    ] {
        let (found, body) = request(brokers.server(0), "PUT", &path, "");
        assert!(found == status && body.contains(cause), "{path}: {found} {body}");
    }
    change(brokers.server(0), "PUT", &format!("{}/events/partitions", super::TOPICS), "2");
    assert!(bundle(&brokers, "events").contains("events-partition-0"));
    change(brokers.server(0), "PUT", &format!("{NAMESPACE}/{all}"), "");
    assert!(matches!(producer.response(), Command::CloseProducer(_)));
}
