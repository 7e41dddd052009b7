//! The age of a backlog, and the quota on it.

use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Value, json};

use super::link::{self, Link, STEP_MS, now_ms, publish_time_ms};
use super::state::Model;
use super::world::World;
use super::{publishing, subscriptions};
use crate::client::{self, ID};

/// Returns a topic without partitions in which only consumers and operators acknowledge messages.
fn pick_topic(world: &mut World, filter: fn(&Model, &str) -> bool) -> Option<String> {
    world.pick_log(|model, log| {
        let has_durable = model.logs[log].subscriptions.values().any(|subscription| subscription.is_durable);
        has_durable
            && model.topics.contains_key(log)
            && !model.drops(log)
            && !model.logs[log].is_terminated
            && filter(model, log)
    })
}

/// Sets a quota that the messages of `step` and of all earlier steps exceed, and returns its path.
fn set_quota(world: &mut World, log: &str, step: u64, policy: &str) -> String {
    let path = format!("persistent/{log}/backlogQuota?backlogQuotaType=message_age");
    let seconds = (now_ms() - publish_time_ms(step) - STEP_MS / 2) / 1_000;
    world.change("POST", &path, &json!({ "limitTime": seconds, "policy": policy }).to_string());
    path
}

fn stats(world: &World, log: &str) -> Value {
    world.get(&format!("persistent/{log}/stats"))
}

/// Evicts the messages up to a random step. All later ones must still be delivered.
pub(super) fn evict(world: &mut World) -> Option<()> {
    let log = pick_topic(world, |model, log| !model.logs[log].entries.is_empty())?;
    let step = world.random.pick(&world.model.logs[&log].entries)?.1.step;
    let path = set_quota(world, &log, step, "consumer_backlog_eviction");

    let modelled = world.model.log(&log);
    let end = modelled.first_of_step(step + 1);
    for subscription in modelled.subscriptions.values_mut() {
        subscription.make_optional(0..end);
    }
    world.model.apply_policies();

    // Eviction spares the messages that the consumers of a compacted topic need.
    wait_until("the old messages are evicted", || {
        let stats = stats(world, &log);
        !stats["subscriptions"]["__compaction"].is_null()
            || stats["oldestBacklogMessageAgeSeconds"].as_i64() < stats["backlogQuotaLimitTime"].as_i64()
    });
    world.change("DELETE", &path, "");
    Some(())
}

/// Checks that an old backlog refuses producers until it has been skipped.
pub(super) fn refuse(world: &mut World) -> Option<()> {
    let log = pick_topic(world, |model, log| !model.replicates(log))?;
    publishing::publish_batches(world, &log);
    publishing::close_producer(world, &log);
    let path = set_quota(world, &log, world.step, "producer_exception");

    // The model's producer may be exempt, because it has left a chunked message unfinished.
    wait_until("the quota has been checked, and refuses a new producer", || {
        let response = Link::connect(world.owner(&log)).request(&client::producer(&log, ID));
        matches!(&response, Command::Error(error) if error.error() == ErrorCode::ProducerRejectedByQuota)
    });

    subscriptions::skip_backlogs(world, &log);
    assert_eq!(stats(world, &log)["oldestBacklogMessageAgeSeconds"], -1);
    let mut producer = Link::connect(world.owner(&log));
    producer.try_request(&link::producer(&log)).unwrap();
    world.producers.insert(log, producer);
    world.change("DELETE", &path, "");
    Some(())
}
