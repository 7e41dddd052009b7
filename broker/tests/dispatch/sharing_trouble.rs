//! Consumers that share messages, and whatever may go wrong around them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    AckError, Batch, BrokerOptions, CloseReason, Consumer, ConsumerHandle, ConsumerOptions, Filtered,
    KeyShared, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, WriteStatus,
};
use folio_ledger::{Done, Position};
use folio_sync::{Arc, Mutex};
use folio_wire::Entry;

use crate::support::house::{Got, House, Mail, batch, join, kept, producer, send, send_keyed};
use crate::support::{at_each, go_off};

fn by_key() -> SubscriptionType {
    SubscriptionType::KeyShared(KeyShared::default())
}

/// A subscription to a topic with so many messages, of fifty keys.
fn scene(house: &House, kind: SubscriptionType, messages: u64) -> Subscription {
    let topic = house.topic();
    let (_, mut one) = producer(&topic, "one");
    send_keyed(&mut one, 0..messages, 50);
    house.run();
    house.subscribe(&topic, kind)
}

/// H8: a part of a message that comes again goes to whoever there is once the other parts are done with.
#[test]
fn a_part_that_comes_again_does_not_wait_for_who_has_no_others() {
    let house = House::new(kept());
    let subscription = scene(&house, SubscriptionType::Shared, 0);
    let one = join(&subscription, "one", 2);
    let (_, mut producer) = producer(&house.topic(), "two");
    for part in 0..2 {
        send(&mut producer, part.into(), |metadata| {
            (metadata.chunk_uuid, metadata.chunks, metadata.chunk_id) = (Some("a"), Some(2), Some(part));
        });
    }
    house.run();
    assert_eq!(one.0.entries(), [0, 1]);
    one.1.redeliver_only(at_each([1]));
    house.run();
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.flow(1);
    house.run();
    assert_eq!(one.0.entries(), [1]);
    one.1.redeliver_only(at_each([1]));
    let two = join(&subscription, "two", 1);
    house.run();
    assert_eq!(two.0.entries(), [1], "the other one has no permits");
}

/// H11, G5: who shares messages of a ledger that is closed hears of it, also if some were to come again.
#[test]
fn what_is_to_come_again_does_not_hide_the_end() {
    for kind in [SubscriptionType::Shared, by_key()] {
        let house = House::new(kept());
        let subscription = scene(&house, kind, 10);
        let one = join(&subscription, "one", 2);
        house.run();
        one.1.redeliver(1);
        house.run();
        house.topic().ledger().close(Done::new(|_| ()));
        house.run();
        one.1.flow(100);
        house.run();
        assert_eq!(one.0.take().last(), Some(&Got::Closed(CloseReason::Unloaded)));
    }
}

/// H10: a message that a filter would have later is not looked at before a second has passed, whatever the tick is.
#[test]
fn a_filter_has_its_time() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let house = House::new(kept());
    let (topic, _) = house.topic_of(2);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    options.filter = Some(|message| {
        let is_first = message.position.entry == 0;
        ASKED.fetch_add(is_first.into(), Ordering::Relaxed);
        if is_first { Filtered::Later } else { Filtered::Accept }
    });
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let one = join(&subscription, "one", 100);
    house.run();
    assert_eq!((one.0.entries(), ASKED.load(Ordering::Relaxed)), (vec![1], 1));
    house.timers.advance(Duration::from_millis(999));
    one.1.flow(1);
    house.run();
    assert_eq!(ASKED.load(Ordering::Relaxed), 1);
    house.timers.advance(Duration::from_millis(1001));
    house.run();
    assert_eq!(ASKED.load(Ordering::Relaxed), 2);
}

/// A payload that panics as it is dropped.
struct Bomb(Bytes);

impl AsRef<[u8]> for Bomb {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        go_off();
    }
}

/// A payload that panics as nobody gets it, since it is filtered out, or done with, takes no others along.
#[test]
fn payloads_that_panic_as_they_are_dropped_take_no_others_along() {
    let house = House::uncached(kept());
    house.shelf.wrap(|payload| {
        let is_bomb = Entry::parse(&payload).unwrap().metadata.sequence_id == 1;
        if is_bomb { Bytes::from_owner(Bomb(payload)) } else { payload }
    });
    let (topic, _) = house.topic_of(5);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    options.filter =
        Some(|message| if message.position.entry == 1 { Filtered::Drop } else { Filtered::Accept });
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let one = join(&subscription, "one", 100);
    house.run();
    assert_eq!(one.0.entries(), [0, 2, 3, 4]);
    // One that waits for permits, and is done with before it is given.
    let by_key = house.subscribe_to(&topic, "by key", by_key());
    let (one, two) = (join(&by_key, "one", 100), join(&by_key, "two", 0));
    house.run();
    assert_eq!(one.1.acknowledge(at_each(0..5)), Ok(5));
    two.1.flow(100);
    house.run();
    assert_eq!((two.0.entries(), by_key.statistics().held), (vec![], 0));
}

/// A consumer that panics as it is dropped.
struct Guest;

impl Consumer for Guest {
    fn deliver(&self, _batch: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        go_off();
    }
}

/// F4: a consumer that panics as it is dropped takes nothing of others along.
#[test]
fn a_consumer_that_panics_as_it_is_dropped_takes_no_permits_along() {
    let house = House::new(kept());
    let subscription = scene(&house, SubscriptionType::Shared, 10);
    let one = join(&subscription, "one", 0);
    house.run();
    let guest = subscription.consumer(ConsumerOptions::default(), Guest).unwrap();
    guest.flow(1);
    one.1.flow(5);
    drop(guest);
    house.run();
    one.1.flow(1);
    house.run();
    assert_eq!(one.0.entries().len(), 6);
}

/// X2, X11: what somebody acknowledges while it waits for another one is done with.
#[test]
fn what_is_acknowledged_while_it_waits_is_not_delivered() {
    let house = House::new(kept());
    let subscription = scene(&house, by_key(), 100);
    let (one, slow) = (join(&subscription, "one", 1_000), join(&subscription, "slow", 0));
    house.run();
    assert!(subscription.statistics().held > 0);
    assert_eq!(one.1.acknowledge(at_each(0..100)), Ok(100));
    slow.1.flow(1_000);
    house.run();
    assert_eq!((slow.0.entries(), subscription.statistics().held), (vec![], 0));
    assert_eq!(subscription.statistics().unacked, 0);
}

/// X8: positions that cannot be are nobody's, and harm nobody.
#[test]
fn positions_that_cannot_be_are_nobodys() {
    let house = House::new(kept());
    let subscription = scene(&house, SubscriptionType::Shared, 20);
    let one = join(&subscription, "one", 10);
    house.run();
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.flow(5);
    let wrong = [Position::EARLIEST, Position::LATEST, at_each([i64::MIN])[0], at_each([i64::MAX])[0]];
    one.1.redeliver_only(wrong);
    for position in wrong[1..].iter().copied() {
        assert!(matches!(one.1.acknowledge([position]), Err(AckError::Cursor(_))), "{position}");
        assert!(
            matches!(one.1.acknowledge_batch_indexes(position, &[1]), Err(AckError::Cursor(_))),
            "{position}"
        );
        assert_eq!(one.1.acknowledge_up_to(position), Err(AckError::Shared));
    }
    house.run();
    assert_eq!(one.0.entries().len(), 15);
}

/// X2, G24: what is acknowledged for another consumer is done with for that one, though who did it leaves at this moment.
#[test]
fn who_acknowledges_for_another_one_may_leave() {
    let house = House::new(kept());
    let subscription = scene(&house, SubscriptionType::Shared, 5);
    let (one, two) = (join(&subscription, "one", 5), join(&subscription, "two", 0));
    house.run();
    let two = Arc::new(two.1);
    let leaves = Arc::clone(&two);
    house.before_worker.once(move || leaves.close());
    assert_eq!(two.acknowledge(at_each([3])), Ok(1));
    assert_eq!(two.acknowledge(at_each([4])).ok(), None, "it has left");
    house.run();
    assert_eq!((one.0.entries().len(), subscription.statistics().unacked), (5, 4));
}

/// X7: a subscription whose consumers acknowledge what they have makes room for another one, though it has nothing else to do.
#[test]
fn a_subscription_makes_room_for_others_as_it_is_acknowledged() {
    let mut options = BrokerOptions::default();
    (options.topic, options.max_unacked) = (kept(), Some(100));
    let house = House::with(options);
    let great = scene(&house, SubscriptionType::Shared, 200);
    let others = ["a", "b", "c", "d", "e", "f"].map(|name| {
        let other = house.subscribe_to(&house.topic(), name, SubscriptionType::Shared);
        join(&other, name, 14)
    });
    let one = join(&great, "one", 20);
    house.run();
    one.1.flow(10);
    house.run();
    assert_eq!(one.0.entries().len(), 20);
    for (mail, handle) in &others {
        assert_eq!((mail.entries().len(), handle.acknowledge(at_each(0..14))), (14, Ok(14)));
    }
    house.run();
    assert_eq!(one.0.entries().len(), 10);
}

/// K4: the hashes of a consumer that is not alive are free for who comes again.
#[test]
fn hashes_of_a_consumer_that_is_not_alive_are_free() {
    let house = House::new(kept());
    let mut by = KeyShared::default();
    by.is_sticky = true;
    let subscription = scene(&house, SubscriptionType::KeyShared(by), 10);
    let join = || {
        let (mail, mut options) = (Mail::default(), ConsumerOptions::default());
        options.hashes = vec![0..=u16::MAX];
        let handle = subscription.consumer(options, mail.clone())?;
        handle.flow(100);
        Ok((mail, handle))
    };
    let one = join().unwrap();
    house.run();
    assert_eq!(join().err(), Some(SubscribeError::Hashes));
    one.0.die();
    let two = join().unwrap();
    house.run();
    assert_eq!(one.0.take().last(), Some(&Got::Closed(CloseReason::Replaced)));
    assert_eq!(two.0.entries().len(), 10);
}

/// K16: what another consumer holds the key of is not read before it can be given.
#[test]
fn what_another_one_holds_is_not_read_again() {
    let house = House::uncached(kept());
    let subscription = scene(&house, by_key(), 1_000);
    let one = join(&subscription, "one", 1_000);
    house.run();
    assert_eq!(one.0.entries().len(), 1_000);
    let two = join(&subscription, "two", 1);
    house.run();
    house.shelf.reads();
    one.1.redeliver_only(at_each(50..1_000));
    house.run();
    assert_eq!((two.0.entries(), house.shelf.reads()), (vec![], vec![]));
    assert_eq!(one.1.acknowledge(at_each(0..50)), Ok(50));
    house.run();
    assert_eq!(two.0.entries().len(), 1);
}

/// X3: parts of batches that are acknowledged and that nobody waits for are noted so many at a time.
#[test]
fn the_dispatcher_is_told_of_many_parts() {
    let house = House::new(kept());
    let subscription = scene(&house, SubscriptionType::Shared, 0);
    let one = join(&subscription, "one", 10);
    let _goes_on = producer(&house.topic(), "two").1.publish(batch("two", 0, 10));
    house.run();
    for _ in 0..10_000 {
        assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[1]), Ok(false));
    }
    assert_eq!(house.dispatcher.queued(), 1);
    house.run();
    assert_eq!(subscription.statistics().unacked, 1);
}

/// Consumers that do in each delivery whatever a consumer may do.
struct Office {
    random: Mutex<u64>,
    subscription: Mutex<Option<Subscription>>,
    there: Mutex<Vec<Arc<ConsumerHandle>>>,
}

impl Office {
    /// xorshift64
    fn below(&self, bound: u64) -> u64 {
        let mut random = self.random.lock();
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        *random % bound
    }

    fn somebody(&self) -> Option<Arc<ConsumerHandle>> {
        let there = self.there.lock();
        let number = self.below(there.len().max(1) as u64);
        there.get(usize::try_from(number).unwrap()).cloned()
    }

    fn hire(this: &Arc<Self>) {
        let subscription = this.subscription.lock().clone();
        let options = ConsumerOptions::named(this.below(3).to_string());
        let joined = subscription.map(|subscription| subscription.consumer(options, Clerk(Arc::clone(this))));
        if let Some(Ok(handle)) = joined {
            handle.flow(5);
            this.there.lock().push(Arc::new(handle));
        }
    }
}

struct Clerk(Arc<Office>);

impl Consumer for Clerk {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        for position in batch.messages.drain(..).map(|message| message.position) {
            let Some(somebody) = self.0.somebody() else { return WriteStatus::On };
            match self.0.below(100) {
                0..60 => drop(somebody.acknowledge([position])),
                60..75 => somebody.redeliver_only([position]),
                75..80 => somebody.redeliver(0),
                80..84 => somebody.close(),
                84..87 => {
                    self.0.there.lock().retain(|other| !Arc::ptr_eq(other, &somebody));
                    drop(somebody);
                }
                87..94 => Office::hire(&self.0),
                94 => somebody.subscription().seek(position, Done::new(|_| ())),
                95 => drop(somebody.subscription().skip(1)),
                96 => go_off(),
                _ => {}
            }
            if let Some(somebody) = self.0.somebody() {
                somebody.flow(2);
            }
        }
        WriteStatus::On
    }

    fn closed(&self, _why: CloseReason) {
        Office::hire(&self.0);
    }
}

/// X10, X12: a consumer may do anything inside a delivery, to itself and to others: what is not acknowledged comes to who is there at last.
#[test]
fn consumers_may_do_anything_inside_a_delivery() {
    for seed in 1..40_u64 {
        let house = House::new(kept());
        let subscription =
            scene(&house, if seed.is_multiple_of(3) { SubscriptionType::Shared } else { by_key() }, 200);
        let office = Arc::new(Office {
            random: Mutex::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            subscription: Mutex::new(Some(subscription.clone())),
            there: Mutex::default(),
        });
        (0..3).for_each(|_| Office::hire(&office));
        house.run();
        drop(office.subscription.lock().take());
        let there = std::mem::take(&mut *office.there.lock());
        drop(there);
        house.run();
        let last = join(&subscription, "last", 1_000);
        house.run();
        let backlog = subscription.statistics().backlog;
        let got = last.0.entries();
        assert_eq!(got.len() as u64, backlog, "seed {seed}");
        assert_eq!(last.1.acknowledge(at_each(got)), Ok(backlog));
        assert_eq!(subscription.statistics().backlog, 0);
    }
}
