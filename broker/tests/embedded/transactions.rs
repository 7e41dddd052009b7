//! Transactions of the embedded producers and consumers.

mod holds;
mod lifecycle;
mod non_durable;
mod simulation;

use std::time::Duration;

use folio_broker::client::{Consumer, Producer, Received, Transaction};
use folio_broker::ledger::ask;
use folio_broker::ledger::storage::StoreError;
use folio_broker::{ErrorKind, PayloadFormat, TopicOptions, TopicPolicies};

use crate::helpers::{HOUR, SECOND, broker, payloads};
use crate::support::node::TestNode;

impl TestNode {
    fn begin(&self) -> Transaction {
        self.ok(self.broker.transaction())
    }

    /// Stores each of `messages`, which spaces separate, in `transaction`.
    fn send_in(&self, producer: &Producer, transaction: &Transaction, messages: &str) {
        for message in messages.split(' ') {
            self.ok(producer.message(message.to_owned()).transaction(transaction).send());
        }
    }

    /// Acknowledges `messages` in a new transaction, and waits until they are held.
    fn hold(&self, consumer: &Consumer, messages: &[Received]) -> Transaction {
        let transaction = self.begin();
        for message in messages {
            consumer.acknowledge_in(&transaction, message).unwrap();
        }
        self.run();
        transaction
    }

    fn shared_consumer(&self) -> Consumer {
        self.ok(self.broker.consumer("orders", "billing").shared())
    }

    /// Returns the payloads that are available, separated by spaces.
    fn received(&self, consumer: &Consumer) -> String {
        payloads(&self.available(consumer)).join(" ")
    }

    /// Returns the number of stored records of transactions.
    fn records(&self) -> usize {
        self.ok(ask(|done| self.broker.ledger_factory().parts().metadata.list("txn/", done))).len()
    }
}

#[test]
fn a_commit_delivers_in_log_order_on_all_topics() {
    let node = broker();
    let (orders, bills) = (node.consumer(), node.ok(node.broker.consumer("bills", "audit").shared()));
    let (producer, biller) = (node.producer(), node.ok(node.broker.producer("bills")));
    node.send(&producer, "before");
    let (first, second) = (node.begin(), node.begin());
    node.send_in(&producer, &first, "a");
    node.send_in(&producer, &second, "b");
    node.send(&producer, "after");
    node.ok(biller.message("bill").transaction(&first).enqueue());
    node.ok(second.commit());
    assert_eq!([node.received(&orders), node.received(&bills)], ["before", ""]);
    assert_eq!(node.topic().transactions().open.keys().collect::<Vec<_>>(), [&first.id()]);
    node.ok(first.commit());
    assert_eq!([node.received(&orders), node.received(&bills)], ["a b after", "bill"]);
}

#[test]
fn an_abort_a_drop_and_a_timeout_discard_messages_and_redeliver_acknowledged_ones() {
    for (how, is_shared) in (0..3).flat_map(|how| [(how, false), (how, true)]) {
        let (node, ends) = (broker(), ["abort", "drop", "timeout"]);
        let consumer = if is_shared { node.shared_consumer() } else { node.consumer() };
        let producer = node.producer();
        node.send(&producer, "input");
        let transaction = node.hold(&consumer, &node.available(&consumer));
        node.send_in(&producer, &transaction, "output");
        match ends[how] {
            "abort" => node.ok(transaction.abort()),
            "drop" => drop(transaction),
            _ => {
                node.pass(61 * SECOND, SECOND);
                assert!(node.topic().transactions().open.is_empty());
                let error = node.error(transaction.commit());
                assert!(
                    error.kind() == ErrorKind::TransactionEnded && error.to_string().contains("timed out")
                );
            }
        }
        node.send(&producer, "later");
        let received = node.available(&consumer);
        assert_eq!(payloads(&received), ["input", "later"], "{}", ends[how]);
        assert_eq!(received[0].redeliveries, u32::from(is_shared));
        assert_eq!((node.ok(consumer.backlog()), node.topic().transactions().aborted), (2, 1));
    }
}

#[test]
fn a_held_message_is_not_redelivered_and_conflicts() {
    let node = broker();
    let consumer = node.shared_consumer();
    node.send_numbers(&node.producer(), 0..3);
    let messages = node.available(&consumer);
    let holder = node.hold(&consumer, &messages[..1]);
    let other = node.shared_consumer();
    consumer.acknowledge(&messages[2]).unwrap();
    for (message, cause) in [(&messages[0], "held by transaction"), (&messages[2], "already acknowledged")] {
        let error = node.error(node.hold(&consumer, std::slice::from_ref(message)).commit());
        assert!(
            error.kind() == ErrorKind::TransactionConflict && error.to_string().contains(cause),
            "{error}"
        );
    }
    drop(consumer);
    assert_eq!(node.drain(&other), ["1"]);
    node.ok(holder.commit());
    assert_eq!((node.received(&other), node.ok(other.backlog())), (String::new(), 0));
    assert_eq!(other.subscription().unwrap().statistics().unacked, 0);
}

#[test]
fn a_transaction_cannot_acknowledge_a_message_twice() {
    let node = broker();
    let consumer = node.shared_consumer();
    node.send(&node.producer(), "input");
    let message = node.available(&consumer).remove(0);
    let twice = node.hold(&consumer, &[message.clone(), message]);
    assert_eq!(node.error_kind(twice.commit()), ErrorKind::TransactionConflict);
    assert_eq!(node.received(&consumer), "input");
}

#[test]
fn a_plain_acknowledgement_wins_over_an_abort() {
    let node = broker();
    let consumer = node.shared_consumer();
    node.send_numbers(&node.producer(), 0..2);
    let messages = node.available(&consumer);
    let holder = node.hold(&consumer, &messages);
    consumer.acknowledge(&messages[0]).unwrap();
    node.ok(holder.abort());
    assert_eq!(node.received(&consumer), "1");
}

#[test]
fn a_cumulative_hold_pauses_redelivery_until_it_ends() {
    for (commits, expected) in [(true, "2"), (false, "0 1 2")] {
        let node = broker();
        let consumer = node.consumer();
        node.send_numbers(&node.producer(), 0..3);
        let (messages, holder, second) = (node.available(&consumer), node.begin(), node.begin());
        consumer.acknowledge_up_to_in(&holder, &messages[1]).unwrap();
        node.run();
        consumer.acknowledge_up_to_in(&second, &messages[2]).unwrap();
        assert_eq!(node.error_kind(second.commit()), ErrorKind::TransactionConflict);
        drop(consumer);
        let next = node.consumer();
        assert_eq!(node.received(&next), "");
        if commits {
            node.ok(holder.commit());
        } else {
            node.ok(holder.abort());
        }
        assert_eq!(node.received(&next), expected);
    }
}

#[test]
fn a_cumulative_acknowledgement_that_goes_back_fails_the_commit() {
    let node = broker();
    let consumer = node.consumer();
    node.send_numbers(&node.producer(), 0..3);
    let messages = node.available(&consumer);

    let transaction = node.begin();
    consumer.acknowledge_up_to_in(&transaction, &messages[2]).unwrap();
    node.run();
    consumer.acknowledge_up_to_in(&transaction, &messages[1]).unwrap();

    assert_eq!(node.error_kind(transaction.commit()), ErrorKind::TransactionConflict);
    assert_eq!(node.received(&consumer), "0 1 2");
}

#[test]
fn a_failed_send_fails_the_commit() {
    let node = TestNode::built(TopicOptions { max_message_bytes: 200, ..TopicOptions::default() });
    let (consumer, producer, transaction) = (node.consumer(), node.producer(), node.begin());
    for payload in [vec![1], vec![2; 300]] {
        node.ok(producer.message(payload).transaction(&transaction).enqueue());
    }
    assert_eq!(node.error_kind(transaction.commit()), ErrorKind::InvalidInput);
    node.send(&producer, "later");
    assert_eq!(node.received(&consumer), "later");
}

#[test]
fn a_message_that_may_have_been_stored_is_not_resent() {
    let node = broker();
    let (consumer, producer, transaction) = (node.consumer(), node.producer(), node.begin());
    node.send_in(&producer, &transaction, "a");
    node.storage.fail_appends(0, [StoreError::Full]);
    node.ok(producer.message("b").transaction(&transaction).enqueue());
    node.pass(SECOND, SECOND);
    assert!(node.done(transaction.commit()).is_err());
    node.send(&producer, "later");
    assert_eq!(node.received(&consumer), "later");
}

#[test]
fn a_sequence_id_that_an_abort_has_used_fails_the_commit() {
    let node = broker();
    let producer = node.producer();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    let [aborted, retry] = [(); 2].map(|()| node.begin());
    node.ok(producer.message("a").sequence_id(5).transaction(&aborted).send());
    node.ok(aborted.abort());
    node.ok(producer.message("a").sequence_id(5).transaction(&retry).enqueue());
    assert!(node.error(retry.commit()).to_string().contains("sequence ID"));
}

#[test]
fn a_send_after_the_end_is_refused_and_withholds_nothing() {
    let node = broker();
    let (consumer, producer, transaction) = (node.consumer(), node.producer(), node.begin());
    node.send_in(&producer, &transaction, "a");
    for _repeat in 0..2 {
        node.ok(node.broker.coordinator().commit(transaction.id()));
    }
    let other = node.ok(node.broker.producer("bills"));
    for producer in [&producer, &other] {
        let late = producer.message("late").transaction(&transaction).send();
        assert_eq!(node.error_kind(late), ErrorKind::TransactionEnded);
    }
    assert_eq!(node.error_kind(transaction.abort()), ErrorKind::TransactionEnded);
    assert_eq!(node.error_kind(node.topic().join_transaction(7)), ErrorKind::TransactionNotFound);
    node.send(&producer, "b");
    assert_eq!(node.received(&consumer), "a b");
}

#[test]
fn each_limit_is_named() {
    let node = broker();
    let assert_names = |error: folio_broker::Error, kind, text| {
        assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
    };
    for timeout in [Duration::ZERO, 25 * HOUR] {
        assert_names(
            node.error(node.broker.transaction_with_timeout(timeout)),
            ErrorKind::InvalidInput,
            "86400000 ms",
        );
    }

    let (topic, id) = (node.topic(), node.ok(node.broker.coordinator().begin(HOUR, "")));
    let joins =
        (0..).map(|n| node.done(node.ok(node.broker.create_topic(&format!("{n:500}"))).join_transaction(id)));
    assert_names(joins.take(140).find_map(Result::err).unwrap(), ErrorKind::LimitExceeded, "65536 bytes");

    let begin = || node.ok(node.broker.coordinator().begin(HOUR, ""));
    let joins: Vec<_> = (0..1_000).map(|_| topic.join_transaction(begin())).collect();
    assert_names(node.error(topic.join_transaction(begin())), ErrorKind::LimitExceeded, "1000 open");
    for join in joins {
        node.ok(join);
    }

    let (consumer, producer) =
        (node.ok(node.broker.consumer("bills", "audit")), node.ok(node.broker.producer("bills")));
    let mut properties = folio_broker::ledger::Properties::new();
    properties.insert("label".to_owned(), "x".repeat(24_400));
    consumer.subscription().unwrap().set_properties(&properties).unwrap();
    node.send_numbers(&producer, 0..200);
    let scattered: Vec<_> = node.available(&consumer).into_iter().step_by(2).collect();
    assert_names(
        node.error(node.hold(&consumer, &scattered).commit()),
        ErrorKind::LimitExceeded,
        "24576 bytes",
    );
    assert_eq!(node.available(&consumer).len(), 200);
}

#[test]
fn raw_topics_and_readers_refuse_transactions() {
    let node = TestNode::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    let error = node.error(node.producer().message("a").transaction(&node.begin()).send());
    assert!(error.to_string().contains("raw payloads"), "{error}");

    let node = broker();
    let (reader, transaction) = (node.ok(node.broker.reader("orders")), node.begin());
    node.send(&node.producer(), "a");
    let error = reader.acknowledge_in(&transaction, &node.available(&reader)[0]).unwrap_err();
    assert!(error.to_string().contains("reader"), "{error}");
    assert_eq!(node.error_kind(transaction.commit()), ErrorKind::InvalidInput);
}
