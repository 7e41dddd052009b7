//! A managed ledger on `FileStorage`.

use bytes::Bytes;
use folio_executor::OrderedExecutor;
use folio_ledger::storage::layer::SimDirectory;
use folio_ledger::storage::{FileOptions, FileStorage, StoreError};
use folio_ledger::{AppendError, ManagedCursor, ManagedLedger, Position, Wait};
use folio_sync::test_util::ManualClock;

use crate::harness::{
    AppendOutcome, RecordingSink, at, cache_manager, inline, open_on, spin_until, wait_for,
};

/// A managed ledger in a file store on a simulated disk.
struct FileLedger {
    disk: SimDirectory,
    pool: OrderedExecutor,
    sink: RecordingSink,
    ledger: ManagedLedger<i64>,
}

impl FileLedger {
    fn open(segment_bytes: u32) -> Self {
        let (disk, sink) = (SimDirectory::new(), RecordingSink::default());
        let options = FileOptions { segment_bytes, ..FileOptions::default() };
        let (store, _) = FileStorage::open(disk.clone(), options).unwrap();
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let worker = pool.workers()[0].clone();
        let cache = cache_manager(&ManualClock::new(), 0);
        let ledger = open_on(inline(worker.clone()), store, &cache, worker, sink.clone());
        Self { disk, pool, sink, ledger }
    }

    /// Appends the payloads and waits for all results.
    fn append(&self, payloads: impl IntoIterator<Item = (i64, Bytes)>) -> Vec<AppendOutcome> {
        let mut count = 0;
        for (token, payload) in payloads {
            self.ledger.append(payload, token);
            count += 1;
        }
        spin_until("all appends complete", || self.sink.len() == count);
        self.sink.take()
    }

    fn close(self) {
        drop(self.ledger);
        assert!(self.pool.join().unwrap().is_empty());
    }
}

fn read_all(cursor: &ManagedCursor) -> Vec<Bytes> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let read = wait_for(|callback| cursor.read(1_000, Vec::new(), callback));
        all.extend(read.unwrap().into_iter().map(|entry| entry.payload));
    }
    all
}

fn payload(n: i64) -> Bytes {
    Bytes::from(vec![u8::try_from(n % 251).unwrap(); 128])
}

#[test]
fn burst_of_appends_spans_segments_and_is_read_back() {
    let fixture = FileLedger::open(1 << 20);
    let outcomes = fixture.append((0..20_000).map(|n| (n, payload(n))));
    assert!(outcomes.iter().map(|(token, _)| *token).eq(0..20_000));
    assert!(outcomes.iter().map(|(_, result)| result.clone().unwrap()).eq((0..20_000).map(at)));
    let cursor = fixture.ledger.cursor(Position::EARLIEST, || ());
    assert!(read_all(&cursor).into_iter().eq((0..20_000).map(payload)));
    drop(cursor);
    fixture.close();
}

#[test]
fn oversized_entry_does_not_affect_its_neighbors() {
    let fixture = FileLedger::open(1 << 20);
    let outcomes = fixture.append([(0, payload(0)), (1, Bytes::from(vec![1; 1 << 20])), (2, payload(2))]);
    let mut results: Vec<_> = outcomes.into_iter().map(|(token, result)| (token, result.ok())).collect();
    results.sort_unstable();
    assert_eq!(results, [(0, Some(at(0))), (1, None), (2, Some(at(1)))]);
    fixture.close();
}

#[test]
fn appends_resume_without_a_gap_after_a_full_disk() {
    let fixture = FileLedger::open(1 << 20);
    fixture.disk.set_room(Some(fixture.disk.used() + (3 << 20)));
    let full = AppendError::Storage(StoreError::Full);
    let behind_full = AppendError::EarlierAppendFailed(Box::new(full.clone()));
    let (mut accepted, mut refused, mut n) = (Vec::new(), 0, 0);
    while refused < 100 {
        assert!(n < 200_000, "the disk never filled up");
        for (token, result) in fixture.append((n..n + 100).map(|n| (n, payload(n)))) {
            match result {
                Ok(position) => {
                    assert_eq!(position, at(i64::try_from(accepted.len()).unwrap()));
                    accepted.push(token);
                }
                Err(error) if error == full => refused += 1,
                // The store refused an earlier batch before this append was sent.
                Err(error) => assert_eq!(error, behind_full),
            }
        }
        n += 100;
    }
    let cursor = fixture.ledger.cursor(Position::EARLIEST, || ());
    assert!(
        read_all(&cursor).into_iter().eq(accepted.iter().map(|n| payload(*n))),
        "reads work on a full disk"
    );
    fixture.disk.set_room(None);
    for (token, result) in fixture.append((n..n + 10_000).map(|n| (n, payload(n)))) {
        assert_eq!(result, Ok(at(i64::try_from(accepted.len()).unwrap())));
        accepted.push(token);
    }
    let cursor = fixture.ledger.cursor(Position::EARLIEST, || ());
    assert!(read_all(&cursor).into_iter().eq(accepted.iter().map(|n| payload(*n))));
    drop(cursor);
    fixture.close();
}
