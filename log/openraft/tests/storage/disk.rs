//! A simulated disk whose syncs can be stalled.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use folio_log::storage::layer::{Directory, Hold, Mode, SimDirectory, StoreFile};
use tokio::sync::{Mutex, MutexGuard};

#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) sim: SimDirectory,
    sync_lock: Arc<Mutex<()>>,
}

pub(crate) struct File {
    inner: <SimDirectory as Directory>::File,
    disk: Disk,
}

impl Disk {
    /// Blocks the syncs of all files until the guard is dropped.
    pub(crate) async fn stall_syncs(&self) -> MutexGuard<'_, ()> {
        self.sync_lock.lock().await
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
        self.inner.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        // `blocking_lock` would panic when a test opens the store on the runtime's thread.
        while self.disk.sync_lock.try_lock().is_err() {
            thread::sleep(Duration::from_millis(1));
        }
        self.inner.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.inner.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
}
