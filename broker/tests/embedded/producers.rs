//! Capacity, flushing and closing of producers.

use std::pin::pin;
use std::time::UNIX_EPOCH;

use folio_broker::client::SendError;
use folio_broker::{
    AccessMode, ErrorKind, PayloadFormat, ProducerOptions, PublishError, Published, TopicError, TopicOptions,
    TopicPolicies,
};
use folio_ledger::storage::StoreError;

use crate::helpers::{SECOND, broker, payloads};
use crate::support::node::{TestNode, request_producer};

fn small_messages() -> TestNode {
    TestNode::built(TopicOptions { max_message_bytes: 100, ..TopicOptions::default() })
}

fn is_too_large(result: &Result<(), SendError>) -> bool {
    matches!(result, Err(SendError::Refused(PublishError::TooLarge { .. })))
}

#[test]
fn sends_wait_while_too_many_messages_or_bytes_are_in_flight() {
    for (messages, bytes) in [(3, usize::MAX), (usize::MAX, 2_500)] {
        let node = broker();
        let producer = node.ok(node.broker.producer("orders").max_pending(messages).max_pending_bytes(bytes));
        node.storage.hold_appends(true);
        for _ in 0..3 {
            node.ok(producer.message(vec![0; 1_000]).enqueue());
        }
        let mut waiting = pin!(producer.message("fourth").send());
        assert!(node.poll(waiting.as_mut()).is_pending());
        assert!(node.poll(pin!(producer.room())).is_pending());
        assert_eq!(node.topic().statistics().producers[0].1, 3);
        node.storage.hold_appends(false);
        node.ok(waiting);
    }
}

#[test]
fn failed_send_fails_flushes_until_its_own_future_returns_the_error() {
    let node = small_messages();
    let producer = node.producer();
    node.storage.hold_appends(true);
    let (_slow, failed) = (producer.send("slow").unwrap(), producer.send(vec![0; 200]).unwrap());
    for _ in 0..100 {
        assert!(node.poll(pin!(producer.flush())).is_pending());
    }
    node.storage.hold_appends(false);

    assert!(is_too_large(&node.done(producer.clone().flush())));
    node.ok(producer.clear_failed_sends());
    node.send(&producer, "fine");
    assert!(is_too_large(&node.done(producer.flush())));

    node.done(failed).unwrap_err();
    assert_eq!(node.done(producer.flush()), Ok(()));
}

#[test]
fn flush_reports_all_earlier_sends_and_no_later_one() {
    let node = small_messages();
    let producer = node.producer();
    node.storage.hold_appends(true);
    let flushes = [4, 200, 4].map(|bytes| {
        drop(node.ok(producer.message(vec![0; bytes]).enqueue()));
        producer.flush()
    });

    node.storage.hold_appends(false);
    assert_eq!(flushes.map(|flush| is_too_large(&node.done(flush))), [false, true, true]);
}

#[test]
fn clearing_covers_earlier_sends_and_no_later_one() {
    let node = small_messages();
    let producer = node.producer();
    node.storage.hold_appends(true);
    drop((producer.send("slow"), producer.send(vec![0; 200])));
    let (cleared, flushed) = (producer.clear_failed_sends(), producer.flush());
    drop(producer.send(vec![0; 200]));

    node.storage.hold_appends(false);
    assert_eq!((node.done(cleared), node.done(flushed)), (Ok(()), Ok(())));
    assert!(is_too_large(&node.done(producer.flush())));
}

#[test]
fn flush_reports_a_send_that_shutdown_rejected() {
    let node = broker();
    let producer = node.producer();
    node.ok(node.broker.close());
    let _sent = producer.send("late").unwrap();
    assert_eq!(node.done(producer.flush()), Err(SendError::Topic(TopicError::Shut)));
}

#[test]
fn a_rejected_message_names_the_topic_and_leaves_the_producer_open() {
    let node = small_messages();
    let producer = node.producer();
    let error = node.error(producer.message(vec![0; 200]).send());
    assert_eq!(
        (error.kind(), error.topic(), error.is_retryable()),
        (ErrorKind::InvalidInput, Some("orders"), false)
    );
    assert!(error.to_string().contains("limit of 100 bytes"), "{error}");
    node.send(&producer, "fine");
}

#[test]
fn a_raw_topic_rejects_metadata_instead_of_dropping_it() {
    let node = TestNode::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    let (consumer, producer) = (node.consumer(), node.producer());
    let message = || producer.message("lost");
    for message in [message().key("k"), message().property("a", "b"), message().deliver_after(SECOND)] {
        assert_eq!(node.error_kind(message.send()), ErrorKind::InvalidInput);
    }
    node.send(&producer, "plain");
    assert_eq!(node.drain(&consumer), ["plain"]);
}

#[test]
fn clones_share_a_connection_that_ends_with_the_last_or_with_close() {
    let node = broker();
    let (topic, consumer, producer) = (node.topic(), node.consumer(), node.producer());
    let clone = producer.clone();
    drop(producer);
    node.ok(clone.message("queued").event_time(UNIX_EPOCH + SECOND).enqueue());
    assert_eq!(topic.statistics().producers.len(), 1);
    let other = clone.clone();
    node.ok(clone.close());
    assert_eq!(node.error_kind(other.message("late").enqueue()), ErrorKind::Closed);
    node.run();
    assert_eq!(topic.statistics().producers, []);
    assert_eq!(node.ok(consumer.receive()).event_time_ms(), Some(1_000));
}

#[test]
fn a_producer_over_the_topics_limit_is_refused_at_once() {
    let node = TestNode::built(TopicOptions { max_producers: 1, ..TopicOptions::default() });
    let _first = node.producer();
    assert_eq!(node.error_kind(node.broker.producer("orders")), ErrorKind::LimitExceeded);
}

#[test]
fn messages_with_the_same_sequence_id_get_their_own_results() {
    let node = small_messages();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    let (consumer, producer) = (node.consumer(), node.producer());
    let messages = [(10, "a".to_owned()), (10, "b".to_owned()), (11, "c".to_owned()), (11, "d".repeat(200))];
    let receipts = messages.map(|(id, payload)| node.ok(producer.message(payload).sequence_id(id).enqueue()));
    let results = receipts.map(|receipt| node.done(receipt).map_err(|error| error.kind()));
    let stored = node.available(&consumer);
    assert_eq!(payloads(&stored), ["a", "c"]);
    let [a, c] = [0, 1].map(|index| Ok(Published::At(stored[index].position)));
    assert_eq!(results, [a, Ok(Published::Duplicate), c, Err(ErrorKind::InvalidInput)]);
}

#[test]
fn a_rejected_sequence_id_does_not_affect_later_messages() {
    let node = broker();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    let producer = node.producer();
    assert_eq!(
        node.error_kind(producer.message("last").sequence_id(u64::MAX).send()),
        ErrorKind::InvalidInput
    );
    node.send(&producer, "automatic");
}

#[test]
fn flush_reports_only_the_errors_that_no_receipt_has_returned() {
    let node = small_messages();
    let producer = node.producer();
    node.error(producer.message(vec![0; 200]).send());
    assert_eq!(node.done(producer.flush()), Ok(()));
    for _ in 0..3 {
        node.ok(producer.message(vec![0; 200]).enqueue());
        node.error(producer.message(vec![0; 200]).send());
    }
    assert!(is_too_large(&node.done(producer.flush())));
    assert_eq!(node.error_kind(producer.close()), ErrorKind::InvalidInput);
    node.ok(producer.clear_failed_sends());
    node.ok(producer.close());
}

#[test]
fn close_does_not_wait_for_the_publish_rate() {
    let node = broker();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().publish_rate(1, 0)));
    let (topic, producer) = (node.topic(), node.producer());
    for _ in 0..100 {
        node.ok(producer.message("queued").enqueue());
    }
    node.ok(node.broker.close());
    assert_eq!(topic.statistics().messages, 100);
}

#[test]
fn broker_close_returns_the_error_of_a_dropped_receipt() {
    for is_producer_dropped in [false, true] {
        let node = small_messages();
        let producer = node.producer();
        drop(node.ok(producer.message(vec![0; 200]).enqueue()));
        assert!(is_too_large(&node.done(producer.flush())));
        let _retained = (!is_producer_dropped).then_some(producer);
        node.run();

        let error = node.error(node.broker.close());
        assert_eq!((error.kind(), error.topic()), (ErrorKind::InvalidInput, Some("orders")));
        assert!(!error.is_send_outcome_unknown());
    }
}

#[test]
fn broker_close_does_not_repeat_an_error_that_was_returned_or_cleared() {
    let node = small_messages();
    let producer = node.producer();
    drop(node.ok(producer.message(vec![0; 200]).enqueue()));
    node.ok(producer.clear_failed_sends());
    assert_eq!(node.error_kind(producer.message(vec![0; 200]).send()), ErrorKind::InvalidInput);

    node.ok(node.broker.close());
}

#[test]
fn message_that_exceeds_the_store_once_encoded_fails_no_other() {
    let node = TestNode::built(TopicOptions { max_message_bytes: usize::MAX, ..TopicOptions::default() });
    let [careless, other] = [node.producer(), node.producer()];
    let max_bytes = node.topic().ledger().max_entry_bytes();

    node.storage.hold_appends(true);
    let before = node.ok(other.message("before").enqueue());
    assert_eq!(node.error_kind(careless.message(vec![0; max_bytes]).send()), ErrorKind::InvalidInput);
    let after = node.ok(other.message("after").enqueue());
    node.storage.hold_appends(false);

    node.ok(before);
    node.ok(after);
    assert_eq!((node.stored_entries("orders"), node.topic().statistics().fences), (2, 0));
}

#[test]
fn send_of_a_replaced_producer_says_that_it_may_be_stored() {
    let node = broker();
    let replaced = node.ok(node.broker.producer("orders").name("name"));
    node.storage.hold_appends(true);
    let receipt = node.ok(replaced.message("in flight").enqueue());

    let mut successor = pin!(node.broker.producer("orders").name("name").into_future());
    assert!(node.poll(successor.as_mut()).is_pending());
    let error = node.error(receipt);
    assert!(error.is_send_outcome_unknown() && error.to_string().contains("may still be stored"), "{error}");

    node.storage.hold_appends(false);
    node.ok(successor);
    assert_eq!(node.stored_entries("orders"), 1);
}

#[test]
fn send_that_cannot_be_resent_says_that_it_may_be_stored() {
    let node = broker();
    let producer = node.producer();
    node.storage.fail_appends(0, [StoreError::Full]);

    // Another producer gains exclusive access while this one is disconnected.
    node.storage.hold_appends(true);
    let receipt = node.ok(producer.message("in flight").enqueue());
    let exclusive = ProducerOptions { access: AccessMode::WaitForExclusive, ..ProducerOptions::default() };
    let _other = request_producer(&node.topic(), exclusive);
    node.storage.hold_appends(false);
    node.pass(60 * SECOND, SECOND);

    let error = node.error(receipt);
    assert!(error.is_send_outcome_unknown() && error.to_string().contains("may or may not"), "{error}");
}
