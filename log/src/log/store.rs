//! The store that many logs share, and its table of open logs.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use folio_range_cache::RangeCache;
use folio_sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::Log;
use super::error::LogError;
use super::follower::Followers;
use super::layout::Layout;
use super::queue::{Change, Limits, Queued, Reply, check_size};
use super::record::{LedgerKind, STORE_ID};
use super::writer::Writer;
use crate::future::{Answer, ask};
use crate::storage::layer::{Directory, RealDirectory, create_directory};
use crate::storage::{
    BlockingStorage, FileOptions, FileStorage, LogStorage, MAX_GROUP_BYTES, METADATA_FILE, OpenError,
    StoreError,
};
use crate::wait::wait;

/// A directory of [`Log`]s that share its files, its syncs and one cache.
///
/// Appends to different logs are synced together, so a thousand Raft groups need about as many syncs as one. Clones
/// refer to the same store.
///
/// ```
/// use folio_log::{LogStore, wait};
///
/// # let directory = tempfile::tempdir()?;
/// let store = LogStore::open(directory.path())?;
/// let (orders, users) = (wait(store.log("orders"))?, wait(store.log("users"))?);
///
/// // Both appends start at once, so they can share a sync.
/// let (first, second) = (orders.append("order"), users.append("user"));
/// assert_eq!((wait(first)?, wait(second)?), (0, 0));
/// assert_eq!(wait(store.names())?, ["orders", "users"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct LogStore(Arc<StoreCore>);

/// The options of a [`LogStore`].
#[derive(Clone, Debug)]
#[must_use]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub struct LogStoreBuilder {
    cache_bytes: u64,
    max_queued_bytes: usize,
    segment_bytes: u32,
}

pub(super) struct StoreCore {
    pub(super) storage: Box<dyn BlockingStorage>,
    /// Recent entries, by ledger ID and entry ID.
    pub(super) cache: RangeCache<Bytes>,
    pub(super) limits: Limits,
    /// The least and the greatest weight at which a chunk is full. A state ledger is full at the least.
    pub(super) chunk_weights: Range<usize>,
    /// The size of the changes that are queued or in progress, in all logs.
    pub(super) queued_bytes: AtomicUsize,
    /// Half of the next ledger ID.
    next_ledger: AtomicI64,
    open_logs: Mutex<HashMap<String, Registration>>,
}

/// The state of an open log, and the number of [`OpenLog`]s that share it.
struct Registration {
    state: Arc<Mutex<LogState>>,
    users: usize,
}

/// Keeps a log and its store open. Handles, followers and the running writer share it.
pub(super) struct OpenLog {
    pub(super) store: Arc<StoreCore>,
    pub(super) name: String,
    pub(super) state: Arc<Mutex<LogState>>,
}

/// The state of an open log. The layout and the value reflect only changes that are durable.
pub(super) struct LogState {
    pub(super) layout: Layout,
    pub(super) value: Bytes,
    pub(super) followers: Followers,
    pub(super) queue: VecDeque<Queued>,
    /// `None` while the writer runs. It stops only when it finds the queue empty, under the same lock.
    pub(super) idle_writer: Option<Box<Writer>>,
}

impl LogStore {
    /// Opens the store in the directory `path` with default options, and creates both if necessary.
    ///
    /// # Errors
    /// Fails like [`LogStoreBuilder::open`].
    pub fn open(path: impl AsRef<Path>) -> Result<Self, LogError> {
        Self::builder().open(path)
    }

    /// Returns a builder with default options.
    pub fn builder() -> LogStoreBuilder {
        LogStoreBuilder { cache_bytes: 32 << 20, max_queued_bytes: 256 << 20, segment_bytes: 64 << 20 }
    }

    /// Opens the log with this name, or a new and empty one. Opening a log again returns the same log.
    ///
    /// A new log is stored with its first change.
    ///
    /// # Errors
    /// Fails if the name has more than 512 bytes, if the store is [busy](LogError::Busy), or if the log's records
    /// cannot be read.
    pub async fn log(&self, name: &str) -> Result<Log, LogError> {
        check_size("name", name.len(), MAX_GROUP_BYTES)?;

        let log = Log(Arc::new(OpenLog::new(&self.0, name)));
        log.submit(Ok(Change::Open), Reply::Done).await?;
        Ok(log)
    }

    /// Deletes the log with this name like [`Log::delete`], even if it is too damaged to be opened.
    ///
    /// # Errors
    /// Fails if the name has more than 512 bytes. If the store is [busy](LogError::Busy) or cannot write, call it
    /// again.
    pub fn delete(&self, name: &str) -> Answer<(), LogError> {
        let change = check_size("name", name.len(), MAX_GROUP_BYTES).map(|()| Change::Delete);
        Log(Arc::new(OpenLog::new(&self.0, name))).submit(change, Reply::Done)
    }

    /// Returns the names of the stored logs, in order.
    ///
    /// # Errors
    /// Fails if the store's index cannot be read.
    pub async fn names(&self) -> Result<Vec<String>, LogError> {
        let summary = ask(|done| self.0.storage.summary(done)).await?;
        Ok(summary.map(|summary| summary.groups).unwrap_or_default())
    }
}

impl fmt::Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore").field("open_logs", &self.0.open_logs.lock().len()).finish_non_exhaustive()
    }
}

impl LogStoreBuilder {
    /// Sets the payload bytes of recent entries that all logs together keep in memory. Defaults to 32 MiB.
    pub fn cache_bytes(mut self, bytes: u64) -> Self {
        self.cache_bytes = bytes;
        self
    }

    /// Sets the size of the unfinished changes of all logs at which appends fail with [`LogError::Busy`].
    ///
    /// Other changes fail at twice this size. A change counts as 256 bytes plus its payloads, and 64 bytes for each
    /// entry. A single change may exceed the limit. Defaults to 256 MiB.
    pub fn max_queued_bytes(mut self, bytes: usize) -> Self {
        self.max_queued_bytes = bytes;
        self
    }

    /// Sets the size that the store's files grow to. Defaults to 64 MiB.
    ///
    /// It must be at least 32 KiB and a multiple of 4 KiB. The first file has a 256th of this size, or 32 KiB.
    ///
    /// An entry is limited to an eighth of this size. The entries of one append, counted with 64 bytes each,
    /// must be at least 73 bytes short of a quarter. Do not lower the size of an existing store so far that its
    /// entries or values exceed the new limits, because their space could then not be freed.
    pub fn segment_bytes(mut self, bytes: u32) -> Self {
        self.segment_bytes = bytes;
        self
    }

    /// Opens the store in the directory `path`, and creates both if necessary. Blocks during recovery.
    ///
    /// # Errors
    /// Fails if an option is invalid, if the directory has other contents, or if the store is open elsewhere,
    /// damaged or inaccessible.
    pub fn open(self, path: impl AsRef<Path>) -> Result<LogStore, LogError> {
        let path = path.as_ref();
        create_directory(path).map_err(|error| OpenError::from(error).with_path(path.display()))?;

        self.open_in(RealDirectory::new(path))
    }

    /// Opens the store in an existing directory of any file system, such as a simulated one for tests.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open).
    pub fn open_in(self, directory: impl Directory) -> Result<LogStore, LogError> {
        let path = directory.place();

        // Opening would upgrade the files of another kind of store, so refuse the usual one first.
        let files = directory.list().map_err(|error| OpenError::from(error).with_path(&path))?;
        if files.iter().any(|file| file == METADATA_FILE) {
            return Err(LogError::NotALogStore { path });
        }

        let (storage, report) =
            FileStorage::open_growing(directory, self.file_options()).map_err(open_error)?;
        if let Some(cut) = &report.cut {
            tracing::warn!(path, ?cut, "truncated an interrupted write");
        }

        if report.ledgers == 0 {
            wait(ask(|done| storage.pair(STORE_ID, done)))?;
        }
        let summary = wait(ask(|done| storage.summary_from(i64::MAX, done)))?;
        if summary.and_then(|summary| summary.store_id) != Some(STORE_ID) {
            return Err(LogError::NotALogStore { path });
        }

        let segment_bytes = self.segment_bytes as usize;
        Ok(LogStore(Arc::new(StoreCore {
            cache: RangeCache::with_budget(self.cache_bytes),
            limits: Limits::new(&storage.capabilities(), self.max_queued_bytes),
            // The least is an eighth of the first segment, so that the garbage of a small log stays small.
            chunk_weights: (segment_bytes / 2048).max(1024)..segment_bytes,
            queued_bytes: AtomicUsize::new(0),
            next_ledger: AtomicI64::new(storage.unused_ledger_id() / 2 + 1),
            open_logs: Mutex::new(HashMap::new()),
            storage: Box::new(storage),
        })))
    }

    fn file_options(&self) -> FileOptions {
        FileOptions {
            segment_bytes: self.segment_bytes,
            max_entry_bytes: usize::MAX,
            // The logs limit their changes themselves, and a refusal here could interrupt one.
            max_queued: usize::MAX,
            max_queued_bytes: usize::MAX,
            // Turns pacing off, because the writers of a log wait for each commit.
            linger: Duration::from_nanos(1),
            ..FileOptions::default()
        }
    }
}

/// Converts the file store's error, without its advice to run a repair that is meant for topics.
fn open_error(error: OpenError) -> LogError {
    match error {
        OpenError::Damaged(mut damages) if !damages.is_empty() => {
            StoreError::Damaged(damages.swap_remove(0)).into()
        }
        error => error.into(),
    }
}

impl StoreCore {
    /// Returns a ledger ID above all earlier ones.
    pub(super) fn new_ledger_id(&self, kind: LedgerKind) -> i64 {
        // Relaxed: a log's writer asks for one ID after another, and other IDs need only be distinct.
        2 * self.next_ledger.fetch_add(1, Ordering::Relaxed) + kind as i64
    }
}

impl Registration {
    fn new() -> Self {
        let state = LogState {
            layout: Layout::default(),
            value: Bytes::new(),
            followers: Followers::default(),
            queue: VecDeque::new(),
            idle_writer: Some(Box::default()),
        };
        Self { state: Arc::new(Mutex::new(state)), users: 0 }
    }
}

impl OpenLog {
    fn new(store: &Arc<StoreCore>, name: &str) -> Self {
        let mut open_logs = store.open_logs.lock();
        let registration = open_logs.entry(name.to_owned()).or_insert_with(Registration::new);
        registration.users += 1;

        Self { store: Arc::clone(store), name: name.to_owned(), state: Arc::clone(&registration.state) }
    }

    /// Changes what readers see, and wakes the followers.
    pub(super) fn update(&self, change: impl FnOnce(&mut LogState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let wakers = state.followers.take_wakers();
        drop(state);

        for waker in wakers {
            contained(|| waker.wake());
        }
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        let mut open_logs = self.store.open_logs.lock();
        let registration = open_logs.get_mut(&self.name).expect("an open log is registered");
        registration.users -= 1;
        if registration.users == 0 {
            open_logs.remove(&self.name);
        }
    }
}
