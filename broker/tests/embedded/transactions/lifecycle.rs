//! Transactions against unloads, crashes, seeks, deletion, trimming and compaction.

use std::time::Duration;

use folio_broker::unstable::{acknowledge_after, held_prefix};
use folio_broker::{Acknowledgement, Error, ErrorKind, Position, SubscriptionType, TopicError, TopicOptions};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::{TestNode, join, producer, retain_all, send};

impl TestNode {
    /// Stores a message in a new transaction that outlives this broker, and returns its ID.
    pub(crate) fn stored_in_new(&self, sequence: u64) -> u64 {
        let (topic, id) = (self.topic(), self.ok(self.broker.coordinator().begin(HOUR, "")));
        self.ok(topic.join_transaction(id));
        let mut writer = producer(&topic, "writer").1;
        let _guard = writer.enter_transaction(id).unwrap();
        send(&mut writer, sequence, |metadata| metadata.txn_least_bits = Some(id));
        self.run();
        id
    }

    /// Returns the sequence IDs that a new reader receives.
    fn sequences(&self) -> Vec<u64> {
        self.available(&self.ok(self.broker.reader("orders"))).iter().map(|message| message.number).collect()
    }
}

#[test]
fn a_transaction_continues_across_an_unload() {
    let node = broker();
    let (consumer, producer) = (node.shared_consumer(), node.producer());
    node.send(&producer, "input");
    let transaction = node.hold(&consumer, &node.available(&consumer));
    node.send_in(&producer, &transaction, "a");
    node.unload();
    node.pass(SECOND, SECOND / 10);
    node.send_in(&producer, &transaction, "b");
    assert_eq!(node.received(&consumer), "");
    node.ok(transaction.commit());
    assert_eq!((node.drain(&consumer).join(" "), node.ok(consumer.backlog())), ("a b".to_owned(), 0));
}

#[test]
fn a_restart_aborts_the_transactions_of_the_embedded_api_at_once() {
    let node = broker();
    let (consumer, producer) = (node.consumer(), node.producer());
    node.send(&producer, "input");
    let transaction = node.hold(&consumer, &node.available(&consumer));
    node.send_in(&producer, &transaction, "output");
    node.send(&producer, "later");
    let next = node.next_at_same_time();
    assert_eq!(next.received(&next.consumer()), "input later");
    assert_eq!(node.error_kind(transaction.commit()), ErrorKind::TransactionEnded);
}

#[test]
fn a_topic_finds_an_outcome_that_it_is_not_told() {
    let node = TestNode::new(retain_all());
    let (committed, aborted) = (node.stored_in_new(0), node.stored_in_new(1));
    let other = node.next_at_same_time();
    other.broker.coordinator().set_resolver(|_, _| async { false });
    other.ok(other.broker.coordinator().commit(committed));
    other.ok(other.broker.coordinator().abort(aborted));
    assert_eq!(node.sequences(), []);
    node.pass(3 * SECOND, SECOND);
    assert_eq!(node.sequences(), [0]);
    // Only the record of the abort may go without a confirmation.
    other.pass(HOUR, MINUTE);
    assert_eq!(other.records(), 1);
}

#[test]
fn a_commit_outlasts_a_topic_that_stays_closed() {
    let node = TestNode::built(retain_all());
    let id = node.stored_in_new(0);
    // The decision is the last write before the crash.
    *node.commits_left.lock() = 1;
    node.ok(node.broker.coordinator().commit(id));
    let next = node.next_at_same_time();
    next.pass(MINUTE * 10, MINUTE);
    assert_eq!((next.records(), next.restart().sequences()), (0, vec![0]));
}

#[test]
fn a_commit_outlasts_its_failed_confirmation() {
    let node = TestNode::built(retain_all());
    let id = node.stored_in_new(0);
    *node.commits_left.lock() = 1;
    node.ok(node.broker.coordinator().commit(id));
    assert!(node.done(node.broker.unload_topic("orders")).is_err());
    *node.commits_left.lock() = usize::MAX;
    node.pass(MINUTE * 3 + SECOND, SECOND);
    assert_eq!((node.records(), node.sequences()), (1, vec![0]));
}

#[test]
fn a_former_owner_does_not_take_a_forgotten_commit_for_an_abort() {
    let former = TestNode::new(retain_all());
    let (id, reader) = (former.stored_in_new(0), former.ok(former.broker.reader("orders")));
    former.send(&former.producer(), "later");
    let (topic, next) = (former.topic(), former.next_at_same_time());
    next.ok(next.broker.coordinator().commit(id));
    next.pass(MINUTE * 4, MINUTE);
    assert_eq!((next.records(), next.sequences().len()), (0, 2));
    former.pass(3 * SECOND, SECOND);
    assert!(topic.transactions().open.contains_key(&id), "a reader could skip the committed message");
    assert!(!matches!(reader.try_receive(), Ok(Some(_))));
}

#[test]
fn a_former_owner_cannot_confirm_a_commit() {
    let former = TestNode::new(retain_all());
    let topic = former.topic();
    let next = former.next_at_same_time();
    let id = next.stored_in_new(0);
    *next.commits_left.lock() = 1;
    next.ok(next.broker.coordinator().commit(id));
    assert!(former.done(topic.resolve_transaction(id)).is_err());
}

#[test]
fn a_seek_an_unsubscription_and_a_deletion_abort_the_transactions_involved() {
    type Action = fn(&TestNode, &folio_broker::client::Consumer) -> Result<(), Error>;
    let actions: [Action; 3] = [
        |node, consumer| node.done(consumer.seek(Position::EARLIEST)),
        |node, _| node.done(node.broker.force_unsubscribe("orders", "billing")),
        |node, _| node.done(node.broker.force_delete_topic("orders")),
    ];
    for (index, action) in actions.into_iter().enumerate() {
        let node = broker();
        let (consumer, bills) = (node.consumer(), node.ok(node.broker.consumer("bills", "audit")));
        node.send(&node.producer(), "input");
        let (transaction, biller) =
            (node.hold(&consumer, &node.available(&consumer)), node.ok(node.broker.producer("bills")));
        node.send_in(&biller, &transaction, "output");
        node.send(&biller, "later");
        action(&node, &consumer).unwrap();
        node.pass(3 * SECOND, SECOND / 10);
        assert_eq!(node.received(&bills), "later");
        assert!(index > 0 || node.received(&consumer) == "input");
        assert_eq!(node.error_kind(transaction.commit()), ErrorKind::TransactionEnded);
    }
}

#[test]
fn a_terminated_topic_ends_after_its_transactions() {
    let node = broker();
    let (consumer, producer) = (node.consumer(), node.producer());
    let (committed, aborted) = (node.begin(), node.begin());
    node.send_in(&producer, &committed, "a");
    node.send_in(&producer, &aborted, "b");
    node.ok(node.broker.terminate_topic("orders"));
    assert_eq!(consumer.try_receive(), Ok(None));
    node.ok(committed.commit());
    node.ok(aborted.abort());
    assert_eq!(node.ok(consumer.receive()).payload, "a");
    assert_eq!(node.done(consumer.receive()), Err(folio_broker::client::ReceiveError::Ended));
}

#[test]
fn compaction_takes_only_committed_values() {
    let node = broker();
    let (producer, aborted, open) = (node.producer(), node.begin(), node.begin());
    node.ok(producer.message("plain").key("a").send());
    node.ok(producer.message("aborted").key("a").transaction(&aborted).send());
    node.ok(producer.message("open").key("a").transaction(&open).send());
    node.ok(aborted.abort());
    let compacted = || {
        let mut run = std::pin::pin!(node.broker.compact_topic("orders"));
        while node.poll(run.as_mut()).map(Result::unwrap).is_pending() {
            node.advance(SECOND / 50);
        }
        node.received(&node.ok(node.broker.reader("orders").compacted()))
    };
    assert_eq!(compacted(), "plain");
    node.ok(open.commit());
    assert_eq!(compacted(), "open");
}

#[test]
fn nothing_remains_at_rest() {
    let mut options = TopicOptions::default();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (2, Duration::ZERO);
    let node = TestNode::built(options);
    let (consumer, producer) = (node.consumer(), node.producer());
    node.send(&producer, "input");
    node.ok(node.hold(&consumer, &node.available(&consumer)).commit());
    let aborted = node.begin();
    node.send_in(&producer, &aborted, "a");
    drop((aborted, node.begin()));
    std::mem::forget(node.begin());
    node.send_numbers(&producer, 0..5);
    assert_eq!((node.drain(&consumer).len(), node.topic().transactions().retained_aborted), (5, 1));
    node.pass(10 * MINUTE, SECOND);
    assert_eq!((node.records(), node.topic().transactions().retained_aborted), (0, 0));
    let cursors = node.topic().ledger().cursors();
    assert_eq!(
        cursors.iter().map(|cursor| &*cursor.name).collect::<Vec<_>>(),
        ["billing", "folio.transactions.writers"]
    );
    assert!(cursors[0].properties.keys().all(|name| !name.contains("hold")), "{cursors:?}");
    assert!(node.stored_entries("orders") <= 2);
    drop((consumer, producer));
    node.pass(30 * MINUTE, MINUTE);
    assert_eq!(node.broker.open_topics(), [""; 0]);
}

/// apache/pulsar 16913
#[test]
#[ignore = "slow"]
fn aborted_transactions_outgrow_one_cursor() {
    let node = TestNode::built(retain_all());
    let producer = node.producer();
    for _ in 0..4_500 {
        let transaction = node.begin();
        node.send_in(&producer, &transaction, "aborted");
        node.ok(transaction.abort());
    }
    node.send(&producer, "plain");
    let next = node.next_at_same_time();
    assert_eq!(
        (next.topic().ledger().cursors().len(), next.topic().transactions().retained_aborted),
        (3, 4_500)
    );
    assert_eq!(next.received(&next.consumer()), "plain");
}

#[test]
fn a_topic_whose_transactions_are_damaged_stays_closed() {
    let node = TestNode::new(retain_all());
    node.stored_in_new(0);
    node.unload();
    node.damage_cursor("folio.transactions.writers");
    assert_eq!(node.try_topic().err(), Some(TopicError::Transactions));
}

#[test]
fn a_whole_batch_conflicts_with_any_part_that_is_held_or_acknowledged() {
    let node = TestNode::new(retain_all());
    let (topic, coordinator) = (node.topic(), node.broker.coordinator());
    let _backpressure = producer(&topic, "one").1.publish(crate::support::node::batch("one", 0, 3));
    let (recorder, handle) = join(&node.subscribe(&topic, SubscriptionType::Shared), "one", 100);
    node.run();
    let position = recorder.positions()[0];
    let (whole, [first, second]) =
        (Acknowledgement::new(position), [(); 2].map(|()| node.ok(coordinator.begin(HOUR, ""))));
    let hold = |id, ack: &Acknowledgement| topic.acknowledge_in(id, &handle, vec![ack.clone()]);
    node.ok(hold(first, &whole.clone().batch_indexes(&[0b110], 3)));
    for id in [first, second] {
        assert_eq!(node.error_kind(hold(id, &whole)), ErrorKind::TransactionConflict);
    }
    node.ok(coordinator.commit(first));
    assert_eq!(node.error_kind(hold(second, &whole)), ErrorKind::TransactionConflict);
    node.ok(coordinator.commit(second));
    assert_eq!(handle.ack_set(position), Some(vec![0b110]));
}

#[test]
fn a_subscription_with_holds_is_in_use() {
    let node = TestNode::new(retain_all());
    let consumer = node.consumer();
    node.send(&node.producer(), "input");
    let transaction = node.hold(&consumer, &node.available(&consumer));
    drop(consumer);
    node.run();
    let topic = node.topic();
    let unsubscribe = || topic.unsubscribe_if_unused("billing");
    assert_eq!(
        node.ok(async { Ok::<_, TopicError>(unsubscribe().await) }),
        Err(folio_broker::SubscribeError::Busy)
    );
    node.ok(transaction.commit());
    node.run();
    node.ok(unsubscribe());
}

#[test]
fn an_overtaken_cumulative_acknowledgement_does_not_conflict() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (recorder, handle) = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "one", 100);
    let _backpressure = producer(&topic, "one").1.publish(crate::support::node::batch("one", 0, 3));
    node.run();

    let whole = Acknowledgement::new(recorder.positions()[0]).cumulative();
    let first = vec![whole.clone().batch_indexes(&[0b110], 3)];
    let second = whole.clone().batch_indexes(&[0b100], 3);
    let id = node.ok(node.broker.coordinator().begin(HOUR, ""));
    let on_arrival = held_prefix(&handle, id);

    for later in [second, whole] {
        node.ok(topic.acknowledge_in(id, &handle, vec![later]));
        node.ok(acknowledge_after(&topic, id, &handle, first.clone(), on_arrival.clone()));

        let new_request = topic.acknowledge_in(id, &handle, first.clone());
        assert_eq!(node.error_kind(new_request), ErrorKind::TransactionConflict);
    }
}
