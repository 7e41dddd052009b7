//! Kernels that append, read and acknowledge entries of an in-memory managed ledger.

use std::hint::black_box;
use std::sync::mpsc::channel;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, CursorOptions, Done, Entry, FactoryParts,
    LedgerFactory, LedgerOptions, ManagedCursor, ManagedLedger, Policy, Position, Workers,
};
use folio_sync::time::{Instant, SystemClock};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Job, RejectReason, Rejected};

use super::kernels::Stepped;

/// Number of appends between runs of the worker.
const BURST: u64 = 1_000;
/// Number of entries that the read and delete kernels cycle through.
const ENTRIES: u64 = 10_000;

/// A timer service that rejects every timer. The kernels need no timeouts.
struct Never;

impl Timers for Never {
    fn once(&self, _delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        Err(Rejected::new(job, RejectReason::Refused))
    }

    fn cancel(&self, _timer: TimerId) -> Option<Job> {
        None
    }
}

struct Deaf;

impl AppendSink<u64> for Deaf {
    fn appended(&self, token: u64, result: Result<Position, AppendError>, _at: Instant) {
        black_box((token, result.is_ok()));
    }
}

/// Returns a new ledger and a cursor at its start, which causes all appended entries to be cached.
fn open(worker: &Stepped) -> (ManagedLedger<u64>, ManagedCursor) {
    let mut options = CacheOptions::default();
    options.budget = 1 << 40;
    let cache = CacheManager::new(options, worker.clone(), Never, SystemClock::new());
    let cache = cache.expect("the options should be valid");
    let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
    let parts = FactoryParts::new(log, metadata, &cache, Never, Workers::one(worker.clone()));
    let options = LedgerOptions { completion: Policy::Inline, ..LedgerOptions::default() };
    let factory = LedgerFactory::new(options, parts).expect("the options should be valid");
    let (tell, told) = channel();
    factory.open("kernel", Deaf, Done::new(move |ledger| drop(tell.send(ledger))));
    worker.run_all();
    let mut ledger =
        told.recv().expect("the callback should run").expect("in-memory storage should not fail");
    ledger.share_payloads();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    (ledger, cursor)
}

fn fill(worker: &Stepped, ledger: &ManagedLedger<u64>, entries: u64) {
    let payload = Bytes::from_static(&[7; 128]);
    for entry in 1..=entries {
        ledger.append(payload.clone(), entry);
        if entry % BURST == 0 {
            worker.run_all();
        }
    }
    worker.run_all();
}

/// Appends one entry per operation, including caching, confirmation and the completion callback.
pub(super) fn append(operations: u64) {
    let worker = Stepped::default();
    let (ledger, _cursor) = open(&worker);
    fill(&worker, &ledger, operations);
}

/// Reads one cached entry per operation, in batches of up to `most`.
pub(super) fn read(operations: u64, most: usize) {
    let worker = Stepped::default();
    let (ledger, cursor) = open(&worker);
    fill(&worker, &ledger, ENTRIES);
    let slot = Arc::new(Mutex::new(Vec::<Entry>::new()));
    let mut left = operations;
    while left > 0 {
        let buffer = std::mem::take(&mut *slot.lock().unwrap_or_else(PoisonError::into_inner));
        let back = Arc::clone(&slot);
        black_box(&cursor).read(most, buffer, move |read| {
            *back.lock().unwrap_or_else(PoisonError::into_inner) = read.expect("the read should succeed");
        });
        let read = slot.lock().unwrap_or_else(PoisonError::into_inner).len() as u64;
        if read == 0 {
            cursor.seek(Position::EARLIEST);
        }
        left -= read.min(left);
    }
}

/// Acknowledges one entry per operation on a durable cursor, in order and with a stride of `apart`.
pub(super) fn delete(operations: u64, apart: usize) {
    let worker = Stepped::default();
    let (ledger, reader) = open(&worker);
    fill(&worker, &ledger, ENTRIES);
    let ledger_number = reader.position().ledger;
    let (tell, told) = channel();
    let opened = Done::new(move |cursor| drop(tell.send(cursor)));
    ledger.open_cursor("kernel", CursorOptions::default(), || (), opened);
    worker.run_all();
    let cursor = told.recv().expect("the callback should run").expect("in-memory storage should not fail");
    let entries = (0..ENTRIES.cast_signed()).skip(apart - 1).step_by(apart);
    let mut left = operations;
    while left > 0 {
        for entry in entries.clone().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            let position = Position { ledger: ledger_number, entry };
            black_box(black_box(&cursor).delete([position]).is_ok());
            left -= 1;
        }
        cursor.reset(Position::EARLIEST, Done::new(|reset: Result<(), _>| assert!(reset.is_ok())));
        worker.run_all();
    }
}
