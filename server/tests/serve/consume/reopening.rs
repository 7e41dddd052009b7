//! Without retention, a reopened topic keeps its messages until its readers have had time to return.

use folio::{Server, ServerBuilder};
use folio_broker::wait;
use folio_test_support::wait_until;

use crate::client::{Client, change};
use crate::cluster::Brokers;
use crate::compaction::{compact, compacted, put, values};

const TOPIC: &str = "prices";

fn without_retention(builder: ServerBuilder) -> ServerBuilder {
    let builder = builder.set("defaultRetentionTimeInMinutes", "0").unwrap();
    builder.set("defaultRetentionSizeInMB", "0").unwrap()
}

fn publish(mut producer: Client) {
    put(&mut producer, "a=1 b=2 a=3");
}

fn unload(server: &Server) {
    change(server, "PUT", "persistent/public/default/prices/unload", "");
}

/// Opens the topic before its readers return, and asserts that they and a compaction still get its messages.
fn assert_messages_remain(server: &Server) {
    // Metadata operations run in order, so this one completes after the trim that follows the open.
    let topic = wait(server.broker().existing_topic(TOPIC)).unwrap();
    wait(topic.ledger().set_property("opened", "yes")).unwrap();

    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted(TOPIC, |request| request.read_compacted = None));
    assert_eq!(values(&mut reader), ["1", "2", "3"]);

    compact(server);
    reader.succeed(&compacted(TOPIC, |_| ()));
    assert_eq!(values(&mut reader), ["2", "3"]);
}

#[test]
fn messages_outlive_an_unload() {
    let server = without_retention(Server::builder()).in_memory().unwrap();
    publish(Client::producer(&server, TOPIC));

    unload(&server);
    assert_messages_remain(&server);
}

#[test]
fn messages_outlive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let start = || without_retention(Server::builder()).open(directory.path()).unwrap();
    let server = start();
    publish(Client::producer(&server, TOPIC));

    server.shutdown().unwrap();
    assert_messages_remain(&start());
}

#[test]
fn messages_outlive_a_move_to_another_broker() {
    let mut brokers = Brokers::start_with(2, without_retention);
    publish(brokers.producer(TOPIC));

    brokers.stop(brokers.owner(TOPIC)).unwrap();
    let _producer = brokers.producer(TOPIC);
    assert_messages_remain(brokers.server(brokers.owner(TOPIC)));
}

#[test]
fn messages_are_trimmed_once_the_interval_has_passed() {
    for seconds in [0, 1] {
        let builder = Server::builder().set("retentionCheckIntervalInSeconds", &seconds.to_string()).unwrap();
        let server = without_retention(builder).in_memory().unwrap();
        publish(Client::producer(&server, TOPIC));

        let start = std::time::Instant::now();
        unload(&server);
        let topic = wait(server.broker().existing_topic(TOPIC)).unwrap();
        wait_until("the ledger is trimmed", || topic.ledger().statistics().entries == 0);
        assert!(start.elapsed().as_secs() >= seconds);
    }
}
