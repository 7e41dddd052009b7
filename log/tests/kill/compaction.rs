//! A process is killed while it compacts and removes segments.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use folio_log::storage::layer::{Directory, RealDirectory};
use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, ReadLimits, Seed, ask};
use folio_log::unstable::CheckedLog;
use folio_log::wait;
use folio_test_support::{TempDir, count};

use crate::child::{self, DelayFrom, report};

const CHILD: &str = "FOLIO_KILL_COMPACTION";
const QUIET: i64 = 1;
const BUSY: i64 = 2;

fn open(path: &Path, read_only: bool) -> FileStorage {
    let options = FileOptions { segment_bytes: 64 << 10, read_only, ..FileOptions::default() };
    FileStorage::open(RealDirectory::new(path), options).unwrap().0
}

fn payload(entry: i64) -> Bytes {
    format!("quiet entry {entry}").into()
}

/// Spreads entries of one ledger over many segments, and deletes everything between them after a restart.
///
/// A store that has not filled a segment since it was opened removes free segments without delay.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    let store = open(Path::new(&path), false);
    let next = append_one_each(&store, 100);
    drop(store);
    let store = open(Path::new(&path), false);
    report(&format!("\n+{next}"));
    loop {
        report(&format!("+{}", append_one_each(&store, 1)));
    }
}

/// Replaces the busy ledger, and appends `count` entries to both. Returns the length of the quiet one.
fn append_one_each(store: &FileStorage, count: i64) -> i64 {
    let append = |ledger, first, entry| {
        ask(|done| store.append(Append { ledger, epoch: 1, first, entries: vec![entry] }, done))
    };
    let first = wait(ask(|done| store.last_confirmed(QUIET, done))).unwrap() + 1;
    let _may_be_absent = wait(ask(|done| store.delete(BUSY, 1, done)));
    wait(ask(|done| store.create("busy", BUSY, 1, done))).unwrap();
    for entry in 0..count {
        drop(append(BUSY, entry, vec![0; 8_000].into()));
        wait(append(QUIET, first + entry, payload(first + entry))).unwrap();
    }
    first + count
}

#[test]
fn kill_during_compaction_loses_nothing() {
    let (temp, mut seed) = (TempDir::new("kill-compaction"), Seed::new(3));
    wait(ask(|done| open(temp.path(), false).create("quiet", QUIET, 1, done))).unwrap();
    let parse_line = |acknowledged: &mut usize, line: &str| {
        line.strip_prefix('+')
            .and_then(|count| count.parse().ok())
            .map(|count| *acknowledged = count)
            .is_some()
    };
    let (directory, mut rounds, mut was_removed) = (RealDirectory::new(temp.path()), 0, false);
    while child::needs_round(rounds, count("FOLIO_KILLS", 15, 100), was_removed) {
        let after = Duration::from_micros(seed.below(8_000));
        let acknowledged = child::run_child(
            "compaction::child",
            &[(CHILD, temp.path().as_os_str())],
            parse_line,
            DelayFrom::FirstAck,
            after,
        );
        let (log, findings) = CheckedLog::open(directory.clone()).unwrap();
        assert_eq!(findings.damages, []);
        drop(log);

        let all = ReadLimits { entries: usize::MAX, bytes: usize::MAX };
        let entries = wait(ask(|done| open(temp.path(), true).read(QUIET, 0, all, done))).unwrap();
        assert!(acknowledged > 0 && entries.len() >= acknowledged, "{} of {acknowledged}", entries.len());
        assert!(entries.into_iter().zip(0..).all(|(found, entry)| found == payload(entry)));
        // Every segment had a live entry, so a gap in the file numbers shows both a move and a removal.
        let slots: Vec<usize> = directory
            .list()
            .unwrap()
            .iter()
            .filter_map(|name| name.strip_prefix("segment-")?.parse().ok())
            .collect();
        was_removed |= slots.iter().any(|&slot| slot > slots.len() + 2);
        rounds += 1;
    }
}
