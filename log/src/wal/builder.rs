//! The options of a store, and opening it.

use std::io;
use std::path::Path;
use std::time::Duration;

use folio_sync::Arc;

use super::cache::Cache;
use super::driver::Core;
use super::error::LogError;
use super::files::AnyDirectory;
use super::format::PAGE_BYTES;
use super::format::segment::MIN_SEGMENT_BYTES;
use super::handle::OpenStore;
use super::limits::Limits;
use super::opening;
use super::queue::Queue;
use super::store::LogStore;
use crate::storage::layer::opening::lock_directory;
use crate::storage::layer::{Directory, Hold, RealDirectory, create_directory};
use crate::storage::{METADATA_FILE, OpenError};

/// The options of a [`LogStore`].
#[derive(Clone, Debug)]
#[must_use]
pub struct LogStoreBuilder {
    cache_bytes: u64,
    create_if_missing: bool,
    max_queued_bytes: usize,
    pub(super) read_only: bool,
    pub(super) segment_bytes: u32,
    pub(super) sync_interval: Duration,
    pub(super) verified_bytes: u64,
}

impl LogStoreBuilder {
    pub(super) fn new() -> Self {
        Self {
            cache_bytes: 32 << 20,
            create_if_missing: true,
            max_queued_bytes: 256 << 20,
            read_only: false,
            segment_bytes: 64 << 20,
            sync_interval: Duration::from_secs(1),
            verified_bytes: u64::MAX,
        }
    }

    /// Sets the payload bytes of recent entries that all logs together keep in memory. Defaults to 32 MiB.
    ///
    /// After 4 MiB of appends without a read, a log is not cached until it is read again.
    pub fn cache_bytes(mut self, bytes: u64) -> Self {
        self.cache_bytes = bytes;
        self
    }

    /// Sets whether opening creates a store that does not exist, and its directory. Defaults to `true`.
    ///
    /// With `false`, that fails with [`NotFound`](OpenError::NotFound). A Raft node that has run before should use
    /// this, because with a wrong path or a missing mount it would start without its vote. See also
    /// [`Recovery::is_new`].
    ///
    /// [`Recovery::is_new`]: crate::Recovery::is_new
    pub fn create_if_missing(mut self, create: bool) -> Self {
        self.create_if_missing = create;
        self
    }

    /// Sets whether the store is opened without changing any file, so that it can be on a read-only mount.
    ///
    /// The store must exist, and its changes fail with [`ReadOnly`](crate::storage::StoreError::ReadOnly). Readers
    /// share a store with each other, but not with a writer: whichever comes second fails with
    /// [`Locked`](OpenError::Locked). An incomplete write is reported and left out, but stays on the disk. Defaults to
    /// `false`.
    ///
    /// A store in format 1, which version 0.1.0 writes, fails to open, because only a migration can read it.
    pub fn read_only(mut self, read_only: bool) -> Self {
        self.read_only = read_only;
        self
    }

    /// Sets the size of the unfinished changes of all logs at which appends fail with [`LogError::Busy`].
    ///
    /// Other changes fail at twice this size. A change counts as 256 bytes plus its payloads, and 64 bytes for each
    /// entry. A change of any size is admitted once no other is unfinished. Defaults to 256 MiB.
    pub fn max_queued_bytes(mut self, bytes: usize) -> Self {
        self.max_queued_bytes = bytes;
        self
    }

    /// Sets the size that the store's files grow to. Defaults to 64 MiB.
    ///
    /// It must be at least 32 KiB and a multiple of 4 KiB. The files of a small store have a 256th of this size, or
    /// 32 KiB. A larger write gets a file of its own. Other files exceed this size only if the names, values and
    /// locations of all logs take over an eighth of it.
    ///
    /// An entry can have four times this size, up to 1 GiB. The entries of one append, counted with 64 bytes each, can
    /// exceed that limit by a quarter of this size. A value can have a sixteenth of this size, up to 64 KiB.
    pub fn segment_bytes(mut self, bytes: u32) -> Self {
        self.segment_bytes = bytes;
        self
    }

    /// Sets the time after which the store starts a sync for the changes [without one](crate::Log::without_sync).
    ///
    /// The store can sync sooner, for example when it starts or frees a file. Defaults to 1 second.
    pub fn sync_interval(mut self, interval: Duration) -> Self {
        self.sync_interval = interval;
        self
    }

    /// Limits the verification at an open to this many bytes of the newest entries. By default, all are verified.
    ///
    /// A limit makes a large store open faster. A log with an older damaged entry then opens, and the reads of that
    /// entry fail, so damaged data is never returned. The entries of the newest file are verified in any case, and so
    /// are those of a file that is missing or too short.
    ///
    /// With 0, no entry is verified, so that you can read the entries after a damaged one, or truncate it.
    pub fn verified_bytes(mut self, bytes: u64) -> Self {
        self.verified_bytes = bytes;
        self
    }

    /// Opens the store in the directory `path`, and by default creates both if necessary. Blocks during recovery.
    ///
    /// # Errors
    /// Fails if an option is invalid, if the directory has other contents, or if the store is open elsewhere or
    /// inaccessible. Damage fails the opening of the logs that it may affect; see [`LogStore::recovery`].
    pub fn open(self, path: impl AsRef<Path>) -> Result<LogStore, LogError> {
        let path = path.as_ref();
        if self.may_create() {
            create_directory(path).map_err(|error| OpenError::from(error).with_path(path.display()))?;
        }

        // Without a lock file, which a reader cannot create, only this excludes a writer. `open_holding` meets any
        // error.
        let directory = RealDirectory::new(path);
        let held = if self.read_only { directory.lock_directory(Hold::Shared).ok() } else { None };
        self.open_holding(directory, held)
    }

    /// Opens the store in an existing directory of any file system, such as a simulated one for tests.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open).
    pub fn open_in(self, directory: impl Directory) -> Result<LogStore, LogError> {
        self.open_holding(directory, ())
    }

    /// Opens the store, which drops `guard` together with its lock.
    fn open_holding(
        self,
        directory: impl Directory,
        guard: impl Send + 'static,
    ) -> Result<LogStore, LogError> {
        let segment_bytes = u64::from(self.segment_bytes);
        if segment_bytes < MIN_SEGMENT_BYTES || !segment_bytes.is_multiple_of(PAGE_BYTES) {
            return Err(OpenError::Options(
                "`segment_bytes` must be at least 32 KiB and a multiple of 4 KiB",
            )
            .into());
        }

        let path = directory.place();
        let files = match directory.list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.may_create() => Vec::new(),
            listed => listed.map_err(|error| OpenError::from(error).with_path(&path))?,
        };
        if files.iter().any(|file| file == METADATA_FILE) {
            return Err(LogError::NotALogStore { path });
        }

        // This comes before the lock, which would leave a file in the wrong directory.
        if !self.may_create() && !files.iter().any(|file| opening::is_own_file(file)) {
            return Err(OpenError::NotFound { path }.into());
        }

        let hold = if self.read_only { Hold::Shared } else { Hold::Alone };
        let lock = lock_directory(&directory, hold).map_err(|error| error.with_path(&path))?;
        self.open_locked(&AnyDirectory::new(directory), Box::new((lock, guard)))
            .map_err(|error| error.with_path(&path))
    }

    pub(super) fn may_create(&self) -> bool {
        self.create_if_missing && !self.read_only
    }

    fn open_locked(self, directory: &AnyDirectory, lock: Box<dyn Send>) -> Result<LogStore, LogError> {
        let (writer, recovery) = opening::open(directory, &self)?;
        if let Some(cut) = &recovery.cut {
            tracing::warn!(path = directory.place(), ?cut, "truncated an interrupted write");
        }
        if recovery.may_lack_unsynced_changes {
            tracing::warn!(path = directory.place(), "the last unsynced changes may be lost");
        }
        if let Some(first) = recovery.damages.first() {
            tracing::error!(path = directory.place(), %first, "the store is damaged");
        }

        let core = Core::new(writer, Cache::new(self.cache_bytes), Queue::new(self.max_queued_bytes));
        let store = OpenStore::start(core, lock, Limits::new(self.segment_bytes), recovery);
        Ok(LogStore(Arc::new(store.map_err(OpenError::from)?)))
    }
}
