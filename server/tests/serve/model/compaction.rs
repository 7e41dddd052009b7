//! The operations that compact a log, and the compacted readers and consumers that check it.
//!
//! A compacted read has ascending IDs and original contents, reaches the last ID that it was told, and gives the
//! same table as all messages that were published, even if it is interrupted and resumed.

use std::collections::BTreeMap;

use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, InitialPosition};
use folio_wire::{Batch, Entry, message};

use super::link::{self, CHUNKS, Link, message_id};
use super::state::{Id, Log, Message, is_within, topic_of};
use super::world::World;
use super::{cluster, lifecycle, publishing, topics};
use crate::client::ID;

/// The subscriptions that the model of a log does not list.
pub(super) const UNLISTED: [&str; 3] = ["__compaction", "table", crate::acks::peer::SUBSCRIPTION];
const THRESHOLD: &str = "compactionThreshold";

/// What is known of a log that retains its values.
#[derive(Clone, Debug)]
pub(super) struct Compaction {
    /// The entries before this index may have been trimmed first.
    first: usize,
    /// The entries before this index have been compacted.
    horizon: usize,
    /// What a reader that is not connected has read.
    view: View,
}

#[derive(Clone, Debug, Default)]
struct View {
    /// The sequence ID and the batch index of each key's last message, and whether that is a tombstone.
    table: BTreeMap<usize, (u64, u32, bool)>,
    /// The last complete message.
    last: Option<Id>,
    /// The sequence ID of a chunked message, and the number of its chunks so far.
    chunks: Option<(u64, u32)>,
}

impl View {
    /// Applies the messages of an entry that `ack_set` selects. Returns the keys that they replace.
    fn apply(&mut self, id: Id, message: &Message, ack_set: &[u64]) -> Vec<usize> {
        if let Some(chunk) = message.chunk {
            if chunk == 0 || self.chunks == Some((message.sequence, chunk)) {
                self.chunks = Some((message.sequence, chunk + 1));
            }
            if self.chunks.take_if(|(_, count)| *count == CHUNKS).is_none() {
                return Vec::new();
            }
        }
        self.last = Some(id);
        let slots =
            message.slots().filter(|(index, ..)| ack_set.first().is_none_or(|bits| bits >> index & 1 == 1));
        let insert = |(index, key, is_tombstone)| {
            self.table.insert(key, (message.sequence, index, is_tombstone)).map(|_| key)
        };
        slots.filter_map(insert).collect()
    }

    fn of(entries: &[(Id, Message)]) -> Self {
        let mut view = Self::default();
        for (id, message) in entries {
            view.apply(*id, message, &[]);
        }
        view
    }

    /// Asserts that this is the table of `log`. A value that was trimmed before the first run may be missing.
    fn check(&self, log: &Log) {
        let required = View::of(&log.entries[log.compaction.as_ref().unwrap().first..]).table;
        let value =
            |found: Option<&(u64, u32, bool)>| found.filter(|(.., is_tombstone)| !is_tombstone).copied();
        for (key, last) in View::of(&log.entries).table {
            let found = value(self.table.get(&key));
            let may_be_trimmed = !required.contains_key(&key) && found.is_none();
            assert!(found == value(Some(&last)) || may_be_trimmed, "key {key} is {found:?}, not {last:?}");
        }
    }
}

fn enable(log: &mut Log) -> &mut Compaction {
    log.compaction.get_or_insert(Compaction { first: log.retained_from, horizon: 0, view: View::default() })
}

fn wait_for_run(world: &World, log: &str) -> serde_json::Value {
    let mut state = serde_json::Value::Null;
    wait_until(&format!("the compaction of {log} has ended"), || {
        state = world.get(&format!("persistent/{log}/compaction"));
        state["status"] != "RUNNING"
    });
    state
}

fn start(world: &mut World, log: &str) {
    world.note(format_args!("compact {log}"));
    // A threshold may have started a run.
    wait_until(&format!("a compaction of {log} starts"), || {
        let (status, body) = world.request("PUT", &format!("persistent/{log}/compaction"), "");
        assert!(status == 204 || status == 409, "{status}: {body}");
        status == 204
    });
}

fn compact_log(world: &mut World, name: &str) {
    start(world, name);
    let state = wait_for_run(world, name);
    assert_eq!(state["status"], "SUCCESS", "{state}");
    let log = world.model.log(name);
    let end = log.entries.len();
    enable(log).horizon = end;
}

/// Compacts `log` if it retains entries for that.
pub(super) fn release(world: &mut World, log: &str) {
    if world.get(&format!("persistent/{log}/stats"))["subscriptions"].get(UNLISTED[0]).is_some() {
        compact_log(world, log);
    }
}

/// Closes the clients of `log`, with an unload, a crash or a failover.
fn interrupt(world: &mut World, log: &str) {
    let ended = match world.random.below(4) {
        0 => lifecycle::crash(world),
        1 => cluster::fail_over(world),
        _ => None,
    };
    if ended.is_none() {
        topics::unload_scope(world, log);
    }
}

pub(super) fn compact(world: &mut World) -> Option<()> {
    let log = world.pick_log(|_, _| true)?;
    if world.random.one_in(4) {
        start(world, &log);
        interrupt(world, &log);
    } else {
        compact_log(world, &log);
    }
    Some(())
}

pub(super) fn change_threshold(world: &mut World) -> Option<()> {
    let log = world.pick_log(|_, _| true)?;
    let (topic, path) = (topic_of(&log), format!("persistent/{}/{THRESHOLD}", topic_of(&log)));
    if world.model.settings.remove(&(topic.to_owned(), THRESHOLD)).is_some() {
        assert_eq!(world.get(&path), 1);
        world.change("DELETE", &path, "");
    } else {
        world.change("POST", &path, "1");
        world.model.settings.insert((topic.to_owned(), THRESHOLD), 1.into());
        let used = world
            .model
            .logs
            .iter_mut()
            .filter(|(name, log)| is_within(name, topic) && !log.entries.is_empty());
        for (name, horizon) in used.map(|(name, log)| (name.clone(), enable(log).horizon)).collect::<Vec<_>>()
        {
            // A closed topic stores its compaction when it is next opened, if it still has the threshold then.
            check_horizon(world, &name, horizon);
        }
    }
    Some(())
}

pub(super) fn drop_values(world: &mut World) -> Option<()> {
    let log = world.pick_log(|model, log| model.logs[log].compaction.is_some())?;
    world.change("DELETE", &format!("persistent/{log}/subscription/{}", UNLISTED[0]), "");
    world.model.log(&log).compaction = None;
    Some(())
}

/// Asserts that the server has not forgotten the compaction of the first `horizon` entries.
fn check_horizon(world: &World, name: &str, horizon: usize) {
    let stats = world.get(&format!("persistent/{name}/internalStats"));
    let position =
        stats["cursors"][UNLISTED[0]]["markDeletePosition"].as_str().expect("compaction is not enabled");
    let (ledger, entry) = position.split_once(':').unwrap();
    let last = world.model.logs[name].entries[..horizon].last().map(|(id, _)| *id);
    assert!(
        last <= Some((ledger.parse().unwrap(), entry.parse().unwrap())),
        "the horizon is back at {position}"
    );
}

/// A compacted consumer or reader.
struct Follower {
    link: Link,
    log: String,
    previous: Option<Id>,
    unacked: Vec<Id>,
}

impl Follower {
    /// Connects a durable consumer, or a reader that starts at `start`.
    fn connect(world: &World, log: &str, is_durable: bool, start: Option<Id>) -> Self {
        let mut link = Link::connect(world.owner(log));
        let Command::Subscribe(mut request) = link::reader(log, UNLISTED[1], start) else { unreachable!() };
        (request.read_compacted, request.durable) = (Some(true), Some(is_durable));
        request.initial_position = Some(InitialPosition::Earliest.into());
        link.try_request(&Command::Subscribe(request)).unwrap();
        Self { link, log: log.to_owned(), previous: None, unacked: Vec::new() }
    }

    fn last_id(&mut self) -> Id {
        match self
            .link
            .request(&Command::GetLastMessageId(message!(command::ConsumerRequest { consumer_id: ID })))
        {
            Command::GetLastMessageIdResponse(response) => {
                (response.last_message_id.ledger, response.last_message_id.entry)
            }
            other => panic!("expected a message ID, not {other:?}"),
        }
    }

    /// Receives, checks and acknowledges up to `count` entries, but none after `last`.
    ///
    /// Returns the indexes of the entries that have replaced a value in `view`.
    fn read(&mut self, world: &mut World, view: &mut View, last: Id, count: usize) -> Vec<usize> {
        let (mut received, mut replacing) = (Vec::new(), Vec::new());
        while received.len() < count && last.1 >= 0 && self.previous.max(view.last) < Some(last) {
            self.link.send(&link::flow(5));
            let mut event = None;
            wait_until(&format!("{} delivers up to {last:?} after {received:?}", self.log), || {
                event =
                    self.link.poll().filter(|(command, _)| !matches!(command, Command::ReachedEndOfTopic(_)));
                event.is_some()
            });
            let Some((Command::Message(delivery), entry)) = event else { panic!("unexpected: {event:?}") };
            let id = (delivery.message_id.ledger, delivery.message_id.entry);
            assert!(self.previous.replace(id) < Some(id), "{id:?} does not ascend");
            let entries = &world.model.logs[&self.log].entries;
            let index = entries.iter().position(|(found, _)| *found == id).expect("the ID was not published");
            check_contents(&entries[index].1, &entry, &delivery.ack_set);
            if !view.apply(id, &entries[index].1, &delivery.ack_set).is_empty() {
                replacing.push(index);
            }
            received.push(id);
        }
        world.note(format_args!("the compacted consumer of {} receives {received:?}", self.log));
        // As clients do, this leaves the chunks of an incomplete message unacknowledged.
        self.unacked.append(&mut received);
        let complete = self.unacked.extract_if(.., |id| Some(*id) <= view.last);
        let message_ids = complete.map(message_id).collect();
        let response = self.link.request(&Command::Ack(message!(command::Ack {
            consumer_id: ID,
            message_ids,
            request_id: Some(1)
        })));
        assert!(
            matches!(&response, Command::AckResponse(response) if response.error.is_none()),
            "{response:?}"
        );
        replacing
    }

    fn close(mut self) {
        self.link.try_request(&link::close_consumer()).unwrap();
    }
}

/// Asserts that the messages of `entry` that `ack_set` selects are those of `sent`.
fn check_contents(sent: &Message, entry: &[u8], ack_set: &[u64]) {
    let (Some(size), [bits]) = (sent.batch_size, ack_set) else {
        return assert!(sent.matches(entry), "{sent:?}");
    };
    let (entry, payload) = (Entry::parse(entry).unwrap(), sent.payload());
    assert_eq!((entry.metadata.sequence_id, entry.metadata.messages_in_batch), (sent.sequence, Some(size)));
    for (index, (found, original)) in
        Batch::new(size, entry.payload).zip(Batch::new(size, &payload)).enumerate()
    {
        let [found, original] =
            [found, original].map(Result::unwrap).map(|each| (each.partition_key, each.payload));
        assert!(bits >> index & 1 == 0 || found == original, "index {index} of {sent:?}");
    }
}

fn publish_and_compact(world: &mut World, log: &str) {
    publishing::publish_to(world, log);
    compact_log(world, log);
}

/// Reads a whole table, which must have been compacted, and continues the view of an earlier reader.
pub(super) fn read(world: &mut World) -> Option<()> {
    let log = world.pick_log(|model, log| model.logs[log].compaction.is_some())?;
    let Compaction { horizon, view: mut resumed, .. } = world.model.logs[&log].compaction.clone()?;
    check_horizon(world, &log, horizon);
    let (mut reader, mut view) = (Follower::connect(world, &log, false, None), View::default());
    let last = reader.last_id();
    let replacing = reader.read(world, &mut view, last, usize::MAX);
    assert!(replacing.iter().all(|index| *index >= horizon), "{replacing:?} replace compacted values");
    view.check(&world.model.logs[&log]);
    reader.close();

    let mut reader = Follower::connect(world, &log, false, resumed.last);
    let (last, count) = (reader.last_id(), world.random.pick([1, 3, usize::MAX])?);
    reader.read(world, &mut resumed, last, count);
    if count == usize::MAX {
        resumed.check(&world.model.logs[&log]);
    }
    reader.close();
    world.model.log(&log).compaction.as_mut()?.view = resumed;
    world.await_disconnects(&log);
    Some(())
}

/// Reads a table with a durable subscription, while the log is compacted and the consumer is disconnected.
pub(super) fn consume(world: &mut World) -> Option<()> {
    let log = world
        .pick_log(|model, log| model.logs[log].compaction.is_some() && !model.logs[log].is_terminated)?;
    let (mut consumer, mut view) = (Follower::connect(world, &log, true, None), View::default());
    let (promised, count) = (consumer.last_id(), world.random.below(4));
    consumer.read(world, &mut view, promised, count);
    publish_and_compact(world, &log);
    if world.random.one_in(2) {
        consumer.read(world, &mut view, promised, usize::MAX);
    } else {
        interrupt(world, &log);
        drop(consumer);
        world.await_disconnects(&log);
        publish_and_compact(world, &log);
        consumer = Follower::connect(world, &log, true, None);
    }
    let last = consumer.last_id();
    consumer.read(world, &mut view, last, usize::MAX);
    view.check(&world.model.logs[&log]);
    wait_until(&format!("the compacted consumer of {log} has no backlog"), || {
        world.get(&format!("persistent/{log}/stats"))["subscriptions"][UNLISTED[1]]["msgBacklog"] == 0
    });
    let unsubscribe = Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID }));
    consumer.link.try_request(&unsubscribe).unwrap();
    Some(())
}
