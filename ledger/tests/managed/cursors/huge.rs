//! Persistence and recovery of a cursor with millions of acknowledgement holes.

use std::sync::mpsc::channel;

use super::process::Process;
use bytes::Bytes;
use folio_ledger::Position;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LedgerInfo, LogStorage, MemoryMetadata,
    MetadataStore, ReadLimits, StoreError,
};
use folio_sync::Arc;

const ENTRIES: i64 = 30_000_000;

/// A fake log that recovers ledger 0 with [`ENTRIES`] entries, and all other ledgers as empty.
struct HugeLog;

fn last_entry(ledger: i64) -> i64 {
    if ledger == 0 { ENTRIES - 1 } else { -1 }
}

impl LogStorage for HugeLog {
    fn capabilities(&self) -> Capabilities {
        Capabilities::new(Durability::Memory, FenceScope::Group, 1_000, 1_000)
    }

    fn create(&self, _group: &str, _ledger: i64, _epoch: u64, done: Done<()>) {
        done.complete(Ok(()));
    }

    fn append(&self, _append: Append, done: Done<Appended>) {
        done.complete(Err(StoreError::Full));
    }

    fn read(&self, ledger: i64, first: i64, _limits: ReadLimits, done: Done<Vec<Bytes>>) {
        done.complete(Err(StoreError::NoSuchEntry(Position { ledger, entry: first })));
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        done.complete(Ok(last_entry(ledger)));
    }

    fn close(&self, ledger: i64, _epoch: u64, done: Done<i64>) {
        done.complete(Ok(last_entry(ledger)));
    }

    fn recover(&self, ledger: i64, _epoch: u64, done: Done<i64>) {
        done.complete(Ok(last_entry(ledger)));
    }

    fn delete(&self, _ledger: i64, _epoch: u64, done: Done<()>) {
        done.complete(Ok(()));
    }

    fn list(&self, _group: &str, done: Done<Vec<LedgerInfo>>) {
        done.complete(Ok(Vec::new()));
    }
}

#[test]
fn cursor_with_fifteen_million_holes_survives_a_reopen() {
    let metadata = Arc::new(MemoryMetadata::new());
    // This process crashes, so the next one recovers ledger 0 and finds its entries.
    drop(Process::start(HugeLog, &metadata));
    let first = Process::start(HugeLog, &metadata);
    let cursor = first.cursor();
    let ledger = cursor.first_unacked().ledger;
    let at = |entry| Position { ledger, entry };
    let keys = || {
        let (tx, rx) = channel();
        metadata.list(
            "cursors/",
            Done::new(move |keys: Result<Vec<_>, _>| tx.send(keys.unwrap().len()).unwrap()),
        );
        rx.recv().unwrap()
    };
    assert_eq!((cursor.backlog(), keys()), (ENTRIES.cast_unsigned(), 1));
    for from in (0..ENTRIES).step_by(1_000_000) {
        let odd: Vec<_> = (from + 1..from + 1_000_000).step_by(2).map(at).collect();
        assert_eq!(cursor.delete(odd), Ok(500_000));
    }
    first.flush(&cursor);
    assert_eq!((first.ledger.cursors()[0].left_out, cursor.backlog()), (0, 15_000_000));
    assert!(keys() > 50, "the cursor spans many values");
    drop(cursor);
    first.close();

    let second = Process::start(HugeLog, &metadata);
    let cursor = second.cursor();
    assert_eq!((cursor.first_unacked(), cursor.backlog()), (at(0), 15_000_000));
    assert!((0..ENTRIES).step_by(9_999).all(|n| cursor.is_deleted(at(n)) == (n % 2 == 1)));
    cursor.mark_delete(at(ENTRIES)).unwrap();
    second.flush(&cursor);
    assert_eq!((keys(), cursor.backlog()), (1, 0), "unused values are deleted");
    drop(cursor);
    second.close();
}
