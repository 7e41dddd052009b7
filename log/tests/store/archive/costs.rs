//! Counts of the bytes and calls that reads, writes and opening take.

use std::ops::Range;

use folio_log::storage::ReadLimits;
use folio_log::storage::layer::Op;

use super::{MESSAGE_BYTES, Store, files, messages, with_segments};

/// Reads the ledgers in turn, `batch` entries at a time. Returns the number of file reads, and their bytes.
fn drain(store: &mut Store, ledgers: Range<i64>, entries: i64, batch: u16) -> (u64, u64) {
    let reads = store.directory.count(Op::Read);
    let bytes = store.directory.bytes_read();
    let limits = ReadLimits { entries: batch.into(), bytes: 5 << 20 };

    for first in (0..entries).step_by(batch.into()) {
        for ledger in ledgers.clone() {
            let read = store.call(|log, done| log.read(ledger, first, limits, done));
            assert_eq!(read, Ok(messages(ledger, first..entries.min(first + i64::from(batch))).entries));
        }
    }
    (store.directory.count(Op::Read) - reads, store.directory.bytes_read() - bytes)
}

#[test]
fn backlog_of_many_ledgers_takes_few_reads_after_a_restart() {
    // Each segment has as many entries of a ledger as a default segment has with 1,000 topics.
    let mut store = Store::new(with_segments(2560));
    store.interleave(0..40, 600);
    store.restart();
    store.settle();

    let published = 40 * 600 * MESSAGE_BYTES as u64;
    let written = store.directory.bytes_written();
    assert!(written < 3 * published, "{written} bytes written for {published}");

    let (reads, bytes) = drain(&mut store, 0..40, 600, 100);
    assert!(reads < 40 * 600 / 50, "{reads} reads");
    assert!(bytes < published * 3 / 2, "{bytes} bytes read for {published}");
}

#[test]
fn unsorted_entries_are_read_without_their_neighbours() {
    let mut store = Store::new(with_segments(4096));
    store.interleave(0..100, 30);

    let (_, bytes) = drain(&mut store, 0..100, 30, 100);
    assert!(bytes < 100 * 30 * MESSAGE_BYTES as u64 * 3 / 2, "{bytes} bytes");
}

#[test]
fn short_runs_are_merged_as_they_age() {
    let mut store = Store::new(with_segments(256));
    store.interleave(0..100, 160);
    store.settle();

    // Each ledger was written to 18 segments.
    let (reads, _) = drain(&mut store, 0..100, 140, 140);
    assert!(reads < 100 * 5, "{reads} reads");
}

#[test]
fn long_runs_are_never_copied_and_are_not_read_by_an_open() {
    let mut store = Store::new(with_segments(64));
    store.interleave(0..1, 0);
    for first in (0..30_000).step_by(25) {
        store.call_each(0..1, |log, _, done| log.append(messages(0, first..first + 25), done));
    }
    store.settle();

    assert!(files(&store.directory, "segment-").len() > 100);
    assert_eq!(files(&store.directory, "sorted-"), [""; 0]);
    assert!(store.directory.bytes_written() < 30_000 * MESSAGE_BYTES as u64 * 11 / 10);

    // At most 32 recent segments are opened, each with its index.
    let opens = store.directory.count(Op::Open);
    store.restart();
    assert!(store.directory.count(Op::Open) - opens < 80);
    store.assert_messages(0, 30_000);
}

#[test]
fn segment_that_is_deleted_in_time_is_not_sorted() {
    let mut store = Store::new(with_segments(256));
    store.interleave(0..20, 70);
    store.call_each(0..20, |log, ledger, done| log.delete(ledger, 1, done));
    store.settle();
    assert_eq!(files(&store.directory, "manifest-"), [""; 0]);
}

#[test]
fn cost_of_opening_does_not_grow_with_closed_ledgers() {
    // A segment of this size has space for the rows of about 440 ledgers.
    let mut store = Store::new(with_segments(128));
    let mut bytes_to_open = Vec::new();
    for ledgers in [0..1_000, 1_000..6_000] {
        for first in ledgers.step_by(50) {
            store.interleave(first..first + 50, 1);
            store.call_each(first..first + 50, |log, ledger, done| log.close(ledger, 1, done));
        }
        store.settle();

        let before = store.directory.bytes_read();
        store.restart();
        bytes_to_open.push(store.directory.bytes_read() - before);
    }

    assert!(bytes_to_open[1] < bytes_to_open[0] * 3 / 2, "{bytes_to_open:?}");
    (0..6_000).step_by(7).for_each(|ledger| store.assert_messages(ledger, 1));
}

#[test]
fn summary_finds_the_ledger_after_one_whose_runs_it_skips() {
    let mut store = Store::new(with_segments(64));
    store.interleave(1..4, 0);

    // The first ledger gets a run in each of 100 segments. Short runs would be merged.
    for first in (0..30_000).step_by(25) {
        store.call_each(1..2, |log, _, done| log.append(messages(1, first..first + 25), done));
    }
    store.call_each(1..4, |log, ledger, done| log.close(ledger, 1, done));
    store.stepper.archive_all().unwrap();
    store.restart();

    // A summary from ledger 0 would list the groups without scanning the rows.
    let summary = store.call(|log, done| log.summary_from(1, done)).unwrap().unwrap();
    assert_eq!(summary.groups, ["topic-1", "topic-2", "topic-3"]);
}
