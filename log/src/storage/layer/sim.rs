//! A simulated directory for crash and I/O fault tests.

mod inode;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};

use folio_sync::{Arc, Mutex};
use inode::Inode;

use super::opening::LOCK_FILE;
use super::platform::TOO_MANY_FILES;
use super::{DIRECT_ALIGN, Directory, Hold, Mode, StoreFile, directory_sync_error};
use crate::storage::Seed;

/// A kind of operation on a [`SimDirectory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Writing to a file.
    Write,
    /// Reading from a file.
    Read,
    /// Syncing a file.
    Sync,
    /// Syncing the directory.
    SyncDirectory,
    /// Opening or creating a file.
    Open,
    /// Preallocating or truncating a file.
    Preallocate,
    /// Removing a file.
    Remove,
}

/// An in-memory [`Directory`] in which only synced data is guaranteed to survive a crash.
///
/// In a [`crash`](Self::crash), each sector keeps a random prefix of its unsynced writes, and the first lost
/// write may be torn. Each file creation or removal since the last directory sync may be undone. Writes that
/// were pending during a failed sync never become durable.
///
/// Clones refer to the same directory.
#[derive(Clone)]
pub struct SimDirectory(Arc<Mutex<SimState>>);

#[derive(Default)]
struct SimState {
    inodes: Vec<Inode>,
    /// The inode index of each visible file name. `synced_names` holds the durable mapping.
    names: BTreeMap<String, usize>,
    synced_names: BTreeMap<String, usize>,
    /// Incremented by each crash or kill, which invalidates existing handles.
    boot_id: u64,
    has_exclusive_lock: bool,
    shared_locks: usize,
    capacity: Option<u64>,
    open_files: usize,
    peak_open_files: usize,
    max_open_files: Option<usize>,
    /// The number of operations left before the simulated power loss.
    ops_until_power_loss: Option<u64>,
    scheduled_faults: Vec<(Op, u64, ErrorKind)>,
    op_counters: [u64; 7],
    bytes_read: u64,
    bytes_written: u64,
    direct_writes: u64,
}

/// A summary of the data lost in a simulated crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Crash {
    /// The number of sectors that lost a write.
    pub lost: usize,
    /// The number of sectors in which a write was only partly applied.
    pub torn: usize,
    /// The number of file creations and removals that were undone.
    pub names: usize,
}

impl SimState {
    /// Counts an operation. Fails if the handle is stale, the power is off or a scheduled fault is due.
    fn begin_op(&mut self, op: Op, boot_id: u64) -> io::Result<()> {
        if boot_id != self.boot_id {
            return Err(io::Error::other("the file handle was invalidated by a simulated crash"));
        }
        match &mut self.ops_until_power_loss {
            Some(0) => return Err(io::Error::other("simulated power loss")),
            Some(remaining) => *remaining -= 1,
            None => {}
        }
        self.op_counters[op as usize] += 1;
        let mut failure = None;
        self.scheduled_faults.retain_mut(|(fault_op, after, kind)| {
            if *fault_op == op {
                if *after == 0 {
                    failure = Some(*kind);
                    return false;
                }
                *after -= 1;
            }
            true
        });
        failure.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn used_bytes(&self) -> u64 {
        // A store only sets the length of its lock file, which allocates nothing.
        let files = self.names.iter().filter(|(name, _)| *name != LOCK_FILE);
        files.map(|(_, &inode)| self.inodes[inode].cached.len() as u64).sum()
    }

    fn check_capacity(&self, additional: usize) -> io::Result<()> {
        match self.capacity {
            Some(capacity) if additional > 0 && self.used_bytes() + additional as u64 > capacity => {
                Err(ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }
}

impl SimDirectory {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(SimState::default())))
    }

    /// Schedules one `op` to fail with `kind`, skipping the next `after` operations of that type.
    ///
    /// A failed write may be partly applied.
    pub fn fail(&self, op: Op, after: u64, kind: ErrorKind) {
        self.0.lock().scheduled_faults.push((op, after, kind));
    }

    /// Limits the total size of all files, in bytes. `None` removes the limit.
    pub fn set_room(&self, capacity: Option<u64>) {
        self.0.lock().capacity = capacity;
    }

    /// Limits the number of open files. `None` removes the limit.
    ///
    /// At the limit, opening fails with the operating system's "too many open files" error.
    pub fn set_open_files(&self, max: Option<usize>) {
        self.0.lock().max_open_files = max;
    }

    /// Returns the number of open files.
    pub fn open_files(&self) -> usize {
        self.0.lock().open_files
    }

    /// Returns the peak number of open files since the previous call.
    pub fn most_open_files(&self) -> usize {
        let mut sim = self.0.lock();
        let open = sim.open_files;
        std::mem::replace(&mut sim.peak_open_files, open)
    }

    /// Returns the total size of all files but the lock file, in bytes.
    pub fn used(&self) -> u64 {
        self.0.lock().used_bytes()
    }

    /// Schedules a power loss after `operations` more operations.
    ///
    /// Later operations fail until [`crash`](Self::crash) or [`kill`](Self::kill) is called.
    pub fn power_off_after(&self, operations: u64) {
        self.0.lock().ops_until_power_loss = Some(operations);
    }

    /// Simulates a power loss and reboot, and returns a summary of the data lost.
    ///
    /// `seed` decides which unsynced changes survive. All handles, locks and scheduled faults are
    /// invalidated.
    pub fn crash(&self, seed: &mut Seed) -> Crash {
        let mut sim = self.0.lock();
        let mut crash = Crash::default();
        for inode in &mut sim.inodes {
            inode.crash(seed, &mut crash);
        }
        let (visible, synced) = (std::mem::take(&mut sim.names), std::mem::take(&mut sim.synced_names));
        let mut names = synced.clone();
        for name in visible.keys().chain(synced.keys()) {
            let (visible_inode, synced_inode) = (visible.get(name), synced.get(name));
            if visible_inode == synced_inode {
                continue;
            }
            let survives = seed.happens(500);
            crash.names += usize::from(!survives);
            match (survives, visible_inode) {
                (true, Some(&inode)) => drop(names.insert(name.clone(), inode)),
                (true, None) => drop(names.remove(name)),
                (false, _) => {}
            }
        }
        sim.names.clone_from(&names);
        sim.synced_names = names;
        Self::reset_process_state(&mut sim);
        crash
    }

    /// Simulates killing the process.
    ///
    /// All handles, locks and scheduled faults are invalidated. Unsynced changes remain visible.
    pub fn kill(&self) {
        Self::reset_process_state(&mut self.0.lock());
    }

    fn reset_process_state(sim: &mut SimState) {
        sim.boot_id += 1;
        sim.ops_until_power_loss = None;
        sim.has_exclusive_lock = false;
        sim.shared_locks = 0;
        sim.open_files = 0;
        sim.scheduled_faults.clear();
    }

    /// Returns the number of `op` operations so far.
    pub fn count(&self, op: Op) -> u64 {
        self.0.lock().op_counters[op as usize]
    }

    /// Returns the total number of bytes read.
    pub fn bytes_read(&self) -> u64 {
        self.0.lock().bytes_read
    }

    /// Returns the total number of bytes written.
    pub fn bytes_written(&self) -> u64 {
        self.0.lock().bytes_written
    }

    /// Returns the number of successful writes through handles from [`Directory::open_direct`].
    pub fn direct_writes(&self) -> u64 {
        self.0.lock().direct_writes
    }

    /// Returns the contents of a file, or an empty vector if it does not exist.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        let sim = self.0.lock();
        sim.names.get(name).map_or_default(|&inode| sim.inodes[inode].cached.clone())
    }

    /// Durably creates or replaces a file with the given contents.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let mut sim = self.0.lock();
        let inode = sim.inodes.len();
        sim.inodes.push(Inode { cached: bytes.clone(), durable: bytes, unsynced_writes: Vec::new() });
        sim.names.insert(name.to_owned(), inode);
        sim.synced_names.insert(name.to_owned(), inode);
    }
}

impl Default for SimDirectory {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for SimDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimDirectory").finish_non_exhaustive()
    }
}

impl Directory for SimDirectory {
    type File = SimFile;
    type Lock = SimLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<SimFile> {
        let mut sim = self.0.lock();
        let boot_id = sim.boot_id;
        sim.begin_op(Op::Open, boot_id)?;
        if sim.max_open_files.is_some_and(|max| sim.open_files >= max) {
            return Err(io::Error::from_raw_os_error(TOO_MANY_FILES[0]));
        }
        let inode = if mode == Mode::Create {
            sim.inodes.push(Inode::default());
            let inode = sim.inodes.len() - 1;
            sim.names.insert(name.to_owned(), inode);
            inode
        } else {
            *sim.names.get(name).ok_or(ErrorKind::NotFound)?
        };
        sim.open_files += 1;
        sim.peak_open_files = sim.peak_open_files.max(sim.open_files);
        Ok(SimFile {
            directory: self.clone(),
            inode,
            boot_id,
            is_writable: mode != Mode::Read,
            is_direct: false,
        })
    }

    fn open_direct(&self, name: &str) -> io::Result<SimFile> {
        let mut file = self.open(name, Mode::Write)?;
        file.is_direct = true;
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut sim = self.0.lock();
        let boot_id = sim.boot_id;
        sim.begin_op(Op::Remove, boot_id)?;
        sim.names.remove(name).map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn sync(&self) -> io::Result<()> {
        let mut sim = self.0.lock();
        let boot_id = sim.boot_id;
        sim.begin_op(Op::SyncDirectory, boot_id).map_err(|error| directory_sync_error("in memory", error))?;
        let names = sim.names.clone();
        sim.synced_names = names;
        Ok(())
    }

    fn lock(&self, name: &str, mode: Hold) -> io::Result<SimLock> {
        let mut sim = self.0.lock();
        let free = match mode {
            Hold::Alone => !sim.has_exclusive_lock && sim.shared_locks == 0,
            Hold::Shared => !sim.has_exclusive_lock,
        };
        if !free {
            return Err(ErrorKind::WouldBlock.into());
        }
        if !sim.names.contains_key(name) {
            if mode == Hold::Shared {
                return Err(ErrorKind::NotFound.into());
            }
            sim.inodes.push(Inode::default());
            let inode = sim.inodes.len() - 1;
            sim.names.insert(name.to_owned(), inode);
        }
        match mode {
            Hold::Alone => sim.has_exclusive_lock = true,
            Hold::Shared => sim.shared_locks += 1,
        }
        Ok(SimLock { directory: self.clone(), mode, boot_id: sim.boot_id })
    }
}

/// An open file in a [`SimDirectory`].
pub struct SimFile {
    directory: SimDirectory,
    inode: usize,
    boot_id: u64,
    is_writable: bool,
    /// Whether writes must be aligned. They still need a sync, because a disk has a cache of its own.
    is_direct: bool,
}

impl StoreFile for SimFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut sim = self.directory.0.lock();
        if !self.is_writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let is_aligned =
            [offset, bytes.len(), bytes.as_ptr().addr()].iter().all(|each| each.is_multiple_of(DIRECT_ALIGN));
        if self.is_direct && !is_aligned {
            return Err(ErrorKind::InvalidInput.into());
        }

        let result = sim.begin_op(Op::Write, self.boot_id);
        let growth = (offset + bytes.len()).saturating_sub(sim.inodes[self.inode].cached.len());
        let result = result.and_then(|()| sim.check_capacity(growth));
        let is_powered_off = sim.ops_until_power_loss == Some(0) && result.is_err();
        let written = match &result {
            Ok(()) => bytes,
            // A failed write may be partly applied.
            Err(_) if growth == 0 && self.boot_id == sim.boot_id && !is_powered_off => {
                &bytes[..bytes.len() / 2]
            }
            Err(_) => &[],
        };
        sim.direct_writes += u64::from(self.is_direct && result.is_ok());
        sim.bytes_written += written.len() as u64;
        let inode = &mut sim.inodes[self.inode];
        if !written.is_empty() {
            Inode::write(&mut inode.cached, offset, written);
            inode.unsynced_writes.push((offset, written.to_vec()));
        }
        result
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut sim = self.directory.0.lock();
        sim.begin_op(Op::Read, self.boot_id)?;
        let cached = &sim.inodes[self.inode].cached;
        let tail = usize::try_from(offset).ok().and_then(|offset| cached.get(offset..));
        let bytes = tail.and_then(|tail| tail.get(..buffer.len())).ok_or(ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        sim.bytes_read += buffer.len() as u64;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut sim = self.directory.0.lock();
        let result = sim.begin_op(Op::Sync, self.boot_id);
        let is_powered_off = sim.ops_until_power_loss == Some(0);
        let boot_id = sim.boot_id;
        let inode = &mut sim.inodes[self.inode];
        match &result {
            Ok(()) => inode.sync(),
            // Model a kernel that marks dirty pages as clean after a failed sync.
            Err(_) if self.boot_id == boot_id && !is_powered_off => inode.unsynced_writes.clear(),
            Err(_) => {}
        }
        result
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        let mut sim = self.directory.0.lock();
        sim.begin_op(Op::Preallocate, self.boot_id)?;
        let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
        sim.check_capacity(bytes.saturating_sub(sim.inodes[self.inode].cached.len()))?;
        let inode = &mut sim.inodes[self.inode];
        inode.cached = vec![0; bytes];
        inode.unsynced_writes.push((0, vec![0; bytes]));
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut sim = self.directory.0.lock();
        sim.begin_op(Op::Preallocate, self.boot_id)?;

        sim.inodes[self.inode].truncate(usize::try_from(bytes).map_err(io::Error::other)?);
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.directory.0.lock().inodes[self.inode].cached.len() as u64)
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile").field("file", &self.inode).finish_non_exhaustive()
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut sim = self.directory.0.lock();
        if self.boot_id == sim.boot_id {
            sim.open_files -= 1;
        }
    }
}

/// A guard that holds the lock of a [`SimDirectory`] until it is dropped.
#[derive(Debug)]
pub struct SimLock {
    directory: SimDirectory,
    mode: Hold,
    boot_id: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut sim = self.directory.0.lock();
        if self.boot_id == sim.boot_id {
            match self.mode {
                Hold::Alone => sim.has_exclusive_lock = false,
                Hold::Shared => sim.shared_locks -= 1,
            }
        }
    }
}
