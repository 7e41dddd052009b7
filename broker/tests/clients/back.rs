//! Producers and consumers that come back: what is sent is received once, whatever closes them.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_broker::client::{
    Consumer, ConsumerSettings, Full, Outgoing, Producer, ProducerSettings, ReceiveError, SendError,
};
use folio_broker::{CloseReason, KeyShared, Publish, Published, SubscriptionType};
use folio_ledger::storage::StoreError;
use folio_ledger::{Done, Position};

use crate::support::Bomb;
use crate::support::clients::{Alarm, consumer, look, numbers, once, receive};
use crate::support::house::{House, ask, batch, kept, producer, send};

/// F11, G22: a queue is filled again as it is emptied, however small it is.
#[test]
fn what_is_sent_is_received_in_order() {
    let house = House::new(once());
    let (producer, consumer) =
        (Producer::new(&house.broker, "orders", ProducerSettings::default()), consumer(&house, 3));
    let sent: Vec<_> = (0..100).map(|n| producer.send(n.to_string()).unwrap()).collect();
    assert_eq!(receive(&house, &consumer), numbers(0..100));
    let all = sent.into_iter().enumerate();
    assert!(all.into_iter().all(|(entry, mut sent)| {
        let position = Position { ledger: 0, entry: i64::try_from(entry).unwrap() };
        look(&mut sent) == Poll::Ready(Ok(Published::At(position)))
    }));
    assert_eq!(consumer.subscription().unwrap().statistics().backlog, 0);
}

/// U8, G27: storage fails again and again, and the topic is closed and opened: each message is there once, in order.
#[test]
fn messages_are_there_once_whatever_fails() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&house, 10);
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    for round in 0..50_u32 {
        let errors = (0..round % 3).map(|_| StoreError::Full);
        house.shelf.fail_appends((round % 2) as usize, errors);
        for n in 0..5 {
            sent.push(producer.send((5 * round + n).to_string()).unwrap());
            if (round + n) % 4 == 0 {
                house.worker.run_next();
            }
        }
        if round % 7 == 3 {
            let closed = ask(|done| house.broker.unload("orders", done));
            house.run();
            assert_eq!(closed.once(), Ok(()));
        }
        for _ in 0..3 {
            house.wait(Duration::from_secs(1));
            received.extend(receive(&house, &consumer));
        }
    }
    assert_eq!(received, numbers(0..250));
    assert!(sent.iter_mut().all(|sent| matches!(look(sent), Poll::Ready(Ok(_)))));
}

/// Who numbers his messages himself, and begins anew, has each of them there once.
#[test]
fn numbered_messages_are_there_once_though_their_sender_begins_anew() {
    let house = House::new(once());
    let consumer = consumer(&house, 100);
    for end in [5, 8] {
        let producer = Producer::new(&house.broker, "orders", ProducerSettings::named("copier"));
        let mut sent: Vec<_> =
            (0..end).map(|n| producer.send_numbered(10 + n, n.to_string()).unwrap()).collect();
        house.run();
        let duplicates =
            sent.iter_mut().map(look).filter(|told| *told == Poll::Ready(Ok(Published::Duplicate)));
        assert_eq!(duplicates.count(), if end == 5 { 0 } else { 5 });
        drop(producer);
        house.run();
    }
    assert_eq!(receive(&house, &consumer), numbers(0..8));
}

#[test]
fn as_many_messages_are_on_their_way_as_may_be() {
    let house = House::new(once());
    let mut settings = ProducerSettings::default();
    settings.max_pending = 2;
    let producer = Producer::new(&house.broker, "orders", settings);
    let sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    assert_eq!(producer.send("2").err(), Some(Full { message: Outgoing::new("2") }));
    drop(sent);
    house.run();
    assert!(producer.send("2").is_ok());
}

#[test]
fn who_waits_for_room_is_woken_when_there_is() {
    let house = House::new(once());
    let mut settings = ProducerSettings::default();
    settings.max_pending = 2;
    let producer = Producer::new(&house.broker, "orders", settings);
    let alarm = Arc::new(Alarm::default());
    let waker = Waker::from(Arc::clone(&alarm));
    let mut room = pin!(producer.room());
    let mut look = || room.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(look().is_ready());
    let _sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    assert!(look().is_pending() && look().is_pending());
    assert_eq!(alarm.0.load(Ordering::Relaxed), 0);
    house.run();
    assert_eq!(alarm.0.load(Ordering::Relaxed), 1, "once, though it has looked twice");
    assert!(look().is_ready());
}

/// A producer does not try for ever; all that it has is told.
#[test]
fn a_producer_ends_when_nothing_can_be_stored_for_long() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    house.run();
    house.shelf.fail_appends(0, std::iter::repeat_n(StoreError::Full, 1_000));
    let mut sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    for _ in 0..29 {
        house.wait(Duration::from_secs(1));
    }
    assert!(sent.iter_mut().all(|sent| look(sent).is_pending()));
    for _ in 0..5 {
        house.wait(Duration::from_secs(1));
    }
    let ended = Poll::Ready(Err(SendError::Closed(CloseReason::NotStored)));
    assert!(sent.iter_mut().all(|sent| look(sent) == ended));
    assert_eq!(look(&mut producer.send("2").unwrap()), ended);
}

#[test]
fn the_end_of_a_topic_is_told_to_both() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&house, 10);
    let mut sent = producer.send("last").unwrap();
    house.run();
    house.topic().terminate(Done::new(|_| ()));
    house.run();
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(_))));
    let terminated = Poll::Ready(Err(SendError::Closed(CloseReason::Terminated)));
    assert_eq!(look(&mut producer.send("late").unwrap()), terminated);
    assert_eq!(consumer.try_receive().unwrap().unwrap().payload, "last");
    assert_eq!(consumer.try_receive(), Err(ReceiveError::Ended));
}

/// F1, G21, X5: messages that are stored as one are received and acknowledged one by one; those that are done with do not come again, and use no permits.
#[test]
fn messages_of_a_batch_are_received_one_by_one() {
    let house = House::new(once());
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    let mut payload = Vec::new();
    for n in 0..70_u32 {
        folio_wire::BatchMessage::new(n.to_string().as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut several = batch("one", 100, 70);
    let mut metadata = folio_wire::Metadata::new("one", 100, 0);
    metadata.messages_in_batch = Some(70);
    several.payload = folio_wire::Entry::new(metadata, &payload).encode().unwrap().into();
    let _goes_on = one.publish(several);
    let consumer = consumer(&house, 10);
    house.run();
    let mut all = Vec::new();
    while let Some(message) = consumer.try_receive().unwrap() {
        all.push(message);
        house.run();
    }
    let payloads = |all: &[folio_broker::client::Received]| {
        all.iter().map(|message| String::from_utf8(message.payload.to_vec()).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(payloads(&all), numbers(0..70));
    assert_eq!((all[69].number, all[69].part), (169, Some((69, 70))));
    consumer.acknowledge(&all[66]).unwrap();
    consumer.acknowledge_up_to(&all[63]).unwrap();
    consumer.redeliver();
    let left = receive(&house, &consumer);
    assert_eq!(left, ["64", "65", "67", "68", "69"]);
    let statistics = consumer.subscription().unwrap().statistics();
    assert_eq!(statistics.backlog, 0);
    assert!(
        (6..=10).contains(&statistics.consumers[0].permits),
        "as many as the queue has room for: {statistics:?}"
    );
}

/// A5, X12: what is in the queue when all comes again, or the subscription goes elsewhere, is dropped and comes again once.
#[test]
fn what_is_in_the_queue_is_dropped_when_it_comes_again() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&house, 10);
    (0..20).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    house.run();
    for _ in 0..3 {
        consumer.try_receive().unwrap().unwrap();
    }
    consumer.redeliver();
    assert_eq!(receive(&house, &consumer), numbers(0..20));
    let subscription = consumer.subscription().unwrap();
    let moved = ask(|done| subscription.seek(Position { ledger: 0, entry: 15 }, done));
    house.run();
    assert_eq!(moved.once(), Ok(()));
    house.wait(Duration::from_secs(1));
    assert_eq!(receive(&house, &consumer), numbers(15..20));
    drop(subscription);
}

/// Who leaves has nothing left behind that keeps others from coming.
#[test]
fn another_one_takes_the_place_of_who_leaves() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::named("one"));
    let first = consumer(&house, 10);
    (0..5).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    house.run();
    assert!(first.try_receive().unwrap().is_some());
    drop((producer, first));
    house.run();
    let second = consumer(&house, 10);
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::named("one"));
    drop(producer.send("5").unwrap());
    assert_eq!(receive(&house, &second), numbers(0..6));
}

/// A8, X9: a message that could not be dealt with comes again after a while, and says how often; where one consumer gets all, they stay in order.
#[test]
fn what_could_not_be_dealt_with_comes_again() {
    for kind in [SubscriptionType::Shared, SubscriptionType::Exclusive] {
        let house = House::new(once());
        let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
        let mut settings = ConsumerSettings::new(kind);
        (settings.queue, settings.retry_after) = (10, Duration::from_millis(50));
        let consumer = Consumer::join(&house.broker, "orders", "billing", settings);
        house.run();
        let _sent: Vec<_> = (0..3).map(|n| producer.send(n.to_string()).unwrap()).collect();
        house.run();
        let first = consumer.try_receive().unwrap().unwrap();
        consumer.negative_acknowledge(&first);
        assert_eq!(receive(&house, &consumer), numbers(1..3));
        house.wait(Duration::from_millis(49));
        assert_eq!(consumer.try_receive(), Ok(None));
        house.wait(Duration::from_millis(1));
        let again = consumer.try_receive().unwrap().unwrap();
        assert_eq!(
            (&again.payload, again.redeliveries),
            (&first.payload, u32::from(matches!(kind, SubscriptionType::Shared)))
        );
        consumer.acknowledge(&again).unwrap();
        assert_eq!(receive(&house, &consumer), numbers(0..0));
        // What nobody waits for any more keeps nobody in the subscription.
        consumer.negative_acknowledge(&again);
        let subscription = consumer.subscription().unwrap();
        drop(consumer);
        assert!(subscription.statistics().consumers.is_empty());
    }
}

/// Who is to end hears so, and has done with what it has; others get the rest.
#[test]
fn a_consumer_that_is_stopped_can_acknowledge_what_it_has() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let join = || {
        Consumer::join(&house.broker, "orders", "billing", ConsumerSettings::new(SubscriptionType::Shared))
    };
    let first = join();
    house.run();
    let _sent: Vec<_> = (0..3).map(|n| producer.send(n.to_string()).unwrap()).collect();
    house.run();
    let message = first.try_receive().unwrap().unwrap();
    first.stop();
    let stopped = ReceiveError::Closed(CloseReason::ByOwner);
    assert_eq!(first.try_receive(), Err(stopped.clone()));
    first.acknowledge(&message).unwrap();
    drop(first);
    let second = join();
    assert_eq!(receive(&house, &second), numbers(1..3));

    let alarm = Arc::new(Alarm::default());
    let waker = Waker::from(Arc::clone(&alarm));
    let mut next = pin!(second.receive());
    let mut look = || next.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(look().is_pending());
    second.stop();
    assert_eq!((alarm.0.load(Ordering::Relaxed), look()), (1, Poll::Ready(Err(stopped))));
}

/// K1, L1: a message is sent with its key, and with the time when it is to be delivered.
#[test]
fn keys_and_times_are_sent_with_a_message() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let mut settings = ConsumerSettings::new(SubscriptionType::KeyShared(KeyShared::default()));
    settings.subscription.delay_tick = Duration::ZERO;
    let consumer = Consumer::join(&house.broker, "orders", "billing", settings);
    house.run();
    let in_a_second = UNIX_EPOCH + Duration::from_secs(house.clock_minutes() * 60 + 1);
    let _later = producer.send_message(Outgoing::new("later").keyed("a key").at(in_a_second)).unwrap();
    let _sent = producer.send_message(Outgoing::new("now").keyed("a key")).unwrap();
    assert_eq!(receive(&house, &consumer), ["now"]);
    house.wait(Duration::from_secs(1));
    let later = consumer.try_receive().unwrap().unwrap();
    assert_eq!((&later.payload[..], later.key.as_deref()), (&b"later"[..], Some(&b"a key"[..])));
}

/// A client that is closed as it joins comes again, and not as who it was; what is to come again before it has joined needs no saying.
#[test]
fn whatever_happens_as_a_consumer_joins_it_receives() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let first = Arc::new(consumer(&house, 10));
    let client = Arc::clone(&first);
    house.before_dispatcher.once(move || client.redeliver());
    house.run();
    (0..3).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    assert_eq!(receive(&house, &first), numbers(0..3));
    drop(first);
    house.run();
    let (broker, worker, dispatcher) = (house.broker.clone(), house.worker.clone(), house.dispatcher.clone());
    house.before_dispatcher.once(move || {
        broker.unload("orders", Done::new(|_| ()));
        while worker.run_all() + dispatcher.run_all() > 0 {}
    });
    let second = consumer(&house, 10);
    house.wait(Duration::from_secs(1));
    (3..6).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    house.wait(Duration::from_secs(1));
    assert_eq!(receive(&house, &second), numbers(3..6));
}

/// A producer that is closed as it comes is not taken for one that is there.
#[test]
fn whatever_happens_as_a_producer_comes_it_sends() {
    let house = House::new(once());
    let (ear, _other) = producer(&house.topic(), "one");
    let broker = house.broker.clone();
    // It makes way for the client's, which is closed before that hears that it is there.
    ear.hook(move |_| broker.unload("orders", Done::new(|_| ())));
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::named("one"));
    house.run();
    let mut sent = producer.send("0").unwrap();
    (0..3).for_each(|_| house.wait(Duration::from_secs(1)));
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(_))));
}

/// What panics as the queue is dropped keeps nobody from coming again.
#[test]
fn a_payload_that_panics_in_the_queue_keeps_nobody_away() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    let house = House::uncached(once());
    house.shelf.wrap(|payload| match READS.fetch_add(1, Ordering::Relaxed) {
        0 | 1 => Bytes::from_owner(Bomb(payload)),
        _ => payload,
    });
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&house, 10);
    drop(producer.send("0").unwrap());
    house.run();
    consumer.redeliver();
    house.run();
    house.unload();
    house.wait(Duration::from_secs(1));
    assert_eq!(receive(&house, &consumer), ["0"]);
    assert_eq!(READS.load(Ordering::Relaxed), 3);
}

/// X3: a batch that cannot be taken apart is one message, and done with as such.
#[test]
fn a_batch_that_cannot_be_read_is_one_message() {
    let house = House::new(once());
    let (_, mut one) = producer(&house.topic(), "one");
    let _goes_on = one.publish(batch("one", 0, 10));
    let consumer = consumer(&house, 10);
    assert_eq!(receive(&house, &consumer), ["several"]);
    assert_eq!(consumer.subscription().unwrap().statistics().backlog, 0);
}

/// F1, G22: entries that say that they have very many messages, and have not, use no permits for good.
#[test]
fn entries_that_claim_too_much_stop_no_consumer() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let house = House::new(once());
        let (_, mut one) = producer(&house.topic(), "one");
        for n in 0..30 {
            send(&mut one, n, |metadata| {
                metadata.messages_in_batch = (n < 3).then_some(i32::MAX.unsigned_abs());
            });
        }
        house.run();
        let mut settings = ConsumerSettings::new(kind);
        settings.queue = 10;
        let consumer = Consumer::join(&house.broker, "orders", "billing", settings);
        assert_eq!(receive(&house, &consumer).len(), 30, "{kind:?}");
    }
}

/// A batch may have the highest number that there is.
#[test]
fn numbers_within_a_batch_have_an_end() {
    let house = House::new(kept());
    let (_, mut one) = producer(&house.topic(), "one");
    let mut payload = Vec::new();
    for n in ["0", "1"] {
        folio_wire::BatchMessage::new(n.as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut metadata = folio_wire::Metadata::new("one", u64::MAX, 0);
    metadata.messages_in_batch = Some(2);
    let entry = folio_wire::Entry::new(metadata, &payload).encode().unwrap();
    let _goes_on = one.publish(Publish::new(0, entry.into()));
    house.run();
    assert_eq!(receive(&house, &consumer(&house, 10)), numbers(0..2));
}
