//! Clients cannot create a partition without its partitioned topic.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use folio::Server;
use folio_broker::wait;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;

use crate::client::{Client, ID, assert_not_allowed, change, http, producer, server, subscribe};
use crate::cluster::Brokers;
use crate::replication;

fn topics(server: &Server) -> String {
    http(server, "GET", "namespaces/shop/eu/topics?mode=ALL", "").1
}

#[test]
fn the_clients_of_a_deleted_partitioned_topic_do_not_bring_its_partitions_back() {
    for domain in ["persistent", "non-persistent"] {
        let (path, partition) = (format!("{domain}/shop/eu/t"), format!("{domain}://shop/eu/t-partition-1"));
        let partitions = format!("{path}/partitions");
        for deleted in [&partitions, "namespaces/shop/eu", "tenants/shop"] {
            let server = server();
            change(&server, "PUT", &partitions, "2");
            let mut clients = [
                (Client::producer(&server, &partition), producer(&partition, ID)),
                (Client::consumer(&server, &partition, "s"), subscribe(&partition, "s", ID)),
            ];
            change(&server, "DELETE", &format!("{deleted}?force=true"), "");
            for (client, request) in &mut clients {
                assert!(matches!(client.response(), Command::CloseProducer(_) | Command::CloseConsumer(_)));
                assert_not_allowed(&client.request(request), "its partitioned topic does not exist");
            }
            assert_eq!(topics(&server), "[]");

            let [(client, request), _] = &mut clients;
            change(&server, "PUT", &path, "");
            assert_not_allowed(&client.request(request), "its partitioned topic does not exist");
            change(&server, "DELETE", &path, "");
            change(&server, "PUT", &partitions, "1");
            let response = client.request(request);
            assert!(matches!(&response, Command::Error(error) if error.error() == ErrorCode::TopicNotFound));
            change(&server, "POST", &partitions, "2");
            assert!(matches!(client.request(request), Command::ProducerSuccess(_)));
        }
    }
}

#[test]
fn creating_a_subscription_creates_no_orphan() {
    let server = server();
    assert_eq!(http(&server, "PUT", "persistent/shop/eu/t-partition-0/subscription/s", "").0, 412);
    assert_eq!(topics(&server), "[]");
}

#[test]
fn a_stored_topic_with_the_name_of_a_partition_is_served_and_replicated() {
    let (us, eu, topic) = (replication::start("us"), replication::start("eu"), "t-partition-3");
    replication::replicate(&us, "us", &[("eu", eu.address())]);
    wait(us.broker().create_topic(topic)).unwrap();
    Client::producer(&us, topic).publish(0, b"message");
    wait_until("the destination has the topic", || wait(eu.broker().topics()).unwrap() == [topic]);
    let mut consumer = Client::consumer(&eu, topic, "s");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"message");
}

/// Creates and deletes a partitioned topic through `admin`, while clients keep opening it on `servers`.
fn race(admin: &Server, servers: &[&Server]) {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (is_stopped, opened) = (AtomicBool::new(false), AtomicUsize::new(0));
    let open = |server: &Server| {
        for index in (0..4).cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
            let request = producer(&format!("shop/eu/t-partition-{index}"), ID);
            if let Command::ProducerSuccess(_) = Client::connect(server.address()).request(&request) {
                opened.fetch_add(1, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        for server in servers {
            scope.spawn(|| open(server));
        }
        for _ in 0..10 {
            let before = opened.load(Ordering::Relaxed);
            change(admin, "PUT", "persistent/shop/eu/t/partitions", "4");
            wait_until("a client has opened a partition", || opened.load(Ordering::Relaxed) > before);
            change(admin, "DELETE", "persistent/shop/eu/t/partitions?force=true", "");
            assert_eq!(topics(admin), "[]");
        }
    });
}

#[test]
fn opens_that_race_with_a_deletion_leave_no_partition() {
    let server = server();
    race(&server, &[&server, &server]);
    let brokers = Brokers::start(2);
    race(brokers.server(0), &[brokers.server(0), brokers.server(1)]);
}
