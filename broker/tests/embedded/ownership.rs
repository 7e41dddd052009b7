//! Brokers that share their stores, and open only the topics that they own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folio_broker::ledger::LedgerState;
use folio_broker::{Broker, BrokerParts, Dispatchers, ErrorKind, TopicError, TopicOptions, TopicPolicies};

use crate::helpers::{HOUR, MINUTE};
use crate::support::node::TestNode;

/// Gives the broker of `node` an hour of retention and an ownership check. Returns the check's answer.
fn with_check(mut node: TestNode, is_owner: bool) -> (TestNode, Arc<AtomicBool>) {
    let answer = Arc::new(AtomicBool::new(is_owner));
    let (dispatchers, current) = (Dispatchers::one(node.dispatcher.clone()), Arc::clone(&answer));
    let parts =
        BrokerParts::new(node.broker.ledger_factory(), dispatchers, node.timers.clone(), node.clock.clone());
    node.broker = Broker::builder()
        .options(node.broker.options())
        .default_policies(TopicPolicies::new().retention(HOUR, u64::MAX))
        .ownership_check(move |_| std::future::ready(current.load(Ordering::SeqCst)))
        .with_parts(parts)
        .unwrap();
    (node, answer)
}

fn owner() -> (TestNode, Arc<AtomicBool>) {
    with_check(TestNode::new(TopicOptions::default()), true)
}

#[test]
fn no_request_fences_the_owner() {
    let (owner, _) = owner();
    let producer = owner.producer();
    owner.send(&producer, "message");
    let (other, _) = with_check(owner.successor(), false);
    let broker = &other.broker;

    assert_eq!(other.try_topic().unwrap_err(), TopicError::NotOwned);
    for error in [
        other.error(broker.existing_topic("orders")),
        other.error(broker.terminate_topic("orders")),
        other.error(broker.force_delete_topic("orders")),
        other.error(broker.unsubscribe("orders", "billing")),
        other.error(broker.set_policies("orders", TopicPolicies::new())),
    ] {
        assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::NotOwned, true), "{error}");
    }
    assert_eq!(broker.loaded_topics(), [""; 0]);
    owner.send(&producer, "message");
    assert_eq!(owner.stored_entries("orders"), 2);
}

#[test]
fn the_clients_of_a_topic_that_was_given_up_do_not_take_it_back() {
    let (first, is_owner) = owner();
    let (_consumer, producer) = (first.consumer(), first.producer());
    first.send(&producer, "before");
    is_owner.store(false, Ordering::SeqCst);
    first.ok(first.broker.unload_topic("orders"));
    let (second, _) = with_check(first.successor(), true);
    let epoch = second.topic().ledger().epoch();

    first.pass(10 * MINUTE, MINUTE);
    assert_eq!(first.broker.loaded_topics(), [""; 0]);
    second.send(&second.producer(), "after");
    assert_eq!(second.topic().ledger().epoch(), epoch);

    is_owner.store(true, Ordering::SeqCst);
    first.pass(10 * MINUTE, MINUTE);
    assert_eq!(first.broker.open_topics(), ["orders"]);
}

#[test]
fn a_fenced_topic_is_not_reopened_without_ownership() {
    let (first, is_owner) = owner();
    let stale = first.topic();
    is_owner.store(false, Ordering::SeqCst);
    let (second, _) = with_check(first.successor(), true);
    second.topic();
    first.done(stale.ledger().set_property("key", "value")).unwrap_err();
    assert_eq!(stale.ledger().state(), LedgerState::Fenced);
    assert_eq!(first.try_topic().unwrap_err(), TopicError::NotOwned);
}

#[test]
fn messages_that_expired_under_another_owner_are_deleted_after_a_move() {
    let (node, is_owner) = owner();
    node.send(&node.producer(), "message");
    is_owner.store(false, Ordering::SeqCst);
    node.ok(node.broker.unload_topic("orders"));
    node.pass(3 * HOUR, MINUTE);
    assert_eq!(node.stored_entries("orders"), 1);

    is_owner.store(true, Ordering::SeqCst);
    node.pass(20 * MINUTE, MINUTE);
    assert_eq!(node.stored_entries("orders"), 0);
}

#[test]
fn the_messages_of_a_crashed_owner_expire() {
    let (crashed, _) = owner();
    let (survivor, _) = with_check(crashed.successor(), true);
    // After its first sweep, a broker on its own would no longer look for open ledgers.
    survivor.pass(20 * MINUTE, MINUTE);
    crashed.send(&crashed.producer(), "message");
    assert_eq!(survivor.stored_entries("orders"), 1);
    survivor.pass(3 * HOUR, MINUTE);
    assert_eq!(survivor.stored_entries("orders"), 0);
}
