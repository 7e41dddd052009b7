//! Tests of which operations wait for a blocked disk, and of read-ahead.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use crate::support::{
    ALL, append, assert_entries, batch, create, delete, open, payload, read, segments, small,
};
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Hold, Mode, Op, SimDirectory, StoreFile};
use folio_log::storage::{Durability, FileOptions, LogStorage, ReadLimits};
use folio_sync::{Arc, Mutex};
use folio_test_support::{HANG_TIMEOUT, wait_until};

/// If set, the next read waits until the sender is dropped.
type NextRead = Arc<Mutex<Option<mpsc::Receiver<()>>>>;

/// A directory whose writes and syncs block while a test holds `gate`.
#[derive(Clone)]
struct Blocked {
    sim: SimDirectory,
    gate: Arc<Mutex<()>>,
    next_read: NextRead,
    /// Whether the gradual removal of a segment takes 200 ms.
    removes_slowly: bool,
}

struct BlockedFile {
    file: <SimDirectory as Directory>::File,
    gate: Arc<Mutex<()>>,
    next_read: NextRead,
}

impl Blocked {
    fn new() -> Self {
        Self {
            sim: SimDirectory::new(),
            gate: Arc::default(),
            next_read: Arc::default(),
            removes_slowly: false,
        }
    }

    /// Calls `start` and waits until its file read blocks. Dropping the sender resumes the read.
    fn block_read<T>(&self, start: impl FnOnce() -> T) -> (T, mpsc::Sender<()>) {
        let (sender, receiver) = mpsc::channel();
        *self.next_read.lock() = Some(receiver);
        let started = start();
        wait_until("the read starts", || self.next_read.lock().is_none());
        (started, sender)
    }
}

impl Directory for Blocked {
    type File = BlockedFile;
    type Lock = <SimDirectory as Directory>::Lock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<BlockedFile> {
        self.sim.open(name, mode).map(|file| BlockedFile {
            file,
            gate: Arc::clone(&self.gate),
            next_read: Arc::clone(&self.next_read),
        })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.sim.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.sim.remove(name)
    }

    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        if self.removes_slowly && name.starts_with("segment-") {
            std::thread::sleep(Duration::from_millis(200));
        }
        self.sim.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.gate.lock());
        self.sim.sync()
    }

    fn lock(&self, name: &str, how: Hold) -> io::Result<Self::Lock> {
        self.sim.lock(name, how)
    }
}

impl StoreFile for BlockedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        drop(self.gate.lock());
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let blocker = self.next_read.lock().take();
        if let Some(blocker) = blocker {
            assert_eq!(blocker.recv_timeout(HANG_TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
        }
        self.file.read_at(offset, into)
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.gate.lock());
        self.file.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        drop(self.gate.lock());
        self.file.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
}

/// While the writer thread is blocked, reads of open and closed files and queries still complete. An append
/// completes only with `Durability::Memory`.
#[test]
fn reads_do_not_wait_for_blocked_writes() {
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        let directory = Blocked::new();
        let store = open(&directory, FileOptions { durability, max_open_files: 4, ..small() });
        create(&store, 1);
        let mut next = 0;
        // Fill more segments than `max_open_files`.
        while segments(&directory) < 8 {
            append(&store, 1, next, 10);
            next += 10;
        }
        // Unlike an append, a creation completes only after all earlier appends are written.
        ask(|done| store.create("barrier", 100, 1, done)).wait().unwrap();
        let held = directory.gate.lock();
        let pending = ask(|done| store.append(batch(1, 1, next, 1), done));
        let others: Vec<_> = (0..3).map(|n| ask(|done| store.create("g", 2 + n, 1, done))).collect();
        if durability == Durability::Memory {
            assert_eq!(pending.wait().unwrap().last, next);
            assert_eq!(read(&store, 1, next).unwrap(), [payload(1, next)]);
            next += 1;
        } else {
            std::thread::sleep(Duration::from_millis(20));
            assert_eq!(pending.now(), None, "the append completed before it was written");
        }
        assert_entries(&store, 1, next);
        assert_eq!(ask(|done| store.list("g", done)).wait().unwrap().len(), 1);
        drop(held);
        for answer in others {
            answer.wait().unwrap();
        }
    }
}

#[test]
fn blocked_read_holds_up_neither_its_caller_nor_other_reads() {
    let directory = Blocked::new();
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    let (blocked, resume) = directory.block_read(|| ask(|done| store.read(1, 0, ALL, done)));
    create(&store, 2);
    append(&store, 2, 0, 5);
    assert_entries(&store, 2, 5);
    assert_eq!(blocked.now(), None);
    drop(resume);
    assert_eq!(blocked.wait().unwrap(), batch(1, 1, 0, 3).entries);
}

#[test]
fn read_follows_entries_whose_segment_was_compacted_and_reused() {
    let directory = Blocked::new();
    let store = open(&directory, small());
    (1..4).for_each(|ledger| create(&store, ledger));
    append(&store, 1, 0, 3);
    (0..20).for_each(|round| append(&store, 2, round * 10, 10));
    let (blocked, resume) = directory.block_read(|| ask(|done| store.read(1, 0, ALL, done)));
    directory.sim.set_room(Some(directory.sim.used() + 4096));
    delete(&store, 2);
    let mut next = 0;
    wait_until("the first segment is overwritten", || {
        next += 5 * i64::from(ask(|done| store.append(batch(3, 1, next, 5), done)).wait().is_ok());
        !directory.sim.bytes("segment-00000000").windows(5).any(|window| window == b"1:0 -")
    });
    drop(resume);
    assert_eq!(blocked.wait().unwrap(), batch(1, 1, 0, 3).entries);
}

#[test]
fn sequential_reads_are_served_from_read_ahead() {
    let directory = SimDirectory::new();
    let store = open(&directory, FileOptions { segment_bytes: 8 << 20, ..small() });
    create(&store, 1);
    (0..200).for_each(|round| append(&store, 1, round * 100, 100));
    let before = directory.count(Op::Read);
    for first in (0..20_000).step_by(40) {
        let entries = ask(|done| store.read(1, first, ReadLimits { entries: 40, ..ALL }, done)).wait();
        assert_eq!(entries.unwrap(), batch(1, 1, first, 40).entries);
    }
    let reads = directory.count(Op::Read) - before;
    assert!(reads <= 12, "{reads} file reads for 500 reads of 2 MiB in total");
}

#[test]
fn a_new_segment_does_not_wait_for_queued_removals() {
    let directory = Blocked { removes_slowly: true, ..Blocked::new() };
    let store = open(&directory, small());
    create(&store, 1);
    let mut next = 0;
    while segments(&directory) < 100 {
        append(&store, 1, next, 10);
        next += 10;
    }
    let old_names = directory.list().unwrap();
    let count_segments = |are_old| {
        let names = directory.list().unwrap();
        names
            .iter()
            .filter(|name| name.starts_with("segment-") && old_names.contains(name) == are_old)
            .count()
    };

    // A busy store keeps most of its free segments for a second, and then queues their removals.
    delete(&store, 1);
    wait_until("the removals begin", || count_segments(true) < 97);
    create(&store, 2);
    let mut next = 0;
    while count_segments(false) < 3 {
        append(&store, 2, next, 10);
        next += 10;
    }
    let remaining = count_segments(true);

    // The rest are archived, and stay until a job has applied the deletion.
    drop(store);
    let queued = remaining - count_segments(true);
    assert!(queued > 3, "closing removed only {queued} of {remaining} old segments");
}
