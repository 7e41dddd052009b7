//! Tests `folio inspect` on stores of write-ahead logs.

use std::fs;
use std::path::Path;

use folio_log::{LogStore, wait};
use folio_test_support::TempDir;
use serde_json::{Value, json};

use crate::output::folio;

fn two_logs() -> TempDir {
    let directory = TempDir::new("inspect-logs");
    let store = LogStore::open(directory.path()).unwrap();
    let [orders, raw] = ["orders", "raw\n"].map(|name| wait(store.log(name)).unwrap());

    orders.blocking_append_all(["zero", "first", "second", "third"]).unwrap();
    wait(orders.truncate_front(1)).unwrap();
    wait(orders.set_value("term 2")).unwrap();
    raw.blocking_append_all([&b"a\nb\\n\x1b[2J\xff"[..], "é".as_bytes(), b""]).unwrap();
    directory
}

fn inspect(directory: &TempDir, options: &[&str]) -> (Option<i32>, String, String) {
    folio(&[&["inspect", directory.path().to_str().unwrap()], options].concat())
}

fn flip(directory: &Path, text: &str) {
    for path in fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(offset) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            bytes[offset] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn logs_are_listed_as_text_and_as_json() {
    let directory = two_logs();
    let expected = "log \"orders\": entries 1..4, 22 bytes, value \"term 2\"\n\
                    log \"raw\\n\": entries 0..3, 12 bytes, value \"\"\n\
                    299008 bytes on disk\nsound\n";
    assert_eq!(inspect(&directory, &[]), (Some(0), expected.to_owned(), String::new()));

    let report: Value = serde_json::from_str(&inspect(&directory, &["--json"]).1).unwrap();
    let orders = json!({
        "name": "orders", "first_index": 1, "next_index": 4, "retained_bytes": 22, "value_base64": "dGVybSAy",
    });
    assert_eq!((&report["sound"], &report["logs"][0]), (&json!(true), &orders));
}

#[test]
fn each_entry_is_printed_on_one_line_without_control_characters() {
    let directory = two_logs();
    let printed = |options: &[&str]| inspect(&directory, options).1;

    assert_eq!(printed(&["--log", "orders"]), "1\tfirst\n2\tsecond\n3\tthird\n");
    assert_eq!(printed(&["--log", "orders", "--from", "2", "--count", "1"]), "2\tsecond\n");
    assert_eq!(printed(&["--log", "raw\n"]), "0\ta\\nb\\\\n\\u001b[2J\\xff\n1\té\n2\t\n");
    assert_eq!(
        printed(&["--log", "orders", "--from", "3", "--json"]),
        "{\"index\":3,\"payload_base64\":\"dGhpcmQ=\"}\n"
    );
}

#[test]
fn damage_is_reported_and_the_other_entries_can_be_printed() {
    let directory = two_logs();
    flip(directory.path(), "second");

    let (code, out, _) = inspect(&directory, &[]);
    assert_eq!(code, Some(1));
    assert!(out.starts_with("log \"raw") && out.contains("DAMAGED: entry 2 of the log \"orders\""), "{out}");

    let (code, out, err) = inspect(&directory, &["--log", "orders"]);
    assert_eq!((code, out.as_str()), (Some(1), "1\tfirst\n"));
    assert!(err.contains("entry 2 of the log"), "{err}");
    assert_eq!(inspect(&directory, &["--log", "orders", "--from", "3"]).1, "3\tthird\n");
}

#[test]
fn unknown_log_wrong_index_and_open_store_are_refused() {
    let directory = two_logs();
    let assert_refused = |options: &[&str], reason: &str| {
        let (code, out, err) = inspect(&directory, options);
        assert!(code == Some(2) && out.is_empty() && err.contains(reason), "{code:?} {out} {err}");
    };

    assert_refused(&["--log", "order"], "has no log named \"order\"");
    assert_refused(&["--log", "orders", "--from", "0"], "has the entries 1..4");
    assert_refused(&["--log", "orders", "--from", "5"], "has the entries 1..4");
    assert_refused(&["--from", "1"], "--log");

    let _store = LogStore::open(directory.path()).unwrap();
    assert_refused(&[], "is open elsewhere");
}
