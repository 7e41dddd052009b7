//! Who may publish, what producers hear, and what follows when a message is not stored.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    AccessMode, Backpressure, BrokerOptions, CloseReason, ProducerError, ProducerOptions, Publish,
    PublishError, PublishRate, Published, TopicOptions,
};
use folio_ledger::AppendError;
use folio_ledger::storage::StoreError;
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex};

use crate::support::go_off;
use crate::support::house::{Ear, Heard, House, ask, entry, kept, producer, publish, send, stored, wants};

fn named(name: &str, access: AccessMode) -> ProducerOptions {
    let mut options = ProducerOptions::named(name);
    options.access = access;
    options
}

/// P1, P4, P7: messages of many producers go to the ledger with one hand-over, each is stored in its producer's order, and is told when it can be read.
#[test]
fn receipts_come_in_the_order_of_publishing_when_the_message_is_there() {
    let house = House::new(kept());
    let topic = house.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    let reads = topic.clone();
    first.hook(move |heard| {
        if let Heard::Told(_, Ok(Published::At(position))) = heard {
            assert!(reads.ledger().last_confirmed() >= *position, "it can be read");
        }
    });
    let before = house.worker.submissions();
    for sequence in 0..100 {
        publish(&mut one, [sequence]);
        publish(&mut two, [sequence]);
    }
    assert_eq!(house.worker.submissions() - before, 1);
    house.run();
    assert_eq!(first.take(), (0..100).map(|n| stored(n, 2 * n.cast_signed())).collect::<Vec<_>>());
    assert_eq!(second.take(), (0..100).map(|n| stored(n, 2 * n.cast_signed() + 1)).collect::<Vec<_>>());
    let statistics = topic.statistics();
    assert_eq!(
        (statistics.messages, statistics.producers),
        (200, vec![("one".into(), 0), ("two".into(), 0)])
    );
}

/// P2, P3, G27, U8: when a message is not stored all producers are closed before anybody hears of it; nothing that was on its way behind it is stored, and nobody publishes again before all of it is told.
#[test]
fn nothing_is_stored_behind_a_message_that_is_not() {
    let mut options = kept();
    options.deduplication = Some(folio_broker::Deduplication::default());
    let house = House::new(options);
    let topic = house.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    house.shelf.hold_appends(true);
    publish(&mut one, [1]);
    house.run();
    publish(&mut one, [2]);
    publish(&mut two, [1]);
    house.run();
    publish(&mut one, [3]);
    house.shelf.fail_appends(1, [StoreError::Full]);
    house.shelf.hold_appends(false);
    // Only what storage has answered is told so far.
    house.worker.run_next();
    let (_, wanted) = wants(&topic, ProducerOptions::named("one"));
    assert!(wanted.none_yet() || wanted.once().is_err());
    house.run();
    let failed = |n| Heard::Told(n, Err(PublishError::NotStored(AppendError::Storage(StoreError::Full))));
    let behind = |n| Heard::Told(n, Err(PublishError::NotStored(AppendError::Stopped)));
    assert_eq!(first.take(), [stored(1, 0), Heard::Closed(CloseReason::NotStored), failed(2), behind(3)]);
    assert_eq!(second.take(), [Heard::Closed(CloseReason::NotStored), failed(1)]);
    publish(&mut one, [4]);
    assert_eq!(first.take(), [Heard::Told(4, Err(PublishError::Closed(CloseReason::NotStored)))]);

    let (first, mut again) = producer(&topic, "one");
    assert_eq!(again.last_sequence(), Some(1), "what was not stored is new");
    publish(&mut again, [1, 2, 3, 4]);
    house.run();
    let expected = [Heard::Told(1, Ok(Published::Duplicate)), stored(2, 1), stored(3, 2), stored(4, 3)];
    assert_eq!(first.take(), expected);
    let statistics = topic.statistics();
    assert_eq!((statistics.fences, statistics.not_stored, statistics.refused), (1, 3, 1));
}

/// P3, G45: who wants to publish while messages of a topic that failed are on their way is let in when the last of them is told, also of producers that have left.
#[test]
fn a_topic_that_failed_takes_producers_again_when_all_is_told() {
    let house = House::new(kept());
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    let (_, mut gone) = producer(&topic, "gone");
    house.shelf.hold_appends(true);
    publish(&mut one, [1]);
    house.run();
    publish(&mut gone, [1]);
    house.run();
    drop(gone);
    let place: Arc<Mutex<Vec<_>>> = Arc::default();
    let (ear, wants_more, topic_of) = (Ear::default(), Arc::clone(&place), topic.clone());
    ear.hook(move |heard| {
        if let Heard::Closed(CloseReason::NotStored) = heard {
            // In the middle of it, as a client would that comes back at once.
            let wanted = wants(&topic_of, ProducerOptions::named("three"));
            assert!(wanted.1.none_yet(), "messages are on their way");
            wants_more.lock().push(wanted);
        }
    });
    let two = ask(|done| topic.producer(ProducerOptions::named("two"), ear.clone(), done));
    let _two = two.once().unwrap();
    house.shelf.fail_appends(0, [StoreError::Busy]);
    house.shelf.hold_appends(false);
    house.run();
    let (heard, answer) = place.lock().remove(0);
    let mut three = answer.once().unwrap();
    publish(&mut three, [1]);
    house.run();
    assert_eq!(heard.take().len(), 1);
    assert_eq!(topic.statistics().producers.len(), 1);
}

/// P5: a name is one producer's at a time; one whose client has made it again, or is dead, makes way.
#[test]
fn a_name_is_one_producers() {
    let house = House::new(kept());
    let topic = house.topic();
    let (old, mut producer_one) = producer(&topic, "one");
    assert_eq!(wants(&topic, ProducerOptions::named("one")).1.once().err(), Some(ProducerError::Busy));
    publish(&mut producer_one, [1]);
    let mut again = ProducerOptions::named("one");
    again.epoch = 1;
    let (_, wanted) = wants(&topic, again.clone());
    assert!(wanted.none_yet(), "a message of that name is on its way");
    house.run();
    let newer = wanted.once().unwrap();
    assert_eq!(old.take(), [Heard::Closed(CloseReason::Replaced), stored(1, 0)]);
    assert_eq!(wants(&topic, again.clone()).1.once().err(), Some(ProducerError::Busy));
    drop(producer_one);
    assert_eq!(topic.statistics().producers.len(), 1, "the old one's end is not the newer one's");
    drop(newer);
    let (dead, _dead) = producer(&topic, "one");
    dead.die();
    let (_, _alive) = producer(&topic, "one");
    assert_eq!(dead.take(), [Heard::Closed(CloseReason::Replaced)]);
    let made_up = [0; 3].map(|_| wants(&topic, ProducerOptions::default()).1.once().unwrap());
    assert!(made_up[0].name() != made_up[1].name() && made_up[1].name() != made_up[2].name());
    let long = "n".repeat(201);
    let refused = wants(&topic, ProducerOptions::named(long)).1.once();
    assert_eq!(refused.err(), Some(ProducerError::Name { bytes: 201 }));
}

/// P5: who is dead keeps nobody out, whatever his name: neither by having the topic for himself nor by waiting for that.
#[test]
fn who_is_dead_does_not_keep_the_topic_for_himself() {
    let house = House::new(kept());
    let topic = house.topic();
    let (alone, wanted) = wants(&topic, named("alone", AccessMode::Exclusive));
    house.run();
    let _alone = wanted.once().unwrap();
    let (waits, waiting) = wants(&topic, named("waits", AccessMode::WaitForExclusive));
    assert_eq!(wants(&topic, ProducerOptions::named("two")).1.once().err(), Some(ProducerError::Busy));
    waits.die();
    alone.die();
    let (_, wanted) = wants(&topic, ProducerOptions::named("two"));
    house.run();
    assert!(wanted.once().is_ok());
    assert_eq!(waiting.once().err(), Some(ProducerError::Closed(CloseReason::Replaced)));
    assert_eq!(alone.take(), [Heard::Closed(CloseReason::Replaced)]);
}

/// P5: who wants the topic for himself is refused, waits, or sends the others away; and who had it before somebody else did does not get it back.
#[test]
fn a_topic_can_be_one_producers_alone() {
    let house = House::new(kept());
    let topic = house.topic();
    let (others, mut one) = producer(&topic, "one");
    assert_eq!(wants(&topic, named("two", AccessMode::Exclusive)).1.once().err(), Some(ProducerError::Busy));
    let (_, waits) = wants(&topic, named("two", AccessMode::WaitForExclusive));
    house.run();
    assert!(waits.none_yet());
    assert_eq!(wants(&topic, ProducerOptions::named("three")).1.once().err(), Some(ProducerError::Busy));
    publish(&mut one, [1]);
    drop(one);
    assert!(waits.none_yet(), "a message is on its way");
    house.run();
    let two = waits.once().unwrap();
    assert_eq!((two.topic_epoch(), others.take()), (1, vec![stored(1, 0)]));
    assert_eq!(wants(&topic, ProducerOptions::named("three")).1.once().err(), Some(ProducerError::Busy));
    let (_, fencing) = wants(&topic, named("four", AccessMode::ExclusiveWithFencing));
    house.run();
    let four = fencing.once().unwrap();
    assert_eq!(four.topic_epoch(), 2);
    drop((two, four));

    // The next process knows who had it last.
    house.unload();
    let topic = house.topic();
    let mut back = named("two", AccessMode::Exclusive);
    back.topic_epoch = Some(1);
    assert_eq!(wants(&topic, back.clone()).1.once().err(), Some(ProducerError::Fenced));
    back.topic_epoch = Some(2);
    let (_, wanted) = wants(&topic, back);
    house.run();
    assert_eq!(wanted.once().unwrap().topic_epoch(), 3);
}

/// P6: a producer with too many messages on their way is to wait, and is told to go on behind those that leave half of them or less; none of them is refused.
#[test]
fn a_producer_with_too_many_messages_on_their_way_is_to_wait() {
    let mut options = kept();
    options.max_pending_messages = 10;
    let house = House::new(options);
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let pressure: Vec<_> = (0..12).map(|n| one.publish(Publish::new(n, entry("one", n)))).collect();
    assert_eq!(pressure.iter().position(|pressure| *pressure == Backpressure::Wait), Some(9));
    assert_eq!(ear.take(), []);
    house.run();
    let heard = ear.take();
    assert_eq!(heard.iter().position(|heard| *heard == Heard::Resumed), Some(12), "{heard:?}");
    assert_eq!((heard.len(), one.pending(), topic.statistics().held_producers), (13, 0, 3));
    assert_eq!(one.publish(Publish::new(12, entry("one", 12))), Backpressure::None);
}

/// P6: the same for the bytes of all topics together.
#[test]
fn producers_wait_while_too_many_bytes_are_on_their_way() {
    let mut options = BrokerOptions::default();
    let bytes = entry("one", 1).len();
    (options.topic, options.max_publish_bytes) = (kept(), Some(4 * bytes as u64));
    let house = House::with(options.clone());
    let topic = house.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    for n in 1..=4 {
        assert_eq!(one.publish(Publish::new(n, entry("one", n))), Backpressure::None);
    }
    assert_eq!(two.publish(Publish::new(1, entry("two", 1))), Backpressure::Wait);
    house.run();
    assert!(!first.take().contains(&Heard::Resumed), "he does not wait");
    let heard = second.take();
    assert_eq!(heard.len(), 2);
    assert!(heard.contains(&Heard::Resumed));
    assert_eq!(two.publish(Publish::new(2, entry("two", 2))), Backpressure::None);
    options.max_publish_bytes = None;
    assert!(house.broker.set_options(options).is_err(), "it is the broker's for good");
}

/// P6: who publishes faster than he may is to wait as long as it takes on average, and is not refused: by messages or bytes, of a topic or all.
#[test]
fn producers_wait_when_they_publish_faster_than_they_may() {
    let by_messages = PublishRate { messages: 100, bytes: 0 };
    let by_bytes = PublishRate { messages: 0, bytes: 100 * entry("one", 1_000).len() as u64 };
    for (of_topic, of_all) in [
        (by_messages, PublishRate::default()),
        (by_bytes, PublishRate::default()),
        (PublishRate::default(), by_messages),
    ] {
        let mut options = BrokerOptions::default();
        (options.topic, options.publish_rate) = (kept(), of_all);
        options.topic.publish_rate = of_topic;
        publish_for_ten_seconds(&House::with(options));
    }
}

fn publish_for_ten_seconds(house: &House) {
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    // From here on all have as many bytes.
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
    house.run();
    assert!(!ear.take().contains(&Heard::Resumed));
    let mut seconds = 0;
    let mut all = 101;
    while seconds < 20 {
        house.wait(Duration::from_millis(500));
        seconds += 1;
        if ear.take().contains(&Heard::Resumed) {
            all += publish_until_held();
        }
    }
    assert!((1_000..=1_101).contains(&all), "{all} in 10 s");
}

/// L1: a message that is delayed for longer than may be is refused, and closes nobody.
#[test]
fn a_message_is_delayed_for_as_long_as_may_be() {
    let (mut options, most) = (kept(), Duration::from_secs(60));
    options.max_delay = Some(most);
    let house = House::new(options);
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let now = house.clock.wall().duration_since(UNIX_EPOCH).unwrap();
    for (sequence, by) in [(1, Duration::ZERO), (2, most), (3, most + Duration::from_millis(1))] {
        let at = i64::try_from((now + by).as_millis()).unwrap();
        send(&mut one, sequence, |metadata| metadata.deliver_at_ms = Some(at));
    }
    publish(&mut one, [4]);
    house.run();
    let refused = Heard::Told(3, Err(PublishError::DelayedTooLong { most }));
    assert_eq!(ear.take(), [refused, stored(1, 0), stored(2, 1), stored(4, 2)]);
}

#[test]
fn a_message_that_is_too_large_is_refused_and_closes_nobody() {
    let mut options = kept();
    options.max_message_bytes = 100;
    let house = House::new(options);
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    let _goes_on = one.publish(Publish::new(1, vec![0; 101].into()));
    let too_large = PublishError::TooLarge { bytes: 101, most: 100 };
    assert_eq!((ear.take(), one.pending()), (vec![Heard::Told(1, Err(too_large))], 0));
    publish(&mut one, [1]);
    house.run();
    assert_eq!(ear.take(), [stored(1, 0)]);
}

/// P2: who publishes to a topic that ends hears that, and what was on its way is stored.
#[test]
fn producers_of_a_topic_that_ends_hear_why() {
    for why in [CloseReason::Terminated, CloseReason::Unloaded, CloseReason::Deleted, CloseReason::Fenced] {
        let house = House::new(kept());
        let topic = house.topic();
        let (ear, mut one) = producer(&topic, "one");
        publish(&mut one, [1]);
        let mut expected = vec![Heard::Closed(why), stored(1, 0)];
        match why {
            CloseReason::Terminated => topic.terminate(folio_ledger::Done::new(|_| ())),
            CloseReason::Unloaded => house.unload(),
            CloseReason::Deleted => {
                house.run();
                let refused = ask(|done| house.broker.delete("orders", done));
                assert!(refused.once().is_err(), "somebody publishes");
                drop(one);
                let deleted = ask(|done| house.broker.delete("orders", done));
                house.run();
                assert_eq!((deleted.once(), topic.closed()), (Ok(()), Some(why)));
                continue;
            }
            _ => {
                let next = house.next();
                let _theirs = next.topic();
                expected = vec![Heard::Closed(why), Heard::Told(1, Err(PublishError::Closed(why)))];
            }
        }
        house.run();
        assert_eq!((ear.take(), topic.closed()), (expected, Some(why)));
        let refused = wants(&topic, ProducerOptions::default()).1.once();
        assert_eq!(refused.err(), Some(ProducerError::Closed(why)));
        publish(&mut one, [2]);
        assert_eq!(ear.take(), [Heard::Told(2, Err(PublishError::Closed(why)))]);
    }
}

/// Closing a producer is told when all of its messages are.
#[test]
fn a_producer_is_closed_when_its_messages_are_told() {
    let house = House::new(TopicOptions::default());
    let topic = house.topic();
    let (ear, mut one) = producer(&topic, "one");
    publish(&mut one, [1]);
    let (closed, told) = (Arc::new(Mutex::new(false)), ear.clone());
    let tells = Arc::clone(&closed);
    one.close(move || {
        assert_eq!(told.take().len(), 1);
        *tells.lock() = true;
    });
    assert!(!*closed.lock());
    house.run();
    assert!(*closed.lock());
    let (_, idle) = producer(&topic, "one");
    let tells = Arc::clone(&closed);
    idle.close(move || *tells.lock() = false);
    assert!(!*closed.lock(), "at once");
}

/// P3, P4: who panics as he is told of a message has been told, and holds up nobody.
#[test]
fn a_producer_that_panics_as_it_is_told_holds_up_nobody() {
    let house = House::new(kept());
    let topic = house.topic();
    let (first, mut one) = producer(&topic, "one");
    let (second, mut two) = producer(&topic, "two");
    first.hook(|_| go_off());
    for sequence in 0..3 {
        publish(&mut one, [sequence]);
        publish(&mut two, [sequence]);
    }
    house.run();
    assert_eq!((first.take().len(), second.take().len(), one.pending()), (3, 3, 0));
    house.shelf.fail_appends(0, [StoreError::Full]);
    publish(&mut one, [3, 4]);
    house.run();
    assert_eq!((first.take().len(), second.take()), (3, vec![Heard::Closed(CloseReason::NotStored)]));
    assert!(wants(&topic, ProducerOptions::named("one")).1.once().is_ok());
}

#[test]
fn a_producer_that_replaces_others_is_admitted_at_max_producers() {
    let fencing = ProducerOptions { access: AccessMode::ExclusiveWithFencing, ..ProducerOptions::default() };
    for options in [fencing, ProducerOptions { epoch: 1, ..ProducerOptions::named("one") }] {
        let house = House::new(TopicOptions { max_producers: 1, ..kept() });
        let topic = house.topic();
        let (results, mut replaced) = producer(&topic, "one");
        publish(&mut replaced, [0]);
        let (_, admitted) = wants(&topic, options);
        house.run();
        assert!(admitted.once().is_ok());
        assert_eq!(results.take(), [Heard::Closed(CloseReason::Replaced), stored(0, 0)]);
    }
}

#[test]
fn a_generated_name_skips_those_that_producers_have_chosen() {
    let house =
        House::new(TopicOptions { deduplication: Some(folio_broker::Deduplication::default()), ..kept() });
    let topic = house.topic();
    let _connected = producer(&topic, "folio-0-1");
    publish(&mut producer(&topic, "folio-0-2").1, [5]);
    house.run();
    let unnamed = wants(&topic, ProducerOptions::default()).1.once().unwrap();
    assert_eq!((unnamed.name(), unnamed.last_sequence()), ("folio-0-3", None));
}
