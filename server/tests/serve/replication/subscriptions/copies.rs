//! Copies of a store: trials beside the original, and destinations that have gone back to a backup.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use folio::Server;
use folio_ledger::storage::backup::LOCK_FILE;
use folio_ledger::storage::{Change, Expected, METADATA_FILE, MetadataStore, RedbMetadata, RedbOptions};
use folio_ledger::unstable::IDENTITY_KEY;
use folio_ledger::{ask, wait};
use folio_test_support::{TempDir, wait_until};
use serde_json::Value;

use super::site::{Site, TOPIC, close, copy_store, mesh, replicated, take};
use crate::client::{Client, change, http};
use crate::import::{imported, join};
use crate::replication::wait_until_replicated;
use crate::replication::{builder, publish, receive, remotes, replicate, resume_replication, start, text};

const RESUME_COMMAND: &str = "`folio admin brokers resume-replication`";

/// Runs `folio` in `directory`, and returns its output.
#[track_caller]
fn run(directory: &Path, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    let output =
        command.env_remove("FOLIO_TOKEN").current_dir(directory).args(arguments.split(' ')).output().unwrap();

    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the message of the stall reason `code` of the replication to `eu`, if it has that reason.
fn reason(server: &Server, code: &str) -> Option<String> {
    let stats: Value = serde_json::from_str(&http(server, "GET", &format!("{TOPIC}/stats"), "").1).ok()?;
    let reasons = stats["replication"]["eu"]["stallReasons"].as_array()?;
    let found = reasons.iter().find(|reason| reason["code"] == code)?;
    Some(found["message"].as_str()?.to_owned())
}

/// Waits until the replicator of `server` has been kept from connecting.
#[track_caller]
fn expect_pause(server: &Server) {
    wait_until("replication is paused", || reason(server, "replicationPaused").is_some());
    assert!(reason(server, "replicationPaused").unwrap().contains(RESUME_COMMAND));
}

/// Returns two sites with the backlog `ab`, and a directory with a `backup` of the first.
fn backed_up_pair() -> (Site, Site, TempDir) {
    let [us, eu] = mesh(["us", "eu"]);
    close(us.consumer());
    close(eu.consumer());
    us.share("ab");

    let root = TempDir::new("replication-copies");
    us.server().backup(root.path().join("backup")).unwrap();
    (us, eu, root)
}

#[test]
fn a_trial_changes_nothing_at_the_peer_until_it_is_resumed() {
    for method in ["restore", "repair", "copy", "copy of the store", "import"] {
        let (mut us, eu, root) = backed_up_pair();
        let root = root.path();
        let mut engines = None;
        match method {
            "restore" => assert!(run(root, "restore backup --data trial").contains(RESUME_COMMAND)),
            "repair" => assert!(run(root, "repair backup/data --into trial").contains(RESUME_COMMAND)),
            "copy" => copy_store(&root.join("backup/data"), &root.join("trial")),
            "copy of the store" => {
                us.stop();
                copy_store(&us.path("data"), &root.join("trial"));
                us.start();
            }
            _ => engines = Some(imported(&root.join("backup"))),
        }
        let serve = || match &engines {
            Some(engines) => join(builder("us"), engines),
            None => builder("us").open(root.join("trial")).unwrap(),
        };

        let trial = serve();
        expect_pause(&trial);
        publish(&trial, "orders", "XY");
        let mut consumer = Client::connect(trial.address());
        consumer.succeed(&replicated("orders"));
        assert_eq!(take(&mut consumer, 4), "abXY");
        close(consumer);
        change(&trial, "PUT", "persistent/public/default/new/partitions", "2");
        trial.shutdown().unwrap();

        let trial = serve();
        expect_pause(&trial);
        // The backup may predate the receipts for `ab`.
        assert!((2..=4).contains(&remotes(&trial, "orders")[0].backlog), "{method}");
        us.share("c");
        assert_eq!(eu.backlog(), "abc", "{method}");
        assert_eq!(http(eu.server(), "GET", "persistent/public/default/new/partitions", "").0, 404);

        us.stop();
        run(root, &format!("admin --admin-url http://{} brokers resume-replication", trial.http_address()));
        wait_until_replicated(&trial, "orders");
        assert_eq!(text(eu.server(), "orders"), "abcXY", "{method}");
        assert_eq!(reason(&trial, "replicationPaused"), None);
        trial.shutdown().unwrap();

        let resumed = serve();
        publish(&resumed, "orders", "Z");
        assert_eq!(receive(eu.server(), "orders", 6), "abcXYZ", "{method}");
    }
}

#[test]
fn a_copy_that_was_made_with_the_flag_replicates_at_once() {
    for command in ["restore paused --data new", "repair paused --into new"] {
        let (mut us, eu, root) = backed_up_pair();
        us.stop();
        run(root.path(), "restore backup --data paused");
        assert!(!run(root.path(), &format!("{command} --resume-replication")).contains(RESUME_COMMAND));

        let us = builder("us").open(root.path().join("new")).unwrap();
        publish(&us, "orders", "c");
        assert_eq!(receive(eu.server(), "orders", 3), "abc");
    }
}

/// Creates the store `data` of a server that replicates to `eu`, and stops that server.
fn stopped_source(eu: &Server) -> TempDir {
    let root = TempDir::new("replication-copies");
    let us = builder("us").open(root.path().join("data")).unwrap();
    replicate(&us, "us", &[("eu", eu.address())]);
    publish(&us, "orders", "a");
    wait_until_replicated(&us, "orders");
    us.shutdown().unwrap();
    root
}

/// Serves the store in `directory`, publishes `text`, and waits until that has been replicated.
#[track_caller]
fn expect_replication(directory: &Path, text: &str) {
    let us = builder("us").open(directory).unwrap();
    publish(&us, "orders", text);
    wait_until_replicated(&us, "orders");
    us.shutdown().unwrap();
}

#[test]
fn a_store_whose_files_stay_the_same_is_not_paused() {
    let eu = start("eu");
    let root = stopped_source(&eu);
    let path = |name: &str| root.path().join(name);
    let files = |name: &str| fs::read_dir(path(name)).unwrap().map(Result::unwrap).collect::<Vec<_>>();
    expect_replication(&path("data"), "b");

    fs::rename(path("data"), path("renamed")).unwrap();
    expect_replication(&path("renamed"), "c");

    fs::create_dir(path("new")).unwrap();
    for file in files("renamed") {
        fs::rename(file.path(), path("new").join(file.file_name())).unwrap();
    }
    expect_replication(&path("new"), "d");

    // Kubernetes changes the attributes of all files when it mounts a volume.
    for file in files("new") {
        fs::set_permissions(file.path(), file.metadata().unwrap().permissions()).unwrap();
        fs::File::options().write(true).open(file.path()).unwrap().set_modified(SystemTime::now()).unwrap();
    }
    expect_replication(&path("new"), "e");

    fs::remove_file(path("new").join(LOCK_FILE)).unwrap();
    expect_replication(&path("new"), "f");

    // Making a copy does not affect the original.
    copy_store(&path("new"), &path("copy"));
    expect_replication(&path("new"), "g");
    assert_eq!(text(&eu, "orders"), "abcdefg");
}

#[test]
fn a_store_without_an_identity_is_not_paused_but_its_later_copies_are() {
    let eu = start("eu");
    let root = stopped_source(&eu);
    let data = root.path().join("data");
    let copy = root.path().join("copy");

    let metadata = RedbMetadata::open(data.join(METADATA_FILE), &RedbOptions::default()).unwrap();
    let removal = Change { key: IDENTITY_KEY.to_owned(), expected: Expected::Any, value: None };
    wait(ask(|done| metadata.commit(vec![removal], done))).unwrap();
    drop(metadata);
    expect_replication(&data, "b");

    copy_store(&data, &copy);
    expect_pause(&builder("us").open(copy).unwrap());
    assert_eq!(text(&eu, "orders"), "ab");
}

#[test]
fn a_command_with_the_flag_makes_an_original_of_a_stopped_store() {
    for command in ["restore data --data new", "repair data --into new"] {
        let eu = start("eu");
        let root = stopped_source(&eu);
        run(root.path(), &format!("{command} --resume-replication"));
        expect_replication(&root.path().join("new"), "b");

        copy_store(&root.path().join("new"), &root.path().join("copy"));
        expect_pause(&builder("us").open(root.path().join("copy")).unwrap());
        assert_eq!(text(&eu, "orders"), "ab", "{command}");
    }
}

#[test]
fn a_plain_copy_that_gets_its_first_remote_cluster_is_not_paused() {
    let root = TempDir::new("replication-copies");
    builder("us").open(root.path().join("template")).unwrap().shutdown().unwrap();
    let copy = root.path().join("copy");
    copy_store(&root.path().join("template"), &copy);

    let eu = start("eu");
    let us = builder("us").open(&copy).unwrap();
    replicate(&us, "us", &[("eu", eu.address())]);
    us.shutdown().unwrap();

    expect_replication(&copy, "a");
    assert_eq!(text(&eu, "orders"), "a");
}

#[test]
fn a_copy_without_remote_clusters_is_not_paused() {
    let root = TempDir::new("replication-copies");
    builder("us").open(root.path().join("data")).unwrap().backup(root.path().join("backup")).unwrap();
    run(root.path(), "restore backup --data new");

    let eu = start("eu");
    let us = builder("us").open(root.path().join("new")).unwrap();
    replicate(&us, "us", &[("eu", eu.address())]);
    us.shutdown().unwrap();

    let us = builder("us").open(root.path().join("new")).unwrap();
    publish(&us, "orders", "a");
    assert_eq!(receive(&eu, "orders", 1), "a");
}

#[test]
fn one_request_resumes_all_brokers_of_a_cluster() {
    let (mut us, eu, root) = backed_up_pair();
    us.stop();
    let engines = imported(&root.path().join("backup"));
    let owner = join(builder("us"), &engines);
    publish(&owner, "orders", "c");
    expect_pause(&owner);

    let other = join(builder("us"), &engines);
    resume_replication(&other);
    assert_eq!(receive(eu.server(), "orders", 3), "abc");
}

#[test]
fn a_restored_standby_gets_its_lost_copies_again_and_follows_for_them() {
    for saved in ["ab", ""] {
        let [mut us, mut eu] = ["us", "eu"].map(Site::new);
        us.publish("0");
        us.replicate_to(&[&eu]);
        eu.replicate_to(&[&us]);
        close(us.consumer());
        close(eu.consumer());
        us.share(saved);
        eu.back_up();
        us.share("cd");
        us.publish_with("L", |metadata| metadata.set_replicate_to(&["__local__"]));
        us.share("e");
        us.consume(&format!("0{saved}c"));
        eu.expect("de");

        // The source must know what it has sent, even after a restart.
        us.stop();
        eu.restore_with_new_ids();
        us.start();
        wait_until("the copies arrive again", || eu.backlog().ends_with('e'));
        assert_eq!(text(eu.server(), "orders"), format!("{saved}cde"));
        assert_eq!(reason(us.server(), "replicationGap"), None);

        eu.expect("de");
        us.consume("d");
        eu.expect("e");
    }
}

#[test]
fn lost_copies_that_the_source_has_trimmed_are_reported() {
    let [us, mut eu] = ["us", "eu"].map(Site::new);
    us.replicate_to(&[&eu]);
    close(eu.consumer());
    us.share("a");
    eu.back_up();
    us.share("b");
    let trimmed = us.messages()[1].position;
    change(us.server(), "PUT", &format!("{TOPIC}/unload"), "");
    change(us.server(), "DELETE", &format!("{TOPIC}/truncate"), "");
    wait_until("the entries are trimmed", || !us.topic().ledger().contains(trimmed));
    us.share("c");
    let retained = us.messages()[0].position;

    eu.restore_with_new_ids();
    wait_until("the retained copy arrives again", || eu.backlog() == "ac");
    let message = reason(us.server(), "replicationGap").unwrap();
    assert!(message.contains(&format!("from {trimmed} and before {retained}")), "{message}");
}

#[test]
fn a_topic_that_was_deleted_at_the_destination_is_not_filled_again() {
    let [us, eu] = mesh(["us", "eu"]);
    us.share("ab");

    eu.recreate_topic();
    us.share("c");
    assert_eq!(eu.backlog(), "c");
}
