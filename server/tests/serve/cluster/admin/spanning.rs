//! Operations whose topics are on several brokers.

use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected, MetadataStore};
use folio_broker::wait;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::json;

use super::{Brokers, PARTITIONS, TOPICS, change, get, partition_on, request, settled};
use crate::client::{Client, producer};

fn with_orders(count: usize) -> Brokers {
    let brokers = settled(Brokers::start(count));
    change(brokers.server(0), "PUT", &format!("{TOPICS}/orders/partitions"), &PARTITIONS.to_string());
    brokers
}

fn stored_topics(brokers: &Brokers) -> Vec<String> {
    wait(brokers.server(0).broker().topics()).unwrap()
}

#[test]
fn a_client_of_another_broker_prevents_a_deletion_until_it_is_forced() {
    let brokers = with_orders(2);
    let server = brokers.server(0);
    change(server, "PUT", &format!("{TOPICS}/orders/subscription/s"), "");
    let mut consumer = brokers.consumer(&partition_on(&brokers, 1, "orders"), "s");
    for (method, path) in [
        ("DELETE", format!("{TOPICS}/orders/partitions")),
        ("DELETE", format!("{TOPICS}/orders/subscription/s")),
        ("POST", "namespaces/public/default/unsubscribe/s".to_owned()),
    ] {
        assert_eq!(request(server, method, &path, "").0, 412, "{path}");
    }
    let stats = get(server, &format!("{TOPICS}/orders/partitioned-stats"));
    assert_eq!(stats["subscriptions"]["s"]["consumers"].as_array().unwrap().len(), 1);
    let partitions = stats["partitions"].as_object().unwrap().values();
    assert_eq!(
        partitions.filter(|partition| partition["subscriptions"]["s"].is_object()).count(),
        PARTITIONS
    );

    change(server, "DELETE", &format!("{TOPICS}/orders/partitions?force=true"), "");
    assert!(matches!(consumer.response(), Command::CloseConsumer(_)));
    assert_eq!(stored_topics(&brokers), [""; 0]);
}

#[test]
fn unloading_closes_the_topics_on_every_broker() {
    let brokers = with_orders(3);
    let open =
        || brokers.running().map(|(_, server)| server.broker().open_topics().len()).collect::<Vec<_>>();
    for path in [format!("{TOPICS}/orders/unload"), "namespaces/public/default/unload".to_owned()] {
        change(brokers.server(1), "POST", &format!("{TOPICS}/orders/createMissedPartitions"), "");
        assert!(open().iter().sum::<usize>() == PARTITIONS && !open().contains(&0), "{:?}", open());
        change(brokers.server(2), "PUT", &path, "");
        assert_eq!(open(), [0; 3]);
    }
}

#[test]
fn clients_of_other_brokers_do_not_recreate_the_partitions_of_a_deleted_topic() {
    let brokers = with_orders(2);
    change(brokers.server(0), "POST", &format!("{TOPICS}/orders/createMissedPartitions"), "");
    // This consumer creates a partition while its partitioned topic exists, but no other topic.
    let subscribe = Command::Subscribe(message!(command::Subscribe {
        topic: partition_on(&brokers, 1, "orders"),
        subscription: "s".to_owned(),
        force_topic_creation: Some(false),
    }));
    std::thread::scope(|scope| {
        let path = format!("{TOPICS}/orders/partitions?force=true");
        let server = brokers.server(0);
        let deletion = scope.spawn(move || change(server, "DELETE", &path, ""));
        while !deletion.is_finished() {
            Client::connect(brokers.server(1).address()).request(&subscribe);
        }
    });
    assert_eq!(stored_topics(&brokers), [""; 0]);
}

#[test]
fn a_block_stops_clients_on_every_broker_and_ends_if_its_broker_has_died() {
    let brokers = settled(Brokers::start(2));
    let cluster = brokers.engines.link().connect().unwrap();
    for index in 0..2 {
        let topic = brokers.topic_on(index, "orders");
        let value = Some(json!({ "namespace": "public/default" }).to_string().into());
        let marker = Change { key: "server/blocked".to_owned(), expected: Expected::Absent, value };
        wait(ask(|done| cluster.metadata().commit(vec![marker], done))).unwrap();
        brokers.producer("other/namespace/topic");

        let response = Client::connect(brokers.server(index).address()).request(&producer(&topic, 1));
        let Command::Error(error) = response else { panic!("{response:?}") };
        assert!(error.error() == command::ErrorCode::ServiceNotReady && error.message.contains("deleted"));
        assert!(!stored_topics(&brokers).contains(&topic));
        brokers.producer(&topic).publish(0, b"message");
    }
}

#[test]
fn a_damaged_block_stops_clients_until_it_is_removed() {
    let brokers = settled(Brokers::start(1));
    let cluster = brokers.engines.link().connect().unwrap();
    let topic = brokers.topic_on(0, "orders");
    let marker =
        Change { key: "server/blocked".to_owned(), expected: Expected::Absent, value: Some("{\"top".into()) };
    wait(ask(|done| cluster.metadata().commit(vec![marker], done))).unwrap();

    let response = Client::connect(brokers.server(0).address()).request(&producer(&topic, 1));
    assert!(matches!(&response, Command::Error(error) if error.message.contains("deleted")), "{response:?}");
    brokers.producer(&topic).publish(0, b"message");
}

#[test]
fn operations_follow_topics_that_move() {
    let mut brokers = with_orders(2);
    change(brokers.server(0), "PUT", &format!("{TOPICS}/orders/subscription/s"), "");
    brokers.producer(&partition_on(&brokers, 1, "orders")).publish(0, b"message");
    let backlog = |brokers: &Brokers| {
        let stats = get(brokers.server(0), &format!("{TOPICS}/orders/partitioned-stats"));
        stats["subscriptions"]["s"]["msgBacklog"].clone()
    };
    brokers.stop(1).unwrap();
    assert_eq!(backlog(&brokers), 1);
    let added = brokers.add();
    wait_until("the new broker has partitions", || {
        assert_eq!(backlog(&brokers), 1);
        !brokers.server(added).broker().open_topics().is_empty()
    });
}

#[test]
fn checking_for_a_topic_does_not_open_it() {
    let brokers = settled(Brokers::start(2));
    let topic = brokers.topic_on(1, "orders");
    for (path, method) in [(topic.clone(), "PUT"), (format!("{topic}/unload"), "PUT")] {
        change(brokers.server(0), method, &format!("{TOPICS}/{path}"), "");
    }
    for (_, server) in brokers.running() {
        assert_eq!(get(server, &format!("{TOPICS}/{topic}/partitions"))["partitions"], 0);
        assert_eq!(server.broker().open_topics(), [""; 0]);
        let missing =
            super::send(server.http_address(), "GET", &format!("/admin/v2/{TOPICS}/none/stats"), "", "");
        assert_eq!(missing.status, 404);
    }
}

#[test]
fn policies_that_are_set_through_another_broker_apply_on_the_owner() {
    let brokers = with_orders(2);
    let (single, partition) = (brokers.topic_on(1, "single"), partition_on(&brokers, 1, "orders"));
    let inheriting = brokers.topic_on(1, "inheriting");
    for (topic, path) in [
        (&single, format!("{TOPICS}/{single}/deduplicationEnabled")),
        (&partition, format!("{TOPICS}/orders/deduplicationEnabled")),
        (&inheriting, "namespaces/public/default/deduplication".to_owned()),
    ] {
        let mut earlier = brokers.producer(topic);
        assert_eq!([0, 0].map(|id| earlier.publish(id, b"message").entry), [0, 1]);
        change(brokers.server(0), "POST", &path, "true");
        for mut producer in [brokers.producer(topic), earlier] {
            assert_eq!([1, 1].map(|id| producer.publish(id, b"message").entry >= 0), [true, false]);
        }
    }
}
