//! How subscriptions and topics end: nothing comes after a close, everything before the end, and nothing is left behind.

use folio_broker::{AckError, SubscribeError, SubscriptionOptions, SubscriptionType};
use folio_ledger::{Done, Policy, ReadError};
use folio_sync::{Arc, Mutex};

use crate::support::{Inbox, KEY_SHARED, Scene, Stage, Subscribed, parse, payload, told};

/// H7: a subscription has as many consumers as may be.
#[test]
fn the_number_of_consumers_must_fit_the_kind() {
    let scene = Scene::new();
    let subscribe = |kind, consumers, most| {
        let mut options = SubscriptionOptions::new(kind);
        options.max_consumers = most;
        let consumers = (0..consumers).map(|_| Inbox::new()).collect();
        Subscribed::new(&scene.topic, options, consumers).err()
    };
    assert_eq!(subscribe(SubscriptionType::Exclusive, 2, usize::MAX), Some(SubscribeError::Busy));
    for kind in [SubscriptionType::Failover, SubscriptionType::Shared, KEY_SHARED] {
        assert_eq!(subscribe(kind, 4, 3), Some(SubscribeError::Busy));
        assert_eq!(subscribe(kind, 3, 3), None);
    }
}

#[test]
fn nothing_is_delivered_after_a_close() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    subscription.flow(0, 100);
    scene.publish(0..5, 1);
    scene.give(5..10, 1);
    scene.worker.run_all();
    assert_eq!(scene.dispatcher.queued(), 1, "told that there is more");
    subscription.close();
    scene.run();
    subscription.flow(0, 100);
    scene.publish(10..15, 1);
    subscription.close();
    scene.run();
    assert_eq!((inbox.count(), inbox.ends()), (5, 0));
    let positions: Vec<_> = inbox.received().iter().map(|message| message.position).collect();
    assert_eq!(subscription.acknowledge(positions), Err(AckError::Closed), "they come again to others");
}

#[test]
fn a_read_that_comes_back_after_a_close_is_not_delivered() {
    let scene = Scene::with(|options| options.completion = Policy::Affine);
    let (inbox, subscription) = scene.exclusive();
    scene.publish(0..5, 1);
    subscription.flow(0, 100);
    scene.dispatcher.run_all();
    assert_eq!(scene.worker.queued(), 1, "the read is outstanding");
    subscription.close();
    scene.run();
    assert_eq!(inbox.calls(), 0);

    let (inbox, subscription) = scene.exclusive();
    subscription.flow(0, 100);
    scene.dispatcher.run_all();
    scene.worker.run_all();
    assert_eq!(scene.dispatcher.queued(), 1, "the read came back");
    subscription.close();
    scene.run();
    assert_eq!(inbox.calls(), 0);
}

#[test]
fn held_messages_are_not_delivered_after_a_close() {
    let scene = Scene::new();
    let (inboxes, subscription) = scene.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    subscription.flow(0, 100);
    scene.publish(0..100, 50);
    assert!(subscription.held() > 0);
    subscription.flow(1, 100);
    subscription.close();
    scene.run();
    assert_eq!(inboxes[1].calls(), 0);
}

/// A place for a subscription that its own consumers close or drop.
type Place = Arc<Mutex<Option<Subscribed>>>;

#[test]
fn a_close_inside_a_delivery_is_the_last_of_all_consumers() {
    for drops in [false, true] {
        let scene = Scene::new();
        let (inboxes, subscription) = scene.subscribe(SubscriptionOptions::new(KEY_SHARED), 3);
        (0..3).for_each(|consumer| subscription.flow(consumer, 1_000));
        let place: Place = Arc::new(Mutex::new(Some(subscription)));
        for inbox in &inboxes {
            let place = Arc::clone(&place);
            inbox.on_deliver(move |_| {
                let subscription = place.lock().take().expect("nothing is delivered after the close");
                subscription.close();
                if !drops {
                    *place.lock() = Some(subscription);
                }
            });
        }
        scene.publish(0..300, 50);
        assert_eq!(inboxes.iter().map(|inbox| inbox.calls()).sum::<usize>(), 1);
        scene.publish(300..310, 50);
        assert_eq!(inboxes.iter().map(|inbox| inbox.calls()).sum::<usize>(), 1);
        assert_eq!(place.lock().take().is_some(), !drops);
        for inbox in &inboxes {
            inbox.unhook();
        }
        scene.run();
        assert!(inboxes.iter().all(|inbox| Arc::strong_count(inbox) == 1), "nobody keeps the consumers");
    }
}

/// Brings a subscription into some state and drops it; nobody keeps its consumers then.
fn leaves_nothing(policy: Policy, state: impl FnOnce(&Scene, &Subscribed)) {
    let scene = Scene::with(|options| options.completion = policy);
    let (inboxes, subscription) = scene.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    state(&scene, &subscription);
    drop(subscription);
    let before: Vec<_> = inboxes.iter().map(|inbox| inbox.count()).collect();
    scene.run();
    scene.publish(1_000..1_010, 10);
    assert_eq!(
        inboxes.iter().map(|inbox| inbox.count()).collect::<Vec<_>>(),
        before,
        "nothing comes after the drop"
    );
    assert!(inboxes.iter().all(|inbox| Arc::strong_count(inbox) == 1), "nobody keeps the consumers");
    assert_eq!((scene.worker.queued(), scene.dispatcher.queued()), (0, 0));
    assert_eq!(scene.topic.unread(), 0, "nobody keeps the cursor, which would keep messages");
}

#[test]
fn a_subscription_that_is_dropped_leaves_nothing_behind() {
    for policy in [Policy::Inline, Policy::Affine] {
        leaves_nothing(policy, |_, _| ());
        leaves_nothing(policy, |scene, _| scene.run());
        leaves_nothing(policy, |_, subscription| subscription.flow(0, 5));
        leaves_nothing(policy, |scene, subscription| {
            subscription.flow(0, 5);
            scene.publish(0..100, 10);
        });
        leaves_nothing(policy, |scene, subscription| {
            scene.publish(0..100, 10);
            subscription.flow(0, 5);
            scene.dispatcher.run_all();
        });
        leaves_nothing(policy, |scene, subscription| {
            subscription.flow(1, 5);
            scene.run();
            scene.give(0..100, 10);
            scene.worker.run_all();
        });
        leaves_nothing(policy, |_, subscription| subscription.close());
    }
}

#[test]
fn executors_that_drop_their_jobs_leave_nothing_behind() {
    for policy in [Policy::Inline, Policy::Affine] {
        let scene = Scene::with(|options| options.completion = policy);
        let (inbox, subscription) = scene.exclusive();
        scene.publish(0..10, 1);
        subscription.flow(0, 5);
        drop(scene.dispatcher.take_next());
        subscription.flow(0, 5);
        scene.dispatcher.run_all();
        drop(scene.worker.take_next());
        while let Some(job) = scene.dispatcher.take_next() {
            drop(job);
        }
        drop(subscription);
        while let Some(job) = scene.dispatcher.take_next() {
            drop(job);
        }
        assert_eq!(Arc::strong_count(&inbox), 1, "{policy:?}");
    }
}

#[test]
fn an_executor_that_is_closed_ends_the_dispatch_and_harms_nobody() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    subscription.flow(0, 5);
    scene.run();
    scene.dispatcher.close();
    scene.publish(0..10, 1);
    subscription.flow(0, 5);
    assert_eq!(scene.timers.set(), 0, "what is closed is not offered anything again");
    subscription.close();
    assert_eq!(inbox.calls(), 0);
    drop(subscription);
    assert_eq!(Arc::strong_count(&inbox), 1);
}

/// 1.12: messages that were taken before the topic was closed are delivered; then consumers are told of the end, once.
#[test]
fn the_end_of_a_topic_is_told_once_after_its_last_message() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    subscription.flow(0, 8);
    scene.give(0..10, 1);
    scene.topic.end();
    scene.give(10..12, 1);
    scene.run();
    assert_eq!((inbox.count(), inbox.ends()), (8, 0), "two wait for permits");
    subscription.flow(0, 2);
    scene.run();
    assert_eq!((inbox.count(), inbox.ends()), (10, 1), "with its last permits");
    subscription.flow(0, 100);
    scene.topic.end();
    scene.run();
    assert_eq!((inbox.count(), inbox.ends()), (10, 1));
}

#[test]
fn a_consumer_that_has_all_is_told_of_the_end_without_permits() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    let (idle, other) = scene.exclusive();
    subscription.flow(0, 10);
    scene.publish(0..10, 1);
    assert_eq!(inbox.count(), 10);
    scene.topic.end();
    scene.run();
    assert_eq!((inbox.ends(), idle.ends()), (1, 0));
    other.flow(0, 10);
    scene.run();
    assert_eq!((idle.count(), idle.ends()), (10, 1));

    let scene = Scene::new();
    let (inbox, _subscription) = scene.exclusive();
    scene.topic.end();
    scene.run();
    assert_eq!(inbox.ends(), 1, "there was nothing");
    let (inbox, _subscription) = scene.exclusive();
    scene.run();
    assert_eq!(inbox.ends(), 1, "there will be nothing");
}

#[test]
fn the_end_is_told_to_each_consumer_once_what_is_held_is_delivered() {
    let scene = Scene::new();
    let (inboxes, subscription) = scene.subscribe(SubscriptionOptions::new(KEY_SHARED), 3);
    subscription.flow(0, 1_000);
    subscription.flow(1, 1_000);
    scene.publish(0..100, 50);
    scene.topic.end();
    scene.run();
    let ended = || inboxes.iter().map(|inbox| inbox.ends()).collect::<Vec<_>>();
    assert!(subscription.held() > 0);
    assert_eq!(ended(), [0, 0, 0]);
    subscription.flow(2, u32::try_from(subscription.held()).unwrap());
    scene.run();
    assert_eq!(
        (ended(), subscription.delivered()),
        (vec![0, 0, 0], 100),
        "what one has may come again to others"
    );
    let all = inboxes.iter().flat_map(|inbox| inbox.received()).map(|message| message.position);
    let all: Vec<_> = all.collect();
    assert_eq!(subscription.acknowledge(&all[1..]), Ok(99));
    scene.run();
    assert_eq!(ended(), [0, 0, 0]);
    assert_eq!(subscription.acknowledge(&all[..1]), Ok(1));
    scene.run();
    assert_eq!(ended(), [1, 1, 1]);
}

/// What had been read when the topic's ledger was closed is delivered, and nothing else; then consumers are told of the end, and nothing is tried again.
#[test]
fn a_topic_that_is_dropped_ends_with_what_was_read() {
    let scene = Scene::new();
    let (inbox, all) = scene.exclusive();
    let (behind, some) = scene.exclusive();
    let (mut sharing, held) = scene.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    all.flow(0, 10);
    some.flow(0, 4);
    held.flow(0, 10);
    scene.publish(0..10, 10);
    assert_eq!((inbox.count(), behind.count()), (10, 4));
    assert!(held.held() > 0, "something waits for permits");
    let Scene { topic, worker, dispatcher, timers, .. } = &scene;
    topic.ledger().close(Done::new(|_| ()));
    let run = || while worker.run_all() + dispatcher.run_all() > 0 {};
    run();
    assert_eq!((inbox.ends(), behind.ends()), (1, 0), "who has all is told at once");
    some.flow(0, 100);
    run();
    assert_eq!((behind.failures(), behind.count(), behind.ends()), (vec![ReadError::Closed], 4, 1));
    some.flow(0, 100);
    run();
    assert_eq!((behind.failures(), behind.ends()), (vec![], 1));
    assert_eq!((some.unread(), timers.set()), (6, 0));
    assert!(held.delivered() < 10);
    sharing.retain(|inbox| (inbox.ends(), inbox.failures()) != (1, Vec::new()));
    assert!(sharing.is_empty(), "who shares messages is closed at once: what is held comes again elsewhere");
}

/// As above for a ledger that another owner has taken.
#[test]
fn a_topic_that_is_fenced_ends_and_nothing_is_tried_again() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    scene.publish(0..10, 1);
    let (tell, told) = std::sync::mpsc::channel();
    scene.topic.ledger().delete(Done::new(move |deleted| tell.send(deleted).unwrap()));
    scene.run();
    assert_eq!(told.recv().unwrap(), Ok(()));
    assert_eq!(inbox.ends(), 0, "it has not asked yet");
    subscription.flow(0, 100);
    scene.run();
    assert_eq!((inbox.failures(), inbox.count(), inbox.ends()), (vec![ReadError::Fenced], 0, 1));
    subscription.flow(0, 100);
    scene.run();
    assert_eq!((inbox.failures(), inbox.ends()), (vec![], 1));
    assert_eq!(scene.timers.set(), 0);
}

/// A topic is one name's: whoever asks for it has the same one, and its messages are there for who opens it next.
#[test]
fn a_topic_is_opened_once_at_a_time_and_keeps_its_messages() {
    let scene = Scene::with(|options| (options.retention_time, options.retention_bytes) = (None, None));
    let run = || while scene.worker.run_all() > 0 {};
    let open = || told(|done| scene.broker.topic("topic", done), run).unwrap();
    scene.publish(0..1, 1);
    assert_eq!(open().ledger().last_confirmed().entry, 0, "it is the same");
    assert_eq!(told(|done| scene.broker.unload("topic", done), run), Ok(()));
    let again = Stage::new(open());
    let inbox = Inbox::new();
    let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
    let subscription = Subscribed::new(&again, options, vec![Arc::clone(&inbox)]).unwrap();
    subscription.flow(0, 10);
    again.publish(payload(0, 1));
    scene.run();
    let numbers: Vec<_> = inbox.received().iter().map(|message| parse(&message.payload).1).collect();
    assert_eq!(numbers, [0, 1]);
    drop((subscription, again));
    scene.run();
}

#[test]
fn a_topic_that_ends_while_its_subscription_is_closed_tells_nothing() {
    let scene = Scene::new();
    let (inbox, subscription) = scene.exclusive();
    subscription.flow(0, 10);
    scene.run();
    subscription.close();
    scene.topic.end();
    scene.run();
    assert_eq!(inbox.ends(), 0);
}
