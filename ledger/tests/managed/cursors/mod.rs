//! Cursors: reading, persistence, and recovery after failures.

use std::time::Duration;

use folio_ledger::{Entry, LedgerOptions, ManagedLedger, ReadError};

use crate::harness::{number, small_ledgers};

#[cfg(not(asan))]
mod corruption;
mod durable;
#[cfg(not(asan))]
mod huge;
mod persistence;
#[cfg(not(asan))]
mod process;
mod races;
mod reading;
mod recovery;
mod takeover;

type Ledger = ManagedLedger<i64>;
type Read = Result<Vec<Entry>, ReadError>;

/// Returns options with four entries per ledger, no retention, and the given delay between cursor writes.
fn trimmed(cursor_interval: Duration) -> LedgerOptions {
    LedgerOptions {
        cursor_interval,
        retention_time: Some(Duration::ZERO),
        retention_bytes: Some(0),
        ..small_ledgers()
    }
}

#[track_caller]
fn numbers(read: Read) -> Vec<i64> {
    read.unwrap().iter().map(number).collect()
}
