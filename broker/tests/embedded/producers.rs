//! Capacity, flushing and closing of producers.

use std::pin::pin;
use std::task::Poll;
use std::time::UNIX_EPOCH;

use folio_broker::client::SendError;
use folio_broker::{
    ErrorKind, PayloadFormat, PublishError, Published, TopicError, TopicOptions, TopicPolicies,
};

use crate::helpers::{SECOND, broker, payloads};
use crate::support::house::House;

fn small_messages() -> House {
    House::built(TopicOptions { max_message_bytes: 100, ..TopicOptions::default() })
}

fn is_too_large(result: &Result<(), SendError>) -> bool {
    matches!(result, Err(SendError::Refused(PublishError::TooLarge { .. })))
}

#[test]
fn sends_wait_while_too_many_messages_or_bytes_are_in_flight() {
    for (messages, bytes) in [(3, usize::MAX), (usize::MAX, 2_500)] {
        let house = broker();
        let producer =
            house.ok(house.broker.producer("orders").max_pending(messages).max_pending_bytes(bytes));
        house.shelf.hold_appends(true);
        for _ in 0..3 {
            house.ok(producer.message(vec![0; 1_000]).enqueue());
        }
        let mut waiting = pin!(producer.message("fourth").send());
        assert!(house.poll(waiting.as_mut()).is_pending());
        assert!(house.poll(pin!(producer.room())).is_pending());
        assert_eq!(house.topic().statistics().producers[0].1, 3);
        house.shelf.hold_appends(false);
        house.ok(waiting);
    }
}

#[test]
fn a_cancelled_flush_leaves_its_error_to_the_next() {
    let house = small_messages();
    let producer = house.producer();
    // Cancelled while waiting, many times over.
    house.shelf.hold_appends(true);
    let _sent = (producer.send("slow").unwrap(), producer.send(vec![0; 200]).unwrap());
    for _ in 0..100 {
        assert!(house.poll(pin!(producer.flush())).is_pending());
    }
    house.shelf.hold_appends(false);
    house.run();
    assert!(is_too_large(&house.done(producer.flush())));
    assert_eq!(house.done(producer.flush()), Ok(()), "the error has been returned");

    // Dropped after it completed, and after a later flush began.
    let _sent = producer.send(vec![0; 200]).unwrap();
    let unread = producer.flush();
    house.run();
    house.shelf.hold_appends(true);
    let (_sent, later) = (producer.send("slow").unwrap(), producer.flush());
    drop(unread);
    house.shelf.hold_appends(false);
    assert!(is_too_large(&house.done(later)));
}

#[test]
fn overlapping_flushes_each_report_their_own_sends() {
    let house = small_messages();
    let producer = house.producer();
    let (_sent, first) = (producer.send(vec![0; 200]).unwrap(), producer.flush());
    let (_sent, second) = (producer.send("fine").unwrap(), producer.flush());
    assert_eq!(house.done(second), Ok(()));
    assert!(is_too_large(&house.done(first)));
}

#[test]
fn overlapping_flushes_each_report_their_own_enqueued_messages() {
    for oversized in [[false, true, false], [true, true, false], [false, true, true]] {
        let house = small_messages();
        let producer = house.producer();
        let flushes = oversized.map(|is_oversized| {
            let message = producer.message(vec![0; if is_oversized { 200 } else { 4 }]);
            assert!(matches!(house.poll(pin!(message.enqueue())), Poll::Ready(Ok(_))));
            producer.flush()
        });
        assert_eq!(flushes.map(|flush| is_too_large(&house.done(flush))), oversized);
    }
}

#[test]
fn flush_reports_a_send_that_shutdown_rejected() {
    let house = broker();
    let producer = house.producer();
    house.ok(house.broker.close());
    let _sent = producer.send("late").unwrap();
    assert_eq!(house.done(producer.flush()), Err(SendError::Topic(TopicError::Shut)));
}

#[test]
fn a_rejected_message_names_the_topic_and_leaves_the_producer_open() {
    let house = small_messages();
    let producer = house.producer();
    let error = house.error(producer.message(vec![0; 200]).send());
    assert_eq!(
        (error.kind(), error.topic(), error.is_retryable()),
        (ErrorKind::InvalidInput, Some("orders"), false)
    );
    assert!(error.to_string().contains("limit of 100 bytes"), "{error}");
    house.send(&producer, "fine");
}

#[test]
fn a_raw_topic_rejects_metadata_instead_of_dropping_it() {
    let house = House::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    let (consumer, producer) = (house.consumer(), house.producer());
    let message = || producer.message("lost");
    for message in [message().key("k"), message().property("a", "b"), message().deliver_after(SECOND)] {
        assert_eq!(house.error_kind(message.send()), ErrorKind::InvalidInput);
    }
    house.send(&producer, "plain");
    assert_eq!(house.drain(&consumer), ["plain"]);
}

#[test]
fn clones_share_a_connection_that_ends_with_the_last_or_with_close() {
    let house = broker();
    let (topic, consumer, producer) = (house.topic(), house.consumer(), house.producer());
    let clone = producer.clone();
    drop(producer);
    house.ok(clone.message("queued").event_time(UNIX_EPOCH + SECOND).enqueue());
    assert_eq!(topic.statistics().producers.len(), 1);
    let other = clone.clone();
    house.ok(clone.close());
    assert_eq!(house.error_kind(other.message("late").enqueue()), ErrorKind::Closed);
    house.run();
    assert_eq!(topic.statistics().producers, []);
    assert_eq!(house.ok(consumer.receive()).event_time_ms(), Some(1_000));
}

#[test]
fn a_producer_over_the_topics_limit_is_refused_at_once() {
    let house = House::built(TopicOptions { max_producers: 1, ..TopicOptions::default() });
    let _first = house.producer();
    assert_eq!(house.error_kind(house.broker.producer("orders")), ErrorKind::LimitExceeded);
}

#[test]
fn messages_with_the_same_sequence_id_get_their_own_results() {
    let house = small_messages();
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    let (consumer, producer) = (house.consumer(), house.producer());
    let messages = [(10, "a".to_owned()), (10, "b".to_owned()), (11, "c".to_owned()), (11, "d".repeat(200))];
    let receipts =
        messages.map(|(id, payload)| house.ok(producer.message(payload).sequence_id(id).enqueue()));
    let results = receipts.map(|receipt| house.done(receipt).map_err(|error| error.kind()));
    let stored = house.available(&consumer);
    assert_eq!(payloads(&stored), ["a", "c"]);
    let [a, c] = [0, 1].map(|index| Ok(Published::At(stored[index].position)));
    assert_eq!(results, [a, Ok(Published::Duplicate), c, Err(ErrorKind::InvalidInput)]);
}

#[test]
fn a_rejected_sequence_id_does_not_affect_later_messages() {
    let house = broker();
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    let producer = house.producer();
    assert_eq!(
        house.error_kind(producer.message("last").sequence_id(u64::MAX).send()),
        ErrorKind::InvalidInput
    );
    house.send(&producer, "automatic");
}

#[test]
fn flush_reports_only_the_errors_that_no_receipt_has_returned() {
    let house = small_messages();
    let producer = house.producer();
    house.error(producer.message(vec![0; 200]).send());
    assert_eq!(house.done(producer.flush()), Ok(()));
    for _ in 0..3 {
        house.ok(producer.message(vec![0; 200]).enqueue());
        house.error(producer.message(vec![0; 200]).send());
    }
    assert!(is_too_large(&house.done(producer.flush())));
    house.ok(producer.close());
}

#[test]
fn close_does_not_wait_for_the_publish_rate() {
    let house = broker();
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().publish_rate(1, 0)));
    let (topic, producer) = (house.topic(), house.producer());
    for _ in 0..100 {
        house.ok(producer.message("queued").enqueue());
    }
    house.ok(house.broker.close());
    assert_eq!(topic.statistics().messages, 100);
}
