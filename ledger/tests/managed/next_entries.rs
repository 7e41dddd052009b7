//! The cancel-safe async reads of cursors.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use folio_ledger::{Entry, LedgerOptions, Position, ReadBounds, ReadError};

use crate::harness::{Fault, Harness, Op, at, number, small_ledgers};

type Read = Result<Vec<Entry>, ReadError>;

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn poll(read: Pin<&mut impl Future<Output = Read>>) -> Poll<Read> {
    read.poll(&mut Context::from_waker(Waker::noop()))
}

/// Runs a read and the worker until the read returns, and returns the numbers in its entries.
fn finish(harness: &Harness, read: impl Future<Output = Read>) -> Result<Vec<i64>, ReadError> {
    let mut read = pin!(read);
    for _ in 0..5 {
        if let Poll::Ready(entries) = poll(read.as_mut()) {
            return entries.map(|entries| entries.iter().map(number).collect());
        }
        harness.advance(Duration::ZERO);
    }
    panic!("the read is still waiting");
}

#[test]
fn read_that_is_cancelled_at_any_point_leaves_the_position_unchanged() {
    let with_timeout = LedgerOptions { read_timeout: Some(Duration::from_secs(9)), ..small_ledgers() };
    for options in [small_ledgers(), with_timeout] {
        let harness = Harness::uncached();
        let ledger = harness.open(options);
        let cursor = ledger.cursor(Position::EARLIEST, || ());

        // While it waits at the tail.
        assert!(poll(pin!(cursor.next_entries(9))).is_pending());
        harness.append(&ledger, 0..2);

        // While it fetches the entries.
        harness.stores.inject(Op::Read, Fault::HoldResponse);
        assert!(poll(pin!(cursor.next_entries(9))).is_pending());
        assert_eq!(harness.stores.release_all(), 1);

        // After it has fetched them.
        harness.stores.inject(Op::Read, Fault::HoldResponse);
        let mut read = Box::pin(cursor.try_next_entries(9));
        assert!(poll(read.as_mut()).is_pending());
        assert_eq!(harness.stores.release_all(), 1);
        drop(read);

        assert_eq!(cursor.position(), at(0, 0));
        assert_eq!(finish(&harness, cursor.next_entries(9)), Ok(vec![0, 1]));
        assert_eq!(cursor.position(), at(0, 2));
        assert_eq!(finish(&harness, cursor.try_next_entries(9)), Ok(vec![]));
    }
}

#[test]
fn cached_entries_are_returned_in_the_first_poll() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..2);
    assert!(matches!(poll(pin!(cursor.next_entries(9))), Poll::Ready(Ok(entries)) if entries.len() == 2));
}

#[test]
fn dropping_a_woken_read_leaves_the_next_one_waiting() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let mut aborted = Box::pin(cursor.next_entries(9));
    assert!(poll(aborted.as_mut()).is_pending());
    harness.append(&ledger, 0..1);
    assert_eq!(finish(&harness, cursor.next_entries(9)), Ok(vec![0]));

    let wakes = Arc::<Wakes>::default();
    let mut read = pin!(cursor.next_entries(9));
    assert!(read.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&wakes)))).is_pending());
    drop(aborted);
    harness.append(&ledger, 1..2);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
}

#[test]
fn new_entry_wakes_the_waiting_task_or_else_calls_the_listener() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let calls = Arc::<Wakes>::default();
    let woken = Arc::<Wakes>::default();
    let listener = Waker::from(Arc::clone(&calls));
    let cursor = ledger.cursor(Position::EARLIEST, move || listener.wake_by_ref());
    let counts = || [&woken, &calls].map(|wakes| wakes.0.load(Ordering::Relaxed));
    let waker = Waker::from(Arc::clone(&woken));

    let mut read = Box::pin(cursor.next_entries(9));
    assert!(poll(read.as_mut()).is_pending());
    assert!(read.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    assert_eq!(finish(&harness, cursor.next_entries(9)), Err(ReadError::AlreadyWaiting));
    harness.append(&ledger, 0..1);
    assert_eq!(counts(), [1, 0]);
    assert_eq!(finish(&harness, read), Ok(vec![0]));

    assert!(pin!(cursor.next_entries(9)).poll(&mut Context::from_waker(&waker)).is_pending());
    harness.append(&ledger, 1..2);
    assert_eq!(counts(), [1, 1]);
}

#[test]
fn reads_cross_ledgers_skip_acknowledged_entries_and_end_with_the_ledger() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..10);
    cursor.delete([at(0, 3), at(1, 0), at(1, 2)]).unwrap();
    ledger.finish();
    harness.advance(Duration::ZERO);

    let mut numbers = Vec::new();
    let error = loop {
        match finish(&harness, cursor.next_entries(3)) {
            Ok(read) => numbers.extend(read),
            Err(error) => break error,
        }
    };
    assert_eq!((numbers, error), (vec![0, 1, 2, 5, 7, 8, 9], ReadError::NoMoreEntries));
}

#[test]
fn read_that_its_bounds_exhaust_does_not_wait() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..3);

    let bounds = ReadBounds { max_position: at(0, 1), ..9.into() };
    assert_eq!(finish(&harness, cursor.next_entries(0)), Ok(vec![]));
    assert_eq!(finish(&harness, cursor.next_entries(bounds)), Ok(vec![0, 1]));
    assert_eq!(finish(&harness, cursor.next_entries(bounds)), Ok(vec![]));
}

#[test]
fn seek_during_a_read_decides_its_entries() {
    let harness = Harness::uncached();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);
    cursor.seek(at(0, 2));

    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let mut read = Box::pin(cursor.next_entries(1));
    assert!(poll(read.as_mut()).is_pending());
    cursor.rewind();
    assert_eq!(harness.stores.release_all(), 1);
    assert_eq!(finish(&harness, read), Ok(vec![0]));
    assert_eq!(cursor.position(), at(0, 1));
}
