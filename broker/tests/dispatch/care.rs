//! What a topic lets go of by itself: messages that are too old, or too many, or done with.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, BrokerParts, CloseReason, OptionsError, ProducerError, ProducerOptions,
    Publish, SubscriptionType, TopicOptions,
};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_ledger::{CacheOptions, CacheOptionsError};

use crate::support::house::{Heard, House, ask, entry, entry_at, join, kept, producer, publish, wants};

const MINUTE: Duration = Duration::from_secs(60);

/// L6: messages are let go of when they are too old, up to the first one that is not, whether somebody consumes or not; who waits gets what is left.
#[test]
fn messages_that_are_too_old_are_let_go_of() {
    let mut options = kept();
    options.message_ttl = Some(MINUTE * 10);
    let house = House::new(options);
    house.clock.set_wall(UNIX_EPOCH + MINUTE * 100);
    let topic = house.topic();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (_, mut one) = producer(&topic, "one");
    for n in 0..20 {
        let _goes_on = one.publish(Publish::new(n, entry_at("one", n, 60_000 * (85 + n))));
    }
    house.run();
    assert_eq!(subscription.statistics().backlog, 20);
    house.wait(MINUTE);
    let passed = house.clock_minutes();
    let expired = passed - 10 - 85;
    let statistics = subscription.statistics();
    assert_eq!((statistics.expired, statistics.backlog), (expired, 20 - expired));
    let (mail, _handle) = join(&subscription, "one", 100);
    house.run();
    assert_eq!(mail.entries()[0], expired.cast_signed());
    // Nobody has asked for it since the topic was opened again.
    drop(subscription);
    house.unload();
    let topic = house.topic();
    for _ in 0..20 {
        house.wait(MINUTE);
    }
    assert_eq!(topic.subscriptions()[0].backlog, 0);
}

/// L6: one that was stamped long ago, or cannot be read, takes none with it that come before it and are not too old.
#[test]
fn messages_that_are_not_too_old_stay_whatever_is_among_them() {
    for is_readable in [true, false] {
        let mut options = kept();
        options.message_ttl = Some(MINUTE * 10);
        let house = House::new(options);
        house.clock.set_wall(UNIX_EPOCH + MINUTE * 100);
        let topic = house.topic();
        let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
        let (_, mut one) = producer(&topic, "one");
        for n in 0..21 {
            let minute = if [0, 10].contains(&n) { 85 } else { 99 };
            let entry = entry_at("one", n, 60_000 * minute);
            let payload = if n == 10 && !is_readable { "not an entry".into() } else { entry };
            let _goes_on = one.publish(Publish::new(n, payload));
        }
        house.run();
        house.wait(MINUTE);
        let statistics = subscription.statistics();
        assert_eq!((statistics.expired, statistics.backlog), (1, 20));
    }
}

/// L8: no more of the oldest messages go than have to, however large they are, nor for others that are acknowledged.
#[test]
fn no_more_is_dropped_than_is_too_much() {
    let bytes = entry("one", 1).len() as u64;
    for ledgers in [1, 4] {
        let mut options = kept();
        options.backlog_quota =
            Some(BacklogQuota { bytes: 50 * bytes, then: BacklogQuotaPolicy::DropOldest });
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) =
            (100 / ledgers, Duration::ZERO);
        let house = House::new(options);
        let topic = house.topic();
        let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
        let (_, mut one) = producer(&topic, "one");
        let _goes_on = one.publish(Publish::new(0, vec![0; 100_000].into()));
        publish(&mut one, 1..50);
        house.run();
        for _ in 0..3 {
            house.wait(MINUTE);
            let statistics = subscription.statistics();
            assert_eq!((statistics.dropped, statistics.backlog), (1, 49), "of {ledgers} ledgers");
        }
        if ledgers > 1 {
            continue;
        }
        let (mail, handle) = join(&subscription, "one", 100);
        house.run();
        handle.acknowledge(&mail.positions()[1..]).unwrap();
        publish(&mut one, 50..90);
        house.run();
        house.wait(MINUTE);
        let statistics = subscription.statistics();
        assert_eq!((statistics.dropped, statistics.backlog), (1, 41));
        publish(&mut one, 90..127);
        house.run();
        house.wait(MINUTE);
        assert_eq!(subscription.statistics().backlog, 50);
    }
}

/// L8: while a subscription has too much to read producers are closed, and others wait or are refused; or its oldest messages go.
#[test]
fn a_subscription_has_as_much_to_read_as_may_be() {
    let bytes = entry("one", 1).len() as u64;
    for then in [
        BacklogQuotaPolicy::HoldProducers,
        BacklogQuotaPolicy::RefuseProducers,
        BacklogQuotaPolicy::DropOldest,
    ] {
        let mut options = kept();
        options.backlog_quota = Some(BacklogQuota { bytes: 10 * bytes, then });
        let house = House::new(options);
        let topic = house.topic();
        let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
        let (ear, mut one) = producer(&topic, "one");
        publish(&mut one, 0..10);
        house.run();
        house.wait(MINUTE);
        publish(&mut one, 10..15);
        house.run();
        let mut heard = ear.take();
        let after_receipts = heard.split_off(15);
        let backlog = subscription.statistics().backlog;
        if then == BacklogQuotaPolicy::DropOldest {
            assert_eq!((backlog, subscription.statistics().dropped, after_receipts), (10, 5, vec![]));
            continue;
        }
        assert_eq!((backlog, after_receipts), (15, vec![Heard::Closed(CloseReason::Quota)]));
        let (_, wanted) = wants(&topic, ProducerOptions::named("two"));
        let (mail, handle) = join(&subscription, "one", 100);
        house.run();
        handle.acknowledge(mail.positions()).unwrap();
        if then == BacklogQuotaPolicy::HoldProducers {
            assert!(wanted.none_yet());
            house.wait(Duration::from_secs(1));
            assert!(wanted.once().is_ok());
        } else {
            assert_eq!(wanted.once().err(), Some(ProducerError::Closed(CloseReason::Quota)));
            producer(&topic, "two");
        }
    }
}

/// L7: what all subscriptions have acknowledged goes, ledger by ledger, unless it is to be kept; the last one stays.
#[test]
fn ledgers_go_when_all_is_acknowledged() {
    for keeps in [false, true] {
        let mut options = if keeps { kept() } else { TopicOptions::default() };
        (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (5, Duration::ZERO);
        let house = House::new(options);
        let topic = house.topic();
        let subscriptions = ["one", "two"].map(|name| {
            let options = folio_broker::SubscriptionOptions::new(SubscriptionType::Exclusive);
            let subscribed = ask(|done| topic.subscribe(name, options, done));
            house.run();
            subscribed.once().unwrap()
        });
        let (_, mut producer) = producer(&topic, "one");
        publish(&mut producer, 0..12);
        house.run();
        let joined = subscriptions.each_ref().map(|subscription| join(subscription, "one", 100));
        house.run();
        for (number, (mail, handle)) in joined.iter().enumerate() {
            assert_eq!(topic.ledger().statistics().ledgers, 3, "{number}");
            handle.acknowledge(mail.positions()).unwrap();
            house.run();
        }
        assert_eq!(topic.ledger().statistics().ledgers, if keeps { 3 } else { 1 });
    }
}

/// What a topic was opened with stays; others are opened with what is set since, and what cannot be is refused.
#[test]
fn settings_are_for_topics_that_are_opened_later() {
    let house = House::new(kept());
    let topic = house.topic();
    let mut options = house.broker.options();
    options.topic.max_message_bytes = 7;
    house.broker.set_options(options.clone()).unwrap();
    assert_eq!(topic.options().max_message_bytes, 5 << 20);
    house.unload();
    assert_eq!(house.topic().options().max_message_bytes, 7);
    options.topic.contents = folio_broker::PayloadFormat::Raw;
    options.topic.message_ttl = Some(MINUTE);
    assert_eq!(house.broker.set_options(options.clone()), Err(OptionsError::RawContents));
    options.topic.message_ttl = None;
    options.topic.max_pending_messages = 0;
    assert_eq!(house.broker.set_options(options.clone()), Err(OptionsError::Nothing));
    options.topic.max_pending_messages = 1;
    options.max_publish_bytes = Some(1);
    assert_eq!(house.broker.set_options(options), Err(OptionsError::Fixed("max_publish_bytes")));
    assert_eq!(house.broker.options().topic.max_message_bytes, 7);
}

/// Parts that stand on one pool are refused with a cache that cannot be, by its reason.
#[test]
fn a_cache_that_cannot_be_is_refused() {
    let pool = OrderedExecutor::builder().threads(1).build().unwrap();
    let parts = |cache| BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), cache);
    let mut cache = CacheOptions::default();
    assert!(parts(cache).is_ok());
    cache.evict_above_permille = 1001;
    let refused = parts(cache).map(|_| ()).unwrap_err();
    assert_eq!(refused, OptionsError::Cache(CacheOptionsError::EvictAbove { permille: 1001 }));
}
