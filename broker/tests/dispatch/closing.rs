//! Closing subscriptions and topics: no delivery after a close, end-of-topic notification, and no leaks.

use folio_broker::{AckError, SubscribeError, SubscriptionOptions, SubscriptionType};
use folio_ledger::{Policy, ReadError};
use folio_sync::{Arc, Mutex};

use crate::support::{
    Inbox, KEY_SHARED, TestSubscription, TopicFixture, TopicWithProducer, parse, payload, run_and_wait,
};

#[test]
fn consumers_beyond_the_limit_are_refused() {
    let fixture = TopicFixture::new();
    let subscribe = |kind, consumers, limit| {
        let mut options = SubscriptionOptions::new(kind);
        options.max_consumers = limit;
        let consumers = (0..consumers).map(|_| Inbox::new()).collect();
        TestSubscription::new(&fixture.topic, options, consumers).err()
    };
    assert_eq!(subscribe(SubscriptionType::Exclusive, 2, usize::MAX), Some(SubscribeError::Busy));
    for kind in [SubscriptionType::Failover, SubscriptionType::Shared, KEY_SHARED] {
        assert_eq!(subscribe(kind, 4, 3), Some(SubscribeError::Busy));
        assert_eq!(subscribe(kind, 3, 3), None);
    }
}

#[test]
fn nothing_is_delivered_after_a_close() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    subscription.flow(0, 100);
    fixture.publish(0..5, 1);
    fixture.enqueue(5..10, 1);
    fixture.worker.run_all();
    assert_eq!(fixture.dispatcher.queued(), 1, "the dispatcher was notified of new entries");
    subscription.close();
    fixture.run();
    subscription.flow(0, 100);
    fixture.publish(10..15, 1);
    subscription.close();
    fixture.run();
    assert_eq!((inbox.count(), inbox.end_count()), (5, 0));
    let positions: Vec<_> = inbox.received().iter().map(|message| message.position).collect();
    assert_eq!(subscription.acknowledge(positions), Err(AckError::Closed), "a closed consumer cannot ack");
}

#[test]
fn read_that_completes_after_a_close_is_not_delivered() {
    let fixture = TopicFixture::with(|options| options.completion = Policy::Affine);
    let (inbox, subscription) = fixture.exclusive();
    fixture.publish(0..5, 1);
    subscription.flow(0, 100);
    fixture.dispatcher.run_all();
    assert_eq!(fixture.worker.queued(), 1, "the read is in flight");
    subscription.close();
    fixture.run();
    assert_eq!(inbox.calls(), 0);

    let (inbox, subscription) = fixture.exclusive();
    subscription.flow(0, 100);
    fixture.dispatcher.run_all();
    fixture.worker.run_all();
    assert_eq!(fixture.dispatcher.queued(), 1, "the read has completed");
    subscription.close();
    fixture.run();
    assert_eq!(inbox.calls(), 0);
}

#[test]
fn held_messages_are_not_delivered_after_a_close() {
    let fixture = TopicFixture::new();
    let (inboxes, subscription) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    subscription.flow(0, 100);
    fixture.publish(0..100, 50);
    assert!(subscription.held() > 0);
    subscription.flow(1, 100);
    subscription.close();
    fixture.run();
    assert_eq!(inboxes[1].calls(), 0);
}

/// Holds a subscription that its own consumers close or drop.
type Slot = Arc<Mutex<Option<TestSubscription>>>;

#[test]
fn close_inside_a_delivery_stops_delivery_to_all_consumers() {
    for drops in [false, true] {
        let fixture = TopicFixture::new();
        let (inboxes, subscription) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 3);
        (0..3).for_each(|consumer| subscription.flow(consumer, 1_000));
        let slot: Slot = Arc::new(Mutex::new(Some(subscription)));
        for inbox in &inboxes {
            let slot = Arc::clone(&slot);
            inbox.on_deliver(move |_| {
                let subscription = slot.lock().take().expect("nothing is delivered after the close");
                subscription.close();
                if !drops {
                    *slot.lock() = Some(subscription);
                }
            });
        }
        fixture.publish(0..300, 50);
        assert_eq!(inboxes.iter().map(|inbox| inbox.calls()).sum::<usize>(), 1);
        fixture.publish(300..310, 50);
        assert_eq!(inboxes.iter().map(|inbox| inbox.calls()).sum::<usize>(), 1);
        assert_eq!(slot.lock().take().is_some(), !drops);
        for inbox in &inboxes {
            inbox.clear_hooks();
        }
        fixture.run();
        assert!(inboxes.iter().all(|inbox| Arc::strong_count(inbox) == 1), "the consumers leaked");
    }
}

/// Drops a subscription after `prepare` has run, and asserts that its consumers and cursor are released.
fn assert_no_leak(policy: Policy, prepare: impl FnOnce(&TopicFixture, &TestSubscription)) {
    let fixture = TopicFixture::with(|options| options.completion = policy);
    let (inboxes, subscription) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    prepare(&fixture, &subscription);
    drop(subscription);
    let before: Vec<_> = inboxes.iter().map(|inbox| inbox.count()).collect();
    fixture.run();
    fixture.publish(1_000..1_010, 10);
    assert_eq!(
        inboxes.iter().map(|inbox| inbox.count()).collect::<Vec<_>>(),
        before,
        "nothing is delivered after the drop"
    );
    assert!(inboxes.iter().all(|inbox| Arc::strong_count(inbox) == 1), "the consumers leaked");
    assert_eq!((fixture.worker.queued(), fixture.dispatcher.queued()), (0, 0));
    assert_eq!(fixture.topic.unread(), 0, "the cursor leaked and retains messages");
}

#[test]
fn dropped_subscription_releases_its_consumers_and_cursor() {
    for policy in [Policy::Inline, Policy::Affine] {
        assert_no_leak(policy, |_, _| ());
        assert_no_leak(policy, |fixture, _| fixture.run());
        assert_no_leak(policy, |_, subscription| subscription.flow(0, 5));
        assert_no_leak(policy, |fixture, subscription| {
            subscription.flow(0, 5);
            fixture.publish(0..100, 10);
        });
        assert_no_leak(policy, |fixture, subscription| {
            fixture.publish(0..100, 10);
            subscription.flow(0, 5);
            fixture.dispatcher.run_all();
        });
        assert_no_leak(policy, |fixture, subscription| {
            subscription.flow(1, 5);
            fixture.run();
            fixture.enqueue(0..100, 10);
            fixture.worker.run_all();
        });
        assert_no_leak(policy, |_, subscription| subscription.close());
    }
}

#[test]
fn dropped_executor_jobs_do_not_leak_the_consumer() {
    for policy in [Policy::Inline, Policy::Affine] {
        let fixture = TopicFixture::with(|options| options.completion = policy);
        let (inbox, subscription) = fixture.exclusive();
        fixture.publish(0..10, 1);
        subscription.flow(0, 5);
        drop(fixture.dispatcher.take_next());
        subscription.flow(0, 5);
        fixture.dispatcher.run_all();
        drop(fixture.worker.take_next());
        while let Some(job) = fixture.dispatcher.take_next() {
            drop(job);
        }
        drop(subscription);
        while let Some(job) = fixture.dispatcher.take_next() {
            drop(job);
        }
        assert_eq!(Arc::strong_count(&inbox), 1, "{policy:?}");
    }
}

#[test]
fn closed_executor_stops_dispatch_without_retries_or_leaks() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    subscription.flow(0, 5);
    fixture.run();
    fixture.dispatcher.close();
    fixture.publish(0..10, 1);
    subscription.flow(0, 5);
    assert_eq!(fixture.timers.set(), 0, "a closed executor is not retried");
    subscription.close();
    assert_eq!(inbox.calls(), 0);
    drop(subscription);
    assert_eq!(Arc::strong_count(&inbox), 1);
}

/// Messages that were published before the termination are delivered first.
#[test]
fn end_of_topic_is_reported_once_after_the_last_message() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    subscription.flow(0, 8);
    fixture.enqueue(0..10, 1);
    fixture.topic.start_termination();
    fixture.enqueue(10..12, 1);
    fixture.run();
    assert_eq!((inbox.count(), inbox.end_count()), (8, 0), "two messages wait for permits");
    subscription.flow(0, 2);
    fixture.run();
    assert_eq!((inbox.count(), inbox.end_count()), (10, 1), "the end is reported with no permits left");
    subscription.flow(0, 100);
    fixture.topic.start_termination();
    fixture.run();
    assert_eq!((inbox.count(), inbox.end_count()), (10, 1));
}

#[test]
fn end_of_topic_is_reported_without_permits() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    let (idle, other) = fixture.exclusive();
    subscription.flow(0, 10);
    fixture.publish(0..10, 1);
    assert_eq!(inbox.count(), 10);
    fixture.topic.start_termination();
    fixture.run();
    assert_eq!((inbox.end_count(), idle.end_count()), (1, 0));
    other.flow(0, 10);
    fixture.run();
    assert_eq!((idle.count(), idle.end_count()), (10, 1));

    let fixture = TopicFixture::new();
    let (inbox, _subscription) = fixture.exclusive();
    fixture.topic.start_termination();
    fixture.run();
    assert_eq!(inbox.end_count(), 1, "the topic was empty");
    let (inbox, _subscription) = fixture.exclusive();
    fixture.run();
    assert_eq!(inbox.end_count(), 1, "the topic was already terminated");
}

#[test]
fn key_shared_reports_end_of_topic_only_after_all_messages_are_acked() {
    let fixture = TopicFixture::new();
    let (inboxes, subscription) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 3);
    subscription.flow(0, 1_000);
    subscription.flow(1, 1_000);
    fixture.publish(0..100, 50);
    fixture.topic.start_termination();
    fixture.run();
    let ended = || inboxes.iter().map(|inbox| inbox.end_count()).collect::<Vec<_>>();
    assert!(subscription.held() > 0);
    assert_eq!(ended(), [0, 0, 0]);
    subscription.flow(2, u32::try_from(subscription.held()).unwrap());
    fixture.run();
    assert_eq!(
        (ended(), subscription.delivered()),
        (vec![0, 0, 0], 100),
        "unacked messages may still be redelivered to other consumers"
    );
    let all = inboxes.iter().flat_map(|inbox| inbox.received()).map(|message| message.position);
    let all: Vec<_> = all.collect();
    assert_eq!(subscription.acknowledge(&all[1..]), Ok(99));
    fixture.run();
    assert_eq!(ended(), [0, 0, 0]);
    assert_eq!(subscription.acknowledge(&all[..1]), Ok(1));
    fixture.run();
    assert_eq!(ended(), [1, 1, 1]);
}

/// Nothing more is read after the ledger closes, and the failed read is not retried.
#[test]
fn closed_ledger_ends_its_consumers_without_retries() {
    let fixture = TopicFixture::new();
    let (inbox, all) = fixture.exclusive();
    let (lagging, some) = fixture.exclusive();
    let (mut sharing, held) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 2);
    all.flow(0, 10);
    some.flow(0, 4);
    held.flow(0, 10);
    fixture.publish(0..10, 10);
    assert_eq!((inbox.count(), lagging.count()), (10, 4));
    assert!(held.held() > 0, "some entries wait for permits");
    let TopicFixture { topic, worker, dispatcher, timers, .. } = &fixture;
    topic.ledger().close().on_complete(drop);
    let run = || while worker.run_all() + dispatcher.run_all() > 0 {};
    run();
    assert_eq!(
        (inbox.end_count(), lagging.end_count()),
        (1, 0),
        "a caught-up consumer is notified immediately"
    );
    some.flow(0, 100);
    run();
    assert_eq!((lagging.failures(), lagging.count(), lagging.end_count()), (vec![ReadError::Closed], 4, 1));
    some.flow(0, 100);
    run();
    assert_eq!((lagging.failures(), lagging.end_count()), (vec![], 1));
    assert_eq!((some.unread(), timers.set()), (6, 0));
    assert!(held.delivered() < 10);
    sharing.retain(|inbox| (inbox.end_count(), inbox.failures()) != (1, Vec::new()));
    assert!(sharing.is_empty(), "Key_Shared consumers are closed immediately, even with held entries");
}

/// Deleting the ledger makes reads fail with `Fenced`, as a new owner would.
#[test]
fn fenced_ledger_ends_its_consumer_without_retries() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    fixture.publish(0..10, 1);
    let (sender, receiver) = std::sync::mpsc::channel();
    fixture.topic.ledger().delete().on_complete(move |deleted| sender.send(deleted).unwrap());
    fixture.run();
    assert_eq!(receiver.recv().unwrap(), Ok(()));
    assert_eq!(inbox.end_count(), 0, "no read has been attempted yet");
    subscription.flow(0, 100);
    fixture.run();
    assert_eq!((inbox.failures(), inbox.count(), inbox.end_count()), (vec![ReadError::Fenced], 0, 1));
    subscription.flow(0, 100);
    fixture.run();
    assert_eq!((inbox.failures(), inbox.end_count()), (vec![], 1));
    assert_eq!(fixture.timers.set(), 0);
}

#[test]
fn open_topic_is_shared_and_keeps_its_messages_across_an_unload() {
    let fixture =
        TopicFixture::with(|options| (options.retention_time, options.retention_bytes) = (None, None));
    let run = || while fixture.worker.run_all() > 0 {};
    let open = || run_and_wait(fixture.broker.topic("topic"), run).unwrap();
    fixture.publish(0..1, 1);
    assert_eq!(open().ledger().last_confirmed().entry, 0, "the open topic is returned");
    run_and_wait(fixture.broker.unload_topic("topic"), run).unwrap();
    let reopened = TopicWithProducer::new(open());
    let inbox = Inbox::new();
    let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
    let subscription = TestSubscription::new(&reopened, options, vec![Arc::clone(&inbox)]).unwrap();
    subscription.flow(0, 10);
    reopened.publish(payload(0, 1));
    fixture.run();
    let numbers: Vec<_> = inbox.received().iter().map(|message| parse(&message.payload).1).collect();
    assert_eq!(numbers, [0, 1]);
    drop((subscription, reopened));
    fixture.run();
}

#[test]
fn closed_consumer_is_not_notified_of_termination() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    subscription.flow(0, 10);
    fixture.run();
    subscription.close();
    fixture.topic.start_termination();
    fixture.run();
    assert_eq!(inbox.end_count(), 0);
}
