//! A disk that does not answer: who waits for it, and who does not.

use std::io;
use std::time::Duration;

use crate::support::{append, batch, create, holds, open, payload, read, small};
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, Hold, Mode, SimDirectory, StoreFile};
use folio_ledger::storage::{Durability, FileOptions, LogStorage};
use folio_sync::{Arc, Mutex};

/// Held by a test while no write and no sync is to end.
#[derive(Clone)]
struct Blocked {
    sim: SimDirectory,
    gate: Arc<Mutex<()>>,
}

struct BlockedFile {
    file: <SimDirectory as Directory>::File,
    gate: Arc<Mutex<()>>,
}

impl Blocked {
    fn new() -> Self {
        Self { sim: SimDirectory::new(), gate: Arc::default() }
    }
}

impl Directory for Blocked {
    type File = BlockedFile;
    type Lock = <SimDirectory as Directory>::Lock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<BlockedFile> {
        self.sim.open(name, mode).map(|file| BlockedFile { file, gate: Arc::clone(&self.gate) })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.sim.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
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

/// Reads of open files and of others, and questions, are answered while the store's thread waits for the disk; an append is not, unless memory is enough.
#[test]
fn reads_do_not_wait_behind_writes() {
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        let directory = Blocked::new();
        let store = open(&directory, FileOptions { durability, max_open_files: 4, ..small() });
        create(&store, 1);
        let mut next = 0;
        // Over more segments than may be open.
        while directory.list().unwrap().iter().filter(|name| name.starts_with("segment-")).count() < 8 {
            append(&store, 1, next, 10);
            next += 10;
        }
        // Unlike an append, a creation completes only after all earlier appends are written.
        ask(|done| store.create("barrier", 100, 1, done)).wait().unwrap();
        let held = directory.gate.lock();
        let asked = ask(|done| store.append(batch(1, 1, next, 1), done));
        let others: Vec<_> = (0..3).map(|n| ask(|done| store.create("g", 2 + n, 1, done))).collect();
        if durability == Durability::Memory {
            assert_eq!(asked.wait().unwrap().last, next);
            assert_eq!(read(&store, 1, next).unwrap(), [payload(1, next)]);
            next += 1;
        } else {
            std::thread::sleep(Duration::from_millis(20));
            assert_eq!(asked.now(), None, "it is not written");
        }
        holds(&store, 1, next);
        assert_eq!(ask(|done| store.list("g", done)).wait().unwrap().len(), 1);
        drop(held);
        for answer in others {
            answer.wait().unwrap();
        }
    }
}
