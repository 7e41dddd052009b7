//! The admin operations on topics.

use folio_test_support::wait_until;
use folio_wire::protocol::Command;

use super::link::{self, Link};
use super::state::{Log, is_within, namespace_of, topic_of};
use super::world::World;
use super::{catalog, compaction, publishing, subscriptions};
use crate::client::{self, ID};

/// A topic keeps its kind when it is created again, because the remote cluster still has the old one.
const PLAIN: &str = "orders";
const PARTITIONED: &str = "events";

/// Creates a topic, with an admin request or by connecting a producer.
pub(super) fn create_in(world: &mut World, namespace: &str, is_partitioned: bool) {
    let topic = format!("{namespace}/{}", if is_partitioned { PARTITIONED } else { PLAIN });
    let status = if world.model.topics.contains_key(&topic) { 409 } else { 204 };
    let partitions = if is_partitioned { world.random.pick(1..3).unwrap() } else { 0 };
    if status == 204 {
        world.model.set_partitions(&topic, partitions);
    }
    if is_partitioned {
        world.expect(status, "PUT", &format!("persistent/{topic}/partitions"), &partitions.to_string());
    } else if status == 204 && world.random.one_in(2) {
        publishing::publish_to(world, &topic);
    } else {
        world.expect(status, "PUT", &format!("persistent/{topic}"), "");
    }
}

pub(super) fn create(world: &mut World) -> Option<()> {
    let (namespace, is_partitioned) =
        (world.random.pick(&world.model.namespaces)?.clone(), world.random.one_in(2));
    create_in(world, &namespace, is_partitioned);
    Some(())
}

pub(super) fn grow(world: &mut World) -> Option<()> {
    let growable = world.model.topics.iter().filter(|(_, count)| (1..3).contains(*count));
    let (topic, count) = world.random.pick(growable).map(|(topic, count)| (topic.clone(), count + 1))?;
    world.change("POST", &format!("persistent/{topic}/partitions"), &count.to_string());
    world.model.set_partitions(&topic, count);
    if world.random.one_in(2) {
        world.change("POST", &format!("persistent/{topic}/createMissedPartitions"), "");
    }
    Some(())
}

/// Returns the logs in `scope` that have a producer or a consumer.
pub(super) fn logs_in_use(world: &World, scope: &str) -> Vec<String> {
    let logs = world.producers.keys().chain(world.consumers.iter().map(|consumer| &consumer.log));
    logs.filter(|log| is_within(log, scope)).cloned().collect()
}

/// Checks that the clients of deleted partitions cannot create them again by reconnecting.
pub(super) fn reconnect_to_deleted(world: &mut World, logs: &[String]) {
    for log in logs.iter().filter(|log| topic_of(log) != *log) {
        world.note(format_args!("a client of {log} reconnects"));
        let request =
            if world.random.one_in(2) { link::producer(log) } else { client::subscribe(log, "audit", ID) };
        let Some(owner) = world.find_owner(log) else { continue };
        let result = Link::connect(owner).try_request(&request);
        assert!(result.is_err(), "{log} was created without its partitioned topic");
    }
}

/// Deletes a topic or one partition.
pub(super) fn delete(world: &mut World) -> Option<()> {
    let log = world.pick_log(|_, _| true)?;
    let (topic, mut force) = (topic_of(&log), !world.random.one_in(3));
    let (scope, suffix) =
        if topic == log || world.random.one_in(4) { (&*log, "") } else { (topic, "/partitions") };
    // Whether a replicated partition needs force depends on whether it has been stored yet.
    force |= world.model.replicates(&log);
    let (in_use, path) = (logs_in_use(world, scope), format!("persistent/{scope}{suffix}?force={force}"));
    if !force && !in_use.is_empty() {
        world.expect(412, "DELETE", &path, "");
        return Some(());
    }
    world.change("DELETE", &path, "");
    world.await_closed_clients(scope);
    if scope == topic {
        world.model.delete(topic);
        reconnect_to_deleted(world, &in_use);
    } else {
        *world.model.log(&log) = Log::default();
    }
    catalog::check(world)
}

/// Unloads a topic or a log.
pub(super) fn unload_scope(world: &mut World, scope: &str) {
    world.change("PUT", &format!("persistent/{scope}/unload"), "");
    world.await_closed_clients(scope);
    world.model.close(scope, true);
}

pub(super) fn unload(world: &mut World) -> Option<()> {
    let log = world.pick_log(|_, _| true)?;
    if world.random.one_in(4) {
        let namespace = namespace_of(&log);
        world.change("PUT", &format!("namespaces/{namespace}/unload"), "");
        world.await_closed_clients(namespace);
        world.model.close(namespace, true);
    } else {
        unload_scope(world, topic_of(&log));
    }
    Some(())
}

pub(super) fn terminate(world: &mut World) -> Option<()> {
    let log = world.pick_log(|model, log| !model.logs[log].entries.is_empty())?;
    let topic = topic_of(&log);
    let suffix = if topic == log { "" } else { "/partitions" };
    world.expect(200, "POST", &format!("persistent/{topic}/terminate{suffix}"), "");
    world.await_closed_producers(topic);
    world.model.logs_in(topic).for_each(|log| log.is_terminated = true);
    Some(())
}

/// Checks that a log without retention releases its acknowledged entries, whatever its reader does.
pub(super) fn check_trimming(world: &mut World) -> Option<()> {
    // The cursors of replication, deduplication and transactions advance in their own time.
    let log = world.pick_log(|model, log| {
        let is_held = model.retains_all(log) || model.replicates(log) || model.deduplicates(log);
        !is_held && !model.logs[log].is_terminated && !model.logs[log].has_transactions
    })?;
    let target = world.model.logs[&log].entries.len() + 12;
    while world.model.logs[&log].entries.len() < target {
        publishing::publish_to(world, &log);
    }
    subscriptions::skip_backlogs(world, &log);
    compaction::release(world, &log);
    wait_until(&format!("{log} is trimmed to two ledgers"), || {
        world.get(&format!("persistent/{log}/internalStats"))["numberOfEntries"].as_u64().unwrap() <= 10
    });
    Some(())
}

/// Creates a non-persistent topic, sends a message through it, and unloads or deletes it.
pub(super) fn use_non_persistent(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    let (name, path) =
        (format!("non-persistent://{namespace}/ticks"), format!("non-persistent/{namespace}/ticks"));
    world.change("PUT", &path, "");
    let (mut consumer, mut producer) = (Link::connect(world.owner(&name)), Link::connect(world.owner(&name)));
    consumer.try_request(&client::subscribe(&name, "audit", ID)).unwrap();
    consumer.send(&link::flow(1));
    producer.try_request(&link::producer(&name)).unwrap();
    producer.client.publish(0, b"tick");
    assert!(matches!(consumer.client.response(), Command::Message(_)));
    if world.random.one_in(2) {
        world.change("PUT", &format!("{path}/unload"), "");
    } else {
        world.change("DELETE", &format!("{path}?force=true"), "");
    }
    consumer.await_close();
    producer.await_close();
    Some(())
}
