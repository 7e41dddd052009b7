//! Producers of the callback API: admission, receipts, backpressure and failed appends.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    AccessMode, Backpressure, BrokerOptions, CloseReason, ProducerError, ProducerOptions, Publish,
    PublishError, PublishRate, Published, TopicOptions,
};
use folio_ledger::AppendError;
use folio_ledger::storage::StoreError;
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex};

use crate::support::inject_panic;
use crate::support::node::{
    ProducerEvent, RecordingListener, TestNode, entry, producer, publish, request_producer, retain_all, send,
    stored, watch,
};

fn named(name: &str, access: AccessMode) -> ProducerOptions {
    let mut options = ProducerOptions::named(name);
    options.access = access;
    options
}

/// The messages of both producers reach the ledger's worker in one job.
#[test]
fn receipts_arrive_in_publish_order_once_the_message_is_readable() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    let hook_topic = topic.clone();
    first.on_event(move |event| {
        if let ProducerEvent::Completed(_, Ok(Published::At(position))) = event {
            assert!(hook_topic.ledger().last_confirmed() >= *position, "the message should be readable");
        }
    });
    let before = node.worker.submissions();
    for sequence in 0..100 {
        publish(&mut one, [sequence]);
        publish(&mut two, [sequence]);
    }
    assert_eq!(node.worker.submissions() - before, 1);
    node.run();
    assert_eq!(first.take(), (0..100).map(|n| stored(n, 2 * n.cast_signed())).collect::<Vec<_>>());
    assert_eq!(second.take(), (0..100).map(|n| stored(n, 2 * n.cast_signed() + 1)).collect::<Vec<_>>());
    let statistics = topic.statistics();
    assert_eq!(
        (statistics.messages, statistics.producers),
        (200, vec![("one".into(), 0), ("two".into(), 0)])
    );
}

/// All producers are closed before any is notified of the failure, and none is admitted until every message
/// in flight has completed.
#[test]
fn failed_append_closes_producers_and_stores_no_later_message() {
    let mut options = retain_all();
    options.deduplication = Some(folio_broker::Deduplication::default());
    let node = TestNode::new(options);
    let topic = node.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    node.storage.hold_appends(true);
    publish(&mut one, [1]);
    node.run();
    publish(&mut one, [2]);
    publish(&mut two, [1]);
    node.run();
    publish(&mut one, [3]);
    node.storage.fail_appends(1, [StoreError::Full]);
    node.storage.hold_appends(false);
    // Only the appends that storage has answered complete in this step.
    node.worker.run_next();
    let (_, request) = request_producer(&topic, ProducerOptions::named("one"));
    assert!(request.is_pending() || request.result().is_err());
    node.run();
    let failed =
        |n| ProducerEvent::Completed(n, Err(PublishError::NotStored(AppendError::Storage(StoreError::Full))));
    let stopped = |n| ProducerEvent::Completed(n, Err(PublishError::NotStored(AppendError::Stopped)));
    assert_eq!(
        first.take(),
        [stored(1, 0), ProducerEvent::Closed(CloseReason::NotStored), failed(2), stopped(3)]
    );
    assert_eq!(second.take(), [ProducerEvent::Closed(CloseReason::NotStored), failed(1)]);
    publish(&mut one, [4]);
    assert_eq!(
        first.take(),
        [ProducerEvent::Completed(4, Err(PublishError::Closed(CloseReason::NotStored)))]
    );

    let (first, mut again) = producer(&topic, "one");
    assert_eq!(again.last_sequence(), Some(1), "failed messages do not advance the sequence ID");
    publish(&mut again, [1, 2, 3, 4]);
    node.run();
    let expected =
        [ProducerEvent::Completed(1, Ok(Published::Duplicate)), stored(2, 1), stored(3, 2), stored(4, 3)];
    assert_eq!(first.take(), expected);
    let statistics = topic.statistics();
    assert_eq!((statistics.fences, statistics.not_stored, statistics.refused), (1, 3, 1));
}

/// This includes the messages of producers that have been dropped.
#[test]
fn producers_are_admitted_after_a_failure_once_all_messages_complete() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    let (_, mut gone) = producer(&topic, "gone");
    node.storage.hold_appends(true);
    publish(&mut one, [1]);
    node.run();
    publish(&mut gone, [1]);
    node.run();
    drop(gone);
    let slot: Arc<Mutex<Vec<_>>> = Arc::default();
    let (listener, requests, hook_topic) = (RecordingListener::default(), Arc::clone(&slot), topic.clone());
    listener.on_event(move |event| {
        if let ProducerEvent::Closed(CloseReason::NotStored) = event {
            // Reconnect from inside the callback, as a client without backoff would.
            let request = request_producer(&hook_topic, ProducerOptions::named("three"));
            assert!(request.1.is_pending(), "messages are still in flight");
            requests.lock().push(request);
        }
    });
    let two = watch(topic.producer(ProducerOptions::named("two"), listener.clone()));
    let _two = two.result().unwrap();
    node.storage.fail_appends(0, [StoreError::Busy]);
    node.storage.hold_appends(false);
    node.run();
    let (events, request) = slot.lock().remove(0);
    let mut three = request.result().unwrap();
    publish(&mut three, [1]);
    node.run();
    assert_eq!(events.take().len(), 1);
    assert_eq!(topic.statistics().producers.len(), 1);
}

#[test]
fn name_in_use_is_refused_unless_the_epoch_is_higher_or_the_holder_dead() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (old, mut producer_one) = producer(&topic, "one");
    assert_eq!(
        request_producer(&topic, ProducerOptions::named("one")).1.result().err(),
        Some(ProducerError::Busy)
    );
    publish(&mut producer_one, [1]);
    let mut again = ProducerOptions::named("one");
    again.epoch = 1;
    let (_, request) = request_producer(&topic, again.clone());
    assert!(request.is_pending(), "a message with that name is in flight");
    node.run();
    let newer = request.result().unwrap();
    assert_eq!(old.take(), [ProducerEvent::Closed(CloseReason::Replaced), stored(1, 0)]);
    assert_eq!(request_producer(&topic, again.clone()).1.result().err(), Some(ProducerError::Busy));
    drop(producer_one);
    assert_eq!(
        topic.statistics().producers.len(),
        1,
        "dropping the old producer does not remove the new one"
    );
    drop(newer);
    let (dead, _dead) = producer(&topic, "one");
    dead.mark_dead();
    let (_, _alive) = producer(&topic, "one");
    assert_eq!(dead.take(), [ProducerEvent::Closed(CloseReason::Replaced)]);
    let unnamed = [0; 3].map(|_| request_producer(&topic, ProducerOptions::default()).1.result().unwrap());
    assert!(unnamed[0].name() != unnamed[1].name() && unnamed[1].name() != unnamed[2].name());
    let long = "n".repeat(201);
    let refused = request_producer(&topic, ProducerOptions::named(long)).1.result();
    assert_eq!(refused.err(), Some(ProducerError::Name { bytes: 201 }));
}

/// This holds whether the dead producer has exclusive access or is waiting for it.
#[test]
fn dead_exclusive_producer_does_not_block_others() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (alone, request) = request_producer(&topic, named("alone", AccessMode::Exclusive));
    node.run();
    let _alone = request.result().unwrap();
    let (waits, waiting) = request_producer(&topic, named("waits", AccessMode::WaitForExclusive));
    assert_eq!(
        request_producer(&topic, ProducerOptions::named("two")).1.result().err(),
        Some(ProducerError::Busy)
    );
    waits.mark_dead();
    alone.mark_dead();
    let (_, request) = request_producer(&topic, ProducerOptions::named("two"));
    node.run();
    assert!(request.result().is_ok());
    assert_eq!(waiting.result().err(), Some(ProducerError::Closed(CloseReason::Replaced)));
    assert_eq!(alone.take(), [ProducerEvent::Closed(CloseReason::Replaced)]);
}

/// A producer with an outdated topic epoch cannot regain exclusive access.
#[test]
fn exclusive_access_modes_refuse_wait_or_fence() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (others, mut one) = producer(&topic, "one");
    assert_eq!(
        request_producer(&topic, named("two", AccessMode::Exclusive)).1.result().err(),
        Some(ProducerError::Busy)
    );
    let (_, waits) = request_producer(&topic, named("two", AccessMode::WaitForExclusive));
    node.run();
    assert!(waits.is_pending());
    assert_eq!(
        request_producer(&topic, ProducerOptions::named("three")).1.result().err(),
        Some(ProducerError::Busy)
    );
    publish(&mut one, [1]);
    drop(one);
    assert!(waits.is_pending(), "a message is in flight");
    node.run();
    let two = waits.result().unwrap();
    assert_eq!((two.topic_epoch(), others.take()), (1, vec![stored(1, 0)]));
    assert_eq!(
        request_producer(&topic, ProducerOptions::named("three")).1.result().err(),
        Some(ProducerError::Busy)
    );
    let (_, fencing) = request_producer(&topic, named("four", AccessMode::ExclusiveWithFencing));
    node.run();
    let four = fencing.result().unwrap();
    assert_eq!(four.topic_epoch(), 2);
    drop((two, four));

    // The topic epoch is persisted.
    node.unload();
    let topic = node.topic();
    let mut back = named("two", AccessMode::Exclusive);
    back.topic_epoch = Some(1);
    assert_eq!(request_producer(&topic, back.clone()).1.result().err(), Some(ProducerError::Fenced));
    back.topic_epoch = Some(2);
    let (_, request) = request_producer(&topic, back);
    node.run();
    assert_eq!(request.result().unwrap().topic_epoch(), 3);
}

/// It is resumed once at most half of them remain. No message is refused.
#[test]
fn producer_is_paused_at_max_pending_messages() {
    let mut options = retain_all();
    options.max_pending_messages = 10;
    let node = TestNode::new(options);
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let pressure: Vec<_> = (0..12).map(|n| one.publish(Publish::new(n, entry("one", n)))).collect();
    assert_eq!(pressure.iter().position(|pressure| *pressure == Backpressure::Wait), Some(9));
    assert_eq!(listener.take(), []);
    node.run();
    let events = listener.take();
    assert_eq!(events.iter().position(|event| *event == ProducerEvent::Resumed), Some(12), "{events:?}");
    assert_eq!((events.len(), one.pending(), topic.statistics().held_producers), (13, 0, 3));
    assert_eq!(one.publish(Publish::new(12, entry("one", 12))), Backpressure::None);
}

#[test]
fn producer_is_paused_at_the_brokers_max_publish_bytes() {
    let mut options = BrokerOptions::default();
    let bytes = entry("one", 1).len();
    (options.topic, options.max_publish_bytes) = (retain_all(), Some(4 * bytes as u64));
    let node = TestNode::with(options.clone());
    let topic = node.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    for n in 1..=4 {
        assert_eq!(one.publish(Publish::new(n, entry("one", n))), Backpressure::None);
    }
    assert_eq!(two.publish(Publish::new(1, entry("two", 1))), Backpressure::Wait);
    node.run();
    assert!(!first.take().contains(&ProducerEvent::Resumed), "this producer was never paused");
    let events = second.take();
    assert_eq!(events.len(), 2);
    assert!(events.contains(&ProducerEvent::Resumed));
    assert_eq!(two.publish(Publish::new(2, entry("two", 2))), Backpressure::None);
    options.max_publish_bytes = None;
    assert!(node.broker.set_options(options).is_err(), "the limit cannot be changed");
}

/// The rate is in messages or bytes, per topic or per broker. No message is refused.
#[test]
fn producer_is_throttled_to_the_publish_rate() {
    let by_messages = PublishRate { messages: 100, bytes: 0 };
    let by_bytes = PublishRate { messages: 0, bytes: 100 * entry("one", 1_000).len() as u64 };
    for (topic_rate, broker_rate) in [
        (by_messages, PublishRate::default()),
        (by_bytes, PublishRate::default()),
        (PublishRate::default(), by_messages),
    ] {
        let mut options = BrokerOptions::default();
        (options.topic, options.publish_rate) = (retain_all(), broker_rate);
        options.topic.publish_rate = topic_rate;
        publish_for_ten_seconds(&TestNode::with(options));
    }
}

fn publish_for_ten_seconds(node: &TestNode) {
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    // All entries with these sequence IDs have the same size.
    let mut sequence = 1_000;
    let mut publish_until_held = || {
        let mut published = 0;
        loop {
            (sequence, published) = (sequence + 1, published + 1);
            if one.publish(Publish::new(sequence, entry("one", sequence))) == Backpressure::Wait {
                return published;
            }
        }
    };
    assert_eq!(publish_until_held(), 101);
    node.run();
    assert!(!listener.take().contains(&ProducerEvent::Resumed));
    let mut seconds = 0;
    let mut all = 101;
    while seconds < 20 {
        node.advance(Duration::from_millis(500));
        seconds += 1;
        if listener.take().contains(&ProducerEvent::Resumed) {
            all += publish_until_held();
        }
    }
    assert!((1_000..=1_101).contains(&all), "{all} in 10 s");
}

#[test]
fn delay_above_max_delay_is_refused_without_closing_the_producer() {
    let (mut options, most) = (retain_all(), Duration::from_secs(60));
    options.max_delay = Some(most);
    let node = TestNode::new(options);
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let now = node.clock.wall().duration_since(UNIX_EPOCH).unwrap();
    for (sequence, by) in [(1, Duration::ZERO), (2, most), (3, most + Duration::from_millis(1))] {
        let at = i64::try_from((now + by).as_millis()).unwrap();
        send(&mut one, sequence, |metadata| metadata.deliver_at_ms = Some(at));
    }
    publish(&mut one, [4]);
    node.run();
    let refused = ProducerEvent::Completed(3, Err(PublishError::DelayedTooLong { most }));
    assert_eq!(listener.take(), [refused, stored(1, 0), stored(2, 1), stored(4, 2)]);
}

#[test]
fn oversized_message_is_refused_without_closing_the_producer() {
    let mut options = retain_all();
    options.max_message_bytes = 100;
    let node = TestNode::new(options);
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    let _backpressure = one.publish(Publish::new(1, vec![0; 101].into()));
    let too_large = PublishError::TooLarge { bytes: 101, most: 100 };
    assert_eq!((listener.take(), one.pending()), (vec![ProducerEvent::Completed(1, Err(too_large))], 0));
    publish(&mut one, [1]);
    node.run();
    assert_eq!(listener.take(), [stored(1, 0)]);
}

/// A message in flight is still stored, unless the topic is fenced.
#[test]
fn producers_are_notified_why_their_topic_closed() {
    for why in [CloseReason::Terminated, CloseReason::Unloaded, CloseReason::Deleted, CloseReason::Fenced] {
        let node = TestNode::new(retain_all());
        let topic = node.topic();
        let (listener, mut one) = producer(&topic, "one");
        publish(&mut one, [1]);
        let mut expected = vec![ProducerEvent::Closed(why), stored(1, 0)];
        match why {
            CloseReason::Terminated => topic.terminate().on_complete(drop),
            CloseReason::Unloaded => node.unload(),
            CloseReason::Deleted => {
                node.run();
                let refused = watch(node.broker.delete_topic("orders"));
                node.run();
                assert_eq!(refused.result().unwrap_err().kind(), folio_broker::ErrorKind::InUse);
                drop(one);
                let deleted = watch(node.broker.delete_topic("orders"));
                node.run();
                deleted.result().unwrap();
                assert_eq!(topic.closed(), Some(why));
                continue;
            }
            _ => {
                let next = node.successor();
                let _other_topic = next.topic();
                expected = vec![
                    ProducerEvent::Closed(why),
                    ProducerEvent::Completed(1, Err(PublishError::Closed(why))),
                ];
            }
        }
        node.run();
        assert_eq!((listener.take(), topic.closed()), (expected, Some(why)));
        let refused = request_producer(&topic, ProducerOptions::default()).1.result();
        assert_eq!(refused.err(), Some(ProducerError::Closed(why)));
        publish(&mut one, [2]);
        assert_eq!(listener.take(), [ProducerEvent::Completed(2, Err(PublishError::Closed(why)))]);
    }
}

#[test]
fn producer_close_completes_after_its_messages() {
    let node = TestNode::new(TopicOptions::default());
    let topic = node.topic();
    let (listener, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    let (closed, results) = (Arc::new(Mutex::new(false)), listener.clone());
    let flag = Arc::clone(&closed);
    one.close().on_complete(move |_| {
        assert_eq!(results.take().len(), 1);
        *flag.lock() = true;
    });
    assert!(!*closed.lock());
    node.run();
    assert!(*closed.lock());
    let (_, idle) = producer(&topic, "one");
    let flag = Arc::clone(&closed);
    idle.close().on_complete(move |_| *flag.lock() = false);
    assert!(!*closed.lock(), "an idle producer closes immediately");
}

/// The message counts as completed.
#[test]
fn panicking_listener_does_not_block_any_producer() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    first.on_event(|_| inject_panic());
    for sequence in 0..3 {
        publish(&mut one, [sequence]);
        publish(&mut two, [sequence]);
    }
    node.run();
    assert_eq!((first.take().len(), second.take().len(), one.pending()), (3, 3, 0));
    node.storage.fail_appends(0, [StoreError::Full]);
    publish(&mut one, [3, 4]);
    node.run();
    assert_eq!((first.take().len(), second.take()), (3, vec![ProducerEvent::Closed(CloseReason::NotStored)]));
    assert!(request_producer(&topic, ProducerOptions::named("one")).1.result().is_ok());
}

#[test]
fn a_producer_that_replaces_others_is_admitted_at_max_producers() {
    let fencing = ProducerOptions { access: AccessMode::ExclusiveWithFencing, ..ProducerOptions::default() };
    for options in [fencing, ProducerOptions { epoch: 1, ..ProducerOptions::named("one") }] {
        let node = TestNode::new(TopicOptions { max_producers: 1, ..retain_all() });
        let topic = node.topic();
        let (results, mut replaced) = producer(&topic, "one");
        publish(&mut replaced, [0]);
        let (_, admitted) = request_producer(&topic, options);
        node.run();
        assert!(admitted.result().is_ok());
        assert_eq!(results.take(), [ProducerEvent::Closed(CloseReason::Replaced), stored(0, 0)]);
    }
}

#[test]
fn a_generated_name_skips_those_that_producers_have_chosen() {
    let node = TestNode::new(TopicOptions {
        deduplication: Some(folio_broker::Deduplication::default()),
        ..retain_all()
    });
    let topic = node.topic();
    let _connected = producer(&topic, "folio-0-1");
    publish(&mut producer(&topic, "folio-0-2").1, [5]);
    node.run();
    let unnamed = request_producer(&topic, ProducerOptions::default()).1.result().unwrap();
    assert_eq!((unnamed.name(), unnamed.last_sequence()), ("folio-0-3", None));
}
