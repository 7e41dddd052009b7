//! Compares what a topic watcher reports with the model.

use std::collections::BTreeSet;

use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::state::is_within;
use super::topics;
use super::world::World;
use crate::client::Client;

fn modelled(world: &World, namespace: &str) -> BTreeSet<String> {
    let logs = world.model.logs.keys().filter(|log| is_within(log, namespace));
    logs.map(|log| format!("persistent://{log}")).collect()
}

/// Watches a namespace while a topic is created, grown or deleted.
pub(super) fn watch(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    world.note(format_args!("watch {namespace}"));
    let mut client = Client::connect(world.server.address());
    let request = message!(command::WatchTopics { namespace: namespace.clone(), pattern: ".*".to_owned() });
    let response = client.request(&Command::WatchTopics(request));
    let Command::WatchTopicsSuccess(success) = response else { panic!("{response:?}") };
    let mut reported = BTreeSet::from_iter(success.topics);
    assert_eq!(reported, modelled(world, &namespace));
    world.random.pick([topics::create, topics::grow, topics::delete])?(world)?;
    while reported != modelled(world, &namespace) {
        let Command::WatchTopicsUpdate(update) = client.response() else { panic!("expected an update") };
        reported.retain(|name| !update.deleted.contains(name));
        reported.extend(update.created);
    }
    Some(())
}
