//! Reaches a log through the broker that does not own it.

use folio_wire::protocol::Command;

use super::link::{self, Link};
use super::publishing;
use super::world::World;
use crate::cluster::relay::connect_through;

/// Publishes through a relay, and reads the new entries back through another if the log retains them.
pub(super) fn publish_and_read(world: &mut World) -> Option<()> {
    let peer = world.cluster.as_ref().filter(|cluster| cluster.relays)?.peer.as_ref()?.address();
    let log = world.pick_log(|model, log| !model.logs[log].is_terminated)?;
    let owner = world.owner(&log);
    let entry = if owner == peer { world.server.address() } else { peer };

    publishing::close_producer(world, &log);
    world.note(format_args!("connect to {log} through a relay"));
    let mut producer = Link::new(connect_through(entry, owner));
    producer.try_request(&link::producer(&log)).unwrap();
    world.producers.insert(log.clone(), producer);

    let first = world.model.logs[&log].entries.len();
    publishing::publish_to(world, &log);

    // The owner must notice a client that disappears from the relay without closing its producer.
    world.producers.remove(&log);
    world.await_disconnects(&log);

    if world.model.retains_all(&log) {
        let published = &world.model.logs[&log].entries[first..];
        let mut reader = Link::new(connect_through(entry, owner));
        reader.try_request(&link::reader(&log, "inspector", Some(published[0].0))).unwrap();
        reader.send(&link::flow(1_000));
        for (_, message) in published {
            let (command, entry) = reader.client.read().expect("the relay closed the connection");
            assert!(matches!(command, Command::Message(_)) && message.matches(&entry), "{command:?}");
        }
        reader.try_request(&link::close_consumer()).unwrap();
    }
    Some(())
}
