//! Deduplication by source position, and the other checks of the receiving topic.

use std::ops::Range;

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, Deduplication, Message, Publish, Published, RemoteConnector,
    RemoteError, RemoteListener, RemoteProducer, RemoteState, ReplicationStream, SubscriptionType,
    TopicOptions,
};
use folio_ledger::Position;
use folio_ledger::storage::StoreError;
use folio_sync::{Arc, Mutex};
use folio_wire::{Entry, Metadata};

use crate::helpers::{SECOND, last_error, link, log, pass, run, sequences, status, to_eu};
use crate::support::node::{ProducerEvent, TestNode, entry, producer, publish, retain_all, watch};
use crate::support::{at, raw};

/// What a connection has reported: its last acknowledgement and its first error.
#[derive(Clone, Default)]
struct Reports(Arc<Mutex<(Option<Position>, Option<String>)>>);

impl RemoteListener for Reports {
    fn acknowledged(&self, position: Position) {
        self.0.lock().0 = Some(position);
    }

    fn failed(&self, error: RemoteError) {
        self.0.lock().1.get_or_insert(error.to_string());
    }
}

/// A connection to a broker, as the receiving end of a transport would hold it.
struct Stream(Box<dyn RemoteProducer>, Reports);

impl Stream {
    fn try_connect(node: &TestNode, id: u64) -> Result<Self, RemoteError> {
        let (stream, reports) = (ReplicationStream::new(id, "us", "orders"), Reports::default());
        let connected = watch(node.broker.connector().connect(&stream, Box::new(reports.clone())));
        node.run();
        connected.result().map(|producer| Self(producer, reports))
    }

    fn connect(node: &TestNode, id: u64) -> Self {
        Self::try_connect(node, id).unwrap()
    }

    /// Sends entries of `ledger`, whose sequence IDs are 1,000 times the ledger plus their entry IDs.
    fn send(&mut self, ledger: i64, entries: Range<i64>) {
        let message = |id: i64| {
            Message::new(Position { ledger, entry: id }, entry("one", (ledger * 1_000 + id).cast_unsigned()))
        };
        self.0.send(entries.map(message).collect());
    }

    fn reports(&self) -> (Option<Position>, Option<String>) {
        self.1.0.lock().clone()
    }
}

#[test]
fn positions_are_compared_by_ledger_and_then_entry_for_each_stream() {
    let node = TestNode::new(retain_all());
    let mut first = Stream::connect(&node, 1);
    first.send(0, 0..3);
    first.send(2, 0..1);
    node.run();
    let mut second = Stream::connect(&node, 1);
    assert_eq!(first.reports().1.unwrap(), "replaced by another producer or consumer");
    assert_eq!(second.0.last_position(), Some(Position { ledger: 2, entry: 0 }));
    second.send(0, 1..3);
    node.run();
    assert_eq!(second.reports(), (Some(at(2)), None));
    second.send(2, 0..2);
    node.run();
    let mut other = Stream::connect(&node, 2);
    other.send(0, 0..1);
    node.run();
    assert_eq!(sequences(&node, &node.topic()), [0, 1, 2, 2_000, 2_001, 0]);
    assert_eq!(node.topic().statistics().duplicates, 3);
}

/// An entry that arrives late must not be acknowledged as a duplicate.
#[test]
fn entry_out_of_order_fails_the_connection() {
    let node = TestNode::new(retain_all());
    let mut stream = Stream::connect(&node, 1);
    for entries in [1..2, 0..1, 2..3] {
        stream.send(0, entries);
        node.run();
    }
    assert_eq!(
        stream.reports(),
        (Some(at(1)), Some("cannot store entry 0:0: it was sent out of order".to_owned()))
    );
    assert_eq!(sequences(&node, &node.topic()), [1]);
}

#[test]
fn corrupt_entry_fails_the_connection_instead_of_getting_a_valid_checksum() {
    let node = TestNode::new(retain_all());
    let mut stream = Stream::connect(&node, 1);
    let mut corrupt = entry("one", 1).to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    stream.0.send(vec![Message::new(at(0), entry("one", 0)), Message::new(at(1), corrupt.into())]);
    node.run();
    let error = stream.reports().1.unwrap();
    assert!(error.starts_with("cannot store entry 0:1") && error.contains("checksum"), "{error}");
    assert_eq!(sequences(&node, &node.topic()), [0]);
}

#[test]
fn unreadable_positions_are_rebuilt_from_the_retained_entries() {
    let node = TestNode::new(retain_all());
    let mut stream = Stream::connect(&node, 1);
    stream.send(0, 0..3);
    node.run();
    node.unload();
    node.damage_cursor("folio.sources.positions");
    assert_eq!(Stream::connect(&node, 1).0.last_position(), Some(at(2)));
    assert_eq!(node.topic().subscriptions(), []);
}

#[test]
fn new_connection_waits_for_the_appends_of_the_previous_one() {
    let node = TestNode::new(retain_all());
    let mut first = Stream::connect(&node, 1);
    node.storage.hold_appends(true);
    first.send(0, 0..2);
    node.run();
    let stream = ReplicationStream::new(1, "us", "orders");
    let second = watch(node.broker.connector().connect(&stream, Box::new(Reports::default())));
    node.run();
    assert!(second.is_pending());
    node.storage.hold_appends(false);
    node.run();
    assert_eq!(second.result().unwrap().last_position(), Some(at(1)));
}

#[test]
fn failed_append_is_not_recorded_and_nothing_is_stored_after_it() {
    let node = TestNode::new(retain_all());
    let mut stream = Stream::connect(&node, 1);
    node.storage.fail_appends(1, [StoreError::Full]);
    for entries in [0..2, 2..4, 4..6] {
        stream.send(0, entries);
        node.run();
    }
    let (acknowledged, error) = stream.reports();
    assert_eq!(acknowledged, Some(at(1)));
    assert!(error.as_ref().unwrap().contains("out of space"), "{error:?}");
    assert_eq!(Stream::connect(&node, 1).0.last_position(), Some(at(1)));
    assert_eq!(sequences(&node, &node.topic()), [0, 1]);
}

/// The positions are recovered from the entries after a crash, and from the snapshot once those are gone.
#[test]
fn positions_are_recovered_from_entries_and_snapshots() {
    for (entries, is_snapshotted) in [(10, false), (10, true), (2_500, false)] {
        let node = TestNode::new(TopicOptions::default());
        let mut stream = Stream::connect(&node, 7);
        for first in (0..entries).step_by(100) {
            stream.send(0, first..entries.min(first + 100));
            node.run();
        }
        node.advance(if is_snapshotted { 60 * SECOND } else { SECOND });
        node.advance(SECOND);
        let backlog = node.topic().ledger().cursors()[0].backlog;
        assert_eq!(backlog, if is_snapshotted { 0 } else { entries.cast_unsigned() % 1_000 });
        let next = node.successor();
        drop((stream, node));
        assert_eq!(Stream::connect(&next, 7).0.last_position(), Some(at(entries - 1)));
        assert_eq!(next.topic().subscriptions(), []);
    }
}

#[test]
fn positions_do_not_retain_local_entries_after_a_restart() {
    let node = TestNode::new(TopicOptions::default());
    Stream::connect(&node, 7);
    node.unload();
    let (topic, _producer) = node.topic_with(1_000);
    assert_eq!(topic.ledger().cursors()[0].backlog, 0);
}

#[test]
fn failed_recovery_refuses_streams_but_not_local_producers() {
    let node = TestNode::uncached(retain_all());
    let mut stream = Stream::connect(&node, 7);
    stream.send(0, 0..3);
    node.run();
    let next = node.successor();
    next.storage.fail_reads(true);
    let (topic, _producer) = next.topic_with(1);
    let error = Stream::try_connect(&next, 7).err().unwrap();
    assert!(error.is_retryable() && error.to_string().contains("failed to recover"), "{error}");
    next.storage.fail_reads(false);
    assert_eq!(Stream::connect(&next, 7).0.last_position(), Some(at(2)));
    assert_eq!(sequences(&next, &topic), [0, 1, 2, 0]);
}

#[test]
fn full_table_forgets_the_oldest_unconnected_stream() {
    let node = TestNode::new(retain_all());
    let connect = |id| {
        let mut stream = Stream::connect(&node, id);
        stream.send(0, 0..1);
        node.run();
        stream
    };
    let connected: Vec<_> = (0..256).rev().map(connect).collect();
    let error = Stream::try_connect(&node, 256).err().unwrap();
    assert_eq!(error.to_string(), "the topic receives too many replication streams");
    drop(connected);
    node.unload();
    drop(connect(256));
    assert_eq!([254, 255].map(|id| Stream::connect(&node, id).0.last_position()), [Some(at(0)), None]);
}

#[test]
fn streams_that_have_closed_never_keep_a_new_one_out() {
    let node = TestNode::new(retain_all());
    for id in 0..300 {
        let mut stream = Stream::connect(&node, id);
        stream.send(0, 0..1);
        node.run();
    }
    let next = node.successor();
    assert_eq!([299, 300].map(|id| Stream::connect(&next, id).0.last_position()), [Some(at(0)), None]);
}

#[test]
fn replicated_entries_do_not_advance_a_local_producer_of_the_same_name() {
    let options = TopicOptions { deduplication: Some(Deduplication::default()), ..retain_all() };
    let (us, eu) = (TestNode::new(options.clone()), TestNode::new(options));
    link(&us, &eu, to_eu());
    let (_, _producer) = us.topic_with(5);
    run(&[&us, &eu]);
    let restarted = eu.successor();
    let (results, mut local) = producer(&restarted.topic(), "one");
    assert_eq!(local.last_sequence(), None);
    publish(&mut local, [0]);
    restarted.run();
    assert!(matches!(results.take()[..], [ProducerEvent::Completed(0, Ok(Published::At(_)))]));
}

#[test]
fn oversized_entry_stalls_the_stream_until_the_limit_is_raised() {
    let limit = |max_message_bytes| TopicOptions { max_message_bytes, ..retain_all() };
    let large = Entry::new(Metadata::new("one", 1, 0), &[0; 1_000]).encode().unwrap();
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(limit(999)));
    let topic = link(&us, &eu, to_eu());
    let (_, mut producer) = us.topic_with(1);
    let _ = producer.publish(Publish::new(1, large.clone().into()));
    publish(&mut producer, [2]);
    pass(&[&us, &eu], 2 * SECOND);
    let expected =
        "cannot store entry 0:1: it has 1000 bytes, which exceeds the topic's `max_message_bytes` of 999";
    assert_eq!(last_error(&topic), format!("the remote failed: {expected}"));
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).backlog), (vec![0], 2));
    // The entry just fits without its stamp.
    let mut options = eu.broker.options();
    options.topic = limit(large.len());
    eu.broker.set_options(options).unwrap();
    eu.unload();
    pass(&[&us, &eu], 10 * SECOND);
    assert_eq!(sequences(&eu, &eu.topic()), [0, 1, 2]);
}

#[test]
fn raw_destination_is_refused_and_the_backlog_is_kept() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(raw()));
    let topic = link(&us, &eu, to_eu());
    let (_, _producer) = us.topic_with(2);
    pass(&[&us, &eu], SECOND);
    assert!(last_error(&topic).starts_with("the remote failed: replication needs message metadata"));
    assert_eq!((status(&topic).backlog, log(&eu, &eu.topic()).len()), (2, 0));
}

#[test]
fn fenced_destination_is_not_taken_from_its_new_owner() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    let successor = eu.successor();
    let owned = successor.topic();
    let (_, _producer) = us.topic_with(2);
    pass(&[&us, &eu, &successor], 5 * SECOND);
    assert_eq!(status(&topic).state, RemoteState::Stopped);
    successor.subscribe(&owned, SubscriptionType::Exclusive);
    us.broker.register_cluster("eu", successor.broker.connector());
    run(&[&us, &successor]);
    assert_eq!(sequences(&successor, &owned), [0, 1]);
}

#[test]
fn source_with_a_new_store_is_a_new_stream() {
    let eu = TestNode::new(retain_all());
    for _ in 0..2 {
        let us = TestNode::new(retain_all());
        let (_, _producer) = us.topic_with(3);
        link(&us, &eu, to_eu());
    }
    assert_eq!(sequences(&eu, &eu.topic()), [0, 1, 2, 0, 1, 2]);
}

#[test]
fn largest_default_message_is_replicated() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    link(&us, &eu, to_eu());
    let encode = |bytes| Entry::new(Metadata::new("one", 0, 0), &vec![0; bytes]).encode().unwrap();
    let largest = encode(retain_all().max_message_bytes - encode(0).len());
    let _ = us.topic_with(0).1.publish(Publish::new(0, largest.into()));
    run(&[&us, &eu]);
    assert_eq!(sequences(&eu, &eu.topic()), [0]);
}

#[test]
fn entry_beyond_the_limit_of_the_store_names_that_limit() {
    let node = TestNode::new(TopicOptions { max_message_bytes: usize::MAX, ..retain_all() });
    let mut stream = Stream::connect(&node, 1);
    let payload = vec![0; node.topic().ledger().max_entry_bytes() - 30];
    let entry = Entry::new(Metadata::new("one", 0, 0), &payload).encode().unwrap();
    stream.0.send(vec![Message::new(at(0), entry.into())]);
    node.run();
    assert!(stream.reports().1.unwrap().contains("exceeds the store's `max_entry_bytes`"));
}

#[test]
fn stream_that_is_renamed_still_waits_for_its_previous_connection() {
    let node = TestNode::new(retain_all());
    let mut first = Stream::connect(&node, 1);
    node.storage.hold_appends(true);
    first.send(0, 0..2);
    node.run();
    let renamed = ReplicationStream::new(1, "usa", "orders");
    let second = watch(node.broker.connector().connect(&renamed, Box::new(Reports::default())));
    node.storage.hold_appends(false);
    node.run();
    assert_eq!(second.result().unwrap().last_position(), Some(at(1)));
}

#[test]
fn streams_do_not_overflow_a_small_append_queue() {
    let mut options = retain_all();
    options.ledger.max_queued = 20;
    let node = TestNode::new(options);
    let mut streams = [1, 2].map(|id| Stream::connect(&node, id));
    node.storage.hold_appends(true);
    for stream in &mut streams {
        stream.send(0, 0..200);
    }
    node.run();
    node.storage.hold_appends(false);
    node.run();
    assert_eq!(streams.map(|stream| stream.reports()), [(Some(at(199)), None), (Some(at(199)), None)]);
    assert_eq!(node.topic().statistics().messages, 400);
}

#[test]
fn dropped_broker_fails_its_connections() {
    let node = TestNode::new(retain_all());
    let stream = Stream::connect(&node, 1);
    drop(node);
    assert_eq!(stream.reports().1.unwrap(), "the topic was dropped");
}

#[test]
fn exceeded_backlog_quota_is_reported_to_the_source() {
    for then in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::RefuseProducers] {
        let node = TestNode::new(TopicOptions {
            backlog_quota: Some(BacklogQuota { bytes: 1, then }),
            ..retain_all()
        });
        node.subscribe(&node.topic_with(2).0, SubscriptionType::Exclusive);
        let error = Stream::try_connect(&node, 1).err().unwrap();
        assert!(error.is_retryable() && error.to_string().contains("backlog quota"), "{error}");
    }
}
