//! Payloads that panic when dropped: pending operations still complete.

use std::sync::mpsc;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{Handover, LedgerOptions, ManagedLedger, Policy, Position, ScanOptions, ScanOutcome};

use crate::harness::{Fault, Harness, Op, at, number, payload, retain_all};

/// A payload whose owner panics as it is dropped.
struct Bomb(Bytes);

impl AsRef<[u8]> for Bomb {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        assert!(self.0.is_empty(), "boom");
    }
}

fn bomb(n: i64) -> Bytes {
    Bytes::from_owner(Bomb(payload(n)))
}

#[test]
fn panic_of_a_copied_payload_is_contained() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    ledger.append(bomb(7), 0);
    harness.worker.run_all();
    assert_eq!(harness.read_ledger(&ledger), [(at(0, 0), 7)]);
}

#[test]
fn payload_panic_in_a_failed_batch_is_contained() {
    let harness = Harness::new();
    let mut ledger = harness.open(retain_all());
    ledger.share_payloads();
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    ledger.append(bomb(0), 0);
    ledger.append(payload(1), 1);
    harness.worker.run_all();
    assert_eq!(harness.sink.take().len(), 2);
}

#[test]
fn payload_panic_in_a_rejected_append_is_contained() {
    for handover in [Handover::default(), Handover::Single] {
        for is_full in [false, true] {
            let harness = Harness::new();
            let mut ledger = harness.open(LedgerOptions { max_queued: 1, handover, ..retain_all() });
            ledger.share_payloads();
            if is_full {
                ledger.append(payload(1), 1);
            } else {
                harness.worker.close();
            }
            ledger.append(bomb(0), 0);
            assert!(matches!(harness.sink.take()[..], [(0, Err(_))]), "{handover:?}, full: {is_full}");
        }
    }
}

/// Returns a ledger whose second and third payloads panic when dropped. The store holds the next read.
fn ledger_with_bombs() -> (Harness, ManagedLedger<i64>) {
    let harness = Harness::uncached();
    let mut ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    ledger.share_payloads();
    for n in 0..5 {
        ledger.append(if n == 1 || n == 2 { bomb(n) } else { payload(n) }, n);
    }
    harness.worker.run_all();
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    (harness, ledger)
}

/// Removes the ledger, so that the held read has the last references to the payloads, and releases the read.
fn release_read(harness: &Harness) {
    harness.stores.lose_ledger(0);
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
}

/// A read drops entries that were deleted while it was in flight, and the old contents of its buffer.
#[test]
fn payload_panic_during_a_read_is_contained() {
    let (harness, ledger) = ledger_with_bombs();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let (tx, rx) = mpsc::channel();
    let tx_clone = tx.clone();
    cursor.read(5, Vec::new(), move |read| tx_clone.send(read).unwrap());
    cursor.delete([at(0, 1), at(0, 2)]).unwrap();
    release_read(&harness);
    let read = rx.try_recv().unwrap().unwrap();
    assert_eq!(read.iter().map(number).collect::<Vec<_>>(), [0, 3, 4]);

    let (harness, ledger) = ledger_with_bombs();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let tx_clone = tx.clone();
    cursor.read(5, Vec::new(), move |read| tx_clone.send(read).unwrap());
    release_read(&harness);
    let full = rx.try_recv().unwrap().unwrap();
    assert_eq!(full.len(), 5);
    cursor.read(5, full, move |read| tx.send(read).unwrap());
    assert_eq!(rx.try_recv().unwrap(), Ok(Vec::new()));
}

/// A scan drops each entry after visiting it, and the remaining entries if it is stopped.
#[test]
fn payload_panic_during_a_scan_is_contained() {
    for (stops_at, expected) in [(9, ScanOutcome::Completed), (0, ScanOutcome::Stopped)] {
        let (harness, ledger) = ledger_with_bombs();
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let (tx, rx) = mpsc::channel();
        let visit = move |entry: &folio_ledger::Entry| number(entry) != stops_at;
        cursor.scan(ScanOptions::default(), visit).on_complete(move |outcome| tx.send(outcome).unwrap());
        cursor.delete([at(0, 1)]).unwrap();
        release_read(&harness);
        assert_eq!(rx.try_recv().unwrap(), Ok(expected));
    }
}
