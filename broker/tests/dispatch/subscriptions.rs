//! Creating, seeking and deleting subscriptions, and the state that outlives their consumers.

use crate::support::at;
use crate::support::node::{
    ConsumerEvent, RecordingConsumer, TestNode, entry_at, join, publish, retain_all, watch,
};
use folio_broker::{
    AckError, CloseReason, ConsumerOptions, KeyShared, SubscribeError, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Position;
use std::time::Duration;

/// New consumers and other seeks are refused while a seek is in progress.
#[test]
fn seek_closes_consumers_and_redelivers_from_the_new_position() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(6);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 100);
    node.run();
    handle.acknowledge_up_to(at(5)).unwrap();
    recorder.take();
    let seek = watch(subscription.seek(at(2)));
    assert_eq!(recorder.take(), [ConsumerEvent::Closed(CloseReason::Moved)]);
    let joins = subscription.consumer(ConsumerOptions::default(), RecordingConsumer::default());
    assert_eq!(joins.err(), Some(SubscribeError::Moving));
    let twice = watch(subscription.seek_to_time(0));
    assert_eq!(twice.result(), Err(SubscribeError::Moving));
    node.run();
    assert_eq!((seek.result(), handle.acknowledge([at(3)])), (Ok(()), Err(AckError::Closed)));
    let (recorder, _handle) = join(&subscription, "one", 100);
    node.run();
    assert_eq!(recorder.entries(), [2, 3, 4, 5]);
}

#[test]
fn seek_to_time_finds_the_first_entry_at_or_after_that_time() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(0);
    for n in 0..10 {
        let entry = entry_at("one", n, 1_000 + 10 * n);
        let _backpressure = one.publish(folio_broker::Publish::new(n, entry));
    }
    node.run();
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    for (time, first) in [(1_035, 4), (0, 0), (1_090, 9), (2_000, 10)] {
        let seek = watch(subscription.seek_to_time(time));
        node.run();
        assert_eq!((seek.result(), subscription.first_unacked()), (Ok(()), at(first)));
    }
}

/// The times at which entries were stored bound the search, even within the open ledger.
#[test]
fn seek_to_time_starts_its_search_shortly_before_that_time() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(0);
    let start_ms = (node.clock_minutes() + 1) * 60_000;
    for minute in 0..8 {
        node.advance(Duration::from_secs(60));
        for n in minute * 1_000..(minute + 1) * 1_000 {
            let entry = entry_at("one", n, start_ms + minute * 60_000);
            let _backpressure = one.publish(folio_broker::Publish::new(n, entry));
        }
        node.run();
    }

    let time_ms = start_ms + 6 * 60_000;
    let last_older = topic.ledger().cursor(Position::LATEST, || ()).last_stored_by(time_ms - 1).unwrap();
    assert!((at(4_000)..at(6_000)).contains(&last_older), "{last_older}");

    let found = watch(topic.position_at_time(time_ms));
    node.run();
    assert_eq!(found.result(), Ok(at(6_000)));
}

#[test]
fn delivery_stops_at_the_max_read_position_until_it_is_raised() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(3);
    topic.set_max_read_position(at(1));
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, _handle) = join(&subscription, "one", 100);
    node.run();
    publish(&mut one, [3]);
    node.run();
    assert_eq!(recorder.entries(), [0, 1]);
    topic.set_max_read_position(at(2));
    node.run();
    assert_eq!(recorder.entries(), [2]);
    topic.set_max_read_position(Position::LATEST);
    node.run();
    assert_eq!(recorder.entries(), [3]);
}

#[test]
fn subscription_and_its_acks_survive_a_restart_until_unsubscribed() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(6);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 100);
    node.run();
    handle.acknowledge([at(0), at(1), at(4)]).unwrap();
    let busy = watch(topic.unsubscribe("billing"));
    assert_eq!(busy.result(), Err(SubscribeError::Busy));
    let flushed = watch(subscription.flush());
    node.run();
    assert!(flushed.result().is_ok());
    recorder.take();
    node.unload();
    assert_eq!(recorder.take(), [ConsumerEvent::Closed(CloseReason::Unloaded)]);
    let next = node.successor();
    let topic = next.topic();
    let all = topic.subscriptions();
    assert_eq!((all.len(), all[0].name.as_str(), all[0].backlog), (1, "billing", 3));
    let subscription = next.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 100);
    next.run();
    assert_eq!(recorder.entries(), [2, 3, 5]);
    drop(handle);
    let deleted = watch(topic.unsubscribe("billing"));
    next.run();
    assert_eq!((deleted.result(), topic.subscriptions().len()), (Ok(()), 0));
    let closed = subscription.consumer(ConsumerOptions::default(), RecordingConsumer::default());
    assert_eq!(closed.err(), Some(SubscribeError::Closed(CloseReason::Deleted)));
}

/// The subscription may already be open without consumers, for example because expiry opened it.
#[test]
fn subscribe_replaces_the_options_only_while_there_are_no_consumers() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(6);
    node.subscribe(&topic, SubscriptionType::Exclusive);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.read_batch, options.takeover_delay) = (2, Duration::ZERO);
    let subscription = node.try_subscribe(&topic, options).unwrap();
    let (first, handle) = join(&subscription, "a", 100);
    let (second, _second) = join(&subscription, "a", 100);
    node.run();
    assert_eq!(first.take().len(), 4, "one activation and three deliveries");
    options.read_batch = 100;
    node.try_subscribe(&topic, options).unwrap();
    drop(handle);
    node.run();
    assert_eq!(second.take().len(), 2 + 3, "standby, activation and three deliveries");
}

/// A later request for another type does not change the type of an earlier handle.
#[test]
fn consumer_joins_with_the_type_that_its_handle_requested() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(10);
    let alone = node.subscribe(&topic, SubscriptionType::Exclusive);
    let shared = node.subscribe(&topic, SubscriptionType::Shared);
    let (recorder, handle) = join(&alone, "a", 5);
    let refused = shared.consumer(ConsumerOptions::named("b"), RecordingConsumer::default());
    assert_eq!(refused.err(), Some(SubscribeError::OtherKind));
    node.run();
    assert_eq!(recorder.entries(), [0, 1, 2, 3, 4]);
    drop(handle);
    let (others, _handles): (Vec<_>, Vec<_>) =
        ["b", "c"].map(|name| join(&shared, name, 5)).into_iter().unzip();
    node.run();
    assert!(others.iter().all(|recorder| recorder.entries().len() == 5));
}

/// Expiry that runs during the deletion must not recreate the subscription.
#[test]
fn subscribe_during_unsubscribe_creates_a_new_subscription() {
    for resubscribes in [true, false] {
        let mut options = retain_all();
        options.message_ttl = Some(Duration::from_secs(600));
        let node = TestNode::new(options);
        let (topic, _one) = node.topic_with(10);
        let (recorder, handle) = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "one", 100);
        node.run();
        handle.acknowledge(recorder.positions()).unwrap();
        drop(handle);
        let deleted = watch(topic.unsubscribe("billing"));
        node.timers.advance(Duration::from_secs(60));
        let reopened = resubscribes
            .then(|| watch(topic.subscribe("billing", SubscriptionOptions::new(SubscriptionType::Shared))));
        node.run();
        assert_eq!(deleted.result(), Ok(()));
        assert_eq!(topic.subscriptions().len(), usize::from(resubscribes));
        if let Some(reopened) = reopened {
            assert_eq!(reopened.result().unwrap().statistics().backlog, 10);
        }
    }
}

#[test]
fn key_shared_rejects_cumulative_acks() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(2);
    let by_key = SubscriptionType::KeyShared(KeyShared::default());
    let subscription = node.subscribe(&topic, by_key);
    let (recorder, handle) = join(&subscription, "one", 100);
    node.run();
    assert_eq!(recorder.entries(), [0, 1]);
    assert_eq!(handle.acknowledge_up_to(at(1)), Err(AckError::Shared));
    assert_eq!(handle.acknowledge([at(1)]), Ok(1));
}

#[test]
fn subscribe_detects_fencing_and_the_topic_can_be_reopened() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(2);
    let next = node.successor();
    let other_topic = next.topic();
    let fenced = node.try_subscribe(&topic, SubscriptionOptions::new(SubscriptionType::Exclusive));
    assert!(fenced.is_err(), "another broker owns the cursors");
    let reopened = node.topic();
    let subscription = node.subscribe(&reopened, SubscriptionType::Exclusive);
    let (recorder, _handle) = join(&subscription, "one", 100);
    node.run();
    assert_eq!(
        (recorder.entries(), other_topic.closed()),
        (vec![0, 1], None),
        "the other broker has not noticed that it is fenced"
    );
}

#[test]
fn a_search_by_time_fails_on_a_raw_topic_and_keeps_the_backlog() {
    let node = TestNode::new(crate::support::raw());
    let topic = node.topic();
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let _backpressure =
        crate::support::node::producer(&topic, "one").1.publish(folio_broker::Publish::new(0, "raw".into()));
    let (seek, search) = (watch(subscription.seek_to_time(0)), watch(topic.position_at_time(0)));
    node.run();
    assert_eq!(
        (seek.result(), search.result()),
        (Err(SubscribeError::RawTopic), Err(SubscribeError::RawTopic))
    );
    assert_eq!(subscription.statistics().backlog, 1);
}

#[test]
fn a_seek_by_time_skips_no_later_message_because_of_a_malformed_entry() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(0);
    for n in 0..9 {
        let entry = if n == 4 { "malformed".into() } else { entry_at("one", n, 1_000 + n) };
        let _backpressure = one.publish(folio_broker::Publish::new(n, entry));
    }
    node.run();
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let seek = watch(subscription.seek_to_time(1_001));
    node.run();
    assert_eq!((seek.result(), subscription.first_unacked()), (Ok(()), at(1)));
}
