use std::time::Duration;

use folio_broker::Position;
use serde_json::json;

use super::{PulsarLog, StoreIdentity};

fn at(ledger: i64, entry: i64) -> Position {
    Position { ledger, entry }
}

fn log(closed_entries: i64, last: &str) -> PulsarLog {
    let stats = json!({
        "lastConfirmedEntry": last,
        "ledgers": [{ "ledgerId": 3, "entries": closed_entries }, { "ledgerId": 8, "entries": 0 }],
        "cursors": {
            "pulsar.repl.us": { "markDeletePosition": "8:-1" },
            "a+b%2Fc": { "markDeletePosition": "3:1" },
        },
    });
    serde_json::from_value(stats).unwrap()
}

#[test]
fn the_baseline_is_known_only_if_pulsar_has_a_replicator() {
    assert_eq!(log(5, "8:2").baseline("us"), at(8, 3));
    assert_eq!(log(0, "8:-1").baseline("us"), Position::EARLIEST);
    assert_eq!(log(0, "8:-1").baseline("eu"), Position::LATEST);
}

#[test]
fn a_backlog_includes_the_open_ledger() {
    let log = log(5, "8:2");
    let start = log.first_unacked("a b/c").unwrap();
    let backlog: Vec<_> = log.retained(start, at(8, 2)).into_iter().collect();

    assert_eq!(backlog, [at(3, 2)..at(3, 5), at(8, 0)..at(8, 2)]);
    assert!(log.retained(at(3, 5), at(8, 0)).is_empty());
}

#[test]
fn an_import_is_a_copy_but_an_upgrade_is_not() {
    let original = StoreIdentity(Some(Duration::from_secs(1)));
    let unknown = StoreIdentity::read(None);

    assert!(StoreIdentity(Some(Duration::from_secs(2))).is_copy_of(original));
    assert!(!original.is_copy_of(original));
    assert!(unknown.is_copy_of(original));
    assert!(!original.is_copy_of(unknown));
}
