//! Managed ledgers on real threads: concurrent closes, short-lived cursors, early worker shutdown and a full
//! store.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::process::Process;
use bytes::Bytes;
use folio_ledger::storage::{METADATA_FILE, MemoryMetadata, MemoryStorage, RedbMetadata, RedbOptions};
use folio_ledger::{Callbacks, Handover, LedgerOptions, ManagedLedger, Position, Wait, wait};
use folio_test_support::{HANG_TIMEOUT, TempDir, quick_or_long};

fn tiny() -> LedgerOptions {
    LedgerOptions {
        max_entries_per_ledger: 1,
        min_roll_age: Duration::ZERO,
        retention_bytes: Some(0),
        ..LedgerOptions::default()
    }
}

/// Appends while three threads call `action` in a loop. Asserts that appends progress and no thread panics.
fn append_while(action: impl Fn(&ManagedLedger) + Copy + Send + 'static) {
    let process = Process::new(MemoryStorage::new(), MemoryMetadata::new(), tiny());
    let ledger = Arc::new(process.open("orders"));
    let stop = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = (0..3)
        .map(|_| {
            let (ledger, stop) = (Arc::clone(&ledger), Arc::clone(&stop));
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    action(&ledger);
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
    stop.store(true, Ordering::Relaxed);
    let results: Vec<_> = threads.into_iter().map(std::thread::JoinHandle::join).collect();
    drop(ledger);
    process.shut();
    assert!(!is_stuck, "appends are blocked");
    assert!(results.into_iter().all(|result| result.is_ok()));
}

#[test]
fn position_queries_are_safe_during_trimming() {
    append_while(|ledger| {
        let _count = ledger.entries_between(Position::EARLIEST, Position::LATEST);
        let valid = ledger.valid_from(Position::EARLIEST);
        assert!(valid.entry >= 0, "{valid}");
    });
}

#[test]
fn opening_and_dropping_cursors_does_not_block_appends() {
    append_while(|ledger| drop(ledger.cursor(Position::EARLIEST, || ())));
}

#[test]
fn releasing_the_cache_does_not_disturb_a_reader() {
    let process = Process::new(MemoryStorage::new(), MemoryMetadata::new(), LedgerOptions::default());
    let ledger = process.open("orders");
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let is_done = AtomicBool::new(false);

    let read_next = || {
        let (sender, receiver) = mpsc::channel();
        cursor.read(10, Vec::new(), move |read| sender.send(read).unwrap());
        receiver.recv_timeout(HANG_TIMEOUT).ok()?.ok()
    };
    let first_wrong = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                ledger.release_idle_cache();
                std::thread::yield_now();
            }
        });
        let first_wrong = (0..quick_or_long(500_u32, 50_000)).find(|number| {
            let payload = Bytes::from(number.to_string());
            let is_stored = wait(ledger.append_future(payload.clone())).is_ok();
            let is_read =
                read_next().is_some_and(|read| read.iter().map(|entry| &entry.payload).eq([&payload]));
            !(is_stored && is_read && cursor.mark_delete(cursor.position()).is_ok())
        });
        is_done.store(true, Ordering::Relaxed);
        first_wrong
    });

    drop((cursor, ledger));
    process.shut();
    assert_eq!(first_wrong, None);
}

/// Races appends and reads with a close, delete, terminate, shutdown or flush. Asserts that the number of
/// completions matches the appends, and that the store is released.
fn race_appends_with_close(round: u64, handover: Handover) {
    struct Log(Arc<MemoryStorage>);
    let log = Arc::new(MemoryStorage::new());
    let handle = Log(Arc::clone(&log));
    let options = LedgerOptions { max_entries_per_ledger: 1 + round % 3, handover, ..tiny() };
    let process = Process::new(log, MemoryMetadata::new(), options);
    let (tx, rx) = mpsc::channel();
    process.factory.open("orders", Callbacks).on_complete(move |ledger| tx.send(ledger).unwrap());
    let ledger = Arc::new(rx.recv().unwrap().unwrap());
    let (submitted, completed) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let appenders: Vec<_> = (0..2)
        .map(|_| {
            let (ledger, submitted, completed) =
                (Arc::clone(&ledger), Arc::clone(&submitted), Arc::clone(&completed));
            std::thread::spawn(move || {
                for _ in 0..200 {
                    submitted.fetch_add(1, Ordering::Relaxed);
                    let completed = Arc::clone(&completed);
                    let call: Box<dyn FnOnce(_, _) + Send> = Box::new(move |_: Result<_, _>, _| {
                        completed.fetch_add(1, Ordering::Relaxed);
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
                            let (tx, rx) = mpsc::channel();
                            cursor.read(7, Vec::new(), move |read| tx.send(read).unwrap());
                            let read = rx.recv_timeout(HANG_TIMEOUT).expect("the read completes");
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
    let (tx, ended) = mpsc::channel();
    let done = move |_: Result<(), _>| tx.send(()).unwrap();
    match round % 5 {
        0 => ledger.close().on_complete(done),
        1 => ledger.delete().on_complete(done),
        2 => ledger.terminate().on_complete(move |_| done(Ok(()))),
        3 => process.factory.close().on_complete(done),
        _ => ledger.flush().on_complete(move |_| done(Ok(()))),
    }
    ended.recv_timeout(HANG_TIMEOUT).expect("the operation completes");
    for thread in appenders {
        thread.join().unwrap();
    }
    reader.join().unwrap();
    let cursor = ledger.cursor(Position::LATEST, || ());
    drop(ledger);
    process.shut();
    drop(cursor);
    assert_eq!(submitted.load(Ordering::Relaxed), completed.load(Ordering::Relaxed), "round {round}");
    let until = Instant::now() + HANG_TIMEOUT;
    while Arc::strong_count(&handle.0) > 1 {
        assert!(
            Instant::now() < until,
            "round {round}: {} handles to the store remain",
            Arc::strong_count(&handle.0)
        );
        std::thread::yield_now();
    }
}

#[test]
fn appends_racing_a_close_complete_once_and_release_the_store() {
    for round in 0..quick_or_long(30, 500) {
        let handover = if round % 2 == 0 { Handover::default() } else { Handover::Single };
        race_appends_with_close(round, handover);
    }
}

#[test]
fn operations_complete_if_the_pool_is_closed_before_the_factory() {
    for round in (0..40_u64).step_by(quick_or_long(4, 1)) {
        let process = Process::new(MemoryStorage::new(), MemoryMetadata::new(), tiny());
        let ledger = Arc::new(process.open("orders"));
        let appender = {
            let ledger = Arc::clone(&ledger);
            std::thread::spawn(move || {
                (0..500).map(|_| ledger.append_future(Bytes::from_static(b"x"))).collect::<Vec<_>>()
            })
        };
        std::thread::sleep(Duration::from_micros(50 * round));
        let Process { pool, factory } = process;
        pool.close();
        let futures = appender.join().unwrap();
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let (tx, rx) = mpsc::channel();
        cursor.read(10, Vec::new(), move |read| drop(tx.send(read)));
        let _error = rx.recv_timeout(HANG_TIMEOUT).expect("the read completes");
        drop(ledger);
        let (tx, rx) = mpsc::channel();
        factory.close().on_complete(move |shut| tx.send(shut).unwrap());
        let _shut = rx.recv_timeout(HANG_TIMEOUT).expect("the shutdown completes");
        drop(pool.join());
        for future in futures {
            let mut future = std::pin::pin!(future);
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            assert!(Future::poll(future.as_mut(), &mut context).is_ready(), "round {round}");
        }
    }
}

#[test]
fn full_store_accepts_appends_again_after_trimming() {
    let dir = TempDir::new("managed-threads");
    let max_bytes = 1 << 20;
    for round in 0..3 {
        let store = MemoryStorage::with_max_bytes(max_bytes);
        let until = Instant::now() + HANG_TIMEOUT;
        // The previous round's store thread may still hold the file.
        let metadata = loop {
            match RedbMetadata::open(dir.path().join(METADATA_FILE), &RedbOptions::default()) {
                Ok(metadata) => break metadata,
                Err(error) => assert!(Instant::now() < until, "{error}"),
            }
            std::thread::yield_now();
        };
        let options = LedgerOptions { max_entries_per_ledger: 20, ..tiny() };
        let process = Process::new(store, metadata, options);
        let ledger = process.open("orders");
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let payload = Bytes::from(vec![7; 8 * 1024]);
        let (tx, rx) = mpsc::channel();
        let put = |count: usize| {
            for _ in 0..count {
                let future = ledger.append_future(payload.clone());
                let tx = tx.clone();
                std::thread::spawn(move || tx.send(wait(future)).unwrap());
            }
            (0..count)
                .filter(|_| rx.recv_timeout(HANG_TIMEOUT).expect("the append completes").is_ok())
                .count()
        };
        let first = put(300);
        assert!(first < 300, "the store fills up");
        assert!(ledger.entries_between(Position::EARLIEST, Position::LATEST) > 0);
        cursor.clear_backlog().unwrap();
        let until = Instant::now() + HANG_TIMEOUT;
        let mut more = 0;
        while more == 0 {
            if ledger.state() == folio_ledger::LedgerState::WriteFailed {
                ledger.resume_appends().on_complete(drop);
            }
            more = put(1);
            assert!(
                Instant::now() < until,
                "round {round}: still full after clearing the backlog: {ledger:?}"
            );
        }
        drop((cursor, ledger));
        process.shut();
    }
}
