//! The operations of consumers and readers.

use std::time::{Duration, Instant};

use folio_test_support::HANG_TIMEOUT;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, InitialPosition, SubscriptionType};

use super::consumer::{Consumer, is_ordered};
use super::link::{self, Link, message_id, publish_time_ms};
use super::publishing;
use super::world::World;
use crate::client::ID;

pub(super) const SUBSCRIPTIONS: [&str; 2] = ["audit", "billing"];
pub(super) const READER: &str = "reader";
const KINDS: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared,
];

/// Returns the number of a consumer that is not hung.
fn pick_consumer(world: &mut World) -> Option<usize> {
    world.random.pick((0..world.consumers.len()).filter(|number| !world.consumers[*number].is_hung))
}

/// Adds a consumer to a durable subscription, which is created if necessary.
fn join(world: &mut World, log: &str, name: &str) -> Option<()> {
    let (mut kind, is_earliest) = (world.random.pick(KINDS)?, !world.random.one_in(3));
    if world.has_consumers(log, name) {
        kind = Some(world.model.subscription(log, name).kind).filter(|kind| *kind != KINDS[0])?;
    }
    let start = if is_earliest { InitialPosition::Earliest } else { InitialPosition::Latest };
    world.note(format_args!("subscribe to {name} of {log} as {kind:?}, at {start:?}"));
    let mut link = Link::connect(world.owner(log));
    let request = message!(command::Subscribe {
        topic: log.to_owned(),
        subscription: name.to_owned(),
        subscription_type: kind.into(),
        consumer_id: ID,
        consumer_name: Some(format!("consumer-{}", world.step)),
        initial_position: Some(start.into()),
        consumer_epoch: Some(0),
    });
    link.try_request(&Command::Subscribe(request)).unwrap();
    let stored = world.model.log(log);
    match stored.subscriptions.get_mut(name) {
        Some(subscription) => subscription.kind = kind,
        None => stored.start_at(name, kind, true, if is_earliest { 0 } else { stored.entries.len() }),
    }
    world.consumers.push(Consumer::new(link, log, name, world.step));
    Some(())
}

pub(super) fn subscribe(world: &mut World) -> Option<()> {
    let any = (world.pick_log(|_, _| true)?, world.random.pick(SUBSCRIPTIONS)?.to_owned());
    // Half of the consumers join an existing subscription, so that many have to share one.
    let (log, name) = world.pick_durable().filter(|_| world.random.one_in(2)).unwrap_or(any);
    join(world, &log, &name)
}

/// Opens the reader of `log` on `link`, at the entry `start` or at the earliest.
fn start_reader(world: &mut World, mut link: Link, log: &str, start: Option<usize>) {
    world.note(format_args!("open the reader of {log} at {start:?}"));
    let stored = world.model.log(log);
    link.try_request(&link::reader(log, READER, start.map(|index| stored.entries[index].0))).unwrap();
    stored.start_at(READER, SubscriptionType::Exclusive, false, start.unwrap_or(0));
    world.consumers.push(Consumer::new(link, log, READER, world.step));
}

fn pick_entry(world: &mut World, log: &str) -> Option<usize> {
    world.random.pick(0..world.model.logs[log].entries.len())
}

pub(super) fn open_reader(world: &mut World) -> Option<()> {
    let log = world.pick_log(|model, log| !model.logs[log].subscriptions.contains_key(READER))?;
    let start = pick_entry(world, &log).filter(|_| world.random.one_in(2));
    start_reader(world, Link::connect(world.owner(&log)), &log, start);
    Some(())
}

/// Returns the number of the reader of `log`, which is opened if necessary, unless it is hung.
pub(super) fn reader_of(world: &mut World, log: &str) -> Option<usize> {
    if !world.model.logs[log].subscriptions.contains_key(READER) {
        let start = world.model.logs[log].entries.len().checked_sub(1);
        start_reader(world, Link::connect(world.owner(log)), log, start);
    }
    world.consumers.iter().position(|consumer| consumer.is_of(log, READER) && !consumer.is_hung)
}

pub(super) fn receive(world: &mut World) -> Option<()> {
    pick_consumer(world).map(|number| receive_on(world, number))
}

/// Grants a few permits, and waits briefly for a message. Only [`drain`] requires that one arrives.
pub(super) fn receive_on(world: &mut World, number: usize) {
    let permits = world.random.pick([1, 4, 20]).unwrap();
    world.note_consumer(number, &format!("raises its permits to {permits}"));
    world.consumers[number].raise_permits(permits);
    for _ in 0..5 {
        std::thread::sleep(Duration::from_millis(2));
        if world.read_deliveries(number) {
            break;
        }
    }
}

/// Delivers new messages to a consumer. Then returns any consumer, its type, and an entry that it holds.
pub(super) fn pick_held(world: &mut World) -> Option<(usize, SubscriptionType, usize)> {
    let number = pick_consumer(world)?;
    let log = world.consumers[number].log.clone();
    if !world.model.logs[&log].is_terminated {
        publishing::publish_to(world, &log);
    }
    receive_on(world, number);
    let mut held = Vec::new();
    for number in 0..world.consumers.len() {
        if !world.consumers[number].is_hung {
            world.read_deliveries(number);
            held.extend(world.unacknowledged(number).into_iter().map(|index| (number, index)));
        }
    }
    let (number, index) = world.random.pick(held)?;
    let Consumer { log, subscription, .. } = &world.consumers[number];
    Some((number, world.model.subscription(log, subscription).kind, index))
}

pub(super) fn acknowledge(world: &mut World) -> Option<()> {
    let (number, kind, index) = pick_held(world)?;
    let is_cumulative = is_ordered(kind) && world.random.one_in(2);
    let batch_size = world.model.logs[&world.consumers[number].log].entries[index].1.batch_size;
    let all_but_first = batch_size.filter(|_| world.random.one_in(2)).map(|size| (1 << size) - 2);
    world.send_ack(number, &[index], is_cumulative, all_but_first.as_slice());
    Some(())
}

/// Requests the redelivery of one entry, or of all.
pub(super) fn redeliver(world: &mut World) -> Option<()> {
    let (number, kind, index) = pick_held(world)?;
    request_redelivery(world, number, kind, index)
}

/// Makes a consumer request the redelivery of the entry `index`, or of all if its `kind` is ordered.
pub(super) fn request_redelivery(
    world: &mut World,
    number: usize,
    kind: SubscriptionType,
    index: usize,
) -> Option<()> {
    let mut request = message!(command::Redeliver { consumer_id: ID });
    let consumer = &mut world.consumers[number];
    let log = world.model.log(&consumer.log);
    if is_ordered(kind) {
        consumer.epoch += 1;
        consumer.held.clear();
        request.consumer_epoch = Some(consumer.epoch);
    } else {
        consumer.held.remove(&index);
        request.message_ids.push(message_id(log.entries[index].0));
        log.subscriptions.get_mut(&consumer.subscription)?.redelivered.insert(index);
    }
    consumer.link.send(&Command::Redeliver(request));
    world.note_consumer(number, &format!("requests the redelivery of entry {index}"));
    Some(())
}

/// Seeks by ID or by time. A reader then reconnects, or disappears and is replaced by one of the same name.
pub(super) fn seek(world: &mut World) -> Option<()> {
    let number = pick_consumer(world)?;
    let (log, name) = (world.consumers[number].log.clone(), world.consumers[number].subscription.clone());
    let mut target = pick_entry(world, &log)?;
    let mut request = message!(command::Seek { consumer_id: ID });
    let stored = &world.model.logs[&log];
    let (id, step) = (stored.entries[target].0, stored.entries[target].1.step);
    if name != READER && world.random.one_in(2) {
        (target, request.publish_time_ms) = (0, Some(publish_time_ms(step)));
    } else {
        request.message_id = Some(message_id(id));
    }
    world.note_consumer(number, &format!("seeks to entry {target}: {request:?}"));
    let mut link = world.consumers.remove(number).link;
    link.try_request(&Command::Seek(request)).unwrap();
    link.await_close();
    world.await_closed_consumers(&log, &name);
    if name != READER {
        let kind = world.model.subscription(&log, &name).kind;
        world.model.log(&log).start_at(&name, kind, true, target);
        return join(world, &log, &name);
    }
    if world.random.one_in(2) {
        start_reader(world, link, &log, Some(target));
    } else {
        world.note("the reader does not reconnect, and its connection stays open");
        let start = pick_entry(world, &log);
        start_reader(world, Link::connect(world.owner(&log)), &log, start);
    }
    Some(())
}

pub(super) fn hang(world: &mut World) -> Option<()> {
    let number = pick_consumer(world)?;
    let permits = world.random.pick([0, 100])?;
    world.note_consumer(number, &format!("hangs with at least {permits} permits"));
    world.consumers[number].raise_permits(permits);
    world.consumers[number].is_hung = true;
    Some(())
}

/// Closes a consumer, or only its connection.
pub(super) fn remove(world: &mut World, number: usize) {
    let is_abrupt = world.consumers[number].is_hung || world.random.one_in(2);
    world.note_consumer(number, if is_abrupt { "disconnects" } else { "closes" });
    let Consumer { mut link, log, subscription, .. } = world.consumers.remove(number);
    if !is_abrupt {
        link.try_request(&link::close_consumer()).unwrap();
    }
    drop(link);
    world.model.log(&log).subscriptions.retain(|name, found| found.is_durable || *name != subscription);
    world.await_disconnects(&log);
}

pub(super) fn close(world: &mut World) -> Option<()> {
    let number = world.random.pick(0..world.consumers.len())?;
    remove(world, number);
    Some(())
}

pub(super) fn unsubscribe(world: &mut World) -> Option<()> {
    let number = pick_consumer(world)?;
    world.note_consumer(number, "unsubscribes by force");
    let Consumer { mut link, log, subscription, .. } = world.consumers.remove(number);
    let request = message!(command::Unsubscribe { consumer_id: ID, force: Some(true) });
    link.try_request(&Command::Unsubscribe(request)).unwrap();
    world.await_closed_consumers(&log, &subscription);
    world.model.log(&log).subscriptions.remove(&subscription);
    Some(())
}

pub(super) fn drain_one(world: &mut World) -> Option<()> {
    let (log, name) = world.random.pick(world.model.subscriptions())?;
    drain(world, &log, &name);
    Some(())
}

/// Publishes a new message, and checks that the subscription receives it and all others that it is owed.
///
/// Hung consumers resume or disconnect first, because they can hold messages.
pub(super) fn drain(world: &mut World, log: &str, name: &str) {
    world.note(format_args!("drain {name} of {log}"));
    for number in (0..world.consumers.len()).rev() {
        let consumer = &mut world.consumers[number];
        let was_hung = consumer.is_of(log, name) && std::mem::take(&mut consumer.is_hung);
        if was_hung && name != READER && world.random.one_in(2) {
            remove(world, number);
        }
    }
    if !world.has_consumers(log, name) {
        join(world, log, name);
    }
    if !world.model.logs[log].is_terminated {
        publishing::publish_to(world, log);
    }
    let numbers = (0..world.consumers.len())
        .filter(|found| world.consumers[*found].is_of(log, name))
        .collect::<Vec<_>>();
    let start = Instant::now();
    while let missing @ [_, ..] = &world.model.subscription(log, name).required().collect::<Vec<_>>()[..] {
        assert!(start.elapsed() < HANG_TIMEOUT, "{name} of {log} did not receive the entries {missing:?}");
        std::thread::sleep(Duration::from_millis(1));
        for &number in &numbers {
            world.consumers[number].raise_permits(10);
            world.read_deliveries(number);
            let indexes = world.unacknowledged(number);
            if !indexes.is_empty() {
                world.send_ack(number, &indexes, false, &[]);
            }
        }
    }
}
