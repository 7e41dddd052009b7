//! Managed ledgers on threads of their own: ends, cursors that come and go, workers that are shut first, a small disk.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::process::Process;
use bytes::Bytes;
use folio_ledger::storage::{METADATA_FILE, MemoryMetadata, MemoryStorage, RedbMetadata, RedbOptions};
use folio_ledger::{Callbacks, Done, Handover, LedgerOptions, ManagedLedger, Position, Promise, Wait, wait};
use folio_test_support::{HANG_TIMEOUT, TempDir, quick_or_long};

fn tiny() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 1, min_roll_age: Duration::ZERO, ..LedgerOptions::default() }
}

/// Appends for a while, with three threads that do something over and over; appends are not held up, and the threads do not panic.
fn append_while(what: impl Fn(&ManagedLedger<Promise>) + Copy + Send + 'static) {
    let process = Process::new(MemoryStorage::new(), MemoryMetadata::new(), tiny());
    let ledger = Arc::new(process.open("orders"));
    let ends = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = (0..3)
        .map(|_| {
            let (ledger, ends) = (Arc::clone(&ledger), Arc::clone(&ends));
            std::thread::spawn(move || {
                while !ends.load(Ordering::Relaxed) {
                    what(&ledger);
                }
            })
        })
        .collect();
    let is_stuck = (0..quick_or_long(1_000, 20_000)).any(|_| {
        drop(ledger.append_future(Bytes::from_static(b"x")));
        let started = Instant::now();
        while ledger.queued() > 64 {
            if started.elapsed() > HANG_TIMEOUT {
                return true;
            }
            std::thread::yield_now();
        }
        false
    });
    ends.store(true, Ordering::Relaxed);
    let results: Vec<_> = threads.into_iter().map(std::thread::JoinHandle::join).collect();
    drop(ledger);
    process.shut();
    assert!(!is_stuck, "appends are held up");
    assert!(results.into_iter().all(|result| result.is_ok()));
}

/// Looking at positions while ledgers go is no panic, and gives positions.
#[test]
fn positions_can_be_looked_at_while_ledgers_go() {
    append_while(|ledger| {
        let _count = ledger.entries_between(Position::EARLIEST, Position::LATEST);
        let valid = ledger.valid_from(Position::EARLIEST);
        assert!(valid.entry >= 0, "{valid}");
    });
}

/// Cursors that come and go do not hold up appends.
#[test]
fn cursors_that_come_and_go_do_not_hold_up_appends() {
    append_while(|ledger| drop(ledger.cursor(Position::EARLIEST, || ())));
}

/// Each append of any thread is told once, whatever ends the ledger meanwhile; then all is let go of.
fn all_is_told_once(round: u64, handover: Handover) {
    struct Log(Arc<MemoryStorage>);
    let log = Arc::new(MemoryStorage::new());
    let kept = Log(Arc::clone(&log));
    let options = LedgerOptions { max_entries_per_ledger: 1 + round % 3, handover, ..tiny() };
    let world = Process::new(log, MemoryMetadata::new(), options);
    let (tell, told) = mpsc::channel();
    world.factory.open("orders", Callbacks, Done::new(move |ledger| tell.send(ledger).unwrap()));
    let ledger = Arc::new(told.recv().unwrap().unwrap());
    let (asked, told) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let appenders: Vec<_> = (0..2)
        .map(|_| {
            let (ledger, asked, told) = (Arc::clone(&ledger), Arc::clone(&asked), Arc::clone(&told));
            std::thread::spawn(move || {
                for _ in 0..200 {
                    asked.fetch_add(1, Ordering::Relaxed);
                    let told = Arc::clone(&told);
                    let call: Box<dyn FnOnce(_, _) + Send> = Box::new(move |_: Result<_, _>, _| {
                        told.fetch_add(1, Ordering::Relaxed);
                    });
                    ledger.append(Bytes::from_static(b"x"), call);
                }
            })
        })
        .collect();
    let reader = {
        let ledger = Arc::clone(&ledger);
        std::thread::spawn(move || {
            for _ in 0..20 {
                let me = std::thread::current();
                let cursor = ledger.cursor(Position::EARLIEST, move || me.unpark());
                for _ in 0..5 {
                    match cursor.wait() {
                        Wait::More => {
                            let (tell, told) = mpsc::channel();
                            cursor.read(7, Vec::new(), move |read| tell.send(read).unwrap());
                            let read = told.recv_timeout(HANG_TIMEOUT).expect("it is told");
                            if read.is_err() {
                                return;
                            }
                            cursor.mark_delete(cursor.position()).unwrap();
                        }
                        Wait::Waiting => std::thread::park_timeout(Duration::from_millis(1)),
                        Wait::Closed => return,
                    }
                }
            }
        })
    };
    let (tell, ended) = mpsc::channel();
    let done = Done::new(move |_: Result<(), _>| tell.send(()).unwrap());
    match round % 5 {
        0 => ledger.close(done),
        1 => ledger.delete(done),
        2 => ledger.terminate(Done::new(move |_| done.complete(Ok(())))),
        3 => world.factory.shutdown(done),
        _ => ledger.flush(move || done.complete(Ok(()))),
    }
    ended.recv_timeout(HANG_TIMEOUT).expect("the end is told");
    for thread in appenders {
        thread.join().unwrap();
    }
    reader.join().unwrap();
    let cursor = ledger.cursor(Position::LATEST, || ());
    drop(ledger);
    world.shut();
    drop(cursor);
    assert_eq!(asked.load(Ordering::Relaxed), told.load(Ordering::Relaxed), "round {round}");
    let until = Instant::now() + HANG_TIMEOUT;
    while Arc::strong_count(&kept.0) > 1 {
        assert!(Instant::now() < until, "round {round}: {} have the store", Arc::strong_count(&kept.0));
        std::thread::yield_now();
    }
}

#[test]
fn all_is_told_once_and_let_go_of() {
    for round in 0..quick_or_long(30, 500) {
        let handover = if round % 2 == 0 { Handover::default() } else { Handover::Single };
        all_is_told_once(round, handover);
    }
}

/// A worker that is joined first leaves nobody waiting.
#[test]
fn the_workers_are_shut_first() {
    for round in (0..40_u64).step_by(quick_or_long(4, 1)) {
        let world = Process::new(MemoryStorage::new(), MemoryMetadata::new(), tiny());
        let ledger = Arc::new(world.open("orders"));
        let appender = {
            let ledger = Arc::clone(&ledger);
            std::thread::spawn(move || {
                (0..500).map(|_| ledger.append_future(Bytes::from_static(b"x"))).collect::<Vec<_>>()
            })
        };
        std::thread::sleep(Duration::from_micros(50 * round));
        let Process { pool, factory } = world;
        pool.close();
        let futures = appender.join().unwrap();
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let (tell, told) = mpsc::channel();
        cursor.read(10, Vec::new(), move |read| drop(tell.send(read)));
        let _error = told.recv_timeout(HANG_TIMEOUT).expect("the read is told");
        drop(ledger);
        let (tell, told) = mpsc::channel();
        factory.shutdown(Done::new(move |shut| tell.send(shut).unwrap()));
        let _shut = told.recv_timeout(HANG_TIMEOUT).expect("it is told");
        drop(pool.join());
        for future in futures {
            let mut future = std::pin::pin!(future);
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            assert!(Future::poll(future.as_mut(), &mut context).is_ready(), "round {round}");
        }
    }
}

/// A small store: appends are refused, trimmed ledgers make room, and it comes back.
#[test]
fn a_small_full_disk() {
    let dir = TempDir::new("managed-threads");
    let most = 1 << 20;
    for round in 0..3 {
        let store = MemoryStorage::with_max_bytes(most);
        let until = Instant::now() + HANG_TIMEOUT;
        // Its own thread may still be letting go of it.
        let metadata = loop {
            match RedbMetadata::open(dir.path().join(METADATA_FILE), &RedbOptions::default()) {
                Ok(metadata) => break metadata,
                Err(error) => assert!(Instant::now() < until, "{error}"),
            }
            std::thread::yield_now();
        };
        let options = LedgerOptions { max_entries_per_ledger: 20, ..tiny() };
        let world = Process::new(store, metadata, options);
        let ledger = world.open("orders");
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let payload = Bytes::from(vec![7; 8 * 1024]);
        let (tell, told) = mpsc::channel();
        let put = |count: usize| {
            for _ in 0..count {
                let future = ledger.append_future(payload.clone());
                let tell = tell.clone();
                std::thread::spawn(move || tell.send(wait(future)).unwrap());
            }
            (0..count).filter(|_| told.recv_timeout(HANG_TIMEOUT).expect("it is told").is_ok()).count()
        };
        let first = put(300);
        assert!(first < 300, "it is full");
        assert!(ledger.entries_between(Position::EARLIEST, Position::LATEST) > 0);
        cursor.clear_backlog().unwrap();
        let until = Instant::now() + HANG_TIMEOUT;
        let mut more = 0;
        while more == 0 {
            if ledger.state() == folio_ledger::LedgerState::WriteFailed {
                ledger.resume_appends(Done::new(|_| ()));
            }
            more = put(1);
            assert!(Instant::now() < until, "round {round}: no room after all was deleted: {ledger:?}");
        }
        drop((cursor, ledger));
        world.shut();
    }
}
