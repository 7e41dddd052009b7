//! Appends that bypass the page cache. The histories in `crash` cover their power losses.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_log::storage::{Append, Durability, FileOptions, FileStorage, LogStorage};
use folio_test_support::{Random, TempDir, quick_or_long};

use crate::support::{ALL, create, last, open};

const LEDGER: i64 = 1;

fn options() -> FileOptions {
    FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() }
}

fn entry(id: i64, bytes: usize) -> Bytes {
    Bytes::from(format!("<{id:05}>").repeat(bytes.div_ceil(7))).slice(..bytes)
}

fn append<D: Directory>(store: &FileStorage<D>, sizes: &[usize], is_uncached: bool) {
    let first = last(store, LEDGER) + 1;
    let entries = sizes.iter().zip(first..).map(|(&bytes, id)| entry(id, bytes)).collect();
    let append = Append { ledger: LEDGER, epoch: 1, first, entries };

    let answer =
        ask(
            |done| if is_uncached { store.append_uncached(append, done) } else { store.append(append, done) },
        );
    answer.wait().unwrap();
}

/// Checks the contents of the entries from `first` on, and returns their sizes.
fn read_sizes<D: Directory>(store: &FileStorage<D>, first: i64) -> Vec<usize> {
    let entries = ask(|done| store.read(LEDGER, first, ALL, done)).wait().unwrap();
    for (found, id) in entries.iter().zip(first..) {
        assert!(*found == entry(id, found.len()), "entry {id}");
    }
    entries.iter().map(Bytes::len).collect()
}

#[test]
fn only_uncached_appends_that_are_synced_are_direct() {
    for (durability, expected) in [(Durability::Synced, [0, 1, 1, 2]), (Durability::Written, [0; 4])] {
        let directory = SimDirectory::new();
        let store = open(&directory, FileOptions { durability, ..options() });
        create(&store, LEDGER);

        let counts = [false, true, false, true].map(|is_uncached| {
            append(&store, &[20_001], is_uncached);
            directory.direct_writes()
        });
        assert_eq!(counts, expected);
        assert_eq!(read_sizes(&store, 0), [20_001; 4]);
    }
}

#[test]
fn refused_direct_write_uses_the_page_cache_until_the_next_segment() {
    for (op, kind) in [(Op::Open, ErrorKind::Unsupported), (Op::Write, ErrorKind::InvalidInput)] {
        let directory = SimDirectory::new();
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options()).unwrap();
        let created = ask(|done| store.create("g", LEDGER, 1, done));
        stepper.step();
        created.wait().unwrap();

        directory.fail(op, 0, kind);
        for first in 0..12 {
            let append = Append { ledger: LEDGER, epoch: 1, first, entries: vec![entry(first, 100_000)] };
            let appended = ask(|done| store.append_uncached(append, done));
            stepper.step();
            appended.wait().unwrap();
            assert!(first > 5 || directory.direct_writes() == 0);
        }

        assert!(directory.direct_writes() > 0);
        assert_eq!(read_sizes(&store, 0), [100_000; 12]);
    }
}

#[test]
fn append_that_needs_several_system_calls_is_stored_whole() {
    let folder = TempDir::new("direct-writes");
    let store = open(&RealDirectory::new(folder.path()), FileOptions::default());
    create(&store, LEDGER);

    for is_uncached in [false, true, false] {
        append(&store, &[4_099; 1_100], is_uncached);
    }
    assert!(read_sizes(&store, 0) == vec![4_099; 3_300]);
}

/// The reader caches the block that the next write repeats, and the system reads ahead into those that it fills.
#[test]
fn concurrent_reader_leaves_no_stale_pages() {
    let folder = TempDir::new("direct-writes");
    let directory = RealDirectory::new(folder.path());
    let store = open(&directory, options());
    create(&store, LEDGER);
    append(&store, &[1], false);

    let mut random = Random::split_mix(1);
    let mut sizes = vec![1];
    sizes
        .extend((0..quick_or_long(300, 5_000)).map(|_| random.pick([1, 700, 4_040, 4_096, 30_000]).unwrap()));

    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Relaxed: the flag publishes no data.
            while !is_finished.load(Ordering::Relaxed) {
                read_sizes(&store, last(&store, LEDGER));
            }
        });
        let writer = scope.spawn(|| {
            for &bytes in &sizes[1..] {
                append(&store, &[bytes], random.pick([true, true, false]).unwrap());
            }
        });

        let written = writer.join();
        // Relaxed: as above.
        is_finished.store(true, Ordering::Relaxed);
        written.unwrap();
    });

    assert_eq!(read_sizes(&store, 0), sizes);
    drop(store);
    assert_eq!(read_sizes(&open(&directory, options()), 0), sizes);
}
