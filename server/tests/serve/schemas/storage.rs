//! Restarts, upgrades, damage and repair.

use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::process::Command as Process;

use folio_broker::ledger::{LedgerFactory, LedgerOptions, wait};
use folio_ledger::repair_and_finish;
use folio_ledger::storage::StoreError;
use folio_test_support::TempDir;
use folio_wire::{Entry, Metadata, with_schema_version};

use super::*;
use crate::client::send_entry;
use crate::compaction::await_run;

fn open(path: &Path) -> Server {
    Server::builder().open(path).unwrap()
}

/// Runs `folio`, and returns its exit code and output.
fn folio(command: &str, data: &Path, into: Option<&Path>) -> (i32, String) {
    let mut process = Process::new(env!("CARGO_BIN_EXE_folio"));
    process.arg(command).arg(data).args(into.into_iter().flat_map(|into| [Path::new("--into"), into]));
    let output = process.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

/// Stores three versions of the schema of `t`.
fn fill(data: &Path) {
    let server = open(data);
    assert_eq!(
        ["first?", "second?", "third?"].map(|fields| register(&server, "t", fields)),
        [Ok(0), Ok(1), Ok(2)]
    );
    server.shutdown().unwrap();
}

/// Flips a bit of `text` in the log.
fn damage(data: &Path, text: &[u8]) {
    let mut found = 0;
    for file in fs::read_dir(data).unwrap().map(|file| file.unwrap().path()) {
        let bytes = fs::read(&file).unwrap();
        if let Some(index) = bytes.windows(text.len()).position(|window| window == text) {
            let mut file = fs::File::options().write(true).open(file).unwrap();
            file.seek(SeekFrom::Start(index as u64)).unwrap();
            file.write_all(&[bytes[index] ^ 1]).unwrap();
            found += 1;
        }
    }
    assert_eq!(found, 1);
}

#[track_caller]
fn assert_damaged(server: &Server, route: &str, cause: &str) {
    let (status, body) = request(server, "GET", route, "");
    assert!(status == 500 && body["reason"].as_str().unwrap().contains(cause), "{status} {body}");
}

#[test]
fn versions_and_deletions_survive_a_restart_and_a_repair_without_metadata() {
    let directory = TempDir::new("serve-schemas");
    let [data, rebuilt] = ["data", "rebuilt"].map(|name| directory.path().join(name));
    fill(&data);
    let server = open(&data);
    assert_eq!(request(&server, "DELETE", "t/schema", "").0, 200);
    assert_eq!(register(&server, "t", "a"), Ok(4));
    let before = request(&server, "GET", "t/schemas", "");
    server.shutdown().unwrap();

    let (code, report) = folio("inspect", &data, None);
    assert!(
        code == 0 && report.contains("managed ledger folio://schema/persistent://public/default/t "),
        "{report}"
    );
    fs::remove_file(data.join("metadata.redb")).unwrap();
    assert_eq!(folio("repair", &data, Some(&rebuilt)).0, 1);
    let server = open(&rebuilt);
    assert_eq!(request(&server, "GET", "t/schemas", ""), before);
    assert_eq!(["a", "a b", "a b?"].map(|fields| register(&server, "t", fields)), [Ok(4), Err(409), Ok(5)]);
}

#[test]
fn a_damaged_version_is_an_error_and_its_number_is_never_reused() {
    let directory = TempDir::new("serve-schemas-damaged");
    let [data, repaired] = ["data", "repaired"].map(|name| directory.path().join(name));
    fill(&data);
    let server = open(&data);
    // The loss of the last version leaves no gap between entries.
    damage(&data, b"first");
    damage(&data, b"third");
    assert_damaged(&server, "t/schema", "cannot be read");
    assert_eq!(produce(&server, "t", Some(avro("a?"))), Err(ErrorCode::NotAllowed));
    server.shutdown().unwrap();
    assert_eq!(folio("inspect", &data, None).0, 1);
    assert_eq!(folio("repair", &data, Some(&repaired)).0, 1);

    let server = open(&repaired);
    for route in ["t/schema/0", "t/schema/2", "t/schema"] {
        assert_damaged(&server, route, "has been lost");
    }
    assert_eq!(versions(&server, "t"), [1]);
    set_strategy(&server, "FULL_TRANSITIVE");
    assert_eq!(["second?", "a?"].map(|fields| register(&server, "t", fields)), [Ok(1), Err(500)]);
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(register(&server, "t", "a?"), Ok(3));
}

#[test]
fn a_number_that_a_message_names_is_not_reused_when_its_version_and_the_metadata_are_lost() {
    let directory = TempDir::new("serve-schemas-uncounted");
    let [data, repaired] = ["data", "repaired"].map(|name| directory.path().join(name));
    fill(&data);
    let server = open(&data);
    deletion::publish(&server, "t", 2);
    server.shutdown().unwrap();

    damage(&data, b"third");
    fs::remove_file(data.join("metadata.redb")).unwrap();
    let (_, report) = folio("repair", &data, Some(&repaired));
    assert!(report.contains("LOST: the schema versions 2 to 2"), "{report}");

    let server = open(&repaired);
    assert_damaged(&server, "t/schema/2", "has been lost");
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(register(&server, "t", "a?"), Ok(3));
}

#[test]
fn a_number_that_only_a_compacted_value_names_is_not_reused() {
    const T: &str = "persistent/public/default/t";

    let directory = TempDir::new("serve-schemas-compacted");
    let [data, repaired] = ["data", "repaired"].map(|name| directory.path().join(name));
    fill(&data);
    let server = open(&data);
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.partition_key = Some(b"key");
    let entry = Entry::new(metadata, b"value").encode().unwrap();
    let mut producer = Client::producer(&server, "t");
    producer.write(&send_entry(0, &with_schema_version(&entry, Some(&2_u64.to_be_bytes())).unwrap()));
    producer.receipt(0);

    change(&server, "PUT", &format!("{T}/compaction"), "");
    assert_eq!(await_run(&server, T)["status"], "SUCCESS");
    change(&server, "PUT", &format!("{T}/unload"), "");
    change(&server, "DELETE", &format!("{T}/truncate"), "");
    server.shutdown().unwrap();

    damage(&data, b"third");
    fs::remove_file(data.join("metadata.redb")).unwrap();
    let (_, report) = folio("repair", &data, Some(&repaired));

    let server = open(&repaired);
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(register(&server, "t", "a?"), Ok(3), "{report}");
}

#[test]
fn an_interrupted_repair_leaves_no_copy_that_reuses_a_number() {
    let directory = TempDir::new("serve-schemas-interrupted");
    let data = directory.path().join("data");
    fill(&data);
    let server = open(&data);
    deletion::publish(&server, "t", 2);
    server.shutdown().unwrap();
    damage(&data, b"third");
    fs::remove_file(data.join("metadata.redb")).unwrap();

    // The last entry is copied at 99 percent.
    for (last_percent, is_complete) in [(99, false), (100, true)] {
        let copy = directory.path().join(last_percent.to_string());
        let interrupt = |percent| assert_ne!(percent, last_percent);
        assert!(std::panic::catch_unwind(|| folio::repair(&data, &copy, interrupt)).is_err());

        let opened = Server::builder().open(&copy);
        assert_eq!(opened.is_ok(), is_complete);
        if let Ok(server) = opened {
            set_strategy(&server, "ALWAYS_COMPATIBLE");
            assert_eq!(register(&server, "t", "a?"), Ok(3));
        }
    }

    // This one ends where the versions are counted.
    let copy = directory.path().join("uncounted");
    let failure = |_, _| Err(StoreError::Dropped);
    assert!(repair_and_finish(&data, &copy, drop, |_, _| (), failure).is_err());
    assert!(Server::builder().open(&copy).is_err());
}

#[test]
fn an_entry_of_a_newer_format_is_an_error_until_a_forced_deletion() {
    let data = TempDir::new("serve-schemas-format");
    fill(data.path());
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).open(data.path()).unwrap();
    let ledger = wait(factory.ledger("folio://schema/persistent://public/default/t")).unwrap();
    wait(ledger.append_future(vec![2; 40].into())).unwrap();
    wait(factory.close()).unwrap();
    drop((ledger, factory));
    let server = open(data.path());
    assert_damaged(&server, "t/schema", "newer format");
    assert_eq!(request(&server, "DELETE", "t/schema?force=true", "").0, 200);
    assert_eq!(register(&server, "t", "a"), Ok(4));
    assert_eq!(deletion::fetch(&server, 0), Ok(record("first?")));
}

#[test]
fn a_damaged_count_of_versions_is_an_error_until_a_forced_deletion() {
    let data = TempDir::new("serve-schemas-count");
    fill(data.path());
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).open(data.path()).unwrap();
    let ledger = wait(factory.ledger("folio://schema/persistent://public/default/t")).unwrap();
    wait(ledger.set_property("nextVersion", "?")).unwrap();
    wait(factory.close()).unwrap();
    drop((ledger, factory));

    let server = open(data.path());
    assert_damaged(&server, "t/schema", "count of versions");
    assert_eq!(request(&server, "DELETE", "t/schema?force=true", "").0, 200);
    assert_eq!(register(&server, "t", "a"), Ok(4));
    assert_eq!(deletion::fetch(&server, 0), Ok(record("first?")));
}

#[test]
fn consumers_with_any_schema_read_messages_from_before_the_registry() {
    let data = crate::compatibility::unpack("bd7142b");
    let server = Server::builder().open(data.path()).unwrap();
    assert_eq!(["a", "b"].map(|fields| consume(&server, "orders", avro(fields))), [Ok(()); 2]);
    assert_eq!(produce(&server, "orders", Some(avro("a"))), Ok(Some(0)));
    assert_eq!(consume(&server, "orders", avro("b")), Err(ErrorCode::IncompatibleSchema));

    // The helper publishes with a time of 1 ms after the epoch, but the server knows when it has stored the message.
    Client::producer(&server, "t").publish(0, b"new");
    assert_eq!(consume(&server, "t", avro("a")), Err(ErrorCode::IncompatibleSchema));
}
