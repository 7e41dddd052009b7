//! Tests of `max_open_files`, and of a `FileStorage` that runs out of file descriptors.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{
    append, assert_entries, batch, create, delete, inspect_log, open, read, segments, small,
};
use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_log::storage::{Append, Done, FileOptions, FileStorage, LogStorage, ReadLimits, Seed, StoreError};

/// The lowest allowed `max_open_files`.
const MAX_OPEN: usize = 4;
/// An entry size at which a segment holds only a few entries.
const LARGE: usize = 3500;
const ONE: ReadLimits = ReadLimits { entries: 1, bytes: usize::MAX };

fn few_files() -> FileOptions {
    FileOptions { max_open_files: MAX_OPEN, ..small() }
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
fn assert_large_entry<D: Directory>(store: &FileStorage<D>, entry: i64) {
    assert_eq!(ask(|done| store.read(1, entry, ONE, done)).wait(), Ok(vec![large(entry)]), "{entry}");
}

/// Fills `count` segments with one ledger. Returns its number of entries.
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
fn writes_reads_recovery_and_inspection_respect_max_open_files() {
    // The store has no threads, each of which could be closing a file while another thread opens one.
    let directory = SimDirectory::new();
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), few_files()).unwrap();
    store.create("g", 1, 1, Done::new(drop));

    let mut count = 0;
    while segments(&directory) < 300 {
        let append = Append { ledger: 1, epoch: 1, first: count, entries: vec![large(count)] };
        let appended = ask(|done| store.append(append, done));
        stepper.step();
        count = appended.wait().unwrap().last + 1;
        stepper.maintain(folio_sync::time::Instant::ORIGIN);
    }
    // The extra file is an index being written.
    assert!(directory.most_open_files() <= MAX_OPEN + 1);

    let mut seed = Seed::new(1);
    for _ in 0..400 {
        assert_large_entry(&store, seed.below(count.unsigned_abs()).cast_signed());
    }
    assert!(directory.most_open_files() <= MAX_OPEN, "reads exceeded the limit");
    stepper.finish();
    drop(store);
    assert_eq!(directory.open_files(), 0);

    directory.most_open_files();
    drop(FileStorage::open_stepped(directory.clone(), few_files()).unwrap());
    assert!(directory.most_open_files() <= MAX_OPEN + 1, "recovery exceeded the limit");

    let store = open(&directory, few_files());
    (0..count).for_each(|entry| assert_large_entry(&store, entry));
    append_large(&store, count).unwrap();
    drop(store);
    directory.most_open_files();
    assert!(inspect_log(directory.clone()).unwrap().is_sound());
    let peak = directory.most_open_files();
    assert!(peak <= FileOptions::default().max_open_files + 1, "{peak} files for an inspection");
}

#[test]
fn least_recently_used_file_is_closed() {
    let directory = SimDirectory::new();
    let store = open(&directory, few_files());
    let count = fill(&store, &directory, 30);
    drop(store);
    let store = open(&directory, few_files());
    assert_large_entry(&store, 0);
    let opened = directory.count(Op::Open);
    let mut others = 0;
    for entry in (20..count - 20).step_by(10) {
        assert_large_entry(&store, entry);
        assert_large_entry(&store, 0);
        others += 1;
    }
    assert_eq!(directory.count(Op::Open) - opened, others, "only the other files are opened, once each");
}

#[test]
fn active_segment_stays_open() {
    let directory = SimDirectory::new();
    let store = open(&directory, few_files());
    let count = fill(&store, &directory, 20);
    directory.most_open_files();
    for entry in 0..count {
        assert_large_entry(&store, entry);
    }
    let opened = directory.count(Op::Open);
    append(&store, 1, count, 1);
    assert_eq!(read(&store, 1, count).unwrap().len(), 1);
    assert_eq!(directory.count(Op::Open), opened, "the active segment was reopened");
    assert!(directory.most_open_files() <= MAX_OPEN, "the active segment is open twice");
}

/// Files that are already open stay usable, and the store resumes once descriptors are available.
#[test]
fn running_out_of_file_descriptors_is_reported_and_recoverable() {
    let directory = SimDirectory::new();
    let store = open(&directory, few_files());
    let count = fill(&store, &directory, 10);
    let read_entry = |entry| ask(|done| store.read(1, entry, ONE, done)).wait();
    directory.set_open_files(Some(0));
    // Idle files are closed first, which leaves the active segment and perhaps a preallocated one.
    read_entry(0).unwrap_err();
    let busy = directory.open_files();
    assert!((1..=2).contains(&busy), "{busy}");
    let rejected = (0..count - 1).filter(|&entry| read_entry(entry) == Err(StoreError::TooManyFiles)).count();
    assert!(rejected > 40, "{rejected} of {count}");
    assert_large_entry(&store, count - 1);
    // One spare descriptor is enough to read everything.
    directory.set_open_files(Some(busy + 1));
    (0..count).for_each(|entry| assert_large_entry(&store, entry));
    directory.set_open_files(Some(0));
    let mut next = count;
    let rejected = loop {
        match append_large(&store, next) {
            Ok(()) => next += 1,
            Err(error) => break error,
        }
        assert!(next < count + 40, "two segments at most are open already");
    };
    assert_eq!(rejected, StoreError::TooManyFiles);
    for _ in 0..3 {
        assert_eq!(append_large(&store, next), Err(StoreError::TooManyFiles));
        assert_large_entry(&store, next - 1);
    }
    directory.set_open_files(None);
    for _ in 0..30 {
        append_large(&store, next).unwrap();
        next += 1;
    }
    (0..next).for_each(|entry| assert_large_entry(&store, entry));
    drop(store);
    let store = open(&directory, small());
    (0..next).for_each(|entry| assert_large_entry(&store, entry));
}

#[test]
fn free_segment_that_fails_to_open_is_reused_later() {
    let directory = SimDirectory::new();
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), few_files()).unwrap();
    let mut first = 0;
    let mut step = |append: Append| {
        let pending = ask(|done| store.append(append, done));
        stepper.step();
        pending.wait().map(|_| ())
    };
    for ledger in [1, 2] {
        let created = ask(|done| store.create("g", ledger, 1, done));
        step(batch(9, 1, 0, 1)).unwrap_err();
        created.wait().unwrap();
    }
    while segments(&directory) < 4 {
        step(Append { entries: vec![large(first)], ..batch(2, 1, first, 0) }).unwrap();
        first += 1;
    }
    // Newer segments push those of ledger 2 out of the open-file cache.
    let mut next = 0;
    while segments(&directory) < 4 + MAX_OPEN {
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
    assert_eq!(segments(&directory), before, "a segment was created although one was free");
    assert_entries(&store, 1, next);
}

const CHILD: &str = "FOLIO_OPEN_FILES_CHILD";

/// The child process of the next test; does nothing when run as a normal test. Its `max_open_files` exceeds
/// the process limit.
#[test]
fn child() {
    let Some(path) = std::env::var_os(CHILD) else { return };
    let directory = RealDirectory::new(Path::new(&path));
    let options = FileOptions { max_open_files: 1000, ..small() };
    let store = open(&directory, options.clone());
    create(&store, 1);
    // Use up all remaining descriptors while the store has only one segment.
    let held: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
    assert!(held.len() > 5, "{}", held.len());
    let rejected = (0..300).find_map(|entry| append_large(&store, entry).err().map(|error| (entry, error)));
    let (next, error) = rejected.unwrap();
    assert_eq!(error, StoreError::TooManyFiles);
    (0..next).for_each(|entry| assert_large_entry(&store, entry));
    drop(held);
    (next..300).for_each(|entry| append_large(&store, entry).unwrap());
    (0..300).for_each(|entry| assert_large_entry(&store, entry));
    drop(store);
    let store = open(&directory, options);
    (0..300).for_each(|entry| assert_large_entry(&store, entry));
}

/// Uses a real descriptor limit, set with `ulimit`.
// ThreadSanitizer reports races inside the libraries that child processes use.
#[cfg(not(tsan))]
#[test]
#[cfg_attr(not(unix), ignore = "needs Unix: runs ulimit")]
fn store_can_have_more_segments_than_the_descriptor_limit() {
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

#[test]
fn concurrent_readers_and_a_writer_share_few_open_files() {
    const READERS: usize = 4;
    let directory = SimDirectory::new();
    let store = open(&directory, few_files());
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
                    assert_large_entry(store, seed.below(count.unsigned_abs()).cast_signed());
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
    // Each reader may hold one extra file, and the writer an index.
    assert!(directory.most_open_files() <= MAX_OPEN + READERS + 1);
    delete(&store, 1);
    drop(store);
    assert_eq!(directory.open_files(), 0);
}
