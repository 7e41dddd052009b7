//! Chunked messages with deduplication and with a backlog quota.

use folio_broker::{
    BacklogQuotaPolicy, CloseReason, Deduplication, Position, Producer, ProducerOptions, Publish,
    PublishError, Published, RemoteOptions, SubscriptionType, TopicOptions, TopicPolicies,
};
use folio_ledger::storage::StoreError;
use folio_wire::{Entry, Metadata};

use crate::helpers::{MINUTE, SECOND};
use crate::support::node::{
    ProducerEvent, RecordingListener, TestNode, producer, publish, request_producer, retain_all, watch,
};

const CHUNK_BYTES: usize = 1_000;
/// The number of chunks of every message.
const CHUNKS: u32 = 8;
/// The chunk IDs of a whole message.
const WHOLE: [u32; CHUNKS as usize] = [0, 1, 2, 3, 4, 5, 6, 7];
const CLOSED: ProducerEvent = ProducerEvent::Closed(CloseReason::Quota);

/// Returns a chunk of the message that `name` published at `time_ms`.
fn chunk(name: &str, sequence: u64, time_ms: u64, id: u32) -> Publish {
    let mut metadata = Metadata::new(name, sequence, time_ms);
    (metadata.chunks, metadata.chunk_id) = (Some(CHUNKS), Some(id));
    let entry = Entry::new(metadata, &[7; CHUNK_BYTES]).encode().unwrap();
    Publish { is_numbered: id + 1 == CHUNKS, ..Publish::new(sequence, entry.into()) }
}

/// Publishes the chunks `ids`, each after the previous one has completed.
fn send(node: &TestNode, producer: &mut Producer, sequence: u64, ids: std::ops::Range<u32>) {
    for id in ids {
        let _ = producer.publish(chunk(producer.name(), sequence, 0, id));
        node.run();
    }
}

/// Returns the chunk ID of each stored entry.
fn stored_ids(node: &TestNode) -> Vec<u32> {
    let cursor = node.topic().ledger().cursor(Position::EARLIEST, || ());
    let mut ids = Vec::new();
    while cursor.unread() > 0 {
        let read =
            watch(folio_ledger::ask(|done| cursor.read(1_000, Vec::new(), |read| done.complete(read))));
        node.run();
        let entries = read.result().unwrap();
        ids.extend(
            entries.iter().filter_map(|entry| Entry::parse(&entry.payload).unwrap().metadata.chunk_id),
        );
    }
    ids
}

fn count_stored(results: &RecordingListener) -> usize {
    results
        .take()
        .iter()
        .filter(|result| matches!(result, ProducerEvent::Completed(_, Ok(Published::At(_)))))
        .count()
}

fn deduplicating() -> TestNode {
    TestNode::new(TopicOptions { deduplication: Some(Deduplication::default()), ..retain_all() })
}

#[test]
fn resent_chunks_are_stored_once_after_any_interruption() {
    let interruptions: [fn(&TestNode) -> Option<TestNode>; 4] = [
        |_| None,
        |node| Some(node.successor()),
        |node| {
            node.unload();
            None
        },
        |node| {
            node.pass(3 * MINUTE, MINUTE);
            assert_eq!(node.topic().ledger().cursors()[0].backlog, 0, "the snapshot covers the chunks");
            Some(node.successor())
        },
    ];
    for interrupt in interruptions {
        for (stored, resent_from) in [(1, 0), (3, 0), (3, 1), (3, 3), (CHUNKS, 0), (CHUNKS, 6)] {
            let first = deduplicating();
            send(&first, &mut producer(&first.topic(), "one").1, 5, 0..stored);
            let next = interrupt(&first);
            let node = next.as_ref().unwrap_or(&first);
            let (results, mut resending) = producer(&node.topic(), "one");
            send(node, &mut resending, 5, resent_from..CHUNKS);
            let is_duplicate =
                |result: &ProducerEvent| *result == ProducerEvent::Completed(5, Ok(Published::Duplicate));
            let expected: Vec<_> = (resent_from..CHUNKS).map(|id| id < stored).collect();
            assert_eq!(results.take().iter().map(is_duplicate).collect::<Vec<_>>(), expected);
            assert_eq!(stored_ids(node), WHOLE);
        }
    }
}

#[test]
fn another_message_with_the_same_sequence_id_is_stored_whole() {
    let node = deduplicating();
    send(&node, &mut producer(&node.topic(), "one").1, 5, 0..3);
    let next = node.successor();
    let (_, mut restarted) = producer(&next.topic(), "one");
    for id in 0..CHUNKS {
        let _ = restarted.publish(chunk("one", 5, 1, id));
    }
    next.run();
    assert_eq!(stored_ids(&next), [&WHOLE[..3], &WHOLE].concat());
}

#[test]
fn a_chunk_that_was_in_flight_and_failed_is_new_when_it_is_resent() {
    let node = deduplicating();
    let (results, mut failing) = producer(&node.topic(), "one");
    send(&node, &mut failing, 5, 0..1);
    node.storage.fail_appends(0, [StoreError::Full]);
    let _ = [1, 1].map(|id| failing.publish(chunk("one", 5, 0, id)));
    assert_eq!(results.take().last(), Some(&ProducerEvent::Completed(5, Err(PublishError::Unknown))));
    node.run();
    send(&node, &mut producer(&node.topic(), "one").1, 5, 0..CHUNKS);
    assert_eq!(stored_ids(&node), WHOLE);
}

#[test]
fn the_unfinished_messages_of_many_names_fit_in_the_snapshot() {
    let names = || (0..600).map(|number| format!("a-producer-with-a-long-name-{number:020}"));
    let node = deduplicating();
    for name in names() {
        let (_, mut producer) = producer(&node.topic(), &name);
        publish(&mut producer, [u64::MAX - 3]);
        send(&node, &mut producer, u64::MAX - 2, 0..1);
    }
    node.pass(3 * MINUTE, MINUTE);
    assert!(node.topic().ledger().cursors().iter().all(|cursor| cursor.backlog == 0));
    let next = node.successor();
    for name in names() {
        send(&next, &mut producer(&next.topic(), &name).1, u64::MAX - 2, 0..1);
    }
    assert_eq!(next.topic().statistics().duplicates, 600);
}

/// Returns a broker whose topic has a subscription, and a quota of two chunks.
fn with_quota(policy: BacklogQuotaPolicy) -> TestNode {
    let node = TestNode::new(retain_all());
    let policies = TopicPolicies::new().backlog_quota(2 * CHUNK_BYTES as u64, policy);
    node.ok(node.broker.set_policies("orders", policies));
    node.subscribe(&node.topic(), SubscriptionType::Exclusive);
    node
}

fn is_admitted(node: &TestNode, name: &str) -> bool {
    let (listener, answer) = request_producer(&node.topic(), ProducerOptions::named(name));
    listener.mark_dead();
    !answer.is_pending() && answer.result().is_ok()
}

#[test]
fn a_message_larger_than_the_quota_is_finished_before_its_producer_is_closed() {
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::RefuseProducers] {
        let node = with_quota(policy);
        let ((results, mut large), (others, _other)) =
            (producer(&node.topic(), "large"), producer(&node.topic(), "other"));
        send(&node, &mut large, 0, 0..4);
        publish(&mut large, [1]);
        node.advance(MINUTE);
        assert_eq!((others.take(), is_admitted(&node, "other")), (vec![CLOSED], false));
        send(&node, &mut large, 0, 4..CHUNKS);
        assert_eq!(results.take().last(), Some(&CLOSED));
        assert_eq!(stored_ids(&node), WHOLE);
        assert!(!is_admitted(&node, "large"));
    }
}

#[test]
fn the_next_message_is_refused_even_if_it_is_published_with_the_last_chunk() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (results, mut large) = producer(&node.topic(), "large");
    send(&node, &mut large, 0, 0..CHUNKS - 1);
    let mut messages =
        [(0, CHUNKS - 1), (1, 0), (1, 1)].map(|(sequence, id)| chunk("large", sequence, 0, id)).into();
    let _ = large.publish_all(&mut messages);
    node.run();
    let refused = ProducerEvent::Completed(1, Err(PublishError::Closed(CloseReason::Quota)));
    assert_eq!(results.take().iter().filter(|result| **result == refused).count(), 2);
    assert_eq!(stored_ids(&node), WHOLE);
}

#[test]
fn an_interrupted_producer_is_admitted_to_finish_its_message() {
    let interruptions: [fn(&TestNode, &mut Producer) -> Option<TestNode>; 3] = [
        |_, _| None,
        |node, _| Some(node.successor()),
        |node, producer| {
            node.storage.fail_appends(0, [StoreError::Full]);
            send(node, producer, 0, CHUNKS - 1..CHUNKS);
            None
        },
    ];
    for interrupt in interruptions {
        let first = with_quota(BacklogQuotaPolicy::HoldProducers);
        let (_, mut large) = producer(&first.topic(), "large");
        send(&first, &mut large, 0, 0..CHUNKS - 1);
        let next = interrupt(&first, &mut large);
        drop(large);
        let node = next.as_ref().unwrap_or(&first);
        assert!(!is_admitted(node, "other"));
        send(node, &mut producer(&node.topic(), "large").1, 0, CHUNKS - 1..CHUNKS);
        assert_eq!(stored_ids(node), WHOLE);
        assert!(!is_admitted(node, "large"));
    }
}

#[test]
fn a_quota_that_is_set_during_a_message_admits_its_producer_again() {
    let node = TestNode::new(retain_all());
    node.subscribe(&node.topic(), SubscriptionType::Exclusive);
    send(&node, &mut producer(&node.topic(), "large").1, 0, 0..4);
    let policies = TopicPolicies::new().backlog_quota(CHUNK_BYTES as u64, BacklogQuotaPolicy::HoldProducers);
    node.ok(node.broker.set_policies("orders", policies));
    send(&node, &mut producer(&node.topic(), "large").1, 0, 4..CHUNKS);
    assert_eq!(stored_ids(&node), WHOLE);
    assert!(!is_admitted(&node, "large"));
}

#[test]
fn chunks_that_are_only_declared_do_not_delay_eviction() {
    let node = with_quota(BacklogQuotaPolicy::DropOldest);
    for name in ["a", "b", "c", "d", "e", "f"] {
        send(&node, &mut producer(&node.topic(), name).1, 0, 0..1);
    }
    assert_eq!(node.topic().subscriptions()[0].backlog, 2);
}

#[test]
fn messages_that_are_never_finished_do_not_lift_the_quota() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (results, mut large) = producer(&node.topic(), "large");
    for sequence in 0..100 {
        send(&node, &mut large, sequence, 0..1);
    }
    assert_eq!(count_stored(&results), 2 * CHUNKS as usize + 1);
    assert!(!is_admitted(&node, "large"));
}

#[test]
fn eviction_leaves_a_message_larger_than_the_quota_for_a_minute() {
    let node = with_quota(BacklogQuotaPolicy::DropOldest);
    let (_, mut large) = producer(&node.topic(), "large");
    let backlog = || node.topic().subscriptions()[0].backlog;
    send(&node, &mut large, 0, 0..CHUNKS);
    node.advance(MINUTE);
    assert_eq!(backlog(), u64::from(CHUNKS));
    for sequence in 1..10 {
        send(&node, &mut large, sequence, 0..CHUNKS);
        assert_eq!(backlog(), 2 * u64::from(CHUNKS));
    }
    node.pass(2 * MINUTE, MINUTE);
    assert_eq!(backlog(), 1);
}

#[test]
fn a_replicated_message_larger_than_the_quota_is_finished() {
    let (us, first) = (TestNode::new(retain_all()), with_quota(BacklogQuotaPolicy::HoldProducers));
    let (_, mut large) = producer(&us.topic(), "large");
    let mut replicate = |eu: &TestNode, sequence, ids: std::ops::Range<u32>| {
        us.broker.register_cluster("eu", eu.broker.connector());
        us.ok(us.topic().add_remote(RemoteOptions::geo("us", "eu")));
        for id in ids {
            send(&us, &mut large, sequence, id..id + 1);
            for _ in 0..3 {
                us.advance(SECOND);
                eu.advance(SECOND);
            }
        }
    };
    replicate(&first, 0, 0..4);
    let eu = first.successor();
    replicate(&eu, 0, 4..CHUNKS);
    replicate(&eu, 1, 0..2);
    assert_eq!(stored_ids(&eu), WHOLE);
}
