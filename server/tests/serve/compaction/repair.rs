//! Inspects and repairs stores that have a snapshot.

use std::fs;
use std::path::Path;
use std::process::Command;

use folio::Server;
use folio_broker::ledger::{LedgerFactory, RepairReport};
use folio_broker::wait;
use tempfile::TempDir;

use super::{T, compact, compacted, put, read};
use crate::client::{Client, assert_not_allowed, change};

/// Returns a store whose snapshot has four blocks and the summary, and whose log has three later entries.
fn store() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    let mut producer = Client::producer(&server, "prices");
    put(&mut producer, "a=superseded");
    for key in ["a", "b", "c", "d"] {
        put(&mut producer, &format!("{key}={}", format!("{key}-value,").repeat(5_000)));
    }
    compact(&server);
    put(&mut producer, "e=first f=second a=third");
    drop(producer);
    server.shutdown().unwrap();
    directory
}

/// Flips a bit in the first or the last copy of `text` in the log.
fn damage(store: &Path, text: &str, is_last: bool) {
    let path = store.join("segment-00000000");
    let mut bytes = fs::read(&path).unwrap();
    let mut copies = (0..bytes.len().min(1 << 20)).filter(|at| bytes[*at..].starts_with(text.as_bytes()));
    let at = if is_last { copies.next_back() } else { copies.next() }.unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Returns the report, and the start of each compacted value before and after another run.
fn repair(store: &Path) -> (RepairReport, [String; 2]) {
    let copy = tempfile::tempdir().unwrap();
    let report = folio::repair(store, copy.path(), drop).unwrap();
    let server = Server::builder().open(copy.path()).unwrap();
    let starts =
        || read(&server).iter().map(|value| value.split(',').next().unwrap()).collect::<Vec<_>>().join(" ");
    let before = starts();
    // The repair itself may have caused a run.
    super::await_run(&server, T);
    compact(&server);
    (report, [before, starts()])
}

#[test]
fn a_sound_store_and_one_without_metadata_keep_their_values() {
    let store = store();
    for is_lossless in [true, false] {
        let (report, [before, after]) = repair(store.path());
        assert_eq!(report.is_lossless(), is_lossless, "{report}");
        assert_eq!(before, "a-value b-value c-value d-value first second third");
        assert_eq!(after, "b-value c-value d-value first second third");
        let _may_be_gone = fs::remove_file(store.path().join("metadata.redb"));
    }
}

#[test]
fn lost_entries_of_the_log_do_not_move_the_others_behind_the_horizon() {
    let store = store();
    damage(store.path(), "superseded", false);
    damage(store.path(), "second", false);
    let (report, [before, after]) = repair(store.path());
    assert!(report.to_string().contains("lost 2; the other entries keep their IDs"), "{report}");
    assert_eq!(before, "a-value b-value c-value d-value first third");
    assert_eq!(after, "b-value c-value d-value first third");
}

#[test]
fn a_lost_block_is_reported_and_the_other_values_are_served() {
    let store = store();
    damage(store.path(), "b-value,", true);
    let (report, [_, after]) = repair(store.path());
    assert!(report.lost_entries[0].0.starts_with("folio://compacted/prices/"), "{report}");
    assert!(report.to_string().contains(r#"compacted values of "prices""#), "{report}");
    assert_eq!(after, "c-value d-value first second third");
}

#[test]
fn a_snapshot_without_its_summary_and_its_manifest_is_not_replaced_by_the_log() {
    let (store, copy) = (store(), tempfile::tempdir().unwrap());
    damage(store.path(), "\x01\x061.1,", true);
    fs::remove_file(store.path().join("metadata.redb")).unwrap();
    folio::repair(store.path(), copy.path(), drop).unwrap();
    let server = Server::builder().open(copy.path()).unwrap();
    let response = Client::connect(server.address()).request(&compacted("prices", |_| ()));
    assert_not_allowed(&response, "missing or damaged");
}

#[test]
fn a_missing_snapshot_is_reported_and_refused_until_it_is_dropped() {
    let (store, copy) = (store(), tempfile::tempdir().unwrap());
    let inspect =
        || Command::new(env!("CARGO_BIN_EXE_folio")).arg("inspect").arg(store.path()).output().unwrap();
    assert!(inspect().status.success());
    let factory = LedgerFactory::builder().open(store.path()).unwrap();
    let snapshot = wait(factory.ledger(&wait(factory.names("folio://compacted/")).unwrap()[0])).unwrap();
    wait(snapshot.delete()).unwrap();
    wait(factory.close()).unwrap();
    drop((snapshot, factory));
    let output = inspect();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && text.contains(r#"snapshot of "prices" is missing"#), "{text}");

    let report = folio::repair(store.path(), copy.path(), drop).unwrap();
    assert!(report.to_string().contains(r#"the compacted values of "prices""#), "{report}");
    let server = Server::builder().open(copy.path()).unwrap();
    let response = Client::connect(server.address()).request(&compacted("prices", |_| ()));
    assert_not_allowed(&response, "missing or damaged");
    change(&server, "DELETE", &format!("{T}/subscription/__compaction"), "");
    assert_eq!(read(&server).len(), 8);
}
