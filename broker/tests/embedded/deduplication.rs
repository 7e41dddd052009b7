//! Deduplication with many producer names.

use folio_broker::{
    Deduplication, ProducerError, ProducerOptions, Published, TopicError, TopicOptions, TopicPolicies,
};

use crate::helpers::MINUTE;
use crate::support::house::{Heard, House, producer, publish, wants};

fn deduplicating(deduplication: Deduplication) -> House {
    House::built(TopicOptions { deduplication: Some(deduplication), ..TopicOptions::default() })
}

fn name(number: u64) -> String {
    format!("a-producer-with-a-long-name-{number:020}")
}

/// Publishes sequence ID `number` under each name in `numbers`.
fn publish_under(house: &House, numbers: std::ops::Range<u64>) {
    let topic = house.topic();
    for number in numbers {
        publish(&mut producer(&topic, &name(number)).1, [number]);
        house.run();
    }
}

#[track_caller]
fn assert_remembered(house: &House, numbers: std::ops::Range<u64>) {
    let topic = house.topic();
    for number in numbers {
        assert_eq!(producer(&topic, &name(number)).1.last_sequence(), Some(number));
    }
}

#[test]
fn fifty_thousand_unnamed_producers_in_a_row_are_served() {
    let house = deduplicating(Deduplication::default());
    publish_under(&house, 0..1);
    let topic = house.topic();
    let (ear, connected) = wants(&topic, ProducerOptions::default());
    let mut connected = connected.once().unwrap();
    publish(&mut connected, [0]);
    let mut last = String::new();
    for _ in 0..50_000 {
        let mut producer = wants(&topic, ProducerOptions::default()).1.once().unwrap();
        publish(&mut producer, [0]);
        house.run();
        last = producer.name().to_owned();
    }
    assert_eq!(topic.statistics().messages, 50_002);
    publish(&mut connected, [0]);
    assert_eq!(ear.take().last(), Some(&Heard::Told(0, Ok(Published::Duplicate))));

    let next = house.next_at_same_time();
    next.send(&next.producer(), "after a crash");
    assert_remembered(&next, 0..1);
    assert_eq!(producer(&next.topic(), &last).1.last_sequence(), Some(0), "a recent one can reconnect");
}

#[test]
fn named_producers_reach_max_names_and_survive_the_trimming_of_their_messages() {
    let house = deduplicating(Deduplication::default());
    publish_under(&house, 0..10_000);
    let refused = |house: &House| wants(&house.topic(), ProducerOptions::named("one more")).1.once().err();
    assert_eq!(refused(&house), Some(ProducerError::TooMany));
    house.unload();
    house.topic();
    house.pass(5 * MINUTE, MINUTE);
    assert_eq!(house.stored_entries("orders"), 0);
    assert_eq!((house.topic().statistics().failed_snapshots, house.topic().subscriptions()), (0, vec![]));

    let next = house.next_at_same_time();
    assert_remembered(&next, 0..10_000);
    assert_eq!(refused(&next), Some(ProducerError::TooMany));
}

#[test]
fn a_crash_at_any_step_of_a_sharded_snapshot_loses_no_name() {
    for commits in 0.. {
        let house = deduplicating(Deduplication::default());
        // The first shard is full, the second has space, and the third does not exist yet.
        publish_under(&house, 0..400);
        house.wait(2 * MINUTE);
        publish_under(&house, 400..800);
        *house.commits_left.lock() = commits;
        house.pass(3 * MINUTE, MINUTE);
        let next = house.next_at_same_time();
        assert_remembered(&next, 0..800);
        if *house.commits_left.lock() > 0 {
            assert!(commits > 3, "the snapshot should take several commits");
            assert_eq!(next.topic().ledger().cursors().len(), 3);
            return;
        }
    }
}

#[test]
fn a_damaged_shard_stops_the_topic_unless_it_is_repaired() {
    let house = deduplicating(Deduplication::default());
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    publish_under(&house, 0..400);
    house.wait(2 * MINUTE);
    house.unload();
    house.damage("folio.sequences.1");
    assert!(matches!(house.try_topic().err(), Some(TopicError::Cursor(_))));
    let mut options = house.broker.options();
    options.topic.deduplication = Some(Deduplication { repair: true, ..Deduplication::default() });
    house.broker.set_options(options).unwrap();
    assert_remembered(&house, 0..400);
    assert_eq!(house.topic().subscriptions(), []);
}

#[test]
fn disabling_deduplication_deletes_every_shard() {
    let house = deduplicating(Deduplication::default());
    publish_under(&house, 0..400);
    house.wait(2 * MINUTE);
    assert_eq!(house.topic().ledger().cursors().len(), 2);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(false)));
    let topic = house.topic();
    house.run();
    assert_eq!(topic.ledger().cursors(), []);
}

#[test]
fn the_snapshot_cursor_does_not_count_as_unread() {
    let house = deduplicating(Deduplication::default());
    publish_under(&house, 0..10);
    assert_eq!(house.topic().unread(), 0);
}
