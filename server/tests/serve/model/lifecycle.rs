//! The operations that end the server: stops, crashes, repairs, damage, backups and restores.
#![expect(clippy::unnecessary_wraps, reason = "all operations have the same signature")]

use std::fs;
use std::path::Path;

use folio_broker::ledger::storage::layer::RealDirectory;
use folio_broker::ledger::storage::{FileOptions, FileStorage};
use serde_json::Value;

use super::process::{folio, serve};
use super::world::World;
use super::{catalog, cluster, replication};

const METADATA: &str = "metadata.redb";

/// Ends the server with SIGTERM or SIGKILL while its clients are connected.
pub(super) fn shut_down(world: &mut World, is_clean: bool) {
    world.note(if is_clean { "stop the server" } else { "kill the server" });
    let clients = (std::mem::take(&mut world.producers), std::mem::take(&mut world.consumers));
    let peer = world.cluster.as_mut().and_then(|cluster| cluster.peer.take());
    if is_clean {
        world.server.stop_with(|| drop(clients));
        if let Some(mut peer) = peer {
            peer.stop();
        }
    } else {
        drop(peer);
        world.server.kill();
    }
    world.model.close("", is_clean);
}

pub(super) fn start(world: &mut World) {
    let data = world.cluster.is_none().then(|| world.path("data"));
    let started = serve(data.as_deref(), &world.settings, &world.path("log"));
    world.server = started.expect("the server did not start");
    cluster::start_peer(world);
}

pub(super) fn stop(world: &mut World) -> Option<()> {
    shut_down(world, true);
    start(world);
    Some(())
}

pub(super) fn crash(world: &mut World) -> Option<()> {
    shut_down(world, false);
    start(world);
    Some(())
}

/// Moves every ledger to the store's archive, as happens by itself in a much larger store.
pub(super) fn archive(world: &mut World) -> Option<()> {
    let is_clean = world.random.one_in(2);
    shut_down(world, is_clean);
    world.note("archive every ledger");

    let directory = RealDirectory::new(world.path("data"));
    let (log, mut stepper, _) = FileStorage::open_stepped(directory, FileOptions::default()).unwrap();
    stepper.archive_all().unwrap();
    assert_eq!(stepper.resident_items(), 0);
    stepper.finish();
    drop(log);

    start(world);
    Some(())
}

/// Replaces the directory `to` with a copy of the store `from`.
pub(super) fn copy_store(from: &Path, to: &Path) {
    let _may_be_missing = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Repairs a store that has lost nothing, and serves the copy.
pub(super) fn repair(world: &mut World) -> Option<()> {
    let (is_clean, data, repaired) = (world.random.one_in(2), world.path("data"), world.path("repaired"));
    shut_down(world, is_clean);
    let metadata = fs::read(data.join(METADATA)).unwrap();
    if let Some(shortened) = metadata.strip_suffix(&[0]).filter(|_| world.random.one_in(3)) {
        world.note("cut the last byte, a zero, from the metadata");
        fs::write(data.join(METADATA), shortened).unwrap();
    }
    let output =
        folio("repair").arg(&data).arg("--into").arg(&repaired).arg("--resume-replication").output().unwrap();
    world.note(format_args!("repair: {}", String::from_utf8_lossy(&output.stdout)));
    assert!(output.status.success(), "{output:?}");
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&repaired, &data)).unwrap();
    start(world);
    catalog::check(world)
}

/// Flips a bit in a record of the catalogue, and checks that the server refuses that copy of the store.
pub(super) fn damage_record(world: &mut World) -> Option<()> {
    let is_set = |name| {
        world
            .model
            .settings
            .keys()
            .any(|(scope, found)| *found == name && world.model.namespaces.contains(scope))
    };
    let field = if is_set("retention") { "retentionTimeInMinutes" } else { "brokerServiceUrl" };
    shut_down(world, true);
    world.note(format_args!("flip a bit of `{field}` in a copy of the store"));
    let (copy, log) = (world.path("damaged"), world.path("damaged.log"));
    copy_store(&world.path("data"), &copy);
    let mut metadata = fs::read(copy.join(METADATA)).unwrap();
    // The file also has outdated copies of the record.
    for start in 0..metadata.len() {
        if metadata[start] == field.as_bytes()[0] && metadata[start..].starts_with(field.as_bytes()) {
            metadata[start] ^= 1;
        }
    }
    fs::write(copy.join(METADATA), metadata).unwrap();
    assert!(serve(Some(&copy), &world.settings, &log).is_none(), "the server ignored a damaged record");
    assert!(fs::read_to_string(&log).unwrap().contains("folio repair"), "{:?}", fs::read_to_string(&log));
    fs::remove_file(log).unwrap();
    start(world);
    Some(())
}

pub(super) fn back_up(world: &mut World) -> Option<()> {
    shut_down(world, true);
    world.note("back up the store");
    copy_store(&world.path("data"), &world.path("backup"));
    world.backup = Some(world.model.clone());
    start(world);
    Some(())
}

/// Returns to the last backup, after the remote cluster has received the later messages.
pub(super) fn restore(world: &mut World) -> Option<()> {
    let backup = world.backup.clone()?;
    replication::check_remote(world);
    if world.random.one_in(2) {
        replication::stop_remote(world);
    }
    shut_down(world, false);

    if world.random.one_in(2) {
        world.note("restore the backup by copying it");
        copy_store(&world.path("backup"), &world.path("data"));
    } else {
        world.note("restore the backup with `folio restore`");
        fs::remove_dir_all(world.path("data")).unwrap();
        let output = folio("restore")
            .arg(world.path("backup"))
            .arg("--data")
            .arg(world.path("data"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    world.model = backup;
    replication::allow_duplicates(world);
    start(world);
    world.change("POST", "brokers/resume-replication", "");
    catalog::check(world)
}

/// Stops the server, and checks that its store has no entries, and no ledgers except the catalogue's.
pub(super) fn check_store_is_empty(world: &mut World) {
    shut_down(world, true);
    let output = folio("inspect").arg(world.path("data")).arg("--json").output().unwrap();
    let store: Value = serde_json::from_slice(&output.stdout).unwrap();
    let list = |name: &str| store[name].as_array().unwrap().iter();
    assert!(output.status.success(), "{store}");
    assert!(list("ledgers").all(|ledger| ledger["bytes"] == 0), "{store}");
    assert!(
        list("managed").all(|ledger| ledger["name"].as_str().unwrap().starts_with("folio://server/")),
        "{store}"
    );
}
