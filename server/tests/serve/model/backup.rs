//! Backs up the running server, always to the same directory, so that each backup builds on the last.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::process::folio;
use super::world::World;
use super::{consuming, lifecycle, publishing};
use crate::process::Process;

const DIRECTORY: &str = "online-backup";

fn command(world: &mut World) -> Command {
    let mut command = folio("backup");
    command.arg(world.path(DIRECTORY)).arg(format!("--url=http://{}", world.server.http_address()));
    if world.random.one_in(2) {
        command.arg("--unthrottled");
    }
    command
}

fn assert_sound(data: &Path) {
    let inspection = folio("inspect").arg(data).output().unwrap();
    assert!(inspection.status.success(), "{inspection:?}");
}

pub(super) fn back_up(world: &mut World) -> Option<()> {
    let data = world.path(DIRECTORY).join("data");
    if world.random.one_in(3) {
        world.note("start `folio backup`");
        let mut running = Process::spawn(&mut command(world));
        for _ in 0..2 {
            std::thread::sleep(Duration::from_millis(world.random.pick(0..100)?));
            publishing::publish(world);
            consuming::acknowledge(world);
        }

        world.note("kill `folio backup`");
        running.kill();
        // The next backup would replace damaged files.
        if data.exists() {
            assert_sound(&data);
        }
    }

    world.note("back up the running server");
    let mut output = command(world).output().unwrap();
    if String::from_utf8_lossy(&output.stderr).contains("another store") {
        assert!(world.report().contains(" repair: "), "only a repair changes the store's ID");
        fs::remove_dir_all(world.path(DIRECTORY)).unwrap();
        output = command(world).output().unwrap();
    }
    assert!(output.status.success(), "{output:?}");
    if String::from_utf8_lossy(&output.stdout).contains("Kept") {
        assert!(
            world.report().contains("restore the backup"),
            "only a restore makes a backup newer than its store"
        );
    }
    assert_sound(&data);

    // The backup is the store as after a crash. Any later step may restore it.
    lifecycle::copy_store(&data, &world.path("backup"));
    world.backup.insert(world.model.clone()).close("", false);

    if world.random.one_in(3) {
        lifecycle::restore(world);
        consuming::drain_one(world);
    }
    Some(())
}
