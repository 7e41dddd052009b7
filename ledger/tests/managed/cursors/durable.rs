//! Durable cursors: acknowledgements survive dropping the handle and restarting the process.

use std::time::Duration;

use crate::harness::{
    CURSOR, Fault, Harness, Op, Reply, at, cursor, flush, injected_error, payload, try_cursor, watch,
};
use folio_ledger::storage::StoreError;
use folio_ledger::{
    CursorError, CursorOptions, LedgerError, LedgerOptions, ManagedCursor, PersistStatus, Position,
    Properties, ReadError, Wait,
};
use folio_sync::Arc;

/// Returns options with four entries per ledger, no retention and unthrottled cursor writes.
fn options() -> LedgerOptions {
    super::trimmed(Duration::ZERO)
}

/// Reads to the tail and returns the payloads.
fn read_remaining(harness: &Harness, cursor: &ManagedCursor) -> Vec<bytes::Bytes> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let (tx, rx) = std::sync::mpsc::channel();
        cursor.read(3, Vec::new(), move |read: Result<Vec<_>, _>| tx.send(read).unwrap());
        harness.worker.run_all();
        all.extend(
            rx.try_recv().unwrap().unwrap().into_iter().map(|entry: folio_ledger::Entry| entry.payload),
        );
    }
    all
}

fn payloads(entries: impl IntoIterator<Item = i64>) -> Vec<bytes::Bytes> {
    entries.into_iter().map(payload).collect()
}

/// Every entry without a persisted acknowledgement is redelivered, even if it was read before.
#[test]
fn cursor_recovers_its_persisted_state_after_a_crash() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    assert_eq!(read_remaining(&harness, &billing), payloads(0..20));
    billing.mark_delete(at(1, 2)).unwrap();
    billing.delete([at(2, 1), at(3, 0), at(3, 3)]).unwrap();
    billing.set_properties(Properties::from([("a".into(), "b".into())])).unwrap();
    flush(&harness, &billing);
    billing.delete([at(4, 0)]).unwrap();
    harness.crash(ledger);

    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    let info = &ledger.cursors()[0];
    assert_eq!(
        (info.name.as_str(), info.mark_deleted, info.backlog, info.is_open),
        (CURSOR, at(1, 2), 11, false)
    );
    let again = cursor(&next, &ledger);
    assert_eq!(again.properties().get("a").unwrap(), "b");
    assert_eq!(read_remaining(&next, &again), payloads([6, 7, 8, 10, 11, 13, 14, 16, 17, 18, 19]));
    drop((billing, again));
}

#[test]
fn durable_cursor_retains_its_backlog_without_an_open_handle() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    drop(billing);
    harness.worker.run_all();
    assert_eq!(ledger.statistics().entries, 20);
    let billing = cursor(&harness, &ledger);
    assert_eq!(read_remaining(&harness, &billing), payloads(0..20));
    billing.mark_delete(at(3, 1)).unwrap();
    harness.worker.run_all();
    assert_eq!((ledger.statistics().entries, billing.backlog()), (8, 7));
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    assert_eq!(deleted.result(), Ok(()));
    assert_eq!((ledger.statistics().entries, ledger.cursors()), (0, Vec::new()));
    assert_eq!(billing.delete([at(4, 0)]), Err(CursorError::Deleted));
    assert_eq!(billing.wait(), Wait::Closed);
}

#[test]
fn open_cursor_rejects_missing_already_open_and_invalid_names() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let no_create = CursorOptions { create: false, ..CursorOptions::default() };
    let missing = try_cursor(&harness, &ledger, no_create.clone());
    assert_eq!(missing.result().unwrap_err(), CursorError::NotFound);
    let open = cursor(&harness, &ledger);
    assert_eq!(
        try_cursor(&harness, &ledger, no_create.clone()).result().unwrap_err(),
        CursorError::AlreadyOpen
    );
    drop(open);
    assert!(try_cursor(&harness, &ledger, no_create).result().is_ok());
    for name in [String::new(), "x".repeat(401)] {
        let refused = watch(ledger.open_cursor(&name, CursorOptions::default(), || ()));
        assert_eq!(refused.result().unwrap_err(), CursorError::Name { bytes: name.len() });
    }
    let missing = watch(ledger.delete_cursor("nobody"));
    harness.worker.run_all();
    assert_eq!(missing.result(), Err(CursorError::NotFound));
}

/// Each `persist_status` call completes with the write that covers its acknowledgements.
#[test]
fn acks_made_during_a_write_are_batched_into_the_next() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    drop(harness.stores.take_calls());
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    billing.delete([at(0, 1)]).unwrap();
    harness.worker.run_all();
    let first = watch(billing.persist_status());
    let rest: Vec<_> = (2..10)
        .map(|n| {
            billing.delete([at(n / 4, n % 4)]).unwrap();
            watch(billing.persist_status())
        })
        .collect();
    harness.worker.run_all();
    assert!(first.is_pending() && rest.iter().all(Reply::is_pending));
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(first.result(), Ok(PersistStatus::Persisted));
    assert!(rest.iter().all(Reply::is_pending));
    harness.stores.release_all();
    harness.worker.run_all();
    assert!(rest.iter().all(|status| status.result() == Ok(PersistStatus::Persisted)));
    assert_eq!(harness.stores.take_calls_of(Op::Commit).len(), 2);
}

#[test]
fn cursor_interval_throttles_writes_unless_flushed() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { cursor_interval: Duration::from_secs(1), ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    drop(harness.stores.take_calls());
    let writes = || harness.stores.take_calls_of(Op::Commit).len();
    let status = || watch(billing.persist_status()).result();
    billing.delete([at(0, 1)]).unwrap();
    harness.worker.run_all();
    assert_eq!((writes(), status()), (1, Ok(PersistStatus::Persisted)));
    billing.delete([at(0, 2)]).unwrap();
    billing.delete([at(0, 3)]).unwrap();
    harness.worker.run_all();
    assert_eq!((writes(), status()), (0, Ok(PersistStatus::InMemory)));
    harness.advance(Duration::from_secs(1));
    assert_eq!((writes(), status()), (1, Ok(PersistStatus::Persisted)));
    billing.delete([at(1, 1)]).unwrap();
    flush(&harness, &billing);
    assert_eq!((writes(), status()), (1, Ok(PersistStatus::Persisted)));
    harness.advance(Duration::from_secs(5));
    assert_eq!(writes(), 0, "there is nothing to write");
    billing.delete([at(1, 2)]).unwrap();
    harness.worker.run_all();
    assert_eq!((writes(), status()), (1, Ok(PersistStatus::Persisted)));
}

#[test]
fn failed_cursor_write_is_reported_and_retried() {
    let full = StoreError::Full;
    for fault in
        [Fault::Fail(full.clone()), Fault::Fail(injected_error()), Fault::ApplyThenFail(injected_error())]
    {
        let harness = Harness::new();
        let ledger = harness.open(options());
        let billing = cursor(&harness, &ledger);
        harness.append(&ledger, 0..20);
        let is_applied = matches!(fault, Fault::ApplyThenFail(_));
        harness.stores.inject(Op::Commit, fault);
        billing.delete([at(0, 0)]).unwrap();
        let status = watch(billing.persist_status());
        harness.worker.run_all();
        match status.result() {
            Ok(status) => assert!(is_applied, "{status:?}"),
            Err(CursorError::Ledger(LedgerError::Storage(error))) => {
                assert!(!is_applied && (error == full || error == injected_error()));
            }
            Err(error) => panic!("{error}"),
        }
        assert_eq!(billing.first_unacked(), at(0, 1));
        harness.advance(Duration::from_secs(1));
        assert_eq!(watch(billing.persist_status()).result(), Ok(PersistStatus::Persisted));
        harness.crash(ledger);
        let next = Harness::with_stores(harness.stores.clone());
        assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(0, 1));
    }
}

/// Acknowledgements and other resets are rejected until then.
#[test]
fn reset_takes_effect_only_once_it_is_persisted() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    billing.mark_delete(at(3, 0)).unwrap();
    billing.delete([at(4, 0)]).unwrap();
    harness.worker.run_all();
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    billing.delete([at(4, 1)]).unwrap();
    harness.worker.run_all();
    let reset = watch(billing.reset(at(1, 1)));
    assert_eq!(billing.delete([at(4, 2)]), Err(CursorError::Resetting));
    assert_eq!(watch(billing.reset(at(1, 1))).result(), Err(CursorError::Resetting));
    harness.worker.run_all();
    assert!(reset.is_pending(), "the earlier write finishes first");
    assert_eq!(billing.first_unacked(), at(3, 0));
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    harness.stores.release_all();
    harness.worker.run_all();
    assert!(reset.is_pending(), "the reset's write is in flight");
    assert_eq!(billing.first_unacked(), at(3, 0));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(reset.result(), Ok(()));
    assert_eq!((billing.first_unacked(), billing.position(), billing.backlog()), (at(1, 1), at(1, 1), 15));
    assert_eq!(read_remaining(&harness, &billing), payloads(5..20));
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    assert_eq!(read_remaining(&next, &cursor(&next, &ledger)), payloads(5..20));
}

#[test]
fn target_of_an_in_flight_reset_is_not_trimmed() {
    let time = Duration::from_secs(10);
    let harness = Harness::new();
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(time), retention_bytes: None, ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    billing.clear_backlog().unwrap();
    harness.worker.run_all();
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let reset = watch(billing.reset(at(1, 0)));
    harness.worker.run_all();
    harness.advance(time * 2);
    assert!(reset.is_pending() && ledger.statistics().entries < 20, "entries before the target are trimmed");
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(reset.result(), Ok(()));
    assert_eq!(read_remaining(&harness, &billing), payloads(4..20));
}

#[test]
fn reset_whose_write_fails_changes_nothing() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    billing.mark_delete(at(3, 0)).unwrap();
    harness.worker.run_all();
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    let reset = watch(billing.reset(Position::EARLIEST));
    harness.worker.run_all();
    assert_eq!(reset.result(), Err(LedgerError::Storage(StoreError::Full).into()));
    assert_eq!((billing.first_unacked(), billing.position()), (at(3, 0), at(3, 0)));
    assert_eq!(billing.delete([at(3, 0)]), Ok(1));
}

#[test]
fn cursor_of_a_previous_owner_is_fenced() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let old = cursor(&harness, &ledger);
    harness.append(&ledger, 0..8);
    let next = Harness::with_stores(harness.stores.clone());
    let newer = next.open(options());
    old.delete([at(0, 0)]).unwrap();
    let status = watch(old.flush());
    harness.worker.run_all();
    assert_eq!(status.result(), Err(CursorError::Ledger(LedgerError::Fenced)));
    assert_eq!(old.delete([at(0, 1)]), Err(CursorError::Ledger(LedgerError::Fenced)));
    assert_eq!(read_remaining(&next, &cursor(&next, &newer)), payloads(0..8));
}

#[test]
fn close_persists_throttled_acks() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { cursor_interval: Duration::from_secs(60), ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    billing.delete([at(0, 0)]).unwrap();
    harness.worker.run_all();
    billing.delete([at(0, 1), at(4, 3)]).unwrap();
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    assert_eq!(billing.delete([at(0, 2)]), Err(CursorError::Ledger(LedgerError::Closed)));
    assert_eq!(harness.timers.pending(), 0, "no timer is left");
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    assert_eq!(read_remaining(&next, &cursor(&next, &ledger)), payloads(2..19));
}

#[test]
fn flush_callback_can_acknowledge_and_flush_again() {
    fn ack_and_flush(cursor: &Arc<ManagedCursor>, n: i64, tx: std::sync::mpsc::Sender<i64>) {
        let next = Arc::clone(cursor);
        cursor.flush().on_complete(move |status: Result<PersistStatus, _>| {
            assert_eq!(status, Ok(PersistStatus::Persisted));
            if n == 20 {
                return tx.send(n).unwrap();
            }
            next.delete([at(n / 4, n % 4)]).unwrap();
            next.set_properties(Properties::from([("n".to_owned(), n.to_string())])).unwrap();
            ack_and_flush(&next, n + 1, tx);
        });
    }
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = Arc::new(cursor(&harness, &ledger));
    harness.append(&ledger, 0..20);
    let (tx, rx) = std::sync::mpsc::channel();
    ack_and_flush(&billing, 0, tx);
    harness.worker.run_all();
    assert_eq!((rx.try_recv(), billing.backlog()), (Ok(20), 0));
}

#[test]
fn timed_out_write_does_not_overwrite_a_newer_one() {
    let harness = Harness::new();
    // Retain all ledgers, so that trimming cannot hide a mark-delete position that moves back.
    let ledger = harness.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    harness.stores.inject(Op::Commit, Fault::Stall);
    billing.mark_delete(at(0, 2)).unwrap();
    let first = watch(billing.persist_status());
    harness.worker.run_all();
    harness.advance(Duration::from_secs(60));
    assert!(matches!(first.result(), Err(CursorError::Ledger(LedgerError::Storage(_)))));
    billing.mark_delete(at(2, 0)).unwrap();
    flush(&harness, &billing);
    harness.stores.release_all();
    harness.worker.run_all();
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    assert_eq!(next.open(options()).cursors()[0].mark_deleted, at(2, 0));
}

#[test]
fn initial_position_of_a_new_cursor_survives_a_crash() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { retention_time: None, retention_bytes: None, ..options() });
    harness.append(&ledger, 0..6);
    let latest = CursorOptions { first: Position::LATEST, ..CursorOptions::default() };
    let billing = try_cursor(&harness, &ledger, latest).result().unwrap();
    harness.append(&ledger, 6..9);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(options());
    assert_eq!(read_remaining(&next, &cursor(&next, &ledger)), payloads(6..9));
    drop(billing);
}

#[test]
fn lost_ledger_fails_the_read_and_can_be_skipped_with_mark_delete() {
    let harness = Harness::new();
    let ledger = harness.open(options());
    let billing = cursor(&harness, &ledger);
    harness.append(&ledger, 0..12);
    ledger.cache().range_cache().clear();
    harness.stores.lose_ledger(1);
    assert_eq!(harness.read(&billing, 100).unwrap().len(), 4);
    let lost = ReadError::Storage(StoreError::NoSuchLedger(1));
    assert_eq!(harness.read(&billing, 100).unwrap_err(), lost);
    assert_eq!(billing.mark_delete(at(2, 0)), Ok(8));
    assert_eq!(read_remaining(&harness, &billing), payloads(8..12));
    assert_eq!((billing.backlog(), ledger.statistics().entries), (4, 4));
}
