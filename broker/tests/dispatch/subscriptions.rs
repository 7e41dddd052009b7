//! Subscriptions: what they are made as, where they go to, and what outlives their consumers.

use crate::support::at;
use crate::support::house::{Got, House, Mail, ask, entry_at, join, kept, publish};
use folio_broker::{
    AckError, CloseReason, ConsumerOptions, KeyShared, SubscribeError, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Position;
use std::time::Duration;

/// X12, G48: a subscription goes to another place: its consumers are closed, who wants to join meanwhile comes again, and one goes at a time; then all from there on comes.
#[test]
fn a_subscription_goes_to_another_place() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(6);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 100);
    house.run();
    handle.acknowledge_up_to(at(5)).unwrap();
    mail.take();
    let moved = ask(|done| subscription.seek(at(2), done));
    assert_eq!(mail.take(), [Got::Closed(CloseReason::Moved)]);
    let joins = subscription.consumer(ConsumerOptions::default(), Mail::default());
    assert_eq!(joins.err(), Some(SubscribeError::Moving));
    let twice = ask(|done| subscription.seek_to_time(0, done));
    assert_eq!(twice.once(), Err(SubscribeError::Moving));
    house.run();
    assert_eq!((moved.once(), handle.acknowledge([at(3)])), (Ok(()), Err(AckError::Closed)));
    let (mail, _handle) = join(&subscription, "one", 100);
    house.run();
    assert_eq!(mail.entries(), [2, 3, 4, 5]);
}

/// X12: it goes to a time, too.
#[test]
fn a_subscription_goes_to_a_time() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(0);
    for n in 0..10 {
        let entry = entry_at("one", n, 1_000 + 10 * n);
        let _goes_on = one.publish(folio_broker::Publish::new(n, entry));
    }
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    for (time, first) in [(1_035, 4), (0, 0), (1_090, 9), (2_000, 10)] {
        let moved = ask(|done| subscription.seek_to_time(time, done));
        house.run();
        assert_eq!((moved.once(), subscription.first_unacked()), (Ok(()), at(first)));
    }
}

/// L9, R7: nothing is delivered behind the position that is set, and what waits for it comes when it is raised.
#[test]
fn nothing_is_delivered_behind_the_last_position_that_may_be_read() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(3);
    topic.set_max_read_position(at(1));
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, _handle) = join(&subscription, "one", 100);
    house.run();
    publish(&mut one, [3]);
    house.run();
    assert_eq!(mail.entries(), [0, 1]);
    topic.set_max_read_position(at(2));
    house.run();
    assert_eq!(mail.entries(), [2]);
    topic.set_max_read_position(Position::LATEST);
    house.run();
    assert_eq!(mail.entries(), [3]);
}

/// What is acknowledged stays so for who opens the topic next; a subscription is there until it is deleted.
#[test]
fn a_subscription_outlives_its_consumers_and_the_process() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(6);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 100);
    house.run();
    handle.acknowledge([at(0), at(1), at(4)]).unwrap();
    let busy = ask(|done| topic.unsubscribe("billing", done));
    assert_eq!(busy.once(), Err(SubscribeError::Busy));
    let kept = ask(|done| subscription.flush(done));
    house.run();
    assert!(kept.once().is_ok());
    mail.take();
    house.unload();
    assert_eq!(mail.take(), [Got::Closed(CloseReason::Unloaded)]);
    let next = house.next();
    let topic = next.topic();
    let all = topic.subscriptions();
    assert_eq!((all.len(), all[0].name.as_str(), all[0].backlog), (1, "billing", 3));
    let subscription = next.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 100);
    next.run();
    assert_eq!(mail.entries(), [2, 3, 5]);
    drop(handle);
    let gone = ask(|done| topic.unsubscribe("billing", done));
    next.run();
    assert_eq!((gone.once(), topic.subscriptions().len()), (Ok(()), 0));
    let closed = subscription.consumer(ConsumerOptions::default(), Mail::default());
    assert_eq!(closed.err(), Some(SubscribeError::Closed(CloseReason::Deleted)));
}

/// Whoever asks for a subscription that has no consumers decides how it is, though it was opened before, for instance to let go of old messages.
#[test]
fn the_options_are_those_of_who_asks_while_there_are_no_consumers() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(6);
    house.subscribe(&topic, SubscriptionType::Exclusive);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.read_batch, options.takeover_delay) = (2, Duration::ZERO);
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let (first, handle) = join(&subscription, "a", 100);
    let (second, _second) = join(&subscription, "a", 100);
    house.run();
    assert_eq!(first.take().len(), 4, "that it is active, and three reads");
    options.read_batch = 100;
    house.try_subscribe(&topic, options).unwrap();
    drop(handle);
    house.run();
    assert_eq!(second.take().len(), 2 + 3, "that it is not active, that it is, and three reads");
}

/// A1: who asked for a subscription of one kind joins that, and not what another one has made of it meanwhile.
#[test]
fn a_consumer_joins_the_kind_that_was_asked_for() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(10);
    let alone = house.subscribe(&topic, SubscriptionType::Exclusive);
    let shared = house.subscribe(&topic, SubscriptionType::Shared);
    let (mail, handle) = join(&alone, "a", 5);
    let refused = shared.consumer(ConsumerOptions::named("b"), Mail::default());
    assert_eq!(refused.err(), Some(SubscribeError::OtherKind));
    house.run();
    assert_eq!(mail.entries(), [0, 1, 2, 3, 4]);
    drop(handle);
    let (others, _handles): (Vec<_>, Vec<_>) =
        ["b", "c"].map(|name| join(&shared, name, 5)).into_iter().unzip();
    house.run();
    assert!(others.iter().all(|mail| mail.entries().len() == 5));
}

/// Who subscribes while the subscription of before is being deleted has a new one; who only looks after topics brings none back.
#[test]
fn a_subscription_can_be_made_while_the_one_before_is_deleted() {
    for wants_it in [true, false] {
        let mut options = kept();
        options.message_ttl = Some(Duration::from_secs(600));
        let house = House::new(options);
        let (topic, _one) = house.topic_of(10);
        let (mail, handle) = join(&house.subscribe(&topic, SubscriptionType::Exclusive), "one", 100);
        house.run();
        handle.acknowledge(mail.positions()).unwrap();
        drop(handle);
        let gone = ask(|done| topic.unsubscribe("billing", done));
        house.timers.advance(Duration::from_secs(60));
        let again = wants_it.then(|| {
            ask(|done| topic.subscribe("billing", SubscriptionOptions::new(SubscriptionType::Shared), done))
        });
        house.run();
        assert_eq!(gone.once(), Ok(()));
        assert_eq!(topic.subscriptions().len(), usize::from(wants_it));
        if let Some(again) = again {
            assert_eq!(again.once().unwrap().statistics().backlog, 10);
        }
    }
}

/// X1: where messages are shared out nobody acknowledges all up to one.
#[test]
fn messages_that_are_shared_out_are_acknowledged_one_by_one() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(2);
    let by_key = SubscriptionType::KeyShared(KeyShared::default());
    let subscription = house.subscribe(&topic, by_key);
    let (mail, handle) = join(&subscription, "one", 100);
    house.run();
    assert_eq!(mail.entries(), [0, 1]);
    assert_eq!(handle.acknowledge_up_to(at(1)), Err(AckError::Shared));
    assert_eq!(handle.acknowledge([at(1)]), Ok(1));
}

/// A topic that another process has taken is found out by who asks for a subscription, too; asked for again it is opened again.
#[test]
fn a_topic_that_another_owner_has_is_opened_again() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(2);
    let next = house.next();
    let theirs = next.topic();
    let fenced = house.try_subscribe(&topic, SubscriptionOptions::new(SubscriptionType::Exclusive));
    assert!(fenced.is_err(), "its cursors are another's");
    let again = house.topic();
    let subscription = house.subscribe(&again, SubscriptionType::Exclusive);
    let (mail, _handle) = join(&subscription, "one", 100);
    house.run();
    assert_eq!((mail.entries(), theirs.closed()), (vec![0, 1], None), "who has lost it has not noticed yet");
}

#[test]
fn a_search_by_time_fails_on_a_raw_topic_and_keeps_the_backlog() {
    let house = House::new(crate::support::raw());
    let topic = house.topic();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let _continues =
        crate::support::house::producer(&topic, "one").1.publish(folio_broker::Publish::new(0, "raw".into()));
    let (seek, search) =
        (ask(|done| subscription.seek_to_time(0, done)), ask(|done| topic.position_at_time(0, done)));
    house.run();
    assert_eq!((seek.once(), search.once()), (Err(SubscribeError::RawTopic), Err(SubscribeError::RawTopic)));
    assert_eq!(subscription.statistics().backlog, 1);
}

#[test]
fn a_seek_by_time_skips_no_later_message_because_of_a_malformed_entry() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(0);
    for n in 0..9 {
        let entry = if n == 4 { "malformed".into() } else { entry_at("one", n, 1_000 + n) };
        let _continues = one.publish(folio_broker::Publish::new(n, entry));
    }
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let seek = ask(|done| subscription.seek_to_time(1_001, done));
    house.run();
    assert_eq!((seek.once(), subscription.first_unacked()), (Ok(()), at(1)));
}
