//! Reading through a cursor: bounds, deleted entries, waiting at the tail, replay and search.

use super::{Ledger, Read, numbers};
use crate::harness::{
    Fault, Harness, Op, Reply, at, injected_error, number, payload, retain_all, small_ledgers, watch,
};
use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{
    LedgerOptions, ManagedCursor, Policy, Position, ReadBounds, ReadError, Replayed, ScanOptions, Wait,
};
use folio_sync::Arc;
use folio_sync::atomic::{AtomicUsize, Ordering};

/// Returns five ledgers of four entries each, with inline read completion.
fn filled() -> (Harness, Ledger) {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..small_ledgers() });
    harness.append(&ledger, 0..20);
    (harness, ledger)
}

fn read(harness: &Harness, cursor: &ManagedCursor, bounds: impl Into<ReadBounds>) -> Read {
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read(bounds, Vec::new(), move |read| tx.send(read).unwrap());
    harness.worker.run_all();
    Reply::new(rx).result()
}

fn read_or_wait(cursor: &ManagedCursor, bounds: impl Into<ReadBounds>) -> Reply<Read> {
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read_or_wait(bounds, Vec::new(), move |read| tx.send(read).unwrap());
    Reply::new(rx)
}

/// A read returns at least one entry, even if that exceeds `max_bytes`.
#[test]
fn read_respects_max_bytes_and_max_position() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let bytes = |max_bytes| ReadBounds { max_bytes, ..100.into() };
    // Each entry has 4 bytes.
    assert_eq!(numbers(read(&harness, &cursor, bytes(0))), [0]);
    assert_eq!(numbers(read(&harness, &cursor, bytes(3))), [1]);
    assert_eq!(numbers(read(&harness, &cursor, bytes(11))), [2, 3]);
    assert_eq!(numbers(read(&harness, &cursor, bytes(24))), [4, 5, 6, 7, 8, 9]);
    let up_to = |max_position| ReadBounds { max_position, ..100.into() };
    assert_eq!(numbers(read(&harness, &cursor, up_to(at(3, 0)))), [10, 11, 12]);
    for passed in [at(3, 0), at(2, 0), Position::EARLIEST] {
        assert_eq!(read(&harness, &cursor, up_to(passed)), Ok(Vec::new()));
        assert_eq!(
            read_or_wait(&cursor, up_to(passed)).result(),
            Ok(Vec::new()),
            "the read does not wait for entries past `max_position`"
        );
    }
    assert_eq!(numbers(read(&harness, &cursor, up_to(at(3, 700)))), [13, 14, 15]);
    assert_eq!(cursor.position(), at(4, 0));
}

#[test]
fn max_bytes_uses_actual_entry_sizes_rather_than_the_average() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    for (n, size) in [10, 1, 1, 1, 1_000, 10, 10].into_iter().enumerate() {
        ledger.append(Bytes::from(vec![0; size]), i64::try_from(n).unwrap());
        harness.worker.run_all();
    }
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let mut sizes = Vec::new();
    while cursor.wait() == Wait::More {
        let some = read(&harness, &cursor, ReadBounds { max_bytes: 20, ..100.into() }).unwrap();
        sizes.push(some.iter().map(|entry| entry.payload.len()).collect::<Vec<_>>());
    }
    assert!(sizes.iter().all(|some| some.iter().sum::<usize>() <= 20 || some.len() == 1), "{sizes:?}");
    assert_eq!(sizes.concat(), [10, 1, 1, 1, 1_000, 10, 10]);
}

#[test]
fn read_skips_deleted_entries_and_does_not_fetch_deleted_ledgers() {
    let (harness, ledger) = filled();
    ledger.cache().range_cache().clear();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(0, 1), at(0, 3)]).unwrap();
    cursor.delete((0..12).map(|n| at(1 + n / 4, n % 4)).collect::<Vec<_>>()).unwrap();
    drop(harness.stores.take_calls());
    assert_eq!(numbers(read(&harness, &cursor, 100)), [0, 2, 16, 17, 18, 19]);
    assert_eq!(harness.stores.take_calls_of(Op::Read), [0, 4]);
    assert_eq!(cursor.wait(), Wait::Waiting);
    cursor.rewind();
    cursor.delete([at(4, 2), at(4, 3)]).unwrap();
    assert_eq!(numbers(read(&harness, &cursor, 2)), [0]);
    assert_eq!(numbers(read(&harness, &cursor, 2)), [2]);
    assert_eq!(numbers(read(&harness, &cursor, 2)), [16, 17]);
    assert_eq!(cursor.wait(), Wait::Waiting, "all remaining entries are deleted");
    assert_eq!((cursor.backlog(), cursor.unread()), (4, 2));
}

#[test]
fn read_or_wait_completes_on_new_entries_without_calling_the_listener() {
    let (harness, ledger) = filled();
    let calls = Arc::new(AtomicUsize::new(0));
    let called = Arc::clone(&calls);
    let cursor = ledger.cursor(at(4, 0), move || {
        called.fetch_add(1, Ordering::Relaxed);
    });
    assert_eq!(numbers(read_or_wait(&cursor, 3).result()), [16, 17, 18]);
    cursor.delete([at(4, 3)]).unwrap();
    let waiting = read_or_wait(&cursor, 3);
    assert!(waiting.is_pending(), "the last entry is deleted");
    harness.append(&ledger, 20..22);
    assert_eq!(numbers(waiting.result()), [20]);
    assert_eq!(numbers(read_or_wait(&cursor, 3).result()), [21]);
    assert_eq!(calls.load(Ordering::Relaxed), 0);
}

#[test]
fn second_waiting_read_is_rejected_without_affecting_the_first() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::LATEST, || ());
    let first = read_or_wait(&cursor, 3);
    assert_eq!(read_or_wait(&cursor, 3).result(), Err(ReadError::AlreadyWaiting));
    harness.append(&ledger, 20..21);
    assert_eq!(numbers(first.result()), [20]);
}

#[test]
fn cancelled_read_never_completes_and_the_next_one_does() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::LATEST, || ());
    assert!(!cursor.cancel_read());
    let cancelled = read_or_wait(&cursor, 3);
    assert!(cursor.cancel_read() && !cursor.cancel_read());
    let next = read_or_wait(&cursor, 3);
    harness.append(&ledger, 20..21);
    assert!(cancelled.is_pending());
    assert_eq!(numbers(next.result()), [20]);
}

#[test]
fn read_callback_can_start_and_cancel_another_read() {
    let (harness, ledger) = filled();
    let cursor = Arc::new(ledger.cursor(Position::LATEST, || ()));
    let (tx, rx) = std::sync::mpsc::channel();
    let again = Arc::clone(&cursor);
    cursor.read_or_wait(1, Vec::new(), move |read: Read| {
        assert!(!again.cancel_read(), "this read has already completed");
        again.read_or_wait(1, Vec::new(), |_| panic!("the read was cancelled"));
        assert!(again.cancel_read());
        tx.send(read).unwrap();
    });
    harness.append(&ledger, 20..22);
    assert_eq!(numbers(Reply::new(rx).result()), [20]);
    assert_eq!(numbers(read(&harness, &cursor, 10)), [21]);
}

#[test]
fn waiting_read_fails_on_terminate_close_or_cursor_drop() {
    for (action, error) in
        [("terminate", ReadError::NoMoreEntries), ("drop", ReadError::Closed), ("close", ReadError::Closed)]
    {
        let (harness, ledger) = filled();
        let cursor = ledger.cursor(Position::LATEST, || ());
        let waiting = read_or_wait(&cursor, 3);
        match action {
            "terminate" => drop(harness.ask(ledger.terminate()).result().unwrap()),
            "close" => harness.ask(ledger.close()).result().unwrap(),
            _ => drop(cursor),
        }
        harness.worker.run_all();
        assert_eq!(waiting.result(), Err(error), "{action}");
    }
}

#[test]
fn replay_reads_given_positions_and_reports_deleted_ones() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(2, 1)]).unwrap();
    cursor.mark_delete(at(0, 2)).unwrap();
    let replay = |positions: &[Position]| {
        let (tx, rx) = std::sync::mpsc::channel();
        cursor.replay(positions).on_complete(move |read: Result<Replayed, _>| tx.send(read).unwrap());
        harness.worker.run_all();
        Reply::new(rx).result()
    };
    ledger.cache().range_cache().clear();
    drop(harness.stores.take_calls());
    let wanted = [at(4, 3), at(2, 0), at(2, 1), at(0, 0), at(2, 2), at(2, 3), at(4, 3)];
    let Replayed { entries, deleted } = replay(&wanted).unwrap();
    assert_eq!(entries.iter().map(number).collect::<Vec<_>>(), [8, 10, 11, 19]);
    assert_eq!(deleted, [at(0, 0), at(2, 1)]);
    assert_eq!(harness.stores.take_calls_of(Op::Read), [2, 2, 4], "adjacent positions share a read");
    assert_eq!(cursor.position(), at(0, 2), "the read position is unchanged");
    assert_eq!(replay(&[]), Ok(Replayed::default()));
    let missing = Err(ReadError::Storage(StoreError::NoSuchEntry(at(5, 0))));
    assert_eq!(replay(&[at(4, 0), at(5, 0)]), missing);
    harness.stores.inject(Op::Read, Fault::Pass);
    harness.stores.inject(Op::Read, Fault::Fail(injected_error()));
    ledger.cache().range_cache().clear();
    assert_eq!(
        replay(&[at(1, 0), at(2, 0), at(3, 0)]),
        Err(ReadError::Storage(injected_error())),
        "all or none"
    );
}

/// Recovery fails to determine the ledger's size here.
#[test]
fn small_read_does_not_load_a_whole_ledger_of_unknown_size() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    (0..20).for_each(|n| ledger.append(vec![0; 1 << 20].into(), n));
    harness.worker.run_all();
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    next.stores.inject(Op::Read, Fault::Fail(injected_error()));
    let ledger = next.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let few = ReadBounds { max_bytes: 2 << 20, ..100.into() };
    assert_eq!(read(&next, &cursor, few).unwrap().len(), 2);
    assert_eq!(ledger.cache().snapshot().storage_entries, 5);
    // Without a byte limit, the remaining entries arrive over several reads.
    let mut count = 2;
    while cursor.wait() == Wait::More {
        count += read(&next, &cursor, 100).unwrap().len();
    }
    assert_eq!(count, 20);
}

/// An empty response must not cause a hang or be taken for the end of the log.
#[test]
fn empty_store_response_fails_read_scan_replay_and_find() {
    let harness = Harness::uncached();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    harness.append(&ledger, 0..3);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.limit_reads(0);
    let none = |entry| ReadError::Storage(StoreError::NoSuchEntry(at(0, entry)));
    assert_eq!(read(&harness, &cursor, 3), Err(none(0)));
    assert_eq!(read_or_wait(&cursor, 3).result(), Err(none(0)));
    let (tx, rx) = std::sync::mpsc::channel();
    let tx_clone = tx.clone();
    cursor
        .scan(ScanOptions::default(), |_| true)
        .on_complete(move |outcome| tx_clone.send(outcome.unwrap_err().error).unwrap());
    let tx_clone = tx.clone();
    cursor.replay([at(0, 0)]).on_complete(move |read| tx_clone.send(read.err()).unwrap());
    cursor.find(|_| true).on_complete(move |found| tx.send(found.err()).unwrap());
    assert_eq!(rx.iter().collect::<Vec<_>>(), [Some(none(0)), Some(none(0)), Some(none(1))]);
    assert_eq!(cursor.position(), at(0, 0));
}

/// The store synchronously returns one entry per read.
#[test]
fn replay_of_many_single_entry_reads_does_not_overflow_the_stack() {
    let harness = Harness::uncached();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    (0..20_000).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    harness.stores.limit_reads(1);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let (tx, rx) = std::sync::mpsc::channel();
    let all: Vec<_> = (0..20_000).map(|n| at(0, n)).collect();
    cursor.replay(all).on_complete(move |read| tx.send(read).unwrap());
    // Deeply nested completions move to a thread pool.
    let read = rx.recv_timeout(std::time::Duration::from_secs(60)).unwrap().unwrap();
    assert!(read.entries.iter().map(number).eq(0..20_000));
}

#[test]
fn find_and_reset_to_first_locate_the_first_matching_entry() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    for first in 0..=20 {
        let (tx, rx) = std::sync::mpsc::channel();
        cursor.find(move |entry| number(entry) >= first).on_complete(move |found| tx.send(found).unwrap());
        harness.worker.run_all();
        let found = Reply::new(rx).result().unwrap();
        let expected = if first == 20 { at(5, 0) } else { at(first / 4, first % 4) };
        assert_eq!(found, expected);
    }
    cursor.clear_backlog().unwrap();
    let reset = watch(cursor.reset_to_first(|entry| number(entry) >= 13));
    harness.worker.run_all();
    assert_eq!(reset.result(), Ok(()));
    assert_eq!(numbers(read(&harness, &cursor, 100)), (13..20).collect::<Vec<_>>());
    assert_eq!(cursor.backlog(), 7);
}

#[test]
fn in_flight_read_returns_its_entries_without_undoing_a_seek() {
    let (harness, ledger) = filled();
    ledger.cache().range_cache().clear();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read(2, Vec::new(), move |read: Read| tx.send(read).unwrap());
    cursor.seek(at(3, 0));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(numbers(Reply::new(rx).result()), [0, 1]);
    assert_eq!(cursor.position(), at(3, 0));
}

#[test]
fn skip_counts_only_undeleted_entries() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.delete([at(0, 1), at(0, 2)]).unwrap();
    assert_eq!((cursor.skip(0), cursor.first_unacked()), (Ok(0), at(0, 0)));
    assert_eq!((cursor.skip(2), cursor.first_unacked()), (Ok(2), at(1, 0)));
    assert_eq!((cursor.skip(100), cursor.first_unacked(), cursor.backlog()), (Ok(16), at(5, 0), 0));
    assert_eq!(read(&harness, &cursor, 10), Ok(Vec::new()));
    assert_eq!(payload(3), "0003");
}

#[test]
fn find_skips_a_lost_ledger() {
    for lost in 0..5 {
        for (first, found) in [(0, at(0, 0)), (6, at(1, 2)), (9, at(2, 1)), (16, at(4, 0)), (20, at(5, 0))] {
            let (harness, ledger) = filled();
            harness.append(&ledger, 20..21);
            ledger.cache().range_cache().clear();
            harness.stores.lose_ledger(lost);
            let cursor = ledger.cursor(Position::EARLIEST, || ());
            let (tx, rx) = std::sync::mpsc::channel();
            cursor
                .find(move |entry| number(entry) >= first)
                .on_complete(move |found| tx.send(found).unwrap());
            harness.worker.run_all();
            // A match in the lost ledger resolves to the next existing entry.
            let found = if found.ledger == lost { at(lost + 1, 0) } else { found };
            assert_eq!(rx.try_recv().unwrap(), Ok(found), "{first} without ledger {lost}");
        }
    }
}

#[test]
fn read_at_the_tail_waits_only_if_max_position_is_ahead() {
    let (harness, ledger) = filled();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(harness.read_all(&cursor).len(), 20);
    let bound = |max_position| ReadBounds { max_position, ..10.into() };
    assert_eq!(numbers(read_or_wait(&cursor, bound(at(4, 3))).result()), [0; 0]);
    let some = read_or_wait(&cursor, bound(at(5, 0)));
    assert!(some.is_pending(), "the next entry is within bounds");
    harness.append(&ledger, 20..22);
    assert_eq!(numbers(some.result()), [20]);
}
