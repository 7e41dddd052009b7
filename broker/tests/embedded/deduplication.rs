//! Deduplication with many producer names, and switching it on an open topic.

use folio_broker::{Deduplication, ProducerOptions, Published, TopicError, TopicOptions, TopicPolicies};

use crate::helpers::{MINUTE, SECOND, broker};
use crate::support::house::{Ear, Heard, House, producer, publish, wants};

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
    house.unload();
    house.topic();
    house.pass(5 * MINUTE, MINUTE);
    assert_eq!(house.stored_entries("orders"), 0);
    assert_eq!((house.topic().statistics().failed_snapshots, house.topic().subscriptions()), (0, vec![]));

    let next = house.next_at_same_time();
    assert_remembered(&next, 0..10_000);
    publish_under(&next, 10_000..10_100);
    assert_remembered(&next.next_at_same_time(), 10_000..10_100);
}

#[test]
fn a_full_table_forgets_the_name_that_disconnected_first() {
    let house = deduplicating(Deduplication { max_names: 10, ..Deduplication::default() });
    let (_, mut long_lived) = producer(&house.topic(), &name(100));
    publish(&mut long_lived, [100]);
    publish_under(&house, 0..9);
    drop(long_lived);
    publish_under(&house, 9..12);
    assert_remembered(&house, 100..101);
    assert_remembered(&house, 3..12);
    assert_eq!(producer(&house.topic(), &name(2)).1.last_sequence(), None);
}

#[test]
fn a_crash_does_not_bring_back_the_sequence_id_of_a_forgotten_name() {
    let house = deduplicating(Deduplication { max_names: 1, ..Deduplication::default() });
    publish_under(&house, 100..102);
    publish(&mut producer(&house.topic(), &name(100)).1, [0]);
    house.run();
    assert_eq!(producer(&house.next_at_same_time().topic(), &name(100)).1.last_sequence(), Some(0));
}

#[test]
fn an_evicted_name_keeps_its_sequence_id_for_as_long_as_a_crash_would_restore_it() {
    let house = deduplicating(Deduplication { max_names: 1, ..Deduplication::default() });
    publish_under(&house, 100..101);
    drop(producer(&house.topic(), "evicts-the-first"));
    assert_remembered(&house, 100..101);
    assert_remembered(&house.next_at_same_time(), 100..101);
}

#[test]
fn recently_used_names_are_not_the_first_to_go_after_an_unload() {
    let house = deduplicating(Deduplication { max_names: 10, ..Deduplication::default() });
    publish_under(&house, 1..10);
    publish_under(&house, 0..1);
    house.unload();
    publish_under(&house, 10..13);
    assert_remembered(&house, 0..1);
    assert_eq!(producer(&house.topic(), &name(1)).1.last_sequence(), None);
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

fn switch(house: &House, is_enabled: bool) {
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(is_enabled)));
}

/// Publishes `sequence`, and returns `true` if it is a duplicate.
#[track_caller]
fn is_duplicate(
    house: &House,
    (results, producer): &mut (Ear, folio_broker::Producer),
    sequence: u64,
) -> bool {
    publish(producer, [sequence]);
    house.run();
    let [Heard::Told(_, Ok(published))] = results.take()[..] else { panic!("the producer was disturbed") };
    published == Published::Duplicate
}

#[test]
fn switching_keeps_clients_connected_and_redelivers_nothing() {
    let house = broker();
    let (topic, consumer) = (house.topic(), house.consumer());
    let mut one = producer(&topic, "one");
    for is_enabled in [false, true, false, true] {
        switch(&house, is_enabled);
        assert_eq!([7, 7].map(|sequence| is_duplicate(&house, &mut one, sequence)), [false, is_enabled]);
        house.wait(SECOND);
        assert_eq!(house.available(&consumer).len(), if is_enabled { 1 } else { 2 });
        assert_eq!((topic.closed(), topic.options().deduplication.is_some()), (None, is_enabled));
    }
    assert_eq!(producer(&house.next_at_same_time().topic(), "one").1.last_sequence(), Some(7));
}

#[test]
fn a_crash_at_any_step_of_switching_off_and_on_drops_no_new_message() {
    for commits in 0.. {
        let house = deduplicating(Deduplication::default());
        publish_under(&house, 10..400);
        house.pass(3 * MINUTE, MINUTE);
        switch(&house, false);
        let mut restarted = producer(&house.topic(), &name(399));
        assert!(!is_duplicate(&house, &mut restarted, 0));
        *house.commits_left.lock() = commits;
        let _may_fail = house.done(house.broker.set_policies("orders", TopicPolicies::new()));
        let next = house.next_at_same_time();
        assert!(!is_duplicate(&next, &mut producer(&next.topic(), &name(399)), 1));
        if *house.commits_left.lock() > 0 {
            return;
        }
    }
}

#[test]
fn cursors_that_could_not_be_deleted_do_not_affect_the_next_period() {
    for is_crashed in [false, true] {
        let first = deduplicating(Deduplication::default());
        publish_under(&first, 100..101);
        first.pass(3 * MINUTE, MINUTE);
        *first.commits_left.lock() = 1;
        switch(&first, false);
        *first.commits_left.lock() = usize::MAX;
        assert_eq!(first.topic().ledger().cursors().len(), 1);
        let next = is_crashed.then(|| first.next_at_same_time());
        let house = next.as_ref().unwrap_or(&first);
        switch(house, true);
        let mut restarted = producer(&house.topic(), &name(100));
        assert_eq!([0, 0].map(|sequence| is_duplicate(house, &mut restarted, sequence)), [false, true]);
    }
}

#[test]
fn a_message_in_flight_during_two_switches_leaves_no_sequence_id() {
    let house = deduplicating(Deduplication::default());
    let mut one = producer(&house.topic(), "one");
    house.shelf.hold_appends(true);
    publish(&mut one.1, [100]);
    switch(&house, false);
    let mut enabling = std::pin::pin!(house.broker.set_policies("orders", TopicPolicies::new()));
    assert!(house.poll(enabling.as_mut()).is_pending());
    house.shelf.hold_appends(false);
    house.ok(enabling);
    assert_eq!(one.0.take().len(), 1);
    assert_eq!([0, 0].map(|sequence| is_duplicate(&house, &mut one, sequence)), [false, true]);
}
