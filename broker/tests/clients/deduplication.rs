//! Deduplication of resent messages, also across restarts and changes of owner.

use std::time::Duration;

use folio_broker::{
    Deduplication, OptionsError, ProducerError, ProducerOptions, Publish, PublishError, Published,
    TopicError, TopicOptions,
};
use folio_ledger::CursorOptions;
use folio_ledger::storage::StoreError;
use folio_sync::{Arc, Mutex};
use folio_wire::{Entry, Metadata};

use crate::support::node::{
    ProducerEvent, TestNode, entry, producer, publish, request_producer, retain_all, stored, watch,
};

/// The cursor that stores the snapshot of the sequence IDs.
const CURSOR: &str = "folio.deduplication";

fn options(entries: u64) -> TopicOptions {
    let (mut options, mut deduplication) = (retain_all(), Deduplication::default());
    deduplication.entries = entries;
    options.deduplication = Some(deduplication);
    options
}

fn duplicate(sequence: u64) -> ProducerEvent {
    ProducerEvent::Completed(sequence, Ok(Published::Duplicate))
}

/// While the original is in flight, the outcome of a resend is `Unknown`.
#[test]
fn resent_sequence_id_is_unknown_in_flight_and_duplicate_once_stored() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    publish(&mut one, [0, 3]);
    publish(&mut one, [3]);
    assert_eq!(listener.take(), [ProducerEvent::Completed(3, Err(PublishError::Unknown))]);
    node.run();
    assert_eq!(listener.take(), [stored(0, 0), stored(3, 1)]);
    publish(&mut one, [3, 0, 2, 4]);
    node.run();
    assert_eq!(listener.take(), [duplicate(3), duplicate(0), duplicate(2), stored(4, 2)]);
    let (other, mut two) = producer(&topic, "two");
    publish(&mut two, [1]);
    node.run();
    assert_eq!(other.take(), [stored(1, 3)], "sequence IDs are tracked per producer name");
    let statistics = topic.statistics();
    assert_eq!((statistics.messages, statistics.duplicates, statistics.undecided), (4, 3, 1));
}

/// No sequence ID could follow the highest ones, so they could not be deduplicated.
#[test]
fn highest_sequence_ids_are_refused() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    publish(&mut one, [u64::MAX, u64::MAX - 2, u64::MAX - 1]);
    node.run();
    publish(&mut one, [u64::MAX - 2]);
    let refused = |sequence| ProducerEvent::Completed(sequence, Err(PublishError::LastNumber));
    let expected =
        [refused(u64::MAX), refused(u64::MAX - 1), stored(u64::MAX - 2, 0), duplicate(u64::MAX - 2)];
    assert_eq!(listener.take(), expected);
}

/// A resend from inside the listener is already a duplicate.
#[test]
fn sequence_id_is_recorded_before_the_listener_is_called() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    let slot = Arc::new(Mutex::new(Some(one)));
    let again = Arc::clone(&slot);
    listener.on_event(move |event| {
        if let ProducerEvent::Completed(_, Ok(Published::At(_))) = event {
            publish(again.lock().as_mut().unwrap(), [1]);
        }
    });
    node.run();
    assert_eq!(listener.take(), [stored(1, 0), duplicate(1)]);
    slot.lock().take();
}

#[test]
fn batch_is_stored_unless_all_its_messages_are_duplicates() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let mut batch = Publish::new(1, entry("one", 1));
    (batch.highest_sequence, batch.messages) = (10, 10);
    let _backpressure = one.publish(batch.clone());
    node.run();
    publish(&mut one, [10, 11]);
    (batch.sequence, batch.highest_sequence) = (11, 20);
    for _ in 0..2 {
        let _backpressure = one.publish(batch.clone());
        node.run();
    }
    assert_eq!(listener.take(), [stored(1, 0), duplicate(10), stored(11, 1), stored(11, 2), duplicate(11)]);
    assert_eq!(one.last_sequence(), Some(20));
    assert_eq!(topic.statistics().messages, 21);
}

/// This also holds after recovery.
#[test]
fn markers_and_non_final_chunks_do_not_advance_the_sequence_id() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let chunk = |chunk: u32| {
        let mut metadata = Metadata::new("one", 7, 0);
        (metadata.chunks, metadata.chunk_id) = (Some(3), Some(chunk));
        let mut message = Publish::new(7, Entry::new(metadata, b"part").encode().unwrap().into());
        message.is_numbered = chunk == 2;
        message
    };
    let mut marker = Metadata::new("one", 9, 0);
    marker.marker_type = Some(1);
    let mut marker = Publish::new(9, Entry::new(marker, b"").encode().unwrap().into());
    marker.is_numbered = false;
    for message in [chunk(0), chunk(1), marker] {
        let _backpressure = one.publish(message);
    }
    node.run();
    assert_eq!((listener.take().len(), one.last_sequence()), (3, None));
    let next = node.successor();
    let topic = next.topic();
    let (listener, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    let _backpressure = one.publish(chunk(2));
    next.run();
    let _backpressure = one.publish(chunk(2));
    assert_eq!((listener.take().last(), one.last_sequence()), (Some(&duplicate(7)), Some(7)));
}

/// Recovery reads the latest snapshot and replays the entries after it.
#[test]
fn sequence_ids_are_recovered_after_an_unload_or_a_crash() {
    for crashes in [false, true] {
        let node = TestNode::new(options(32));
        let topic = node.topic();
        let (_, mut one) = producer(&topic, "one");
        let (_, mut two) = producer(&topic, "two");
        for sequence in 0..40 {
            publish(&mut one, [sequence]);
            publish(&mut two, [100 + sequence]);
            node.run();
        }
        let cursors = topic.ledger().cursors();
        assert_eq!(
            (cursors.len(), cursors[0].mark_deleted.entry),
            (1, 64),
            "a snapshot is taken every 32 entries"
        );
        // The cursor is persisted within a second.
        node.advance(Duration::from_secs(2));
        publish(&mut one, [50]);
        node.run();
        let next = if crashes {
            node.successor()
        } else {
            node.unload();
            node.successor()
        };
        let topic = next.topic();
        let (listener, mut one) = producer(&topic, "one");
        let (_, two) = producer(&topic, "two");
        assert_eq!((one.last_sequence(), two.last_sequence()), (Some(50), Some(139)), "{crashes}");
        publish(&mut one, [49, 50]);
        assert_eq!(listener.take(), [duplicate(49), duplicate(50)]);
        assert_eq!(producer(&topic, "three").1.last_sequence(), None);
    }
}

/// Otherwise the snapshot cursor would retain the messages of an idle topic.
#[test]
fn snapshot_is_taken_by_time_when_there_are_few_entries() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [1, 2, 3]);
    node.run();
    assert_eq!(topic.ledger().cursors()[0].backlog, 3);
    node.advance(Duration::from_secs(60));
    node.advance(Duration::from_secs(60));
    assert_eq!(topic.ledger().cursors()[0].backlog, 0);
    node.advance(Duration::from_secs(2));
    assert_eq!(producer(&node.successor().topic(), "one").1.last_sequence(), Some(3));
}

#[test]
fn topic_does_not_open_until_its_entries_can_be_replayed() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [1, 2, 3]);
    node.run();
    let next = node.successor();
    next.storage.fail_reads(true);
    assert!(matches!(next.try_topic().err(), Some(TopicError::Deduplication(_))));
    next.storage.fail_reads(false);
    assert_eq!(producer(&next.topic(), "one").1.last_sequence(), Some(3));
}

/// Their expiry frees capacity under `max_names`.
#[test]
fn inactive_producer_names_expire() {
    let (mut options, mut deduplication) = (retain_all(), Deduplication::default());
    (deduplication.max_names, deduplication.inactivity) = (2, Duration::from_secs(600));
    options.deduplication = Some(deduplication);
    let node = TestNode::new(options);
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    let (_, two) = producer(&topic, "two");
    publish(&mut one, [5]);
    node.run();
    let refused = |name: &str| request_producer(&topic, ProducerOptions::named(name)).1.result().err();
    assert_eq!(refused("three"), Some(ProducerError::TooMany));
    drop(one);
    for _ in 0..9 {
        node.advance(Duration::from_secs(60));
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), Some(5), "the name has not expired yet");
    for _ in 0..12 {
        node.advance(Duration::from_secs(60));
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), None, "the name has expired");
    assert_eq!(refused("three"), None);
    drop(two);
}

/// Maintenance retries the deletion if the cursor is still there.
#[test]
fn disabling_deduplication_deletes_its_cursor() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    publish(&mut producer(&topic, "one").1, [1]);
    node.run();
    let deleted = watch(topic.unsubscribe(CURSOR));
    assert!(deleted.result().is_err(), "the cursor is not a subscription");
    node.unload();
    let mut options = node.broker.options();
    // The TTL makes maintenance run on this topic.
    (options.topic.deduplication, options.topic.message_ttl) = (None, Some(Duration::from_secs(3_600)));
    node.broker.set_options(options).unwrap();
    let topic = node.topic();
    node.run();
    assert_eq!(topic.ledger().cursors(), []);
    // Simulate a failed deletion by recreating the cursor. The next maintenance deletes it.
    let left_over = watch(topic.ledger().open_cursor(CURSOR, CursorOptions::default(), || ()));
    node.run();
    drop(left_over.result().unwrap());
    node.advance(Duration::from_secs(59));
    assert_eq!(topic.ledger().cursors().len(), 1);
    node.advance(Duration::from_secs(1));
    assert_eq!(topic.ledger().cursors(), []);
    let (listener, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    publish(&mut one, [1, 1]);
    node.run();
    assert!(
        listener
            .take()
            .iter()
            .all(|event| matches!(event, ProducerEvent::Completed(1, Ok(Published::At(_)))))
    );
}

#[test]
fn message_resent_after_a_failed_append_is_not_a_duplicate() {
    let node = TestNode::new(options(1_000));
    let topic = node.topic();
    for round in 0..5 {
        let (listener, mut one) = producer(&topic, "one");
        node.storage.fail_appends(0, [StoreError::Full]);
        publish(&mut one, [round]);
        node.run();
        assert!(matches!(
            listener.take().last(),
            Some(ProducerEvent::Completed(_, Err(PublishError::NotStored(_))))
        ));
        let (listener, mut one) = producer(&topic, "one");
        publish(&mut one, [round]);
        node.run();
        assert_eq!(listener.take(), [stored(round, round.cast_signed())]);
    }
}

#[test]
fn names_that_never_published_are_evicted_first() {
    let (mut options, mut deduplication) = (retain_all(), Deduplication::default());
    deduplication.max_names = 3;
    options.deduplication = Some(deduplication);
    let node = TestNode::new(options);
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [5]);
    node.run();
    drop(one);
    let (_, _idle) = producer(&topic, "idle");
    for _ in 0..10 {
        assert!(request_producer(&topic, ProducerOptions::default()).1.result().is_ok());
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), Some(5));
}

#[test]
fn deduplication_can_be_enabled_on_a_topic_with_many_producer_names() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    for n in 0..2_000 {
        publish(&mut producer(&topic, &format!("device-{n}")).1, [0]);
        node.worker.run_all();
    }
    node.run();
    node.unload();
    let mut changed = node.broker.options();
    changed.topic.deduplication = options(1_000).deduplication;
    node.broker.set_options(changed).unwrap();
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "new");
    publish(&mut one, [1]);
    for _ in 0..5 {
        node.advance(Duration::from_secs(60));
    }
    assert_eq!(topic.statistics().failed_snapshots, 0);
    node.unload();
    assert_eq!(producer(&node.topic(), "new").1.last_sequence(), Some(1));
}

#[test]
fn max_names_of_zero_is_rejected() {
    let (mut options, mut deduplication) = (retain_all(), Deduplication::default());
    deduplication.max_names = 0;
    options.deduplication = Some(deduplication);
    assert_eq!(options.validate(), Err(OptionsError::Nothing));
}

/// A message is trimmed only after a snapshot covers it, so a crash at any point loses no sequence ID.
#[test]
fn sequence_ids_survive_the_trimming_of_their_messages() {
    for (messages, waits) in (1..60).flat_map(|messages| [(messages, false), (messages, true)]) {
        let mut options = options(3);
        options.ledger.retention_bytes = Some(0);
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (5, Duration::ZERO);
        let node = TestNode::new(options);
        let topic = node.topic();
        let ((_, mut one), (_, mut two)) = (producer(&topic, "one"), producer(&topic, "two"));
        publish(&mut two, [7]);
        for n in 0..messages {
            publish(&mut one, [n]);
            node.run();
            if waits && n % 20 == 10 {
                node.advance(Duration::from_secs(3));
            }
        }
        let trimmed = topic.ledger().statistics().trimmed_ledgers;
        assert!(trimmed > 0 || !waits || messages < 52, "some ledgers should be trimmed");
        let next = node.successor();
        let topic = next.topic();
        let known = ["one", "two"].map(|name| producer(&topic, name).1.last_sequence());
        assert_eq!(known, [Some(messages - 1), Some(7)], "{messages} messages, with pauses: {waits}");
    }
}

/// With `repair`, the sequence IDs are rebuilt from the retained messages.
#[test]
fn damaged_snapshot_fails_the_open_unless_repair_is_set() {
    for repair in [false, true] {
        let mut options = options(2);
        options.deduplication.as_mut().unwrap().repair = repair;
        let node = TestNode::new(options);
        let topic = node.topic();
        let (_, mut one) = producer(&topic, "one");
        publish(&mut one, 0..10);
        node.run();
        node.damage_cursor(CURSOR);
        let next = node.successor();
        match next.try_topic() {
            Ok(topic) => {
                assert!(repair);
                assert_eq!(producer(&topic, "one").1.last_sequence(), Some(9));
            }
            Err(error) => assert!(!repair && matches!(error, TopicError::Cursor(_)), "{error}"),
        }
    }
}
