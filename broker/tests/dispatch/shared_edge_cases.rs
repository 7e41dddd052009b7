//! Edge cases of Shared and `Key_Shared` subscriptions: panics, invalid positions and reentrant calls.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    AckError, Batch, BrokerOptions, CloseReason, Consumer, ConsumerHandle, ConsumerOptions, Filtered,
    KeyShared, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, WriteStatus,
};
use folio_ledger::Position;
use folio_sync::{Arc, Mutex};
use folio_test_support::Random;
use folio_wire::Entry;

use crate::support::node::{
    ConsumerEvent, RecordingConsumer, TestNode, batch, join, producer, retain_all, send, send_keyed,
};
use crate::support::{at_each, inject_panic};

fn by_key() -> SubscriptionType {
    SubscriptionType::KeyShared(KeyShared::default())
}

/// Returns a subscription on a topic with `messages` messages that cycle through 50 keys.
fn setup(node: &TestNode, kind: SubscriptionType, messages: u64) -> Subscription {
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    send_keyed(&mut one, 0..messages, 50);
    node.run();
    node.subscribe(&topic, kind)
}

#[test]
fn redelivered_chunk_goes_to_any_consumer_once_the_others_are_acked() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, SubscriptionType::Shared, 0);
    let one = join(&subscription, "one", 2);
    let (_, mut producer) = producer(&node.topic(), "two");
    for chunk in 0..2 {
        send(&mut producer, chunk.into(), |metadata| {
            (metadata.chunk_uuid, metadata.chunks, metadata.chunk_id) = (Some("a"), Some(2), Some(chunk));
        });
    }
    node.run();
    assert_eq!(one.0.entries(), [0, 1]);
    one.1.redeliver_only(at_each([1]));
    node.run();
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.flow(1);
    node.run();
    assert_eq!(one.0.entries(), [1]);
    one.1.redeliver_only(at_each([1]));
    let two = join(&subscription, "two", 1);
    node.run();
    assert_eq!(two.0.entries(), [1], "the first consumer has no permits");
}

#[test]
fn closed_ledger_closes_consumers_despite_queued_redeliveries() {
    for kind in [SubscriptionType::Shared, by_key()] {
        let node = TestNode::new(retain_all());
        let subscription = setup(&node, kind, 10);
        let one = join(&subscription, "one", 2);
        node.run();
        one.1.redeliver(1);
        node.run();
        node.topic().ledger().close().on_complete(drop);
        node.run();
        one.1.flow(100);
        node.run();
        assert_eq!(one.0.take().last(), Some(&ConsumerEvent::Closed(CloseReason::Unloaded)));
    }
}

/// The subscription's `delay_tick` does not shorten this delay.
#[test]
fn postponed_entry_is_not_filtered_again_within_a_second() {
    static FILTER_CALLS: AtomicUsize = AtomicUsize::new(0);
    let node = TestNode::new(retain_all());
    let (topic, _) = node.topic_with(2);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    // The default tick would by itself delay the entry for a second.
    options.delay_tick = Duration::from_millis(100);
    let subscription = node.try_subscribe(&topic, options).unwrap().with_filter(|message| {
        let is_first = message.position.entry == 0;
        FILTER_CALLS.fetch_add(is_first.into(), Ordering::Relaxed);
        if is_first { Filtered::Later } else { Filtered::Accept }
    });
    let one = join(&subscription, "one", 100);
    node.run();
    assert_eq!((one.0.entries(), FILTER_CALLS.load(Ordering::Relaxed)), (vec![1], 1));
    node.timers.advance(Duration::from_millis(999));
    one.1.flow(1);
    node.run();
    assert_eq!(FILTER_CALLS.load(Ordering::Relaxed), 1);
    node.timers.advance(Duration::from_millis(1001));
    node.run();
    assert_eq!(FILTER_CALLS.load(Ordering::Relaxed), 2);
}

/// A payload that panics when dropped.
struct PanicOnDrop(Bytes);

impl AsRef<[u8]> for PanicOnDrop {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        inject_panic();
    }
}

/// The dispatcher drops a payload itself if the entry is filtered out or already acknowledged.
#[test]
fn payload_that_panics_on_drop_loses_no_other_entry() {
    let node = TestNode::uncached(retain_all());
    node.storage.map_payloads(|payload| {
        let panics = Entry::parse(&payload).unwrap().metadata.sequence_id == 1;
        if panics { Bytes::from_owner(PanicOnDrop(payload)) } else { payload }
    });
    let (topic, _) = node.topic_with(5);
    let subscription = node
        .try_subscribe(&topic, SubscriptionOptions::new(SubscriptionType::Shared))
        .unwrap()
        .with_filter(|message| if message.position.entry == 1 { Filtered::Drop } else { Filtered::Accept });
    let one = join(&subscription, "one", 100);
    node.run();
    assert_eq!(one.0.entries(), [0, 2, 3, 4]);
    // The entry waits for permits, and is acknowledged before it can be delivered.
    let by_key = node.subscribe_to(&topic, "by key", by_key());
    let (one, two) = (join(&by_key, "one", 100), join(&by_key, "two", 0));
    node.run();
    assert_eq!(one.1.acknowledge(at_each(0..5)), Ok(5));
    two.1.flow(100);
    node.run();
    assert_eq!((two.0.entries(), by_key.statistics().held), (vec![], 0));
}

/// A consumer that panics when dropped.
struct PanickingConsumer;

impl Consumer for PanickingConsumer {
    fn deliver(&self, _batch: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}

impl Drop for PanickingConsumer {
    fn drop(&mut self) {
        inject_panic();
    }
}

#[test]
fn consumer_that_panics_on_drop_does_not_affect_others_permits() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, SubscriptionType::Shared, 10);
    let one = join(&subscription, "one", 0);
    node.run();
    let panicking = subscription.consumer(ConsumerOptions::default(), PanickingConsumer).unwrap();
    panicking.flow(1);
    one.1.flow(5);
    drop(panicking);
    node.run();
    one.1.flow(1);
    node.run();
    assert_eq!(one.0.entries().len(), 6);
}

#[test]
fn held_entry_that_is_acked_is_not_delivered() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, by_key(), 100);
    let (one, slow) = (join(&subscription, "one", 1_000), join(&subscription, "slow", 0));
    node.run();
    assert!(subscription.statistics().held > 0);
    assert_eq!(one.1.acknowledge(at_each(0..100)), Ok(100));
    slow.1.flow(1_000);
    node.run();
    assert_eq!((slow.0.entries(), subscription.statistics().held), (vec![], 0));
    assert_eq!(subscription.statistics().unacked, 0);
}

#[test]
fn invalid_positions_are_rejected_without_affecting_delivery() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, SubscriptionType::Shared, 20);
    let one = join(&subscription, "one", 10);
    node.run();
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.flow(5);
    let wrong = [Position::EARLIEST, Position::LATEST, at_each([i64::MIN])[0], at_each([i64::MAX])[0]];
    one.1.redeliver_only(wrong);
    for position in wrong[1..].iter().copied() {
        assert!(matches!(one.1.acknowledge([position]), Err(AckError::Cursor(_))), "{position}");
        assert!(
            matches!(one.1.acknowledge_batch_indexes(position, &[1]), Err(AckError::Cursor(_))),
            "{position}"
        );
        assert_eq!(one.1.acknowledge_up_to(position), Err(AckError::Shared));
    }
    node.run();
    assert_eq!(one.0.entries().len(), 15);
}

#[test]
fn ack_for_another_consumer_counts_if_the_acker_closes_concurrently() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, SubscriptionType::Shared, 5);
    let (one, two) = (join(&subscription, "one", 5), join(&subscription, "two", 0));
    node.run();
    let two = Arc::new(two.1);
    let closer = Arc::clone(&two);
    node.hooked_worker.before_next_submit(move || closer.close());
    assert_eq!(two.acknowledge(at_each([3])), Ok(1));
    assert_eq!(two.acknowledge(at_each([4])).ok(), None, "the consumer is closed");
    node.run();
    assert_eq!((one.0.entries().len(), subscription.statistics().unacked), (5, 4));
}

/// The subscriptions that acknowledge have no other reason to run their dispatchers.
#[test]
fn acks_on_idle_subscriptions_lift_the_broker_unacked_limit() {
    let mut options = BrokerOptions::default();
    (options.topic, options.max_unacked) = (retain_all(), Some(100));
    let node = TestNode::with(options);
    let large = setup(&node, SubscriptionType::Shared, 200);
    let others = ["a", "b", "c", "d", "e", "f"].map(|name| {
        let other = node.subscribe_to(&node.topic(), name, SubscriptionType::Shared);
        join(&other, name, 14)
    });
    let one = join(&large, "one", 20);
    node.run();
    one.1.flow(10);
    node.run();
    assert_eq!(one.0.entries().len(), 20);
    for (recorder, handle) in &others {
        assert_eq!((recorder.entries().len(), handle.acknowledge(at_each(0..14))), (14, Ok(14)));
    }
    node.run();
    assert_eq!(one.0.entries().len(), 10);
}

#[test]
fn sticky_hash_ranges_of_a_dead_consumer_can_be_taken_over() {
    let node = TestNode::new(retain_all());
    let mut policy = KeyShared::default();
    policy.is_sticky = true;
    let subscription = setup(&node, SubscriptionType::KeyShared(policy), 10);
    let join = || {
        let (recorder, mut options) = (RecordingConsumer::default(), ConsumerOptions::default());
        options.hashes = vec![0..=u16::MAX];
        let handle = subscription.consumer(options, recorder.clone())?;
        handle.flow(100);
        Ok((recorder, handle))
    };
    let one = join().unwrap();
    node.run();
    assert_eq!(join().err(), Some(SubscribeError::Hashes));
    one.0.mark_dead();
    let two = join().unwrap();
    node.run();
    assert_eq!(one.0.take().last(), Some(&ConsumerEvent::Closed(CloseReason::Replaced)));
    assert_eq!(two.0.entries().len(), 10);
}

#[test]
fn redeliveries_of_a_draining_key_are_not_read() {
    let node = TestNode::uncached(retain_all());
    let subscription = setup(&node, by_key(), 1_000);
    let one = join(&subscription, "one", 1_000);
    node.run();
    assert_eq!(one.0.entries().len(), 1_000);
    let two = join(&subscription, "two", 1);
    node.run();
    node.storage.reads();
    one.1.redeliver_only(at_each(50..1_000));
    node.run();
    assert_eq!((two.0.entries(), node.storage.reads()), (vec![], vec![]));
    assert_eq!(one.1.acknowledge(at_each(0..50)), Ok(50));
    node.run();
    assert_eq!(two.0.entries().len(), 1);
}

/// The dispatcher needs no wake-up for each, but their queue must not grow without bound.
#[test]
fn many_batch_index_acks_wake_the_dispatcher_once() {
    let node = TestNode::new(retain_all());
    let subscription = setup(&node, SubscriptionType::Shared, 0);
    let one = join(&subscription, "one", 10);
    let _backpressure = producer(&node.topic(), "two").1.publish(batch("two", 0, 10));
    node.run();
    for _ in 0..10_000 {
        assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[1]), Ok(false));
    }
    assert_eq!(node.dispatcher.queued(), 1);
    node.run();
    assert_eq!(subscription.statistics().unacked, 1);
}

/// The state shared by consumers that perform random operations inside their deliveries.
struct Chaos {
    random: Mutex<Random>,
    subscription: Mutex<Option<Subscription>>,
    handles: Mutex<Vec<Arc<ConsumerHandle>>>,
}

impl Chaos {
    /// Returns a random number below `bound`.
    fn below(&self, bound: u64) -> u64 {
        self.random.lock().below(bound)
    }

    fn any_handle(&self) -> Option<Arc<ConsumerHandle>> {
        let handles = self.handles.lock();
        let number = self.below(handles.len().max(1) as u64);
        handles.get(usize::try_from(number).unwrap()).cloned()
    }

    fn add_consumer(this: &Arc<Self>) {
        let subscription = this.subscription.lock().clone();
        let options = ConsumerOptions::named(this.below(3).to_string());
        let joined =
            subscription.map(|subscription| subscription.consumer(options, RandomConsumer(Arc::clone(this))));
        if let Some(Ok(handle)) = joined {
            handle.flow(5);
            this.handles.lock().push(Arc::new(handle));
        }
    }
}

struct RandomConsumer(Arc<Chaos>);

impl Consumer for RandomConsumer {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        for position in batch.messages.drain(..).map(|message| message.position) {
            let Some(any_handle) = self.0.any_handle() else { return WriteStatus::On };
            match self.0.below(100) {
                0..60 => drop(any_handle.acknowledge([position])),
                60..75 => any_handle.redeliver_only([position]),
                75..80 => any_handle.redeliver(0),
                80..84 => any_handle.close(),
                84..87 => {
                    self.0.handles.lock().retain(|other| !Arc::ptr_eq(other, &any_handle));
                    drop(any_handle);
                }
                87..94 => Chaos::add_consumer(&self.0),
                94 => any_handle.subscription().seek(position).on_complete(drop),
                95 => drop(any_handle.subscription().skip(1)),
                96 => inject_panic(),
                _ => {}
            }
            if let Some(any_handle) = self.0.any_handle() {
                any_handle.flow(2);
            }
        }
        WriteStatus::On
    }

    fn closed(&self, _why: CloseReason) {
        Chaos::add_consumer(&self.0);
    }
}

/// Consumers ack, redeliver, close, add consumers, seek, skip and panic, on their own handles and on others'.
/// A final consumer must then receive exactly the backlog.
#[test]
fn random_operations_inside_deliveries_lose_no_message() {
    for seed in 1..40_u64 {
        let node = TestNode::new(retain_all());
        let subscription =
            setup(&node, if seed.is_multiple_of(3) { SubscriptionType::Shared } else { by_key() }, 200);
        let chaos = Arc::new(Chaos {
            random: Mutex::new(Random::new(seed - 1)),
            subscription: Mutex::new(Some(subscription.clone())),
            handles: Mutex::default(),
        });
        (0..3).for_each(|_| Chaos::add_consumer(&chaos));
        node.run();
        drop(chaos.subscription.lock().take());
        let handles = std::mem::take(&mut *chaos.handles.lock());
        drop(handles);
        node.run();
        let last = join(&subscription, "last", 1_000);
        node.run();
        let backlog = subscription.statistics().backlog;
        let entries = last.0.entries();
        assert_eq!(entries.len() as u64, backlog, "seed {seed}");
        assert_eq!(last.1.acknowledge(at_each(entries)), Ok(backlog));
        assert_eq!(subscription.statistics().backlog, 0);
    }
}
