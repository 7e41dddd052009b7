//! Deduplication with many producer names, and switching it on an open topic.

use folio_broker::{Deduplication, ProducerOptions, Published, TopicError, TopicOptions, TopicPolicies};

use crate::helpers::{MINUTE, SECOND, broker};
use crate::support::node::{
    ProducerEvent, RecordingListener, TestNode, producer, publish, request_producer, retain_nothing,
};

fn deduplicating(deduplication: Deduplication) -> TestNode {
    TestNode::built(TopicOptions { deduplication: Some(deduplication), ..TopicOptions::default() })
}

fn name(number: u64) -> String {
    format!("a-producer-with-a-long-name-{number:020}")
}

/// Publishes sequence ID `number` under each name in `numbers`.
fn publish_under(node: &TestNode, numbers: std::ops::Range<u64>) {
    let topic = node.topic();
    for number in numbers {
        publish(&mut producer(&topic, &name(number)).1, [number]);
        node.run();
    }
}

#[track_caller]
fn assert_remembered(node: &TestNode, numbers: std::ops::Range<u64>) {
    let topic = node.topic();
    for number in numbers {
        assert_eq!(producer(&topic, &name(number)).1.last_sequence(), Some(number));
    }
}

#[test]
#[ignore = "slow"]
fn fifty_thousand_unnamed_producers_in_a_row_are_served() {
    let node = deduplicating(Deduplication::default());
    publish_under(&node, 0..1);
    let topic = node.topic();
    let (listener, connected) = request_producer(&topic, ProducerOptions::default());
    let mut connected = connected.result().unwrap();
    publish(&mut connected, [0]);
    let mut last = String::new();
    for _ in 0..50_000 {
        let mut producer = request_producer(&topic, ProducerOptions::default()).1.result().unwrap();
        publish(&mut producer, [0]);
        node.run();
        last = producer.name().to_owned();
    }
    assert_eq!(topic.statistics().messages, 50_002);
    publish(&mut connected, [0]);
    assert_eq!(listener.take().last(), Some(&ProducerEvent::Completed(0, Ok(Published::Duplicate))));

    let next = node.next_at_same_time();
    next.send(&next.producer(), "after a crash");
    assert_remembered(&next, 0..1);
    assert_eq!(producer(&next.topic(), &last).1.last_sequence(), Some(0), "a recent one can reconnect");
}

#[test]
#[ignore = "slow"]
fn named_producers_reach_max_names_and_survive_the_trimming_of_their_messages() {
    let node =
        TestNode::built(TopicOptions { deduplication: Some(Deduplication::default()), ..retain_nothing() });
    publish_under(&node, 0..10_000);
    node.unload();
    node.topic();
    node.pass(5 * MINUTE, MINUTE);
    assert_eq!(node.stored_entries("orders"), 0);
    assert_eq!((node.topic().statistics().failed_snapshots, node.topic().subscriptions()), (0, vec![]));

    let next = node.next_at_same_time();
    assert_remembered(&next, 0..10_000);
    publish_under(&next, 10_000..10_100);
    assert_remembered(&next.next_at_same_time(), 10_000..10_100);
}

#[test]
fn a_full_table_forgets_the_name_that_disconnected_first() {
    let node = deduplicating(Deduplication { max_names: 10, ..Deduplication::default() });
    let (_, mut long_lived) = producer(&node.topic(), &name(100));
    publish(&mut long_lived, [100]);
    publish_under(&node, 0..9);
    drop(long_lived);
    publish_under(&node, 9..12);
    assert_remembered(&node, 100..101);
    assert_remembered(&node, 3..12);
    assert_eq!(producer(&node.topic(), &name(2)).1.last_sequence(), None);
}

#[test]
fn a_crash_does_not_bring_back_the_sequence_id_of_a_forgotten_name() {
    let node = deduplicating(Deduplication { max_names: 1, ..Deduplication::default() });
    publish_under(&node, 100..102);
    publish(&mut producer(&node.topic(), &name(100)).1, [0]);
    node.run();
    assert_eq!(producer(&node.next_at_same_time().topic(), &name(100)).1.last_sequence(), Some(0));
}

#[test]
fn an_evicted_name_keeps_its_sequence_id_for_as_long_as_a_crash_would_restore_it() {
    let node = deduplicating(Deduplication { max_names: 1, ..Deduplication::default() });
    publish_under(&node, 100..101);
    drop(producer(&node.topic(), "evicts-the-first"));
    assert_remembered(&node, 100..101);
    assert_remembered(&node.next_at_same_time(), 100..101);
}

#[test]
fn a_name_is_forgotten_for_the_budget_only_once_no_crash_can_restore_it() {
    for commits in 0.. {
        // The share of the names holds about 500.
        let node = TestNode::with_memory_budget(1 << 20);
        switch(&node, true);
        publish_under(&node, 0..400);
        node.advance(2 * MINUTE);
        publish_under(&node, 400..600);

        *node.commits_left.lock() = commits;
        node.pass(SECOND / 2, SECOND / 10);
        let is_complete = std::mem::replace(&mut *node.commits_left.lock(), usize::MAX) > 0;
        let reported = producer(&node.topic(), &name(1)).1.last_sequence();
        let usage = node.broker.memory_usage().unwrap();

        // A producer that was told to start from 0 would lose its first messages to a restored ID.
        let next = node.next_at_same_time();
        let restored = producer(&next.topic(), &name(1)).1.last_sequence();
        assert!(restored <= reported, "{restored:?} is restored after {commits} commits");
        assert_remembered(&next, 590..600);

        if is_complete {
            assert_eq!(reported, None);
            assert!((200 << 10..256 << 10).contains(&usage.topics), "{usage:?}");
            return;
        }
    }
}

#[test]
fn recently_used_names_are_forgotten_for_the_budget_last_after_a_restart() {
    let node = TestNode::with_memory_budget(1 << 20);
    switch(&node, true);
    publish_under(&node, 1..400);
    publish_under(&node, 0..1);
    node.advance(2 * MINUTE);

    let next = node.next_at_same_time();
    publish_under(&next, 400..600);
    next.pass(SECOND / 2, SECOND / 10);
    assert_remembered(&next, 0..1);
    assert_eq!(producer(&next.topic(), &name(1)).1.last_sequence(), None);
}

#[test]
fn recently_used_names_are_evicted_last_after_an_unload() {
    let node = deduplicating(Deduplication { max_names: 10, ..Deduplication::default() });
    publish_under(&node, 1..10);
    publish_under(&node, 0..1);
    node.unload();
    publish_under(&node, 10..13);
    assert_remembered(&node, 0..1);
    assert_eq!(producer(&node.topic(), &name(1)).1.last_sequence(), None);
}

#[test]
#[ignore = "slow"]
fn a_crash_at_any_step_of_a_sharded_snapshot_loses_no_name() {
    for commits in 0.. {
        let node = deduplicating(Deduplication::default());
        // The first shard is full, the second has space, and the third does not exist yet.
        publish_under(&node, 0..400);
        node.advance(2 * MINUTE);
        publish_under(&node, 400..800);
        *node.commits_left.lock() = commits;
        node.pass(3 * MINUTE, MINUTE);
        let next = node.next_at_same_time();
        assert_remembered(&next, 0..800);
        if *node.commits_left.lock() > 0 {
            assert!(commits > 3, "the snapshot should take several commits");
            assert_eq!(next.topic().ledger().cursors().len(), 3);
            return;
        }
    }
}

#[test]
fn a_damaged_shard_stops_the_topic_unless_it_is_repaired() {
    let node = deduplicating(Deduplication::default());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    publish_under(&node, 0..400);
    node.advance(2 * MINUTE);
    node.unload();
    node.damage_cursor("folio.sequences.1");
    assert!(matches!(node.try_topic().err(), Some(TopicError::Cursor(_))));
    let mut options = node.broker.options();
    options.topic.deduplication = Some(Deduplication { repair: true, ..Deduplication::default() });
    node.broker.set_options(options).unwrap();
    assert_remembered(&node, 0..400);
    assert_eq!(node.topic().subscriptions(), []);
}

#[test]
fn disabling_deduplication_deletes_every_shard() {
    let node = deduplicating(Deduplication::default());
    publish_under(&node, 0..400);
    node.advance(2 * MINUTE);
    assert_eq!(node.topic().ledger().cursors().len(), 2);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(false)));
    let topic = node.topic();
    node.run();
    assert_eq!(topic.ledger().cursors(), []);
}

#[test]
fn the_snapshot_cursor_does_not_count_as_unread() {
    let node = deduplicating(Deduplication::default());
    publish_under(&node, 0..10);
    assert_eq!(node.topic().unread(), 0);
}

fn switch(node: &TestNode, is_enabled: bool) {
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(is_enabled)));
}

/// Publishes `sequence`, and returns `true` if it is a duplicate.
#[track_caller]
fn is_duplicate(
    node: &TestNode,
    (results, producer): &mut (RecordingListener, folio_broker::Producer),
    sequence: u64,
) -> bool {
    publish(producer, [sequence]);
    node.run();
    let [ProducerEvent::Completed(_, Ok(published))] = results.take()[..] else {
        panic!("the producer was disturbed")
    };
    published == Published::Duplicate
}

#[test]
fn switching_keeps_clients_connected_and_redelivers_nothing() {
    let node = broker();
    let (topic, consumer) = (node.topic(), node.consumer());
    let mut one = producer(&topic, "one");
    for is_enabled in [false, true, false, true] {
        switch(&node, is_enabled);
        assert_eq!([7, 7].map(|sequence| is_duplicate(&node, &mut one, sequence)), [false, is_enabled]);
        node.advance(SECOND);
        assert_eq!(node.available(&consumer).len(), if is_enabled { 1 } else { 2 });
        assert_eq!((topic.closed(), topic.options().deduplication.is_some()), (None, is_enabled));
    }
    assert_eq!(producer(&node.next_at_same_time().topic(), "one").1.last_sequence(), Some(7));
}

#[test]
fn a_crash_at_any_step_of_switching_off_and_on_drops_no_new_message() {
    for commits in 0.. {
        let node = deduplicating(Deduplication::default());
        publish_under(&node, 10..400);
        node.pass(3 * MINUTE, MINUTE);
        switch(&node, false);
        let mut restarted = producer(&node.topic(), &name(399));
        assert!(!is_duplicate(&node, &mut restarted, 0));
        *node.commits_left.lock() = commits;
        let _may_fail = node.done(node.broker.set_policies("orders", TopicPolicies::new()));
        let next = node.next_at_same_time();
        assert!(!is_duplicate(&next, &mut producer(&next.topic(), &name(399)), 1));
        if *node.commits_left.lock() > 0 {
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
        let node = next.as_ref().unwrap_or(&first);
        switch(node, true);
        let mut restarted = producer(&node.topic(), &name(100));
        assert_eq!([0, 0].map(|sequence| is_duplicate(node, &mut restarted, sequence)), [false, true]);
    }
}

#[test]
fn a_message_in_flight_during_two_switches_leaves_no_sequence_id() {
    let node = deduplicating(Deduplication::default());
    let mut one = producer(&node.topic(), "one");
    node.storage.hold_appends(true);
    publish(&mut one.1, [100]);
    switch(&node, false);
    let mut enabling = std::pin::pin!(node.broker.set_policies("orders", TopicPolicies::new()));
    assert!(node.poll(enabling.as_mut()).is_pending());
    node.storage.hold_appends(false);
    node.ok(enabling);
    assert_eq!(one.0.take().len(), 1);
    assert_eq!([0, 0].map(|sequence| is_duplicate(&node, &mut one, sequence)), [false, true]);
}
