//! What a topic keeps while no retention is set.

use std::time::Duration;

use folio_broker::unstable::set_default_retention;
use folio_broker::{Broker, CompactionOptions, ErrorKind, TopicPolicies, wait};
use folio_ledger::storage::StoreError;
use folio_ledger::unstable::{claim_for_server, mark_as_servers};
use folio_test_support::{TempDir, wait_until};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::TestNode;

#[test]
fn the_first_subscription_receives_what_was_sent_before_an_unload_and_a_restart() {
    // The cursor of deduplication advances by itself.
    for has_deduplication in [false, true] {
        let node = broker();
        node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(has_deduplication)));
        node.send_numbers(&node.producer(), 0..3);
        assert_eq!(node.available(&node.ok(node.broker.reader("orders"))).len(), 3);

        node.pass(5 * HOUR, MINUTE);
        assert_eq!(node.broker.open_topics(), [""; 0]);
        let node = node.restart();
        drop(node.producer());
        node.pass(HOUR, MINUTE);

        assert_eq!(node.drain(&node.consumer()), ["0", "1", "2"]);
        node.pass(HOUR, MINUTE);
        assert_eq!(node.stored_entries("orders"), 0);
    }
}

#[test]
fn deleting_the_last_subscription_keeps_its_backlog() {
    let node = broker();
    drop(node.consumer());
    node.send_numbers(&node.producer(), 0..3);
    node.ok(node.broker.unsubscribe("orders", "billing"));
    node.pass(HOUR, MINUTE);

    let node = node.restart();
    assert_eq!(node.drain(&node.consumer()), ["0", "1", "2"]);
}

#[test]
fn a_servers_default_retention_trims_a_closed_topic_only_if_it_is_consumed() {
    let as_server = |node: TestNode| {
        set_default_retention(&node.broker, (4 * HOUR, 1 << 30), false);
        node
    };
    let node = as_server(broker());
    for topic in ["orders", "compacted", "unread"] {
        node.send_and_unload(topic, "hello");
    }
    assert_eq!(node.drain(&node.consumer()), ["hello"]);
    node.ok(node.broker.compact_topic("compacted"));

    let node = as_server(node.restart());
    let stored = || ["orders", "compacted", "unread"].map(|topic| node.stored_entries(topic));
    node.pass(3 * HOUR, MINUTE);
    assert_eq!(stored(), [1, 1, 1]);

    for _ in 0..3 * 60 {
        node.pass(MINUTE, MINUTE);
        assert!(!node.broker.open_topics().contains(&"unread".to_owned()));
    }
    assert_eq!(stored(), [0, 0, 1]);
    assert_eq!(node.drain(&node.ok(node.broker.consumer("unread", "late"))), ["hello"]);
}

#[test]
fn a_servers_default_retention_yields_to_a_full_store_in_closed_topics_too() {
    for (is_in_memory, consumed_left) in [(true, 0), (false, 1)] {
        let node = broker();
        set_default_retention(&node.broker, (4 * HOUR, 1 << 30), is_in_memory);
        for topic in ["orders", "unread"] {
            node.send_and_unload(topic, "hello");
        }
        assert_eq!(node.drain(&node.consumer()), ["hello"]);
        node.pass(HOUR, MINUTE);
        assert_eq!(node.broker.open_topics(), [""; 0]);

        let producer = node.ok(node.broker.producer("busy"));
        for _ in 0..3 {
            node.storage.fail_appends(0, [StoreError::Full]);
            node.ok(producer.message("new").enqueue());
            node.pass(MINUTE, SECOND);
        }
        assert_eq!(["orders", "unread"].map(|topic| node.stored_entries(topic)), [consumed_left, 1]);
    }
}

#[test]
fn a_broker_in_memory_stores_up_to_half_its_budget() {
    let broker = Broker::builder().memory_budget(128 << 20).in_memory().unwrap();
    let producer = wait(broker.producer("orders").retry_timeout(Duration::from_secs(2))).unwrap();

    let send = || wait(producer.message(vec![0; 1 << 20]).send());
    let (stored, error) = (0..128).find_map(|count| send().err().map(|error| (count, error))).unwrap();
    assert_eq!((stored, error.kind()), (63, ErrorKind::Storage), "{error}");
}

#[test]
fn a_threshold_starts_no_compaction_in_a_servers_directory() {
    let directory = TempDir::new("guest-compaction");
    let mut compaction = CompactionOptions::default();
    compaction.retains_keyless = true;
    compaction.check_interval = Duration::ZERO;

    let server = Broker::builder().compaction(compaction).open(directory.path()).unwrap();
    claim_for_server(server.ledger_factory());
    wait(async {
        let producer = server.producer("orders").await.unwrap();
        mark_as_servers(server.ledger_factory()).await.unwrap();
        server.set_policies("orders", TopicPolicies::new().compaction_threshold(1)).await.unwrap();

        producer.message("keyless").send().await.unwrap();
        server.compact_topic("orders").await.unwrap();
        producer.message("keyed").key("key").send().await.unwrap();
        server.close().await.unwrap();
    });

    // A topic is unloaded only after any run that is due.
    let guest = Broker::builder().unload_idle_after(Duration::ZERO).open(directory.path()).unwrap();
    drop(wait(guest.reader("orders")).unwrap());
    wait_until("the topic is unloaded", || guest.open_topics().is_empty());

    let reader = wait(guest.reader("orders").compacted()).unwrap();
    assert_eq!(wait(reader.receive()).unwrap().payload, "keyless");
    wait(guest.close()).unwrap();
}
