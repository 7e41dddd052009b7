//! Loads one broker of a cluster until it sheds topics, while the model's clients stay connected.

use std::time::{Duration, Instant};

use folio_wire::protocol::Command;
use serde_json::json;

use super::memory::SCRATCH;
use super::world::World;
use crate::client::{Client, ID, producer, send, subscribe};

/// Shedding starts after half a minute of imbalance, which a change of owners can restart.
const MAX_TIME: Duration = Duration::from_secs(180);
const HOT_TOPICS: usize = 4;

/// Returns `true` if the current owner of `topic` has confirmed the message `sequence`.
fn try_publish(world: &World, topic: &str, sequence: u64) -> bool {
    let mut client = Client::connect(world.owner(topic));
    if !matches!(client.request(&producer(topic, ID)), Command::ProducerSuccess(_)) {
        return false;
    }

    client.write(&send(sequence, &vec![0; 50 << 10]));
    matches!(client.read(), Some((Command::SendReceipt(_), _)))
}

/// Checks that `topic` has the messages `0..count` in order. One that had no receipt may be repeated.
fn assert_delivers(world: &World, topic: &str, count: u64) {
    let mut consumer = Client::connect(world.owner(topic));
    consumer.succeed(&subscribe(topic, "reader", ID));
    consumer.flow(u32::MAX >> 1);

    let mut next = 0;
    while next < count {
        let (_, sequence, _) = consumer.message();
        assert!(sequence == next || sequence + 1 == next, "{topic} has {sequence} instead of {next}");
        next = sequence + 1;
    }
}

pub(super) fn shed_load(world: &mut World) -> Option<()> {
    world.cluster.as_ref()?.peer.as_ref()?;
    let owners: Vec<_> = world.model.logs.keys().map(|log| (log.clone(), world.owner(log))).collect();
    world.change("PUT", &format!("tenants/{SCRATCH}"), &json!({ "allowedClusters": ["local"] }).to_string());
    world.change("PUT", &format!("namespaces/{SCRATCH}/hot"), "");

    let busy = world.server.address();
    let names = (0..).map(|number| format!("persistent://{SCRATCH}/hot/{}-{number}", world.step));
    let topics: Vec<_> = names.filter(|topic| world.owner(topic) == busy).take(HOT_TOPICS).collect();
    for topic in &topics {
        let path = topic.replacen("://", "/", 1);
        world.change("PUT", &path, "");
        world.change("PUT", &format!("{path}/subscription/reader"), "");
    }

    let deadline = Instant::now() + MAX_TIME;
    let mut count = 0;
    while topics.iter().all(|topic| world.owner(topic) == busy) {
        for topic in &topics {
            while !try_publish(world, topic, count) {
                assert!(Instant::now() < deadline, "{topic} confirms nothing");
            }
        }
        count += 1;
        assert!(Instant::now() < deadline, "no topic was shed");
        std::thread::sleep(Duration::from_millis(250));
    }

    // The other bundles of the same move may still be moving.
    std::thread::sleep(Duration::from_secs(2));
    for topic in &topics {
        assert_delivers(world, topic, count);
    }
    world.change("DELETE", &format!("tenants/{SCRATCH}?force=true"), "");

    for (log, _) in owners.iter().filter(|(log, owner)| world.owner(log) != *owner).collect::<Vec<_>>() {
        world.note(format_args!("{log} was shed too"));
        world.await_closed_clients(log);
        world.model.close(log, true);
    }
    Some(())
}
