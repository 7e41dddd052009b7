//! Messages that are published again are stored once, whoever has the topic meanwhile.

use std::time::Duration;

use folio_broker::{
    Deduplication, OptionsError, ProducerError, ProducerOptions, Publish, PublishError, Published,
    TopicError, TopicOptions,
};
use folio_ledger::storage::StoreError;
use folio_ledger::{CursorOptions, LedgerOptions};
use folio_sync::{Arc, Mutex};
use folio_wire::{Entry, Metadata};

use crate::support::house::{Heard, House, ask, entry, kept, producer, publish, stored, wants};

/// What keeps the numbers.
const CURSOR: &str = "folio.deduplication";

fn options(entries: u64) -> TopicOptions {
    let (mut options, mut deduplication) = (kept(), Deduplication::default());
    deduplication.entries = entries;
    options.deduplication = Some(deduplication);
    options
}

fn duplicate(sequence: u64) -> Heard {
    Heard::Told(sequence, Ok(Published::Duplicate))
}

/// U1, G29: a message whose number is stored is not stored again; of one whose number is on its way nobody knows, until that is told.
#[test]
fn a_number_is_new_or_there_or_on_its_way() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    publish(&mut one, [0, 3]);
    publish(&mut one, [3]);
    assert_eq!(ear.take(), [Heard::Told(3, Err(PublishError::Unknown))]);
    house.run();
    assert_eq!(ear.take(), [stored(0, 0), stored(3, 1)]);
    publish(&mut one, [3, 0, 2, 4]);
    house.run();
    assert_eq!(ear.take(), [duplicate(3), duplicate(0), duplicate(2), stored(4, 2)]);
    let (other, mut two) = producer(&topic, "two");
    publish(&mut two, [1]);
    house.run();
    assert_eq!(other.take(), [stored(1, 3)], "numbers are a name's own");
    let statistics = topic.statistics();
    assert_eq!((statistics.messages, statistics.duplicates, statistics.undecided), (4, 3, 1));
}

/// U1: behind the highest number none could come, and it would be new each time.
#[test]
fn the_highest_number_is_refused() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    publish(&mut one, [u64::MAX, u64::MAX - 2, u64::MAX - 1]);
    house.run();
    publish(&mut one, [u64::MAX - 2]);
    let refused = |sequence| Heard::Told(sequence, Err(PublishError::LastNumber));
    let expected =
        [refused(u64::MAX), refused(u64::MAX - 1), stored(u64::MAX - 2, 0), duplicate(u64::MAX - 2)];
    assert_eq!(ear.take(), expected);
}

/// P1: a message is noted as stored before its producer is told: who publishes it again at that moment hears that it is there.
#[test]
fn a_message_is_noted_before_its_producer_is_told() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    let place = Arc::new(Mutex::new(Some(one)));
    let again = Arc::clone(&place);
    ear.hook(move |heard| {
        if let Heard::Told(_, Ok(Published::At(_))) = heard {
            publish(again.lock().as_mut().unwrap(), [1]);
        }
    });
    house.run();
    assert_eq!(ear.take(), [stored(1, 0), duplicate(1)]);
    place.lock().take();
}

/// U2, G28: a batch is judged by its lowest number, and its highest is remembered.
#[test]
fn a_batch_is_judged_by_its_lowest_number() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let mut batch = Publish::new(1, entry("one", 1));
    (batch.highest_sequence, batch.messages) = (10, 10);
    let _goes_on = one.publish(batch.clone());
    house.run();
    publish(&mut one, [10, 11]);
    (batch.sequence, batch.highest_sequence) = (11, 20);
    let _goes_on = one.publish(batch);
    house.run();
    assert_eq!(
        ear.take(),
        [stored(1, 0), duplicate(10), Heard::Told(11, Err(PublishError::Unknown)), stored(11, 1)]
    );
    assert_eq!(topic.statistics().messages, 11);
}

/// Markers, and all chunks of a message but the last, do not advance the sequence ID, also in recovery.
#[test]
fn markers_and_parts_are_not_numbered() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let part = |part: u32| {
        let mut metadata = Metadata::new("one", 7, 0);
        (metadata.chunks, metadata.chunk_id) = (Some(3), Some(part));
        let mut message = Publish::new(7, Entry::new(metadata, b"part").encode().unwrap().into());
        message.is_numbered = part == 2;
        message
    };
    let mut marker = Metadata::new("one", 9, 0);
    marker.marker_type = Some(1);
    let mut marker = Publish::new(9, Entry::new(marker, b"").encode().unwrap().into());
    marker.is_numbered = false;
    for message in [part(0), part(1), marker] {
        let _goes_on = one.publish(message);
    }
    house.run();
    assert_eq!((ear.take().len(), one.last_sequence()), (3, None));
    let next = house.next();
    let topic = next.topic();
    let (ear, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    let _goes_on = one.publish(part(2));
    next.run();
    let _goes_on = one.publish(part(2));
    assert_eq!((ear.take().last(), one.last_sequence()), (Some(&duplicate(7)), Some(7)));
}

/// U4, U5, U7: the numbers are kept now and then; who opens the topic next has them, and those of the entries behind, and tells each producer where to go on.
#[test]
fn who_opens_the_topic_next_knows_what_is_there() {
    for crashes in [false, true] {
        let house = House::new(options(32));
        let topic = house.topic();
        let (_, mut one) = producer(&topic, "one");
        let (_, mut two) = producer(&topic, "two");
        for sequence in 0..40 {
            publish(&mut one, [sequence]);
            publish(&mut two, [100 + sequence]);
            house.run();
        }
        let kept = topic.ledger().cursors();
        assert_eq!((kept.len(), kept[0].mark_deleted.entry), (1, 64), "after 32 entries, and as many more");
        // What was written of the cursor at the latest a second later.
        house.wait(Duration::from_secs(2));
        publish(&mut one, [50]);
        house.run();
        let next = if crashes {
            house.next()
        } else {
            house.unload();
            house.next()
        };
        let topic = next.topic();
        let (ear, mut one) = producer(&topic, "one");
        let (_, two) = producer(&topic, "two");
        assert_eq!((one.last_sequence(), two.last_sequence()), (Some(50), Some(139)), "{crashes}");
        publish(&mut one, [49, 50]);
        assert_eq!(ear.take(), [duplicate(49), duplicate(50)]);
        assert_eq!(producer(&topic, "three").1.last_sequence(), None);
    }
}

/// U4: a topic that nobody publishes to any more keeps its numbers, too, and with them no messages.
#[test]
fn numbers_are_kept_after_a_while_though_there_are_few() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [1, 2, 3]);
    house.run();
    assert_eq!(topic.ledger().cursors()[0].backlog, 3);
    house.wait(Duration::from_secs(60));
    house.wait(Duration::from_secs(60));
    assert_eq!(topic.ledger().cursors()[0].backlog, 0);
    house.wait(Duration::from_secs(2));
    assert_eq!(producer(&house.next().topic(), "one").1.last_sequence(), Some(3));
}

/// U5: a topic of which it cannot be read what is there takes nothing; it can be opened later.
#[test]
fn a_topic_whose_messages_cannot_be_read_is_not_opened() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [1, 2, 3]);
    house.run();
    let next = house.next();
    next.shelf.fail(true);
    assert!(matches!(next.try_topic().err(), Some(TopicError::Deduplication(_))));
    next.shelf.fail(false);
    assert_eq!(producer(&next.topic(), "one").1.last_sequence(), Some(3));
}

/// U4, U5: as many names are remembered as may be; others come when one has been away for long.
#[test]
fn names_are_forgotten_when_nobody_has_used_them_for_long() {
    let (mut options, mut deduplication) = (kept(), Deduplication::default());
    (deduplication.max_names, deduplication.inactivity) = (2, Duration::from_secs(600));
    options.deduplication = Some(deduplication);
    let house = House::new(options);
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    let (_, two) = producer(&topic, "two");
    publish(&mut one, [5]);
    house.run();
    let refused = |name: &str| wants(&topic, ProducerOptions::named(name)).1.once().err();
    assert_eq!(refused("three"), Some(ProducerError::TooMany));
    drop(one);
    for _ in 0..9 {
        house.wait(Duration::from_secs(60));
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), Some(5), "it is back");
    for _ in 0..12 {
        house.wait(Duration::from_secs(60));
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), None, "it has been away for too long");
    assert_eq!(refused("three"), None);
    drop(two);
}

/// G33: when nobody wants to know duplicates any more, what was kept for that is let go of, and tried again until it is.
#[test]
fn numbers_that_nobody_needs_keep_no_messages() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    publish(&mut producer(&topic, "one").1, [1]);
    house.run();
    let deleted = ask(|done| topic.unsubscribe(CURSOR, done));
    assert!(deleted.once().is_err(), "it is no subscription");
    house.unload();
    let mut options = house.broker.options();
    // What else there is to look after has it looked at.
    (options.topic.deduplication, options.topic.message_ttl) = (None, Some(Duration::from_secs(3_600)));
    house.broker.set_options(options).unwrap();
    let topic = house.topic();
    house.run();
    assert_eq!(topic.ledger().cursors(), []);
    // One that is there all the same, as when it could not be deleted, goes with the next look.
    let cursor = |done| topic.ledger().open_cursor(CURSOR, CursorOptions::default(), || (), done);
    let left_over = ask(cursor);
    house.run();
    drop(left_over.once().unwrap());
    house.wait(Duration::from_secs(59));
    assert_eq!(topic.ledger().cursors().len(), 1);
    house.wait(Duration::from_secs(1));
    assert_eq!(topic.ledger().cursors(), []);
    let (ear, mut one) = producer(&topic, "one");
    assert_eq!(one.last_sequence(), None);
    publish(&mut one, [1, 1]);
    house.run();
    assert!(ear.take().iter().all(|heard| matches!(heard, Heard::Told(1, Ok(Published::At(_))))));
}

/// G27: what failed and comes again is stored, though the topic had begun to store it.
#[test]
fn what_was_not_stored_is_new_when_it_comes_again() {
    let house = House::new(options(1_000));
    let topic = house.topic();
    for round in 0..5 {
        let (ear, mut one) = producer(&topic, "one");
        house.shelf.fail_appends(0, [StoreError::Full]);
        publish(&mut one, [round]);
        house.run();
        assert!(matches!(ear.take().last(), Some(Heard::Told(_, Err(PublishError::NotStored(_))))));
        let (ear, mut one) = producer(&topic, "one");
        publish(&mut one, [round]);
        house.run();
        assert_eq!(ear.take(), [stored(round, round.cast_signed())]);
    }
}

/// U4: who has published nothing takes nobody's place once he is gone.
#[test]
fn names_of_who_published_nothing_are_forgotten_when_there_is_no_room() {
    let (mut options, mut deduplication) = (kept(), Deduplication::default());
    deduplication.max_names = 3;
    options.deduplication = Some(deduplication);
    let house = House::new(options);
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    publish(&mut one, [5]);
    house.run();
    drop(one);
    let (_, _idle) = producer(&topic, "idle");
    for _ in 0..10 {
        assert!(wants(&topic, ProducerOptions::default()).1.once().is_ok());
    }
    assert_eq!(producer(&topic, "one").1.last_sequence(), Some(5));
}

/// U4: a topic that has had very many producers can begin to look for duplicates.
#[test]
fn a_topic_of_many_names_can_begin_to_look_for_duplicates() {
    let house = House::new(kept());
    let topic = house.topic();
    for n in 0..2_000 {
        publish(&mut producer(&topic, &format!("device-{n}")).1, [0]);
        house.worker.run_all();
    }
    house.run();
    house.unload();
    let mut changed = house.broker.options();
    changed.topic.deduplication = options(1_000).deduplication;
    house.broker.set_options(changed).unwrap();
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "new");
    publish(&mut one, [1]);
    for _ in 0..5 {
        house.wait(Duration::from_secs(60));
    }
    assert_eq!(topic.statistics().failed_snapshots, 0);
    house.unload();
    assert_eq!(producer(&house.topic(), "new").1.last_sequence(), Some(1));
}

#[test]
fn no_names_at_all_are_refused() {
    let (mut options, mut deduplication) = (kept(), Deduplication::default());
    deduplication.max_names = 0;
    options.deduplication = Some(deduplication);
    assert_eq!(options.validate(), Err(OptionsError::Nothing));
}

/// U4, U5: a message goes only when the number of its producer is kept: whenever the process dies, the next one knows it.
#[test]
fn numbers_are_known_though_their_messages_have_gone() {
    for (messages, waits) in (1..60).flat_map(|messages| [(messages, false), (messages, true)]) {
        let mut options = options(3);
        let ledger = LedgerOptions::default();
        (options.ledger.retention_time, options.ledger.retention_bytes) =
            (ledger.retention_time, ledger.retention_bytes);
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (5, Duration::ZERO);
        let house = House::new(options);
        let topic = house.topic();
        let ((_, mut one), (_, mut two)) = (producer(&topic, "one"), producer(&topic, "two"));
        publish(&mut two, [7]);
        for n in 0..messages {
            publish(&mut one, [n]);
            house.run();
            if waits && n % 20 == 10 {
                house.wait(Duration::from_secs(3));
            }
        }
        let trimmed = topic.ledger().statistics().trimmed_ledgers;
        assert!(trimmed > 0 || !waits || messages < 52, "some have gone");
        let next = house.next();
        let topic = next.topic();
        let known = ["one", "two"].map(|name| producer(&topic, name).1.last_sequence());
        assert_eq!(known, [Some(messages - 1), Some(7)], "{messages} messages, with rests: {waits}");
    }
}

/// U5: a topic whose numbers are damaged is not opened, unless they are to be made anew from the messages that are there.
#[test]
fn damaged_numbers_are_made_anew_if_they_are_to_be() {
    for repair in [false, true] {
        let mut options = options(2);
        options.deduplication.as_mut().unwrap().repair = repair;
        let house = House::new(options);
        let topic = house.topic();
        let (_, mut one) = producer(&topic, "one");
        publish(&mut one, 0..10);
        house.run();
        house.damage(CURSOR);
        let next = house.next();
        match next.try_topic() {
            Ok(topic) => {
                assert!(repair);
                assert_eq!(producer(&topic, "one").1.last_sequence(), Some(9));
            }
            Err(error) => assert!(!repair && matches!(error, TopicError::Cursor(_)), "{error}"),
        }
    }
}
