//! Copies of a store: trials beside the original, and destinations that have gone back to a backup.

use std::path::Path;
use std::process::Command;

use folio::Server;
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
    for method in ["restore", "repair", "copy", "import"] {
        let (mut us, eu, root) = backed_up_pair();
        let root = root.path();
        let mut engines = None;
        match method {
            "restore" => assert!(run(root, "restore backup --data trial").contains(RESUME_COMMAND)),
            "repair" => assert!(run(root, "repair backup/data --into trial").contains(RESUME_COMMAND)),
            "copy" => copy_store(&root.join("backup/data"), &root.join("trial")),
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
