//! A simulated disk whose syncs take time.
//!
//! A [`SimDirectory`] syncs instantly, which leaves a node almost no time to act on an entry that is not yet durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use folio_log::storage::layer::{Directory, Hold, Mode, SimDirectory, StoreFile};

#[derive(Clone, Default)]
pub struct Disk {
    sim: SimDirectory,
    sync_time: Duration,
    has_failed_write: Arc<AtomicBool>,
}

pub struct File {
    inner: <SimDirectory as Directory>::File,
    disk: Disk,
}

impl Disk {
    pub fn new(sim: &SimDirectory, sync_time: Duration) -> Self {
        Self { sim: sim.clone(), sync_time, ..Self::default() }
    }

    /// Returns `true` if writing or syncing a file has failed.
    pub fn has_failed_write(&self) -> bool {
        self.has_failed_write.load(Ordering::Relaxed)
    }

    fn record(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|_| self.has_failed_write.store(true, Ordering::Relaxed))
    }
}

impl Directory for Disk {
    type File = File;
    type Lock = <SimDirectory as Directory>::Lock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<File> {
        Ok(File { inner: self.sim.open(name, mode)?, disk: self.clone() })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.sim.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.sim.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.sim.sync()
    }

    fn lock(&self, name: &str, mode: Hold) -> io::Result<Self::Lock> {
        self.sim.lock(name, mode)
    }
}

impl StoreFile for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.record(self.inner.write_at(offset, bytes))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        thread::sleep(self.disk.sync_time);
        self.disk.record(self.inner.sync())
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.inner.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
}
