//! Topic maintenance (message TTL, backlog quota and trimming), and changes of the broker's options.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, BrokerParts, CloseReason, OptionsError, ProducerError, ProducerOptions,
    Publish, SubscriptionType, TopicOptions,
};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_ledger::{CacheOptions, CacheOptionsError};

use crate::support::node::{
    ProducerEvent, TestNode, entry, entry_at, join, producer, publish, request_producer, retain_all, watch,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Expiry stops at the first entry within the TTL, and needs no consumer.
#[test]
fn messages_older_than_the_ttl_expire() {
    let mut options = retain_all();
    options.message_ttl = Some(MINUTE * 10);
    let node = TestNode::new(options);
    node.clock.set_wall(UNIX_EPOCH + MINUTE * 100);
    let topic = node.topic();
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (_, mut one) = producer(&topic, "one");
    for n in 0..20 {
        let _backpressure = one.publish(Publish::new(n, entry_at("one", n, 60_000 * (85 + n))));
    }
    node.run();
    assert_eq!(subscription.statistics().backlog, 20);
    node.advance(MINUTE);
    let passed = node.clock_minutes();
    let expired = passed - 10 - 85;
    let statistics = subscription.statistics();
    assert_eq!((statistics.expired, statistics.backlog), (expired, 20 - expired));
    let (recorder, _handle) = join(&subscription, "one", 100);
    node.run();
    assert_eq!(recorder.entries()[0], expired.cast_signed());
    // Expiry also covers a subscription that has not been used since the topic was reopened.
    drop(subscription);
    node.unload();
    let topic = node.topic();
    for _ in 0..20 {
        node.advance(MINUTE);
    }
    assert_eq!(topic.subscriptions()[0].backlog, 0);
}

/// An entry with an old publish time, or a malformed one, must not expire the newer entries before it.
#[test]
fn old_or_malformed_entry_does_not_expire_earlier_live_entries() {
    for is_readable in [true, false] {
        let mut options = retain_all();
        options.message_ttl = Some(MINUTE * 10);
        let node = TestNode::new(options);
        node.clock.set_wall(UNIX_EPOCH + MINUTE * 100);
        let topic = node.topic();
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        let (_, mut one) = producer(&topic, "one");
        for n in 0..21 {
            let minute = if [0, 10].contains(&n) { 85 } else { 99 };
            let entry = entry_at("one", n, 60_000 * minute);
            let payload = if n == 10 && !is_readable { "not an entry".into() } else { entry };
            let _backpressure = one.publish(Publish::new(n, payload));
        }
        node.run();
        node.advance(MINUTE);
        let statistics = subscription.statistics();
        assert_eq!((statistics.expired, statistics.backlog), (1, 20));
    }
}

/// Eviction uses the actual entry sizes, and does not count acknowledged entries.
#[test]
fn drop_oldest_evicts_only_the_excess_over_the_quota() {
    let bytes = entry("one", 1).len() as u64;
    for ledgers in [1, 4] {
        let mut options = retain_all();
        options.backlog_quota =
            Some(BacklogQuota { bytes: 50 * bytes, then: BacklogQuotaPolicy::DropOldest });
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) =
            (100 / ledgers, Duration::ZERO);
        let node = TestNode::new(options);
        let topic = node.topic();
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        let (_, mut one) = producer(&topic, "one");
        let _backpressure = one.publish(Publish::new(0, vec![0; 100_000].into()));
        publish(&mut one, 1..50);
        node.run();
        for _ in 0..3 {
            node.advance(MINUTE);
            let statistics = subscription.statistics();
            assert_eq!((statistics.dropped, statistics.backlog), (1, 49), "with {ledgers} ledgers");
        }
        if ledgers > 1 {
            continue;
        }
        let (recorder, handle) = join(&subscription, "one", 100);
        node.run();
        handle.acknowledge(&recorder.positions()[1..]).unwrap();
        publish(&mut one, 50..90);
        node.run();
        node.advance(MINUTE);
        let statistics = subscription.statistics();
        assert_eq!((statistics.dropped, statistics.backlog), (1, 41));
        publish(&mut one, 90..127);
        node.run();
        node.advance(MINUTE);
        assert_eq!(subscription.statistics().backlog, 50);
    }
}

/// Over the quota, producers are closed and new ones are held or refused, or the oldest entries are dropped.
#[test]
fn backlog_quota_is_enforced_by_each_policy() {
    let bytes = entry("one", 1).len() as u64;
    for then in [
        BacklogQuotaPolicy::HoldProducers,
        BacklogQuotaPolicy::RefuseProducers,
        BacklogQuotaPolicy::DropOldest,
    ] {
        let mut options = retain_all();
        options.backlog_quota = Some(BacklogQuota { bytes: 10 * bytes, then });
        let node = TestNode::new(options);
        let topic = node.topic();
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        let (listener, mut one) = producer(&topic, "one");
        publish(&mut one, 0..10);
        node.run();
        node.advance(MINUTE);
        publish(&mut one, 10..15);
        node.run();
        let mut events = listener.take();
        let after_receipts = events.split_off(15);
        let backlog = subscription.statistics().backlog;
        if then == BacklogQuotaPolicy::DropOldest {
            assert_eq!((backlog, subscription.statistics().dropped, after_receipts), (10, 5, vec![]));
            continue;
        }
        assert_eq!((backlog, after_receipts), (15, vec![ProducerEvent::Closed(CloseReason::Quota)]));
        let (_, request) = request_producer(&topic, ProducerOptions::named("two"));
        let (recorder, handle) = join(&subscription, "one", 100);
        node.run();
        handle.acknowledge(recorder.positions()).unwrap();
        if then == BacklogQuotaPolicy::HoldProducers {
            assert!(request.is_pending());
            node.advance(Duration::from_secs(1));
            assert!(request.result().is_ok());
        } else {
            assert_eq!(request.result().err(), Some(ProducerError::Closed(CloseReason::Quota)));
            producer(&topic, "two");
        }
    }
}

/// The open ledger is never trimmed.
#[test]
fn fully_acked_ledgers_are_trimmed_unless_retained() {
    for is_retained in [false, true] {
        let mut options = if is_retained { retain_all() } else { TopicOptions::default() };
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (5, Duration::ZERO);
        let node = TestNode::new(options);
        let topic = node.topic();
        let subscriptions = ["one", "two"].map(|name| {
            let options = folio_broker::SubscriptionOptions::new(SubscriptionType::Exclusive);
            let subscribed = watch(topic.subscribe(name, options));
            node.run();
            subscribed.result().unwrap()
        });
        let (_, mut producer) = producer(&topic, "one");
        publish(&mut producer, 0..12);
        node.run();
        let joined = subscriptions.each_ref().map(|subscription| join(subscription, "one", 100));
        node.run();
        for (number, (recorder, handle)) in joined.iter().enumerate() {
            assert_eq!(topic.ledger().statistics().ledgers, 3, "{number}");
            handle.acknowledge(recorder.positions()).unwrap();
            node.run();
        }
        assert_eq!(topic.ledger().statistics().ledgers, if is_retained { 3 } else { 1 });
    }
}

#[test]
fn new_options_are_validated_and_apply_only_to_topics_opened_later() {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let mut options = node.broker.options();
    options.topic.max_message_bytes = 7;
    node.broker.set_options(options.clone()).unwrap();
    assert_eq!(topic.options().max_message_bytes, 5 << 20);
    node.unload();
    assert_eq!(node.topic().options().max_message_bytes, 7);
    options.topic.contents = folio_broker::PayloadFormat::Raw;
    options.topic.message_ttl = Some(MINUTE);
    assert_eq!(node.broker.set_options(options.clone()), Err(OptionsError::RawContents));
    options.topic.message_ttl = None;
    options.topic.max_pending_messages = 0;
    assert_eq!(node.broker.set_options(options.clone()), Err(OptionsError::Nothing));
    options.topic.max_pending_messages = 1;
    options.max_publish_bytes = Some(1);
    assert_eq!(node.broker.set_options(options), Err(OptionsError::Fixed("max_publish_bytes")));
    assert_eq!(node.broker.options().topic.max_message_bytes, 7);
}

#[test]
fn invalid_cache_options_are_rejected_with_their_cause() {
    let pool = OrderedExecutor::builder().threads(1).build().unwrap();
    let parts = |cache| BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), cache);
    let mut cache = CacheOptions::default();
    assert!(parts(cache).is_ok());
    cache.evict_above_permille = 1001;
    let refused = parts(cache).map(|_| ()).unwrap_err();
    assert_eq!(refused, OptionsError::Cache(CacheOptionsError::EvictAbove { permille: 1001 }));
}
