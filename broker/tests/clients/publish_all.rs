//! Publishing several messages with `publish_all`, and receiving their receipts with `all_published`.

use bytes::Bytes;
use folio_broker::{
    Backpressure, CloseReason, Deduplication, ProducerListener, ProducerOptions, Publish, PublishError,
    Published, Stored,
};
use folio_ledger::AppendError;
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, RejectReason};

use crate::support::node::{ProducerEvent, TestNode, entry, producer, publish, retain_all, stored, watch};
use crate::support::{PanicOnDrop, inject_panic};

/// Returns a message from the producer `one` for each sequence ID.
fn messages(sequences: impl IntoIterator<Item = u64>) -> Vec<Publish> {
    sequences.into_iter().map(|sequence| Publish::new(sequence, entry("one", sequence))).collect()
}

/// A duplicate or a refused message completes immediately, without affecting the others.
#[test]
fn publish_all_stores_accepted_messages_in_order() {
    let mut options = retain_all();
    options.deduplication = Some(Deduplication::default());
    options.max_message_bytes = 1_000;
    let node = TestNode::new(options);
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    node.run();
    assert_eq!(listener.take(), [stored(1, 0)]);

    let mut all = messages([2, 1, 3, 4]);
    all[2].payload = vec![0; 1_001].into();
    assert_eq!(one.publish_all(&mut all), Backpressure::None);
    assert_eq!((all.len(), one.pending()), (0, 2));
    let refused = PublishError::TooLarge { bytes: 1_001, most: 1_000 };
    assert_eq!(
        listener.take(),
        [ProducerEvent::Completed(1, Ok(Published::Duplicate)), ProducerEvent::Completed(3, Err(refused))]
    );
    node.run();
    assert_eq!(listener.take(), [stored(2, 1), stored(4, 2)]);
    assert_eq!(one.publish_all(&mut all), Backpressure::None, "an empty list is a no-op");
    assert_eq!(one.pending(), 0);

    node.unload();
    assert_eq!(listener.take(), [ProducerEvent::Closed(CloseReason::Unloaded)]);
    let _pressure = one.publish_all(&mut messages([5, 6]));
    let closed = |n| ProducerEvent::Completed(n, Err(PublishError::Closed(CloseReason::Unloaded)));
    assert_eq!(listener.take(), [closed(5), closed(6)]);
}

#[test]
fn publish_all_pauses_and_resumes_at_max_pending_messages() {
    let mut options = retain_all();
    options.max_pending_messages = 10;
    let node = TestNode::new(options);
    let (listener, mut one) = producer(&node.topic(), "one");
    assert_eq!(one.publish_all(&mut messages(0..9)), Backpressure::None);
    assert_eq!(one.publish_all(&mut messages(9..30)), Backpressure::Wait);
    node.run();
    let events = listener.take();
    assert_eq!(events.iter().filter(|event| **event == ProducerEvent::Resumed).count(), 1);
    assert_eq!((events.len(), one.pending()), (31, 0), "all of them are stored");
}

/// Every message fails, and a new producer can then publish.
#[test]
fn overflowing_the_ledger_queue_closes_the_producer() {
    let mut options = retain_all();
    options.ledger.max_queued = 100;
    let node = TestNode::new(options);
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let _pressure = one.publish_all(&mut messages(0..200));
    node.run();
    let not_stored = |n, why| ProducerEvent::Completed(n, Err(PublishError::NotStored(why)));
    let mut expected = vec![ProducerEvent::Closed(CloseReason::NotStored)];
    expected.extend((100..200).map(|n| not_stored(n, AppendError::Rejected(RejectReason::Full))));
    expected.extend((0..100).map(|n| not_stored(n, AppendError::Stopped)));
    assert_eq!(listener.take(), expected);
    let (listener, mut again) = producer(&topic, "one");
    let _pressure = again.publish_all(&mut messages(0..100));
    node.run();
    assert_eq!(listener.take(), (0..100).map(|n| stored(n, n.cast_signed())).collect::<Vec<_>>());
}

/// A listener whose `all_published` returns early or panics, leaving receipts unconsumed.
#[derive(Clone, Default)]
struct PartialListener(Arc<Mutex<Vec<u64>>>);

/// `all_published` returns after this sequence ID.
const RETURNS_AFTER: u64 = 2;
/// `all_published` panics at this sequence ID.
const PANICS_AT: u64 = 5;

impl ProducerListener for PartialListener {
    fn published(&self, sequence: u64, _result: Result<Published, PublishError>, _at: Instant) {
        self.0.lock().push(sequence);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, _at: Instant) {
        for (sequence, _) in stored {
            self.0.lock().push(sequence);
            assert_ne!(sequence, PANICS_AT, "injected panic");
            if sequence == RETURNS_AFTER {
                return;
            }
        }
    }
}

/// Receipts that the listener skips count as delivered. After a panic, it receives the remaining ones.
#[test]
fn messages_complete_even_if_all_published_returns_early_or_panics() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let partial = PartialListener::default();
    let request = watch(topic.producer(ProducerOptions::named("one"), partial.clone()));
    node.run();
    let mut one = request.result().unwrap();
    let (listener, mut two) = producer(&topic, "two");
    let _pressure = one.publish_all(&mut messages(0..4));
    publish(&mut two, [0]);
    let _pressure = one.publish_all(&mut messages(4..8));
    node.run();
    assert_eq!(std::mem::take(&mut *partial.0.lock()), [0, 1, 2, 4, 5, 6, 7]);
    assert_eq!(listener.take(), [stored(0, 4)]);
    assert_eq!(one.pending(), 0);
    let closed = Arc::new(Mutex::new(false));
    let is_closed = Arc::clone(&closed);
    one.close().on_complete(move |_| *is_closed.lock() = true);
    node.run();
    assert!(*closed.lock(), "no message is in flight");
}

#[test]
fn arc_listener_forwards_all_published() {
    let node = TestNode::new(retain_all());
    let partial = PartialListener::default();
    let topic = node.topic();
    let request = watch(topic.producer(ProducerOptions::named("one"), Arc::new(partial.clone())));
    node.run();
    let mut one = request.result().unwrap();
    let _pressure = one.publish_all(&mut messages(0..5));
    node.run();
    assert_eq!(*partial.0.lock(), [0, 1, RETURNS_AFTER], "the listener skipped the other receipts");
}

#[test]
fn refused_payloads_that_panic_on_drop_block_no_other_message() {
    let mut options = retain_all();
    options.max_message_bytes = 1_000;
    let node = TestNode::new(options);
    let (listener, mut one) = producer(&node.topic(), "one");
    let panicking = |sequence| Publish::new(sequence, Bytes::from_owner(PanicOnDrop(vec![0; 1_001].into())));
    let _pressure = one.publish(panicking(0));
    let mut all = messages(1..5);
    all[1] = panicking(2);
    all[2] = panicking(3);
    let _pressure = one.publish_all(&mut all);
    node.run();
    let refused = |n| ProducerEvent::Completed(n, Err(PublishError::TooLarge { bytes: 1_001, most: 1_000 }));
    assert_eq!(listener.take(), [refused(0), refused(2), refused(3), stored(1, 0), stored(4, 1)]);
    assert_eq!(one.pending(), 0);

    node.unload();
    assert_eq!(listener.take(), [ProducerEvent::Closed(CloseReason::Unloaded)]);
    let _pressure = one.publish(panicking(5));
    let _pressure = one.publish_all(&mut vec![panicking(6), panicking(7)]);
    let closed = |n| ProducerEvent::Completed(n, Err(PublishError::Closed(CloseReason::Unloaded)));
    assert_eq!(listener.take(), [closed(5), closed(6), closed(7)]);
}

/// A listener that panics on every receipt and when dropped.
struct PanickingListener;

impl ProducerListener for PanickingListener {
    fn published(&self, _sequence: u64, _result: Result<Published, PublishError>, _at: Instant) {
        inject_panic();
    }
}

impl Drop for PanickingListener {
    fn drop(&mut self) {
        inject_panic();
    }
}

#[test]
fn listener_that_panics_on_receipt_and_drop_affects_no_other_producer() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (listener, mut last) = producer(&topic, "last");
    for name in ["one", "two"] {
        let request = watch(topic.producer(ProducerOptions::named(name), PanickingListener));
        node.run();
        let _pressure = request.result().unwrap().publish_all(&mut messages(0..2));
    }
    publish(&mut last, [0]);
    node.run();
    assert_eq!(listener.take(), [stored(0, 4)]);
}
