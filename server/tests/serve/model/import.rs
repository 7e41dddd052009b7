//! Some runs on a cluster begin on a single server, and import its store halfway.

use super::cluster::Cluster;
use super::world::World;
use super::{catalog, lifecycle};

pub(super) fn begins_on_one_server(seed: u64) -> bool {
    seed % 4 == 1
}

/// Stops or kills the server, imports its store, and continues on two brokers.
pub(super) fn import(world: &mut World) {
    let is_clean = world.random.one_in(2);
    lifecycle::shut_down(world, is_clean);

    let cluster = Cluster::new(world.seed);
    world.settings.extend(cluster.settings());
    world.cluster = Some(cluster);

    let mut command = super::process::folio("import");
    command.arg(world.path("data")).args(world.settings.iter().map(|setting| format!("--set={setting}")));
    let output = command.arg("--resume-replication").output().unwrap();
    world.note(format_args!("import: {}", String::from_utf8_lossy(&output.stdout)));
    assert!(output.status.success(), "{output:?}");

    lifecycle::start(world);
    catalog::check(world);
}
