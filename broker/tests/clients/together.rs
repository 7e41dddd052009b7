//! Messages that are published together, and told together.

use bytes::Bytes;
use folio_broker::{
    Backpressure, CloseReason, Deduplication, ProducerListener, ProducerOptions, Publish, PublishError,
    Published, Stored,
};
use folio_ledger::AppendError;
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, RejectReason};

use crate::support::house::{Heard, House, ask, entry, kept, producer, publish, stored};
use crate::support::{Bomb, go_off};

/// Messages of these numbers, to be published by "one".
fn messages(sequences: impl IntoIterator<Item = u64>) -> Vec<Publish> {
    sequences.into_iter().map(|sequence| Publish::new(sequence, entry("one", sequence))).collect()
}

/// P1, P2, P7: messages that are published together are stored in their order; one that is there already, or is refused, is told and costs the others nothing.
#[test]
fn messages_published_together_are_stored_in_their_order() {
    let mut options = kept();
    options.deduplication = Some(Deduplication::default());
    options.max_message_bytes = 1_000;
    let house = House::new(options);
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    house.run();
    assert_eq!(ear.take(), [stored(1, 0)]);

    let mut all = messages([2, 1, 3, 4]);
    all[2].payload = vec![0; 1_001].into();
    assert_eq!(one.publish_all(&mut all), Backpressure::None);
    assert_eq!((all.len(), one.pending()), (0, 2));
    let refused = PublishError::TooLarge { bytes: 1_001, most: 1_000 };
    assert_eq!(ear.take(), [Heard::Told(1, Ok(Published::Duplicate)), Heard::Told(3, Err(refused))]);
    house.run();
    assert_eq!(ear.take(), [stored(2, 1), stored(4, 2)]);
    assert_eq!(one.publish_all(&mut all), Backpressure::None, "nothing is nothing");
    assert_eq!(one.pending(), 0);

    house.unload();
    assert_eq!(ear.take(), [Heard::Closed(CloseReason::Unloaded)]);
    let _pressure = one.publish_all(&mut messages([5, 6]));
    let closed = |n| Heard::Told(n, Err(PublishError::Closed(CloseReason::Unloaded)));
    assert_eq!(ear.take(), [closed(5), closed(6)]);
}

/// P6: who publishes too many together is to wait, and is told to go on.
#[test]
fn a_producer_that_publishes_too_many_together_is_to_wait() {
    let mut options = kept();
    options.max_pending_messages = 10;
    let house = House::new(options);
    let (ear, mut one) = producer(&house.topic(), "one");
    assert_eq!(one.publish_all(&mut messages(0..9)), Backpressure::None);
    assert_eq!(one.publish_all(&mut messages(9..30)), Backpressure::Wait);
    house.run();
    let heard = ear.take();
    assert_eq!(heard.iter().filter(|heard| **heard == Heard::Resumed).count(), 1);
    assert_eq!((heard.len(), one.pending()), (31, 0), "all of them are stored");
}

/// P2, P3: more messages at once than the ledger queues close the producer, each is told so, and it can come again.
#[test]
fn messages_beyond_what_the_ledger_queues_are_told_not_to_be_stored() {
    let mut options = kept();
    options.ledger.max_queued = 100;
    let house = House::new(options);
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let _pressure = one.publish_all(&mut messages(0..200));
    house.run();
    let not_stored = |n, why| Heard::Told(n, Err(PublishError::NotStored(why)));
    let mut expected = vec![Heard::Closed(CloseReason::NotStored)];
    expected.extend((100..200).map(|n| not_stored(n, AppendError::Rejected(RejectReason::Full))));
    expected.extend((0..100).map(|n| not_stored(n, AppendError::Stopped)));
    assert_eq!(ear.take(), expected);
    let (ear, mut again) = producer(&topic, "one");
    let _pressure = again.publish_all(&mut messages(0..100));
    house.run();
    assert_eq!(ear.take(), (0..100).map(|n| stored(n, n.cast_signed())).collect::<Vec<_>>());
}

/// Takes some of the messages that it is told of together, and panics or leaves the rest.
#[derive(Clone, Default)]
struct Picky(Arc<Mutex<Vec<u64>>>);

/// After this one it has had enough.
const ENOUGH: u64 = 2;
/// Here it panics.
const PANICS: u64 = 5;

impl ProducerListener for Picky {
    fn published(&self, sequence: u64, _told: Result<Published, PublishError>, _at: Instant) {
        self.0.lock().push(sequence);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, _at: Instant) {
        for (sequence, _) in stored {
            self.0.lock().push(sequence);
            assert_ne!(sequence, PANICS, "one of them panics");
            if sequence == ENOUGH {
                return;
            }
        }
    }
}

/// P3, P4: what a producer does not take of the messages that it is told of counts as told; after a panic it is told of those behind.
#[test]
fn messages_told_together_are_off_their_way_whatever_is_done_with_them() {
    let house = House::new(kept());
    let topic = house.topic();
    let picky = Picky::default();
    let made = ask(|done| topic.producer(ProducerOptions::named("one"), picky.clone(), done));
    house.run();
    let mut one = made.once().unwrap();
    let (ear, mut two) = producer(&topic, "two");
    let _pressure = one.publish_all(&mut messages(0..4));
    publish(&mut two, [0]);
    let _pressure = one.publish_all(&mut messages(4..8));
    house.run();
    assert_eq!(std::mem::take(&mut *picky.0.lock()), [0, 1, 2, 4, 5, 6, 7]);
    assert_eq!(ear.take(), [stored(0, 4)]);
    assert_eq!(one.pending(), 0);
    let closed = Arc::new(Mutex::new(false));
    let is_closed = Arc::clone(&closed);
    one.close(move || *is_closed.lock() = true);
    house.run();
    assert!(*closed.lock(), "nothing of it is on its way");
}

/// P7: receipts that are shared are told of messages together, as those behind the reference are.
#[test]
fn shared_receipts_are_told_of_messages_together() {
    let house = House::new(kept());
    let picky = Picky::default();
    let topic = house.topic();
    let made = ask(|done| topic.producer(ProducerOptions::named("one"), Arc::new(picky.clone()), done));
    house.run();
    let mut one = made.once().unwrap();
    let _pressure = one.publish_all(&mut messages(0..5));
    house.run();
    assert_eq!(*picky.0.lock(), [0, 1, ENOUGH], "it left the others");
}

/// P3, P4: payloads whose destructors panic hold up neither the messages beside them nor the end of their producer.
#[test]
fn refused_payloads_that_panic_hold_up_nothing() {
    let mut options = kept();
    options.max_message_bytes = 1_000;
    let house = House::new(options);
    let (ear, mut one) = producer(&house.topic(), "one");
    let bomb = |sequence| Publish::new(sequence, Bytes::from_owner(Bomb(vec![0; 1_001].into())));
    let _pressure = one.publish(bomb(0));
    let mut all = messages(1..5);
    all[1] = bomb(2);
    all[2] = bomb(3);
    let _pressure = one.publish_all(&mut all);
    house.run();
    let refused = |n| Heard::Told(n, Err(PublishError::TooLarge { bytes: 1_001, most: 1_000 }));
    assert_eq!(ear.take(), [refused(0), refused(2), refused(3), stored(1, 0), stored(4, 1)]);
    assert_eq!(one.pending(), 0);

    house.unload();
    assert_eq!(ear.take(), [Heard::Closed(CloseReason::Unloaded)]);
    let _pressure = one.publish(bomb(5));
    let _pressure = one.publish_all(&mut vec![bomb(6), bomb(7)]);
    let closed = |n| Heard::Told(n, Err(PublishError::Closed(CloseReason::Unloaded)));
    assert_eq!(ear.take(), [closed(5), closed(6), closed(7)]);
}

/// Panics whatever it hears, and when it is dropped.
struct Fragile;

impl ProducerListener for Fragile {
    fn published(&self, _sequence: u64, _told: Result<Published, PublishError>, _at: Instant) {
        go_off();
    }
}

impl Drop for Fragile {
    fn drop(&mut self) {
        go_off();
    }
}

/// P3: producers that are gone, and panic at their last message and as they are dropped then, cost the others nothing.
#[test]
fn receipts_that_panic_at_the_last_message_and_as_they_go_harm_nobody() {
    let house = House::new(kept());
    let topic = house.topic();
    let (ear, mut last) = producer(&topic, "last");
    for name in ["one", "two"] {
        let made = ask(|done| topic.producer(ProducerOptions::named(name), Fragile, done));
        house.run();
        let _pressure = made.once().unwrap().publish_all(&mut messages(0..2));
    }
    publish(&mut last, [0]);
    house.run();
    assert_eq!(ear.take(), [stored(0, 4)]);
}
