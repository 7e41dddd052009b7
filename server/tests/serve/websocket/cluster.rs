//! Sessions and REST requests on a broker that does not own their topic.

use std::collections::BTreeSet;

use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::json;

use super::{CONSUMER, PRODUCER, READER, TOPIC, open, post};
use crate::client::{Client, change, frame};
use crate::cluster::Brokers;

#[test]
fn any_broker_serves_all_partitions() {
    let brokers = Brokers::start(2);
    change(brokers.server(0), "PUT", &format!("{TOPIC}/partitions"), "16");
    let owners: BTreeSet<_> =
        (0..16).map(|index| brokers.owner(&format!("orders-partition-{index}"))).collect();
    assert_eq!(owners.len(), 2);
    let mut consumer = open(brokers.server(0), CONSUMER);
    let mut matching = open(brokers.server(1), "v3/consumer/all?topicsPattern=ord.*");
    let mut producer = open(brokers.server(1), &format!("{PRODUCER}?messageRoutingMode=RoundRobinPartition"));
    (0..16).for_each(|number| producer.publish(&number.to_string()));
    let messages: Vec<_> = (16..32).map(|number| json!({ "payload": number.to_string() })).collect();
    let (status, body) = post(brokers.server(0).http_address(), TOPIC, "", &json!({ "messages": messages }));
    assert!(status == 200 && !body.to_string().contains("errorMsg"), "{body}");
    for session in [&mut consumer, &mut matching] {
        let received: BTreeSet<u32> = (0..32).map(|_| session.take().parse().unwrap()).collect();
        assert_eq!(received, (0..32).collect());
    }
}

#[test]
fn links_do_not_count_against_the_address_of_their_broker() {
    let mut brokers = Brokers::start(1);
    let owner = brokers.add_with(|builder| builder.set("brokerMaxConnectionsPerIp", "2").unwrap());
    let mut topics = (0..).map(|number| format!("topic-{number}"));
    let mut topic = String::new();
    wait_until("a topic is on the second broker", || {
        topic = topics.next().unwrap();
        brokers.lookup(0, &topic) == Some(owner)
    });

    let mut sessions = [(); 4].map(|()| open(brokers.server(0), &PRODUCER.replace("orders", &topic)));
    for session in &mut sessions {
        session.publish("message");
    }
}

#[test]
fn a_client_that_only_claims_to_be_a_link_counts_against_its_address() {
    let brokers = Brokers::start_with(1, |builder| builder.set("brokerMaxConnectionsPerIp", "1").unwrap());
    let address = brokers.server(0).address();
    let mut client = Client::open(address);
    client.request(&Command::Connect(command::Connect::new("Folio-WebSocket", None)));

    let response = Some(message!(command::AuthData { method: Some("folio-relay".to_owned()) }));
    client.write(&frame(&Command::AuthResponse(message!(command::AuthResponse { response })), &[]));
    client.assert_open();

    let refusal = Client::open(address).response();
    assert!(matches!(&refusal, Command::Error(it) if it.message.contains("PerIp")), "{refusal:?}");
}

#[test]
fn sessions_survive_the_loss_of_their_topics_owner() {
    let mut brokers = Brokers::start(3);
    let owner = brokers.owner("orders");
    let gateway = (owner + 1) % 3;
    change(brokers.server(gateway), "POST", "namespaces/public/default/deduplication", "true");
    let [mut consumer, mut reader, mut producer] =
        [CONSUMER, READER, PRODUCER].map(|path| open(brokers.server(gateway), path));
    (0..200).for_each(|number| producer.send_payload(&number.to_string()));
    brokers.stop(owner).unwrap();
    (200..400).for_each(|number| producer.send_payload(&number.to_string()));
    for number in 0..400 {
        assert_eq!(producer.receive()["result"], "ok");
        assert_eq!(reader.take(), number.to_string());
    }
    let mut missing: BTreeSet<u32> = (0..400).collect();
    while !missing.is_empty() {
        missing.remove(&consumer.take().parse().unwrap());
    }
}

#[test]
fn a_message_that_an_isolated_owner_cannot_store_goes_to_the_next_owner() {
    let mut brokers = Brokers::start(1);
    let isolated = brokers.add_with(|builder| builder.set("brokerLeaseSeconds", "2").unwrap());
    let topic = brokers.topic_on(isolated, "topic");
    let [mut reader, mut producer] =
        [READER, PRODUCER].map(|path| open(brokers.server(0), &path.replace("orders", &topic)));
    let mut stranded = open(brokers.server(isolated), &READER.replace("orders", &topic));
    producer.publish("before");
    assert_eq!([reader.take(), stranded.take()], ["before"; 2]);
    brokers.link(isolated).set_bucket_reachable(false);
    producer.send_payload("held");
    brokers.link(isolated).set_etcd_reachable(false);
    assert_eq!(producer.receive()["result"], "ok");
    assert_eq!(reader.take(), "held");
    stranded.assert_closed(1011, "closed the connection");
    brokers.link(isolated).set_bucket_reachable(true);
    brokers.link(isolated).set_etcd_reachable(true);
}
