//! Chunked messages with deduplication and with a backlog quota.

use folio_broker::{
    BacklogQuotaPolicy, CloseReason, Deduplication, Position, Producer, ProducerOptions, Publish,
    PublishError, Published, RemoteOptions, SubscriptionType, TopicOptions, TopicPolicies,
};
use folio_ledger::storage::StoreError;
use folio_wire::{Entry, Metadata};

use crate::helpers::{MINUTE, SECOND};
use crate::support::house::{Ear, Heard, House, ask, kept, producer, publish, wants};

const CHUNK_BYTES: usize = 1_000;
/// The number of chunks of every message.
const CHUNKS: u32 = 8;
/// The chunk IDs of a whole message.
const WHOLE: [u32; CHUNKS as usize] = [0, 1, 2, 3, 4, 5, 6, 7];
const CLOSED: Heard = Heard::Closed(CloseReason::Quota);

/// Returns a chunk of the message that `name` published at `time_ms`.
fn chunk(name: &str, sequence: u64, time_ms: u64, id: u32) -> Publish {
    let mut metadata = Metadata::new(name, sequence, time_ms);
    (metadata.chunks, metadata.chunk_id) = (Some(CHUNKS), Some(id));
    let entry = Entry::new(metadata, &[7; CHUNK_BYTES]).encode().unwrap();
    Publish { is_numbered: id + 1 == CHUNKS, ..Publish::new(sequence, entry.into()) }
}

/// Publishes the chunks `ids`, each after the previous one has completed.
fn send(house: &House, producer: &mut Producer, sequence: u64, ids: std::ops::Range<u32>) {
    for id in ids {
        let _ = producer.publish(chunk(producer.name(), sequence, 0, id));
        house.run();
    }
}

/// Returns the chunk ID of each stored entry.
fn stored_ids(house: &House) -> Vec<u32> {
    let cursor = house.topic().ledger().cursor(Position::EARLIEST, || ());
    let mut ids = Vec::new();
    while cursor.unread() > 0 {
        let read = ask(|done| cursor.read(1_000, Vec::new(), |read| done.complete(read)));
        house.run();
        let entries = read.once().unwrap();
        ids.extend(
            entries.iter().filter_map(|entry| Entry::parse(&entry.payload).unwrap().metadata.chunk_id),
        );
    }
    ids
}

fn count_stored(results: &Ear) -> usize {
    results.take().iter().filter(|result| matches!(result, Heard::Told(_, Ok(Published::At(_))))).count()
}

fn deduplicating() -> House {
    House::new(TopicOptions { deduplication: Some(Deduplication::default()), ..kept() })
}

#[test]
fn resent_chunks_are_stored_once_after_any_interruption() {
    let interruptions: [fn(&House) -> Option<House>; 4] = [
        |_| None,
        |house| Some(house.next()),
        |house| {
            house.unload();
            None
        },
        |house| {
            house.pass(3 * MINUTE, MINUTE);
            assert_eq!(house.topic().ledger().cursors()[0].backlog, 0, "the snapshot covers the chunks");
            Some(house.next())
        },
    ];
    for interrupt in interruptions {
        for (stored, resent_from) in [(1, 0), (3, 0), (3, 1), (3, 3), (CHUNKS, 0), (CHUNKS, 6)] {
            let first = deduplicating();
            send(&first, &mut producer(&first.topic(), "one").1, 5, 0..stored);
            let next = interrupt(&first);
            let house = next.as_ref().unwrap_or(&first);
            let (results, mut resending) = producer(&house.topic(), "one");
            send(house, &mut resending, 5, resent_from..CHUNKS);
            let is_duplicate = |result: &Heard| *result == Heard::Told(5, Ok(Published::Duplicate));
            let expected: Vec<_> = (resent_from..CHUNKS).map(|id| id < stored).collect();
            assert_eq!(results.take().iter().map(is_duplicate).collect::<Vec<_>>(), expected);
            assert_eq!(stored_ids(house), WHOLE);
        }
    }
}

#[test]
fn another_message_with_the_same_sequence_id_is_stored_whole() {
    let house = deduplicating();
    send(&house, &mut producer(&house.topic(), "one").1, 5, 0..3);
    let next = house.next();
    let (_, mut restarted) = producer(&next.topic(), "one");
    for id in 0..CHUNKS {
        let _ = restarted.publish(chunk("one", 5, 1, id));
    }
    next.run();
    assert_eq!(stored_ids(&next), [&WHOLE[..3], &WHOLE].concat());
}

#[test]
fn a_chunk_that_was_in_flight_and_failed_is_new_when_it_is_resent() {
    let house = deduplicating();
    let (results, mut failing) = producer(&house.topic(), "one");
    send(&house, &mut failing, 5, 0..1);
    house.shelf.fail_appends(0, [StoreError::Full]);
    let _ = [1, 1].map(|id| failing.publish(chunk("one", 5, 0, id)));
    assert_eq!(results.take().last(), Some(&Heard::Told(5, Err(PublishError::Unknown))));
    house.run();
    send(&house, &mut producer(&house.topic(), "one").1, 5, 0..CHUNKS);
    assert_eq!(stored_ids(&house), WHOLE);
}

#[test]
fn the_unfinished_messages_of_many_names_fit_in_the_snapshot() {
    let names = || (0..600).map(|number| format!("a-producer-with-a-long-name-{number:020}"));
    let house = deduplicating();
    for name in names() {
        let (_, mut producer) = producer(&house.topic(), &name);
        publish(&mut producer, [u64::MAX - 3]);
        send(&house, &mut producer, u64::MAX - 2, 0..1);
    }
    house.pass(3 * MINUTE, MINUTE);
    assert!(house.topic().ledger().cursors().iter().all(|cursor| cursor.backlog == 0));
    let next = house.next();
    for name in names() {
        send(&next, &mut producer(&next.topic(), &name).1, u64::MAX - 2, 0..1);
    }
    assert_eq!(next.topic().statistics().duplicates, 600);
}

/// Returns a broker whose topic has a subscription, and a quota of two chunks.
fn with_quota(policy: BacklogQuotaPolicy) -> House {
    let house = House::new(kept());
    let policies = TopicPolicies::new().backlog_quota(2 * CHUNK_BYTES as u64, policy);
    house.ok(house.broker.set_policies("orders", policies));
    house.subscribe(&house.topic(), SubscriptionType::Exclusive);
    house
}

fn is_admitted(house: &House, name: &str) -> bool {
    let (listener, answer) = wants(&house.topic(), ProducerOptions::named(name));
    listener.die();
    !answer.none_yet() && answer.once().is_ok()
}

#[test]
fn a_message_larger_than_the_quota_is_finished_before_its_producer_is_closed() {
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::RefuseProducers] {
        let house = with_quota(policy);
        let ((results, mut large), (others, _other)) =
            (producer(&house.topic(), "large"), producer(&house.topic(), "other"));
        send(&house, &mut large, 0, 0..4);
        publish(&mut large, [1]);
        house.wait(MINUTE);
        assert_eq!((others.take(), is_admitted(&house, "other")), (vec![CLOSED], false));
        send(&house, &mut large, 0, 4..CHUNKS);
        assert_eq!(results.take().last(), Some(&CLOSED));
        assert_eq!(stored_ids(&house), WHOLE);
        assert!(!is_admitted(&house, "large"));
    }
}

#[test]
fn the_next_message_is_refused_even_if_it_is_published_with_the_last_chunk() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (results, mut large) = producer(&house.topic(), "large");
    send(&house, &mut large, 0, 0..CHUNKS - 1);
    let mut messages =
        [(0, CHUNKS - 1), (1, 0), (1, 1)].map(|(sequence, id)| chunk("large", sequence, 0, id)).into();
    let _ = large.publish_all(&mut messages);
    house.run();
    let refused = Heard::Told(1, Err(PublishError::Closed(CloseReason::Quota)));
    assert_eq!(results.take().iter().filter(|result| **result == refused).count(), 2);
    assert_eq!(stored_ids(&house), WHOLE);
}

#[test]
fn an_interrupted_producer_is_admitted_to_finish_its_message() {
    let interruptions: [fn(&House, &mut Producer) -> Option<House>; 3] = [
        |_, _| None,
        |house, _| Some(house.next()),
        |house, producer| {
            house.shelf.fail_appends(0, [StoreError::Full]);
            send(house, producer, 0, CHUNKS - 1..CHUNKS);
            None
        },
    ];
    for interrupt in interruptions {
        let first = with_quota(BacklogQuotaPolicy::HoldProducers);
        let (_, mut large) = producer(&first.topic(), "large");
        send(&first, &mut large, 0, 0..CHUNKS - 1);
        let next = interrupt(&first, &mut large);
        drop(large);
        let house = next.as_ref().unwrap_or(&first);
        assert!(!is_admitted(house, "other"));
        send(house, &mut producer(&house.topic(), "large").1, 0, CHUNKS - 1..CHUNKS);
        assert_eq!(stored_ids(house), WHOLE);
        assert!(!is_admitted(house, "large"));
    }
}

#[test]
fn a_quota_that_is_set_during_a_message_admits_its_producer_again() {
    let house = House::new(kept());
    house.subscribe(&house.topic(), SubscriptionType::Exclusive);
    send(&house, &mut producer(&house.topic(), "large").1, 0, 0..4);
    let policies = TopicPolicies::new().backlog_quota(CHUNK_BYTES as u64, BacklogQuotaPolicy::HoldProducers);
    house.ok(house.broker.set_policies("orders", policies));
    send(&house, &mut producer(&house.topic(), "large").1, 0, 4..CHUNKS);
    assert_eq!(stored_ids(&house), WHOLE);
    assert!(!is_admitted(&house, "large"));
}

#[test]
fn chunks_that_are_only_declared_do_not_delay_eviction() {
    let house = with_quota(BacklogQuotaPolicy::DropOldest);
    for name in ["a", "b", "c", "d", "e", "f"] {
        send(&house, &mut producer(&house.topic(), name).1, 0, 0..1);
    }
    assert_eq!(house.topic().subscriptions()[0].backlog, 2);
}

#[test]
fn messages_that_are_never_finished_do_not_lift_the_quota() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (results, mut large) = producer(&house.topic(), "large");
    for sequence in 0..100 {
        send(&house, &mut large, sequence, 0..1);
    }
    assert_eq!(count_stored(&results), 2 * CHUNKS as usize + 1);
    assert!(!is_admitted(&house, "large"));
}

#[test]
fn eviction_leaves_a_message_larger_than_the_quota_for_a_minute() {
    let house = with_quota(BacklogQuotaPolicy::DropOldest);
    let (_, mut large) = producer(&house.topic(), "large");
    let backlog = || house.topic().subscriptions()[0].backlog;
    send(&house, &mut large, 0, 0..CHUNKS);
    house.wait(MINUTE);
    assert_eq!(backlog(), u64::from(CHUNKS));
    for sequence in 1..10 {
        send(&house, &mut large, sequence, 0..CHUNKS);
        assert_eq!(backlog(), 2 * u64::from(CHUNKS));
    }
    house.pass(2 * MINUTE, MINUTE);
    assert_eq!(backlog(), 1);
}

#[test]
fn a_replicated_message_larger_than_the_quota_is_finished() {
    let (us, first) = (House::new(kept()), with_quota(BacklogQuotaPolicy::HoldProducers));
    let (_, mut large) = producer(&us.topic(), "large");
    let mut replicate = |eu: &House, sequence, ids: std::ops::Range<u32>| {
        us.broker.register_cluster("eu", eu.broker.connector());
        us.ok(folio_ledger::ask(|done| us.topic().add_remote(RemoteOptions::geo("us", "eu"), done)));
        for id in ids {
            send(&us, &mut large, sequence, id..id + 1);
            for _ in 0..3 {
                us.wait(SECOND);
                eu.wait(SECOND);
            }
        }
    };
    replicate(&first, 0, 0..4);
    let eu = first.next();
    replicate(&eu, 0, 4..CHUNKS);
    replicate(&eu, 1, 0..2);
    assert_eq!(stored_ids(&eu), WHOLE);
}
