//! The cancel-safe async reads of cursors.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use folio_ledger::{
    CacheOptions, Entry, LedgerFactory, LedgerOptions, Position, ReadBounds, ReadError, wait,
};

use crate::harness::{Fault, Harness, Op, at, number, payload, small_ledgers};

type Read = Result<Vec<Entry>, ReadError>;
type BoxedRead<'a> = Pin<Box<dyn Future<Output = Read> + 'a>>;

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

#[test]
fn overlapping_reads_return_different_entries() {
    let harness = Harness::uncached();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..8);

    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let mut first = Box::pin(cursor.next_entries(2));
    let mut cancelled = Box::pin(cursor.next_entries(2));
    let mut second = Box::pin(cursor.try_next_entries(2));
    assert!(poll(first.as_mut()).is_pending());
    assert!(poll(cancelled.as_mut()).is_pending());
    assert!(poll(second.as_mut()).is_pending());
    harness.stores.release_all();

    assert_eq!(finish(&harness, first), Ok(vec![0, 1]));
    drop(cancelled);
    assert_eq!(harness.read(&cursor, 1).unwrap().iter().map(number).collect::<Vec<_>>(), [2]);
    assert_eq!(finish(&harness, second), Ok(vec![3]));
    assert_eq!(cursor.position(), at(1, 0));
    assert_eq!(ledger.statistics().read_entries, 4);
}

#[test]
fn every_waiting_read_is_woken_by_an_entry_a_rewind_and_the_end() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let woken = Arc::<Wakes>::default();
    let waker = Waker::from(Arc::clone(&woken));
    let mut context = Context::from_waker(&waker);

    let mut reads: Vec<_> = (0..4).map(|_| Box::pin(cursor.next_entries(9)) as BoxedRead<'_>).collect();
    let mut wakes_after = |reads: &mut [BoxedRead<'_>], event: &dyn Fn()| {
        for read in reads {
            assert!(read.as_mut().poll(&mut context).is_pending());
        }
        event();
        harness.advance(Duration::ZERO);
        woken.0.swap(0, Ordering::Relaxed)
    };

    assert_eq!(wakes_after(&mut reads, &|| ()), 0);
    drop(reads.remove(1));
    assert_eq!(wakes_after(&mut reads, &|| harness.append(&ledger, 0..1)), 3);
    assert_eq!(finish(&harness, reads.remove(1)), Ok(vec![0]));
    assert_eq!(wakes_after(&mut reads, &|| cursor.rewind()), 2);
    assert_eq!(finish(&harness, reads.remove(0)), Ok(vec![0]));
    assert_eq!(wakes_after(&mut reads, &|| ledger.finish()), 1);
    assert_eq!(finish(&harness, reads.remove(0)), Err(ReadError::NoMoreEntries));
}

#[test]
fn waiting_read_ends_when_another_read_passes_its_max_position() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let mut bounded = Box::pin(cursor.next_entries(ReadBounds { max_position: at(0, 0), ..9.into() }));
    assert!(poll(bounded.as_mut()).is_pending());

    harness.append(&ledger, 0..1);
    assert_eq!(finish(&harness, cursor.next_entries(9)), Ok(vec![0]));
    assert_eq!(finish(&harness, bounded), Ok(vec![]));
}

#[test]
fn each_entry_goes_to_one_of_four_workers() {
    let mut cache = CacheOptions::default();
    cache.budget = 0;
    let factory = LedgerFactory::builder().cache(cache).in_memory().unwrap();
    let ledger = wait(factory.ledger("jobs")).unwrap();
    let cursor = wait(ledger.durable_cursor("workers")).unwrap();
    let append = |numbers: std::ops::Range<i64>| {
        let appends: Vec<_> = numbers.map(|n| ledger.append_future(payload(n))).collect();
        appends.into_iter().all(|append| wait(append).is_ok())
    };
    let work = || {
        let mut numbers = Vec::new();
        loop {
            match wait(cursor.next_entries(10)) {
                Ok(entries) => numbers.extend(entries.iter().map(number)),
                Err(ReadError::NoMoreEntries) => return numbers,
                Err(error) => panic!("{error}"),
            }
        }
    };

    assert!(append(0..2_000));
    let mut numbers: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..4).map(|_| scope.spawn(work)).collect();
        let is_appended = (2_000..2_100).all(|n| append(n..n + 1));
        ledger.finish();
        assert!(is_appended);
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });

    numbers.sort_unstable();
    assert_eq!(numbers, (0..2_100).collect::<Vec<_>>());
    wait(factory.close()).unwrap();
}

#[test]
fn backlog_larger_than_the_read_budget_can_be_collected() {
    let harness = Harness::uncached();
    let mut options = CacheOptions::default();
    options.budget = 0;
    options.reads.budget = 1;
    harness.cache.set_options(options).unwrap();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);

    let mut all = Vec::new();
    while all.len() < 6 {
        let Poll::Ready(entries) = poll(pin!(cursor.next_entries(9))) else { panic!("the read waits") };
        all.extend(entries.unwrap());
    }
    assert_eq!(all.iter().map(number).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(harness.cache.permits().in_use(), 0);
}
