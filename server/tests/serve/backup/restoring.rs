//! `folio restore`, and the first start on a plain copy of a backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Program;

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{Ack, MessageId};

use super::{copy_files, run};
use crate::client::{Client, ID, http};
use crate::compatibility::unpack;

const SEGMENT: &str = "segment-00000000";

/// A stopped server in `data`, with ten unacknowledged messages, and its backup in `backup`.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(TempDir::new("restore"));
        let server = site.serve("data");
        drop(Client::consumer(&server, "orders", "billing"));
        publish(&server, 10);
        assert_eq!(run(&server, &site.path("backup"), &["--unthrottled"]).0, Some(0));
        server.shutdown().unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn serve(&self, name: &str) -> Server {
        Server::builder().open(self.path(name)).unwrap()
    }

    /// Runs `folio`, and checks its exit code, and that it prints `text`.
    #[track_caller]
    fn expect(&self, arguments: &str, code: i32, text: &str) {
        let mut program = Program::new(env!("CARGO_BIN_EXE_folio"));
        program.env_remove("FOLIO_TOKEN").current_dir(self.0.path()).args(arguments.split(' '));
        let output = program.output().unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && printed.contains(text), "{arguments}: {printed}");
    }

    #[track_caller]
    fn expect_no_start(&self, name: &str, text: &str) {
        let error = Server::builder().open(self.path(name)).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}

fn publish(server: &Server, count: u64) -> Vec<MessageId> {
    let mut producer = Client::producer(server, "orders");
    (0..count).map(|number| producer.publish(number, format!("order {number}").as_bytes())).collect()
}

fn backlog(server: &Server) -> u64 {
    let (_, stats) = http(server, "GET", "persistent/public/default/orders/stats", "");
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    stats["subscriptions"]["billing"]["msgBacklog"].as_u64().unwrap()
}

/// Zeroes a segment from `text` on, as a power loss does to a copy that was not synced.
fn zero_from(directory: &Path, text: &str) {
    let path = directory.join(SEGMENT);
    let bytes = fs::read(&path).unwrap();
    let offset = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();

    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(offset as u64).and_then(|()| file.set_len(bytes.len() as u64)).unwrap();
}

#[test]
fn late_acknowledgements_remove_nothing_however_often_a_backup_is_restored() {
    let site = Site::new();
    copy_files(&site.path("data"), &site.path("stopped"));
    let original = site.serve("data");
    let last_stored = Client::consumer(&original, "orders", "billing").last_message_id();
    let mut lost = publish(&original, 10);
    original.shutdown().unwrap();

    for name in ["restored", "copied", "repaired", "from-stopped"] {
        match name {
            "restored" => site.expect("restore backup --data restored", 0, "restoring: 100%"),
            "copied" => copy_files(&site.path("backup/data"), &site.path(name)),
            "repaired" => site.expect("repair backup/data --into repaired", 0, "nothing was lost"),
            _ => site.expect("restore stopped --data from-stopped", 0, "does not record the end"),
        }
        let server = site.serve(name);
        let mut consumer = Client::consumer(&server, "orders", "billing");
        assert_eq!(consumer.last_message_id(), last_stored, "{name}");

        let published = publish(&server, 20);
        assert!(lost.iter().all(|id| id.ledger < published[0].ledger), "{name}");
        let late = message!(Ack { consumer_id: ID, message_ids: lost.clone(), request_id: Some(1) });
        consumer.request(&Command::Ack(late));
        assert_eq!(backlog(&server), 30, "{name}");

        lost.extend(published);
        drop(consumer);
        server.shutdown().unwrap();
    }

    // Only the first start is a restore.
    let first_ledger = lost[30].ledger;
    assert!(publish(&site.serve("copied"), 1)[0].ledger < first_ledger + 10_000);
}

#[test]
fn every_command_refuses_an_incomplete_copy() {
    const CAUSE: &str = "incomplete or damaged copy of the backup in segment-00000000";

    let site = Site::new();
    let old = unpack("backup-format-1");
    for (source, text) in [(site.path("backup"), "order 5"), (old.path().to_owned(), "second")] {
        let _may_be_missing = fs::remove_dir_all(site.path("copy"));
        copy_files(&source.join("data"), &site.path("copy"));
        fs::remove_file(site.path("copy/.inventory")).unwrap();
        site.expect("restore copy --verify-only", 0, "can be restored");
        zero_from(&site.path("copy"), text);

        // A start that fails must not truncate the evidence.
        site.expect_no_start("copy", CAUSE);
        site.expect("inspect copy", 1, CAUSE);
        site.expect("restore copy --verify-only", 1, CAUSE);
        site.expect("restore copy --data restored", 1, CAUSE);
        site.expect_no_start("restored", "unfinished restore");
    }

    zero_from(&site.path("backup/data"), "order 5");
    site.expect("repair backup/data --into repaired", 1, CAUSE);
    assert_eq!(backlog(&site.serve("repaired")), 5);
}

#[test]
fn a_cut_in_the_snapshot_of_a_running_server_is_reported() {
    let site = Site::new();
    let server = site.serve("data");
    Client::producer(&server, "orders").publish(0, b"the last write");
    server.backup(site.path("later")).unwrap();

    // Restoring makes it a used store whose last ledger is open, as in a snapshot of the file system.
    site.expect("restore later --data snapshot", 0, "Restored");
    zero_from(&site.path("snapshot"), "last write");
    site.expect("restore snapshot --verify-only", 0, "WARNING: its log ends within a write");
}

#[test]
fn a_backups_metadata_beside_a_newer_log_is_refused_and_then_repaired_whole() {
    let site = Site::new();
    let server = site.serve("data");
    publish(&server, 3);
    server.shutdown().unwrap();

    fs::copy(site.path("backup/data/metadata.redb"), site.path("data/metadata.redb")).unwrap();
    site.expect_no_start("data", "restore the backup again");
    folio::repair(site.path("data"), site.path("repaired"), drop).unwrap();
    assert_eq!(backlog(&site.serve("repaired")), 13);
}

#[test]
fn the_repair_of_a_backup_without_metadata_skips_the_used_ids() {
    let site = Site::new();
    fs::remove_file(site.path("backup/data/metadata.redb")).unwrap();
    site.expect("restore backup --verify-only", 1, "metadata.redb is missing");

    folio::repair(site.path("backup/data"), site.path("repaired"), drop).unwrap();
    assert!(publish(&site.serve("repaired"), 1)[0].ledger > 1 << 24);
}

#[test]
fn a_restore_replaces_only_what_an_interrupted_one_has_left() {
    let site = Site::new();
    site.expect("restore backup --data data", 2, "it is not empty");
    site.expect("restore backup --data data/inner", 2, "within a data directory");
    site.expect("restore backup --data backup/inner", 2, "within a backup");
    site.expect("restore backup --data new --verify-only", 2, "cannot be used with");
    site.expect("restore missing --data new", 2, "cannot read missing");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/serve/stores/backup-format-1.tar.gz");
    fs::copy(archive, site.path("store.tar.gz")).unwrap();
    site.expect("restore store.tar.gz --data new", 2, "if it is an archive, unpack it");

    let server = site.serve("data");
    site.expect("restore data --data new", 2, "is open elsewhere");
    assert!(!site.path("new").exists());
    publish(&server, 1);
    server.shutdown().unwrap();

    fs::write(site.path("data/FOLIO-RESTORING"), "").unwrap();
    site.expect_no_start("data", "unfinished restore");
    site.expect("inspect data", 1, "unfinished restore");
    site.expect("restore backup --data data", 0, "Restored");
    assert_eq!(backlog(&site.serve("data")), 10);
}

#[test]
fn a_trial_restore_that_is_backed_up_to_the_usual_place_leaves_the_newer_backup() {
    let site = Site::new();
    site.expect("restore backup --data trial", 0, "Restored");
    let original = site.serve("data");
    publish(&original, 3);
    assert_eq!(original.backup(site.path("backup")).unwrap().kept_backup, None);

    let trial = site.serve("trial");
    site.expect(&format!("backup backup --url=http://{}", trial.http_address()), 0, "kept-1, because");
    assert_eq!(trial.backup(site.path("backup")).unwrap().kept_backup, None);

    site.expect("restore backup/kept-1 --data newer", 0, "Restored");
    assert_eq!(backlog(&site.serve("newer")), 13);
}

/// Each stored backup has three messages, and a subscription that has skipped the first.
#[test]
fn stored_backups_are_restored_with_new_ids() {
    for name in ["backup-format-1", "backup-format-1-extent"] {
        let site = Site(TempDir::new("restore-stored"));
        copy_files(&unpack(name).path().join("data"), &site.path("copied"));
        let backup = folio_ledger::unstable::StoredBackup::open(&site.path("copied")).unwrap();
        assert_eq!(backup.has_extent(), name.ends_with("extent"));
        drop(backup);
        site.expect("restore copied --data restored", 0, "Restored");

        for server in ["restored", "copied"].map(|directory| site.serve(directory)) {
            let mut consumer = Client::consumer(&server, "orders", "billing");
            consumer.flow(2);
            assert!(consumer.message().2.ends_with(b"first"));
            assert!(consumer.message().2.ends_with(b"second"));
            assert!(publish(&server, 1)[0].ledger > 1 << 24);
        }
    }
}
