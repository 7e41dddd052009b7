//! Clients that join, come back, leave, and are taken over, and a broker that is shut behind them.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_broker::client::{
    Consumer, ConsumerSettings, Outgoing, Producer, ProducerSettings, ReceiveError, SendError, Sent,
};
use folio_broker::{
    AckError, CloseReason, InitialPosition, PublishError, Published, SubscribeError, SubscriptionType,
    TopicError,
};
use folio_ledger::Position;
use folio_ledger::storage::StoreError;

use crate::support::clients::{Alarm, consumer, look, numbers, once, receive};
use crate::support::house::{House, ask};

fn send_all(producer: &Producer, numbers: std::ops::Range<u32>) -> Vec<Sent> {
    numbers.map(|n| producer.send(n.to_string()).unwrap()).collect()
}

fn are_stored(sent: &mut [Sent]) -> bool {
    sent.iter_mut().all(|sent| matches!(look(sent), Poll::Ready(Ok(_))))
}

/// What was sent before the broker is shut is stored, though its producer had not come yet, and is dropped.
#[test]
fn what_a_dropped_producer_has_sent_is_stored_before_the_broker_is_shut() {
    for has_come in [false, true] {
        let house = House::new(once());
        let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
        if has_come {
            house.run();
        }
        let mut sent = send_all(&producer, 0..100);
        drop(producer);
        let shut = ask(|done| house.broker.shutdown(done));
        assert!(shut.none_yet(), "messages are on their way");
        assert_eq!(house.try_topic().err(), Some(TopicError::Shut), "to others it is shut already");
        house.run();
        shut.once().unwrap();
        assert!(are_stored(&mut sent));
        let next = house.next();
        assert_eq!(receive(&next, &consumer(&next, 10)), numbers(0..100));
    }
}

/// Whoever goes on sending does not keep the broker from being shut.
#[test]
fn nothing_is_sent_once_the_broker_is_being_shut() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let mut sent = send_all(&producer, 0..10);
    let shut = ask(|done| house.broker.shutdown(done));
    let refused = Poll::Ready(Err(SendError::Topic(TopicError::Shut)));
    assert_eq!(look(&mut producer.send("late").unwrap()), refused);
    house.run();
    shut.once().unwrap();
    assert!(are_stored(&mut sent));
    assert_eq!(look(&mut producer.send("later").unwrap()), refused);
}

/// While nothing can be stored the broker waits as long as its clients do; then all is told to have failed.
#[test]
fn a_broker_is_shut_though_what_was_sent_cannot_be_stored() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    house.run();
    house.shelf.fail_appends(0, std::iter::repeat_n(StoreError::Full, 1_000));
    let mut sent = producer.send("0").unwrap();
    let shut = ask(|done| house.broker.shutdown(done));
    (0..29).for_each(|_| house.wait(Duration::from_secs(1)));
    assert!(shut.none_yet());
    (0..5).for_each(|_| house.wait(Duration::from_secs(1)));
    assert_eq!(look(&mut sent), Poll::Ready(Err(SendError::Closed(CloseReason::NotStored))));
    shut.once().unwrap();
}

/// Who flushes keeps no answers: it hears when all before is answered, and of what was not stored since it last did.
#[test]
fn a_flush_is_told_when_all_before_is_answered() {
    let mut options = once();
    options.max_message_bytes = 100;
    let house = House::new(options);
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    house.run();
    assert_eq!(look(&mut producer.flush()), Poll::Ready(Ok(())), "nothing was sent");
    drop(send_all(&producer, 0..10));
    let mut first = producer.flush();
    drop(producer.send(vec![0; 200]).unwrap());
    let mut second = producer.flush();
    drop(send_all(&producer, 10..20));
    let mut third = producer.flush();
    assert!(look(&mut first).is_pending());
    house.run();
    assert_eq!(look(&mut first), Poll::Ready(Ok(())));
    let too_large = look(&mut second);
    let is_told = matches!(too_large, Poll::Ready(Err(SendError::Refused(PublishError::TooLarge { .. }))));
    assert!(is_told, "{too_large:?}");
    assert_eq!(look(&mut third), Poll::Ready(Ok(())));
    drop(producer.send_message(Outgoing::new(vec![0; 200])).unwrap());
    house.run();
    assert!(matches!(look(&mut producer.flush()), Poll::Ready(Err(_))), "it was told since the last one");
    assert_eq!(look(&mut producer.flush()), Poll::Ready(Ok(())));
}

/// U7: who begins anew learns with which number.
#[test]
fn a_producer_tells_the_last_number_that_its_name_had() {
    let house = House::new(once());
    let settings = || ProducerSettings::named("copier");
    let first = Producer::new(&house.broker, "orders", settings());
    let mut last = first.last_sequence();
    assert!(look(&mut last).is_pending());
    house.run();
    assert_eq!(look(&mut last), Poll::Ready(Ok(None)));
    drop(first.send_numbered(41, "an order").unwrap());
    house.run();
    drop(first);
    house.run();
    let second = Producer::new(&house.broker, "orders", settings());
    house.run();
    assert_eq!(look(&mut second.last_sequence()), Poll::Ready(Ok(Some(41))));
    // One that is dropped before it has come answers, too.
    let mut last = Producer::new(&house.broker, "orders", settings()).last_sequence();
    house.run();
    assert!(look(&mut last).is_ready());
}

/// Having nothing to send is no trouble, however often the topic is closed meanwhile.
#[test]
fn an_idle_producer_comes_back_each_time() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    for _ in 0..3 {
        house.run();
        house.unload();
        house.wait(Duration::from_secs(60));
    }
    let mut sent = producer.send("0").unwrap();
    house.run();
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(_))));
}

/// An alarm that comes in the moment of the answer is not taken for one of the next question.
#[test]
fn an_alarm_of_before_does_not_end_a_producer() {
    let house = House::new(once());
    let mut settings = ProducerSettings::default();
    settings.patience = Duration::from_millis(500);
    let producer = Producer::new(&house.broker, "orders", settings);
    house.dispatcher.run_all();
    house.worker.run_all();
    let closed = ask(|done| house.broker.unload("orders", done));
    house.worker.run_all();
    house.timers.advance(Duration::from_millis(500));
    house.run();
    closed.once().unwrap();
    let mut sent = producer.send("0").unwrap();
    house.run();
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(_))));
}

/// P5: the one that came last has the name, however often the one before came back; that one has ended.
#[test]
fn a_name_is_taken_over_from_a_producer_that_came_back_often() {
    let house = House::new(once());
    let settings = || ProducerSettings::named("copier");
    let first = Producer::new(&house.broker, "orders", settings());
    for _ in 0..60 {
        house.run();
        house.unload();
        house.wait(Duration::from_secs(1));
    }
    let second = Producer::new(&house.broker, "orders", settings());
    let mut sent = second.send("0").unwrap();
    house.run();
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(Published::At(_)))));
    let replaced = Poll::Ready(Err(SendError::Closed(CloseReason::Replaced)));
    assert_eq!(look(&mut first.send("1").unwrap()), replaced);
    house.unload();
    house.wait(Duration::from_secs(1));
    let mut sent = second.send("2").unwrap();
    house.run();
    assert!(matches!(look(&mut sent), Poll::Ready(Ok(Published::At(_)))));
}

/// A consumer that waits has joined, or hears why it never will; what is sent after that is its own, though its subscription begins with the latest message.
#[test]
fn a_consumer_is_told_when_it_has_joined() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    drop(send_all(&producer, 0..5));
    house.run();
    let join = || {
        let settings = ConsumerSettings::new(SubscriptionType::Exclusive).starting(InitialPosition::Latest);
        Consumer::join(&house.broker, "orders", "audit", settings)
    };
    let alarm = Arc::new(Alarm::default());
    let waker = Waker::from(Arc::clone(&alarm));
    let first = join();
    let mut joined = pin!(first.joined());
    let mut look = || joined.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(look().is_pending());
    house.run();
    assert!(alarm.0.load(Ordering::Relaxed) > 0);
    assert!(matches!(look(), Poll::Ready(Ok(_))));
    drop(send_all(&producer, 5..10));
    assert_eq!(receive(&house, &first), numbers(5..10));
    let second = join();
    house.run();
    let refused = ReceiveError::Subscribe(SubscribeError::Busy);
    assert!(matches!(self::look(&mut second.joined()), Poll::Ready(Err(error)) if error == refused));
}

/// X12: what was received before a subscription went elsewhere cannot be acknowledged after, when it may be what comes again.
#[test]
fn what_was_received_before_a_seek_is_not_acknowledged_after_it() {
    let house = House::new(once());
    let producer = Producer::new(&house.broker, "orders", ProducerSettings::default());
    drop(send_all(&producer, 0..10));
    let consumer = consumer(&house, 100);
    house.run();
    let all: Vec<_> = std::iter::from_fn(|| consumer.try_receive().unwrap()).collect();
    assert_eq!(all.len(), 10);
    // It has joined again, but the subscription is where it was.
    house.unload();
    house.wait(Duration::from_secs(1));
    consumer.acknowledge_up_to(&all[4]).unwrap();
    let subscription = consumer.subscription().unwrap();
    let moved = ask(|done| subscription.seek(Position::EARLIEST, done));
    house.run();
    house.wait(Duration::from_secs(1));
    moved.once().unwrap();
    assert_eq!(consumer.acknowledge_up_to(&all[9]), Err(AckError::Moved));
    assert_eq!(consumer.acknowledge(&all[0]), Err(AckError::Moved));
    assert_eq!(receive(&house, &consumer), numbers(0..10));
}
