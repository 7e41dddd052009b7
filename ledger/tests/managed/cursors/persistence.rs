//! When acknowledgements are persisted, and how trimming waits for that.

use std::time::Duration;

use super::Ledger;
use crate::harness::{Fault, Harness, Op, at, cursor, flush, watch};
use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerError, LedgerOptions, ManagedCursor, PersistStatus, Properties};

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns options with four entries per ledger, no retention and throttled cursor writes.
fn options() -> LedgerOptions {
    super::trimmed(INTERVAL)
}

/// Returns a ledger of 20 entries and a cursor that has just been written, so its next write is throttled.
fn filled(options: LedgerOptions) -> (Harness, Ledger, ManagedCursor) {
    let harness = Harness::new();
    let ledger = harness.open(options);
    let cursor = cursor(&harness, &ledger);
    harness.append(&ledger, 0..20);
    cursor.delete([at(0, 0)]).unwrap();
    flush(&harness, &cursor);
    (harness, ledger, cursor)
}

/// After a crash, the cursor's older persisted state still finds all its entries.
#[test]
fn ledger_is_trimmed_only_after_its_acks_are_persisted() {
    for crashes_first in [false, true] {
        let (harness, ledger, billing) = filled(options());
        let seen = Properties::from([("last".to_owned(), "11".to_owned())]);
        billing.mark_delete_with(at(3, 0), seen.clone()).unwrap();
        assert_eq!((billing.backlog(), ledger.statistics().entries), (8, 20), "not persisted yet");
        if crashes_first {
            harness.crash(ledger);
            let next = Harness::with_stores(harness.stores.clone());
            let ledger = next.open(options());
            let again = cursor(&next, &ledger);
            assert_eq!((again.backlog(), again.mark_properties().len()), (19, 0));
            assert_eq!(next.read_all(&again).len(), 19, "no entry is lost");
        } else {
            harness.worker.run_all();
            assert_eq!(ledger.statistics().entries, 8, "a write that unblocks a trim is not throttled");
            harness.crash(ledger);
            let next = Harness::with_stores(harness.stores.clone());
            let ledger = next.open(options());
            assert_eq!(*cursor(&next, &ledger).mark_properties(), seen);
        }
    }
}

#[test]
fn failed_cursor_write_blocks_trimming_until_it_is_retried() {
    let (harness, ledger, billing) = filled(LedgerOptions { cursor_interval: Duration::ZERO, ..options() });
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    billing.clear_backlog().unwrap();
    harness.worker.run_all();
    assert_eq!(ledger.statistics().entries, 20);
    harness.advance(Duration::from_secs(1));
    assert_eq!(ledger.statistics().entries, 0);
}

#[test]
fn flush_restarts_the_cursor_interval_without_adding_timers() {
    let (harness, ledger, billing) = filled(options());
    let timers = harness.timers.pending();
    for n in 1..4 {
        harness.advance(INTERVAL * 9 / 10);
        billing.delete([at(1, n)]).unwrap();
        flush(&harness, &billing);
    }
    assert_eq!(harness.timers.pending(), timers, "one timer per cursor");
    harness.advance(INTERVAL / 2);
    drop(harness.stores.take_calls());
    billing.delete([at(2, 1)]).unwrap();
    harness.worker.run_all();
    assert_eq!(harness.stores.take_calls_of(Op::Commit), [], "the write is throttled");
    harness.advance(INTERVAL / 2);
    assert_eq!(harness.stores.take_calls_of(Op::Commit).len(), 1);
    drop(ledger);
}

#[test]
fn cursor_reopens_while_its_close_is_being_persisted() {
    let (harness, ledger, billing) = filled(options());
    billing.delete([at(0, 1)]).unwrap();
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let closed = watch(billing.close());

    let again = cursor(&harness, &ledger);
    assert_eq!(again.position(), at(0, 2));
    assert!(closed.is_pending());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(closed.result(), Ok(PersistStatus::Persisted));
}

#[test]
fn close_fails_if_it_abandons_a_cursor_write() {
    let (harness, ledger, billing) = filled(options());
    let timeout = options().metadata_timeout;
    billing.delete([at(0, 1)]).unwrap();

    // The append delays the cursor's write, so that the close times out before the write does.
    harness.stores.inject(Op::Append, Fault::Stall);
    harness.append(&ledger, 20..21);
    let closed = harness.ask(ledger.close());
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.stores.inject(Op::Get, Fault::Stall);
    harness.advance(timeout);
    harness.advance(timeout);

    assert!(matches!(closed.result(), Err(LedgerError::Storage(_))));
}
