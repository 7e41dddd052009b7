//! Seeking, deleting, dropping or taking over a cursor while one of its reads or writes is in flight.

use std::time::Duration;

use super::{Ledger, Read, numbers};
use crate::harness::{CURSOR, Fault, Harness, NAME, Op, Reply, at, number, small_ledgers, watch};
use folio_ledger::storage::StoreError;
use folio_ledger::{
    CursorError, CursorOptions, Entry, LedgerOpenError, LedgerOptions, LedgerState, ManagedCursor,
    PersistStatus, Position, ReadError, ScanOptions, ScanOutcome, Wait,
};
use folio_sync::Arc;
use folio_sync::atomic::{AtomicUsize, Ordering};

/// Returns options with four entries per ledger and unthrottled cursor writes.
fn options() -> LedgerOptions {
    LedgerOptions { cursor_interval: Duration::ZERO, ..small_ledgers() }
}

fn start_open_cursor(ledger: &Ledger) -> Reply<Result<ManagedCursor, CursorError>> {
    watch(ledger.open_cursor(CURSOR, CursorOptions::default(), || ()))
}

#[track_caller]
fn cursor(harness: &Harness, ledger: &Ledger) -> ManagedCursor {
    let opened = start_open_cursor(ledger);
    harness.worker.run_all();
    opened.result().unwrap()
}

fn read(cursor: &ManagedCursor, max_entries: usize) -> Reply<Read> {
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read(max_entries, Vec::new(), move |read| tx.send(read).unwrap());
    Reply::new(rx)
}

fn read_or_wait(cursor: &ManagedCursor, max_entries: usize) -> Reply<Read> {
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read_or_wait(max_entries, Vec::new(), move |read| tx.send(read).unwrap());
    Reply::new(rx)
}

/// Releases all held store calls and runs the worker.
fn release_and_run(harness: &Harness) {
    harness.stores.release_all();
    harness.worker.run_all();
}

#[test]
fn overtaken_open_does_not_overwrite_the_new_owners_cursors() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    drop(cursor(&harness, &ledger));
    harness.append(&ledger, 0..8);
    harness.crash(ledger);
    let (other, late, newest) = (
        Harness::with_stores(harness.stores.clone()),
        Harness::with_stores(harness.stores.clone()),
        Harness::with_stores(harness.stores.clone()),
    );
    drop(harness.stores.take_calls());
    let opened = other.try_open(options()).result().unwrap();
    let writes = harness.stores.take_calls_of(Op::Commit).len();
    other.crash(opened);
    // The cursors are written last.
    (1..writes).for_each(|_| harness.stores.inject(Op::Commit, Fault::Pass));
    harness.stores.inject(Op::Commit, Fault::Stall);
    let late_opened = late.try_open(options());
    assert!(late_opened.is_pending());
    let ledger = newest.open(options());
    let billing = cursor(&newest, &ledger);
    release_and_run(&late);
    assert_eq!(late_opened.result().unwrap_err(), LedgerOpenError::Contended);
    billing.mark_delete(at(0, 2)).unwrap();
    let status = watch(billing.flush());
    newest.worker.run_all();
    assert_eq!(status.result(), Ok(PersistStatus::Persisted));
}

/// The late write neither restores the cursor nor fences the ledger.
#[test]
fn cursor_can_be_deleted_while_its_write_is_in_flight() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..8);
    harness.stores.inject(Op::Commit, Fault::Stall);
    billing.delete([at(0, 0)]).unwrap();
    harness.worker.run_all();
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    assert_eq!(deleted.result(), Ok(()));
    // The late write must not affect a new cursor of the same name.
    let next = cursor(&harness, &ledger);
    release_and_run(&harness);
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!((next.backlog(), watch(next.persist_status()).result()), (8, Ok(PersistStatus::Persisted)));
    harness.crash(ledger);
    let again = Harness::with_stores(harness.stores.clone());
    assert_eq!(again.open(options()).cursors()[0].backlog, 8);
}

#[test]
fn deleting_a_cursor_whose_creation_failed_spares_its_successor() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    harness.stores.inject(Op::Commit, Fault::HoldError(StoreError::Full));
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let first = start_open_cursor(&ledger);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    release_and_run(&harness);
    assert!(first.result().is_err());
    let second = start_open_cursor(&ledger);
    harness.worker.run_all();
    release_and_run(&harness);
    assert_eq!(deleted.result(), Ok(()));
    let _second = second.result().unwrap();
    assert_eq!(ledger.cursors().len(), 1);
}

#[test]
fn seek_stops_a_multi_ledger_read_at_the_ledger_boundary() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..12);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let reply = read(&cursor, 100);
    cursor.seek(at(0, 1));
    harness.worker.run_all();
    assert_eq!(numbers(reply.result()), [0, 1, 2, 3]);
    assert_eq!(cursor.position(), at(0, 1));
}

/// The only entry is deleted during the read, which would normally make it wait.
#[test]
fn read_or_wait_fails_if_the_cursor_is_dropped_while_it_is_in_flight() {
    let harness = Harness::uncached();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let reply = read_or_wait(&cursor, 1);
    cursor.delete([at(0, 0)]).unwrap();
    drop(cursor);
    release_and_run(&harness);
    assert_eq!(reply.result(), Err(ReadError::Closed));
}

#[test]
fn read_or_wait_returns_empty_if_the_cursor_seeks_while_it_is_in_flight() {
    let harness = Harness::uncached();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let reply = read_or_wait(&cursor, 1);
    assert!(!cursor.cancel_read());
    cursor.mark_delete(at(0, 1)).unwrap();
    cursor.seek(Position::LATEST);
    release_and_run(&harness);
    assert_eq!(reply.result(), Ok(Vec::new()));
}

#[test]
fn waiting_read_fails_as_closed_when_its_cursor_is_deleted() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    let reply = read_or_wait(&billing, 1);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    assert_eq!((deleted.result(), reply.result()), (Ok(()), Err(ReadError::Closed)));
}

#[test]
fn moving_a_cursor_wakes_its_waiter_only_if_entries_become_readable() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..8);
    let calls = Arc::new(AtomicUsize::new(0));
    let called = Arc::clone(&calls);
    let count = move || {
        called.fetch_add(1, Ordering::Relaxed);
    };
    let cursor = ledger.cursor(Position::LATEST, count);
    let notifications = |harness: &Harness| {
        harness.worker.run_all();
        calls.swap(0, Ordering::Relaxed)
    };
    assert_eq!(cursor.wait(), Wait::Waiting);
    cursor.seek(Position::LATEST);
    assert_eq!(notifications(&harness), 0);
    assert_eq!(watch(cursor.reset(at(1, 2))).result(), Ok(()));
    assert_eq!((notifications(&harness), cursor.wait()), (1, Wait::More));
    cursor.seek(Position::LATEST);
    let reply = read_or_wait(&cursor, 5);
    cursor.rewind();
    assert_eq!(notifications(&harness), 0, "the read completes instead of the listener");
    assert_eq!(numbers(reply.result()), [6, 7]);
}

#[test]
fn reset_applies_to_a_handle_opened_while_it_is_in_flight() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..8);
    billing.mark_delete(at(1, 2)).unwrap();
    harness.worker.run_all();
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let reset = watch(billing.reset(at(0, 1)));
    harness.worker.run_all();
    drop(billing);
    let again = cursor(&harness, &ledger);
    assert_eq!(again.position(), at(1, 2));
    release_and_run(&harness);
    assert_eq!((reset.result(), again.position(), again.backlog()), (Ok(()), at(0, 1), 7));
}

#[test]
fn close_persists_acks_made_during_a_cursor_write() {
    let harness = Harness::new();
    let options = || LedgerOptions { cursor_interval: Duration::from_secs(60), ..options() };
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..8);
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    billing.delete([at(0, 0)]).unwrap();
    harness.worker.run_all();
    billing.delete([at(0, 1)]).unwrap();
    let closed = harness.ask(ledger.close());
    billing.delete([at(0, 2)]).unwrap();
    release_and_run(&harness);
    assert_eq!(closed.result(), Ok(()));
    let next = Harness::with_stores(harness.stores.clone());
    assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(0, 3));
}

#[test]
fn read_omits_entries_mark_deleted_while_it_is_in_flight() {
    let harness = Harness::uncached();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    for (left, expected) in [(at(0, 1), vec![1]), (at(1, 0), vec![4, 5])] {
        harness.stores.inject(Op::Read, Fault::HoldResponse);
        let reply = read(&cursor, 2);
        cursor.mark_delete(left).unwrap();
        release_and_run(&harness);
        assert_eq!(numbers(reply.result()), expected);
    }
}

/// All entries in the late response have been deleted by then.
#[test]
fn late_response_to_a_timed_out_read_does_not_move_the_cursor_back() {
    let harness = Harness::uncached();
    let ledger = harness.open(LedgerOptions { read_timeout: Some(Duration::from_secs(1)), ..options() });
    harness.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let late = read(&cursor, 2);
    harness.advance(Duration::from_secs(1));
    assert_eq!(late.result(), Err(ReadError::TimedOut));
    cursor.mark_delete(at(0, 2)).unwrap();
    cursor.delete([at(1, 3)]).unwrap();
    let reply = read(&cursor, 2);
    harness.worker.run_all();
    assert_eq!(numbers(reply.result()), [2, 3]);
    release_and_run(&harness);
    assert_eq!(cursor.position(), at(1, 0));
}

#[test]
fn replay_handles_short_store_reads() {
    let harness = Harness::uncached();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..8);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.limit_reads(1);
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.replay([at(0, 1), at(0, 2), at(0, 3), at(1, 1)]).on_complete(move |read| tx.send(read).unwrap());
    harness.worker.run_all();
    let replayed = Reply::new(rx).result().unwrap();
    assert_eq!(replayed.entries.iter().map(number).collect::<Vec<_>>(), [1, 2, 3, 5]);
}

#[test]
fn next_open_removes_the_cursors_of_a_partly_deleted_ledger() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let _billing = cursor(&harness, &ledger);
    let key = "cursors/0000000000000001/0000/billing";
    assert!(harness.stores.get_metadata(key).is_some());
    harness.stores.inject(Op::Delete, Fault::Stall);
    let deleted = harness.ask(ledger.delete());
    assert!(deleted.is_pending());
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    assert_eq!(next.open(options()).cursors(), Vec::new());
    assert!(harness.stores.get_metadata(key).is_none());
}

/// Returns options that trim a ledger as soon as no cursor needs it.
fn no_retention() -> LedgerOptions {
    let retention = LedgerOptions::default();
    LedgerOptions {
        retention_time: retention.retention_time,
        retention_bytes: retention.retention_bytes,
        ..options()
    }
}

#[test]
fn read_scan_and_replay_skip_entries_trimmed_while_in_flight() {
    let filled = || {
        let harness = Harness::uncached();
        let ledger = harness.open(no_retention());
        let billing = cursor(&harness, &ledger);
        harness.append(&ledger, 0..10);
        harness.stores.inject(Op::Read, Fault::Stall);
        (harness, ledger, billing)
    };
    let trim_and_release = |harness: &Harness, billing: &ManagedCursor| {
        billing.mark_delete(at(2, 0)).unwrap();
        harness.worker.run_all();
        assert_eq!(harness.stores.ledgers(NAME), [2]);
        release_and_run(harness);
    };
    let (harness, _ledger, billing) = filled();
    let reply = read(&billing, 4);
    trim_and_release(&harness, &billing);
    assert_eq!(numbers(reply.result()), [8, 9]);

    let (harness, _ledger, billing) = filled();
    let (tx, rx) = std::sync::mpsc::channel();
    let (seen_tx, seen) = std::sync::mpsc::channel();
    let visit = move |entry: &Entry| seen_tx.send(entry.position).is_ok();
    billing.scan(ScanOptions::default(), visit).on_complete(move |end| tx.send(end).unwrap());
    trim_and_release(&harness, &billing);
    assert_eq!(rx.try_recv().unwrap(), Ok(ScanOutcome::Completed));
    assert_eq!(seen.try_iter().collect::<Vec<_>>(), [at(2, 0), at(2, 1)]);

    let (harness, _ledger, billing) = filled();
    let (tx, rx) = std::sync::mpsc::channel();
    let trimmed = vec![at(0, 1), at(0, 2)];
    billing.replay([&trimmed[..], &[at(2, 1)]].concat()).on_complete(move |read| tx.send(read).unwrap());
    trim_and_release(&harness, &billing);
    let replayed = rx.try_recv().unwrap().unwrap();
    assert_eq!((numbers(Ok(replayed.entries)), replayed.deleted), (vec![9], trimmed));
}

#[test]
fn search_continues_if_the_entry_it_is_reading_is_trimmed() {
    let time = Duration::from_secs(10);
    let harness = Harness::uncached();
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(time), retention_bytes: None, ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    billing.mark_delete(at(4, 0)).unwrap();
    harness.worker.run_all();
    harness.stores.inject(Op::Read, Fault::Stall);
    let reset = watch(billing.reset_to_first(|entry| number(entry) >= 18));
    harness.worker.run_all();
    harness.advance(time * 2);
    assert!(ledger.statistics().entries < 12, "the middle entry is trimmed");
    release_and_run(&harness);
    assert_eq!((reset.result(), billing.first_unacked()), (Ok(()), at(4, 2)));
}

#[test]
fn read_too_late_to_cancel_completes_even_if_its_entries_are_deleted() {
    let harness = Harness::uncached();
    let ledger = harness.open(options());
    harness.append(&ledger, 0..1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let reply = read_or_wait(&cursor, 1);
    assert!(!cursor.cancel_read(), "the read is already in flight");
    cursor.delete([at(0, 0)]).unwrap();
    release_and_run(&harness);
    assert_eq!(numbers(reply.result()), [0; 0]);
    // The failed cancellation does not affect the next read.
    let next = read_or_wait(&cursor, 1);
    harness.append(&ledger, 1..2);
    assert_eq!(numbers(next.result()), [1]);
}

#[test]
fn late_commit_response_does_not_set_the_version_of_another_cursor() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let first = watch(ledger.open_cursor("first", CursorOptions::default(), || ()));
    harness.worker.run_all();
    harness.advance(options().metadata_timeout);
    drop(first.result().unwrap());

    harness.stores.inject(Op::Commit, Fault::ApplyThenHoldError(StoreError::Dropped));
    let second = start_open_cursor(&ledger);
    harness.worker.run_all();
    release_and_run(&harness);
    let second = second.result().unwrap();
    harness.append(&ledger, 0..2);
    drop(harness.stores.take_calls());
    second.delete([at(0, 0)]).unwrap();
    harness.worker.run_all();
    assert_eq!(
        harness.stores.take_calls(),
        [(Op::Get, -1), (Op::Commit, -1)],
        "the unknown version is read first"
    );
}
