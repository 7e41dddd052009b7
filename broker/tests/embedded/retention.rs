//! What a topic keeps while no retention is set.

use folio_broker::{Broker, ErrorKind, TopicPolicies, wait};

use crate::helpers::{HOUR, MINUTE, broker};

#[test]
fn the_first_subscription_receives_what_was_sent_before_an_unload_and_a_restart() {
    // The cursor of deduplication advances by itself.
    for has_deduplication in [false, true] {
        let node = broker();
        node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(has_deduplication)));
        node.send_numbers(&node.producer(), 0..3);
        assert_eq!(node.available(&node.ok(node.broker.reader("orders"))).len(), 3);

        node.pass(5 * HOUR, MINUTE);
        assert_eq!(node.broker.open_topics(), 0);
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
fn a_broker_in_memory_stores_up_to_half_its_budget() {
    let broker = Broker::builder().memory_budget(128 << 20).in_memory().unwrap();
    let producer = wait(broker.producer("orders").retry_timeout(std::time::Duration::from_secs(2))).unwrap();

    let send = || wait(producer.message(vec![0; 1 << 20]).send());
    let (stored, error) = (0..128).find_map(|count| send().err().map(|error| (count, error))).unwrap();
    assert_eq!((stored, error.kind()), (63, ErrorKind::Storage), "{error}");
}
