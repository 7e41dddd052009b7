//! The store in files: how many of them are open, and what happens when the system lets no more be.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{append, batch, create, delete, holds, open, read, segments, small};
use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_ledger::storage::{
    Append, FileOptions, FileStorage, LogStorage, ReadLimits, Seed, StoreError, inspect_log,
};

/// As few files as may be.
const MOST: usize = 4;
/// Entries so large that a segment has a handful.
const LARGE: usize = 3500;
const ONE: ReadLimits = ReadLimits { entries: 1, bytes: usize::MAX };

fn few() -> FileOptions {
    FileOptions { max_open_files: MOST, ..small() }
}

fn large(entry: i64) -> Bytes {
    let mut payload = format!("{entry} ").into_bytes();
    payload.resize(LARGE, b'+');
    payload.into()
}

fn append_large<D: Directory>(store: &FileStorage<D>, entry: i64) -> Result<(), StoreError> {
    let append = Append { ledger: 1, epoch: 1, first: entry, entries: vec![large(entry)] };
    ask(|done| store.append(append, done)).wait().map(|_| ())
}

#[track_caller]
fn holds_large<D: Directory>(store: &FileStorage<D>, entry: i64) {
    assert_eq!(ask(|done| store.read(1, entry, ONE, done)).wait(), Ok(vec![large(entry)]), "{entry}");
}

/// One ledger over so many segments; how many entries it has.
fn fill(store: &FileStorage<SimDirectory>, directory: &SimDirectory, count: usize) -> i64 {
    create(store, 1);
    let mut next = 0;
    while segments(directory) < count {
        append_large(store, next).unwrap();
        next += 1;
    }
    next
}

#[test]
fn a_store_of_many_segments_is_written_recovered_read_and_inspected_with_few_open_files() {
    let directory = SimDirectory::new();
    let store = open(&directory, few());
    let count = fill(&store, &directory, 300);
    // An index is written besides.
    assert!(directory.most_open_files() <= MOST + 1);
    let mut seed = Seed::new(1);
    for _ in 0..400 {
        holds_large(&store, seed.below(count.unsigned_abs()).cast_signed());
    }
    assert!(directory.most_open_files() <= MOST, "reads open no more");
    drop(store);
    assert_eq!(directory.open_files(), 0);
    directory.most_open_files();
    let store = open(&directory, few());
    assert!(directory.most_open_files() <= MOST + 1, "nor does recovery");
    (0..count).for_each(|entry| holds_large(&store, entry));
    append_large(&store, count).unwrap();
    drop(store);
    directory.most_open_files();
    assert!(inspect_log(directory.clone()).unwrap().is_sound());
    let most = directory.most_open_files();
    assert!(most <= FileOptions::default().max_open_files + 1, "{most} files for an inspection");
}

#[test]
fn the_file_that_was_used_the_longest_time_ago_is_closed() {
    let directory = SimDirectory::new();
    let store = open(&directory, few());
    let count = fill(&store, &directory, 30);
    drop(store);
    let store = open(&directory, few());
    holds_large(&store, 0);
    let opened = directory.count(Op::Open);
    let mut others = 0;
    for entry in (20..count - 20).step_by(10) {
        holds_large(&store, entry);
        holds_large(&store, 0);
        others += 1;
    }
    assert_eq!(directory.count(Op::Open) - opened, others, "each other file once, and this one never again");
}

#[test]
fn the_writers_file_is_not_closed_under_it() {
    let directory = SimDirectory::new();
    let store = open(&directory, few());
    let count = fill(&store, &directory, 20);
    directory.most_open_files();
    for entry in 0..count {
        holds_large(&store, entry);
    }
    let opened = directory.count(Op::Open);
    append(&store, 1, count, 1);
    assert_eq!(read(&store, 1, count).unwrap().len(), 1);
    assert_eq!(directory.count(Op::Open), opened, "it was open, for readers as well");
    assert!(directory.most_open_files() <= MOST, "and is not opened twice");
}

/// Reads of what is not open are refused, what is open is read and written, and all goes on when there are files again.
#[test]
fn too_many_open_files_of_the_system_are_told_and_are_not_final() {
    let directory = SimDirectory::new();
    let store = open(&directory, few());
    let count = fill(&store, &directory, 10);
    let look = |entry| ask(|done| store.read(1, entry, ONE, done)).wait();
    directory.set_open_files(Some(0));
    // Those that nobody uses are closed first: then only the writer's is open, and perhaps one that was made ahead.
    look(0).unwrap_err();
    let busy = directory.open_files();
    assert!((1..=2).contains(&busy), "{busy}");
    let told = (0..count - 1).filter(|&entry| look(entry) == Err(StoreError::TooManyFiles)).count();
    assert!(told > 40, "{told} of {count}");
    holds_large(&store, count - 1);
    // One more is enough for all.
    directory.set_open_files(Some(busy + 1));
    (0..count).for_each(|entry| holds_large(&store, entry));
    directory.set_open_files(Some(0));
    let mut next = count;
    let refused = loop {
        match append_large(&store, next) {
            Ok(()) => next += 1,
            Err(error) => break error,
        }
        assert!(next < count + 40, "two segments at most are open already");
    };
    assert_eq!(refused, StoreError::TooManyFiles);
    for _ in 0..3 {
        assert_eq!(append_large(&store, next), Err(StoreError::TooManyFiles));
        holds_large(&store, next - 1);
    }
    directory.set_open_files(None);
    for _ in 0..30 {
        append_large(&store, next).unwrap();
        next += 1;
    }
    (0..next).for_each(|entry| holds_large(&store, entry));
    drop(store);
    let store = open(&directory, small());
    (0..next).for_each(|entry| holds_large(&store, entry));
}

/// A segment that is free and cannot be opened now stays free.
#[test]
fn a_free_segment_that_cannot_be_opened_is_used_later() {
    let directory = SimDirectory::new();
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), few()).unwrap();
    let mut first = 0;
    let mut step = |append: Append| {
        let asked = ask(|done| store.append(append, done));
        stepper.step();
        asked.wait().map(|_| ())
    };
    for ledger in [1, 2] {
        let made = ask(|done| store.create("g", ledger, 1, done));
        step(batch(9, 1, 0, 1)).unwrap_err();
        made.wait().unwrap();
    }
    while segments(&directory) < 4 {
        step(Append { entries: vec![large(first)], ..batch(2, 1, first, 0) }).unwrap();
        first += 1;
    }
    // Newer segments push those of ledger 2 out of the open-file cache.
    let mut next = 0;
    while segments(&directory) < 4 + MOST {
        step(batch(1, 1, next, 5)).unwrap();
        next += 5;
    }
    let deleted = ask(|done| store.delete(2, 1, done));
    step(batch(9, 1, 0, 1)).unwrap_err();
    deleted.wait().unwrap();
    directory.set_open_files(Some(0));
    let before = segments(&directory);
    while step(batch(1, 1, next, 5)).is_ok() {
        next += 5;
    }
    assert_eq!(step(batch(1, 1, next, 5)), Err(StoreError::TooManyFiles));
    directory.set_open_files(None);
    for _ in 0..3 {
        step(batch(1, 1, next, 5)).unwrap();
        next += 5;
    }
    assert_eq!(segments(&directory), before, "no file is made while there are free ones");
    holds(&store, 1, next);
}

const CHILD: &str = "FOLIO_OPEN_FILES_CHILD";

/// Not a test of its own: what the next one starts. Its store may have more files open than its process.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    let directory = RealDirectory::new(Path::new(&path));
    let options = FileOptions { max_open_files: 1000, ..small() };
    let store = open(&directory, options.clone());
    create(&store, 1);
    // All that the process may have but those of the store, which has one segment.
    let held: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
    assert!(held.len() > 5, "{}", held.len());
    let refused = (0..300).find_map(|entry| append_large(&store, entry).err().map(|error| (entry, error)));
    let (next, error) = refused.unwrap();
    assert_eq!(error, StoreError::TooManyFiles);
    (0..next).for_each(|entry| holds_large(&store, entry));
    drop(held);
    (next..300).for_each(|entry| append_large(&store, entry).unwrap());
    (0..300).for_each(|entry| holds_large(&store, entry));
    drop(store);
    let store = open(&directory, options);
    (0..300).for_each(|entry| holds_large(&store, entry));
}

/// The limit of the real system: a store of more segments than the process may have open files goes on with what there is.
// What the child processes stand on reports itself under ThreadSanitizer.
#[cfg(not(tsan))]
#[test]
fn a_process_with_few_open_files_has_a_store_of_many_segments() {
    let temp = folio_test_support::TempDir::new("open-files");
    let me = std::env::current_exe().unwrap();
    let script = "ulimit -n 24; exec \"$0\" --exact open_files::child --nocapture --test-threads=1";
    let output = std::process::Command::new("sh")
        .arg("-c")
        .arg(script)
        .arg(me)
        .env(CHILD, temp.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let segments = std::fs::read_dir(temp.path()).unwrap().count();
    assert!(segments > 50, "{segments} files");
}

/// Readers of everything, the writer and few files: everything is read as it was written.
#[test]
fn readers_and_a_writer_share_few_files() {
    const READERS: usize = 4;
    let directory = SimDirectory::new();
    let store = open(&directory, few());
    let count = fill(&store, &directory, 12);
    let done = AtomicBool::new(false);
    directory.most_open_files();
    thread::scope(|scope| {
        let readers = std::array::from_fn::<_, READERS, _>(|reader| {
            let (store, done) = (&store, &done);
            scope.spawn(move || {
                let mut seed = Seed::new(reader as u64);
                // Relaxed: when the readers stop does not matter.
                while !done.load(Ordering::Relaxed) {
                    holds_large(store, seed.below(count.unsigned_abs()).cast_signed());
                }
            })
        });
        for entry in count..count + if cfg!(tsan) { 40 } else { 200 } {
            append_large(&store, entry).unwrap();
        }
        // Relaxed: as above.
        done.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().unwrap();
        }
    });
    // Each reader may have one more, the writer an index.
    assert!(directory.most_open_files() <= MOST + READERS + 1);
    delete(&store, 1);
    drop(store);
    assert_eq!(directory.open_files(), 0);
}
