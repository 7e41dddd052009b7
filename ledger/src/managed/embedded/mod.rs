//! Factories that own their stores and threads.

mod backup;
mod detachable;
mod hosted;

use std::fmt;
use std::io;
use std::path::Path;

use folio_cache::{CacheManager, CacheOptions, CacheOptionsError};
use folio_executor::{OrderedBuilder, OrderedExecutor, Worker};
use folio_log::storage::callback::Done;
use folio_log::unstable::{MemoryLimits, create_directory};
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;
use folio_sync::{Arc, Mutex, OnceLock, thread};

use self::detachable::Detachable;
use super::{FactoryParts, LedgerFactory, LedgerOptions, Pairing, Workers};
use crate::error::{ConfigError, LedgerError};
use crate::storage::backup::BackupSource;
use crate::storage::layer::RealDirectory;
use crate::storage::{
    FileOptions, FileStorage, LogStorage, METADATA_FILE, MemoryMetadata, MemoryStorage, MetadataStore,
    OpenError, RedbMetadata, RedbOptions, StoreError,
};

/// An error returned when a [`FactoryBuilder`] cannot create its factory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The number of threads is 0, or a thread could not be started.
    #[error("failed to start the worker threads: {0}")]
    Threads(io::Error),
    /// The ledger options are invalid.
    #[error("invalid ledger options: {0}")]
    Config(ConfigError),
    /// The cache options are invalid.
    #[error("invalid cache options: {0}")]
    Cache(CacheOptionsError),
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<CacheOptionsError> for StartError {
    fn from(error: CacheOptionsError) -> Self {
        Self::Cache(error)
    }
}

/// Configures a [`LedgerFactory`] that owns its stores and threads.
///
/// ```
/// use folio_ledger::{LedgerFactory, LedgerOptions, wait};
///
/// let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
/// let factory = LedgerFactory::builder().threads(1).options(options).in_memory()?;
/// wait(factory.close())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "a builder does nothing until `open`, `in_memory` or `with_stores` is called"]
pub struct FactoryBuilder {
    pool: OrderedBuilder,
    allow_inline: bool,
    options: LedgerOptions,
    cache: CacheOptions,
    files: FileOptions,
    log_memory: MemoryLimits,
    metadata: RedbOptions,
    allowed_entry_bytes: usize,
    in_memory_bytes: Option<usize>,
}

impl FactoryBuilder {
    /// Sets the number of worker threads. Must be greater than 0. Defaults to the number of CPUs.
    pub fn threads(mut self, threads: usize) -> Self {
        self.pool = self.pool.threads(threads);
        self
    }

    /// Sets whether the thread that has work for an idle worker may do it, instead of waking the worker.
    ///
    /// This saves CPU time and latency at low load. The file store's thread does so between commits, and other
    /// threads in an [`inline::scope`](folio_executor::inline::scope). A slow callback then delays the writes of all
    /// managed ledgers. Cache eviction, whose jobs are long, gets a thread of its own, and a steady stream of small
    /// appends is committed every 0.9 ms instead of every 0.4 ms. Defaults to `false`.
    pub fn allow_inline(mut self, allow_inline: bool) -> Self {
        self.allow_inline = allow_inline;
        self
    }

    /// Sets the default options of the managed ledgers.
    pub fn options(mut self, options: LedgerOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets the options of the entry cache.
    pub fn cache(mut self, cache: CacheOptions) -> Self {
        self.cache = cache;
        self
    }

    /// Sets the options, such as the durability, of the store that [`open`](Self::open) opens.
    pub fn files(mut self, files: FileOptions) -> Self {
        self.files = files;
        self
    }

    /// Sets the size of the metadata cache of the store that [`open`](Self::open) opens. Defaults to 64 MiB.
    pub fn metadata_cache_bytes(mut self, bytes: usize) -> Self {
        self.metadata.cache_bytes = bytes;
        self
    }

    /// Sets a target for the memory of the tables and background jobs of the log that [`open`](Self::open) opens.
    ///
    /// With less memory, the log archives its closed ledgers sooner and in smaller steps, and writes wait if that
    /// falls behind. Open ledgers are not counted, and less than 8 MiB counts as 8 MiB. Defaults to no target.
    pub fn log_memory_bytes(mut self, bytes: usize) -> Self {
        self.log_memory = MemoryLimits::new(bytes);
        self
    }

    /// Raises the store's limit on the size of an entry to at least `bytes`.
    ///
    /// This applies to [`open`](Self::open) and [`in_memory`](Self::in_memory), whose default limit is 5 MiB
    /// plus 64 KiB. New segment files get at least eight times this size, so on disk the limit stays below
    /// 512 MiB. Larger entries that are already stored remain readable under any limit.
    pub fn allow_entry_bytes(mut self, bytes: usize) -> Self {
        self.allowed_entry_bytes = bytes;
        self
    }

    /// Sets the size at which the store of [`in_memory`](Self::in_memory) refuses appends. Defaults to 1 GiB.
    ///
    /// Each entry counts as its payload plus 64 bytes. Appends continue once consumed entries have been trimmed.
    pub fn in_memory_bytes(mut self, bytes: usize) -> Self {
        self.in_memory_bytes = Some(bytes);
        self
    }

    /// Opens a directory, once `prepare` has accepted it. `prepare` also receives whether the store is read-only.
    ///
    /// Not generic, so that it is compiled once instead of in each calling crate.
    pub(crate) fn open_path(
        self,
        path: &Path,
        prepare: fn(&Path, bool) -> Result<(), OpenError>,
    ) -> Result<LedgerFactory, StartError> {
        let files = self.files.clone().allowing_entry_bytes(self.allowed_entry_bytes);
        let metadata = self.metadata.clone();
        let Self { log_memory, allow_inline, .. } = self;

        self.start(None, || {
            create_directory(path).map_err(|error| OpenError::from(error).with_path(path.display()))?;
            prepare(path, files.read_only)?;

            // One handle serves both stores, in case the directory is moved while the log is recovered.
            let directory = RealDirectory::new(path);
            let (log, report) = FileStorage::open_tuned(directory.clone(), files, log_memory, allow_inline)?;
            if let Some(cut) = report.cut {
                tracing::warn!(path = %path.display(), ?cut, "truncated an interrupted write");
            }
            tracing::info!(ledgers = report.ledgers, segments = report.segments, "recovered the log");

            let metadata = RedbMetadata::open_in(&directory, &path.join(METADATA_FILE), &metadata)?;
            let backup = BackupSource::new(&log, &metadata);
            Ok((log, metadata, Some(backup)))
        })
    }

    /// Creates a factory that stores everything in memory, with options [tuned for
    /// that](LedgerOptions::tuned_for_memory). It refuses appends [at a limit](Self::in_memory_bytes).
    ///
    /// # Errors
    /// Fails if an option is invalid or a thread cannot be started.
    pub fn in_memory(mut self) -> Result<LedgerFactory, StartError> {
        self.options = self.options.tuned_for_memory();
        let log = self.in_memory_bytes.map_or_else(MemoryStorage::new, MemoryStorage::with_max_bytes);
        let log = log.allowing_entry_bytes(self.allowed_entry_bytes);
        self.start(Some(Pairing::random_id()), || Ok((log, MemoryMetadata::new(), None)))
    }

    /// Creates a factory on the given stores.
    ///
    /// # Errors
    /// Fails if an option is invalid or a thread cannot be started.
    pub fn with_stores(
        self,
        log: impl LogStorage,
        metadata: impl MetadataStore,
    ) -> Result<LedgerFactory, StartError> {
        self.start(None, || Ok((log, metadata, None)))
    }

    /// Checks the options before it calls `open_stores`, so that invalid ones leave no files behind.
    fn start<L: LogStorage, M: MetadataStore>(
        self,
        memory_store_id: Option<u64>,
        open_stores: impl FnOnce() -> Result<(L, M, Option<BackupSource>), OpenError>,
    ) -> Result<LedgerFactory, StartError> {
        self.options.validate()?;

        let pool = self.pool.allow_inline(self.allow_inline).build().map_err(StartError::Threads)?;
        let evictor = if self.allow_inline {
            let builder = OrderedExecutor::builder().name("folio-evict").threads(1);
            Some(builder.build().map_err(StartError::Threads)?)
        } else {
            None
        };

        let timers = Arc::new(ThreadTimers::new());
        let eviction_worker = evictor.as_ref().unwrap_or(&pool).worker("eviction").clone();
        let cache =
            CacheManager::new(self.cache, eviction_worker, Arc::clone(&timers), SystemClock::uncached())?;

        let (log, metadata, backup) = open_stores()?;
        let log = Detachable::log(log);
        let metadata = Detachable::metadata(metadata);
        let workers = Workers::ordered(&pool);
        let parts = FactoryParts::new(log.clone(), metadata.clone(), &cache, Arc::clone(&timers), workers);

        let owned = OwnedResources {
            workers: pool.workers().to_vec(),
            memory_store_id,
            backup,
            close_error: OnceLock::new(),
            resources: Mutex::new(Some(Resources { pool, evictor, timers, log, metadata })),
        };
        Ok(LedgerFactory::with_owned(self.options, parts, owned))
    }
}

struct Resources {
    pool: OrderedExecutor,
    /// Runs cache eviction if other threads may run the jobs of `pool`.
    evictor: Option<OrderedExecutor>,
    timers: Arc<ThreadTimers>,
    log: Detachable<dyn LogStorage>,
    metadata: Detachable<dyn MetadataStore>,
}

/// The threads and stores that a factory releases when it is closed, or else when it is dropped.
pub(super) struct OwnedResources {
    workers: Vec<Worker>,
    /// The ID of in-memory stores, which are not paired.
    pub(super) memory_store_id: Option<u64>,
    /// `None` unless the stores are in a directory.
    backup: Option<BackupSource>,
    /// Set if the release has found that the files of the stores were removed.
    close_error: OnceLock<StoreError>,
    /// Locked for the whole release, so that a concurrent close waits for it.
    resources: Mutex<Option<Resources>>,
}

impl OwnedResources {
    /// Closes the stores and stops the threads. Blocks, and must not run on one of those threads.
    fn release(&self) {
        let mut resources = self.resources.lock();
        let Some(Resources { pool, evictor, timers, log, metadata }) = resources.take() else { return };
        if let Some(Err(error)) = self.backup.as_ref().map(BackupSource::close) {
            self.close_error.get_or_init(|| error);
        }

        // The stores complete their last requests on the workers, so they go first.
        log.detach();
        metadata.detach();

        // Run the pending timers early, so that nothing keeps waiting for one. New timers are rejected.
        for job in timers.close() {
            folio_sync::unwind::contained(|| job.run());
        }

        drop(pool.join());
        drop(evictor.map(OrderedExecutor::join));
    }
}

impl fmt::Debug for OwnedResources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedResources").finish_non_exhaustive()
    }
}

impl LedgerFactory {
    /// Returns a builder for a factory that owns its stores and threads.
    pub fn builder() -> FactoryBuilder {
        FactoryBuilder {
            pool: OrderedExecutor::builder(),
            allow_inline: false,
            options: LedgerOptions::default(),
            cache: CacheOptions::default(),
            files: FileOptions::default(),
            log_memory: MemoryLimits::NO_TARGET,
            metadata: RedbOptions::default(),
            allowed_entry_bytes: 0,
            in_memory_bytes: None,
        }
    }

    /// Creates a factory with default settings that stores everything in memory and owns its threads.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn in_memory() -> Result<Self, StartError> {
        Self::builder().in_memory()
    }

    /// Returns the worker threads that the factory owns, which is none if it was made by [`new`](Self::new).
    pub fn owned_workers(&self) -> &[Worker] {
        self.owned().map_or(&[], |owned| &owned.workers)
    }

    /// Closes the stores and stops the threads that the factory owns, then passes `result` to `done`.
    pub(super) fn release_owned(self, result: Result<(), LedgerError>, done: Done<(), LedgerError>) {
        if self.owned().is_none() {
            return done.complete(result);
        }

        // This may run on a worker or on a store's thread, which cannot wait for itself.
        let done = Arc::new(Mutex::new(Some(done)));
        let thread_done = Arc::clone(&done);
        let complete = |done: &Mutex<Option<Done<(), LedgerError>>>, result| {
            let done = done.lock().take();
            if let Some(done) = done {
                done.complete(result);
            }
        };

        let spawned = thread::Builder::new().name("folio-close".to_owned()).spawn(move || {
            let mut result = result;
            if let Some(owned) = self.owned() {
                owned.release();
                if let Some(error) = owned.close_error.get() {
                    result = Err(LedgerError::Storage(error.clone()));
                }
            }
            complete(&thread_done, result);
        });

        if let Err(error) = spawned {
            let error =
                StoreError::Failed(format!("failed to start the thread that closes the store: {error}"));
            complete(&done, Err(LedgerError::Storage(error)));
        }
    }
}
