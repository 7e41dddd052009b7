//! The store that many logs share.

use std::fmt;
use std::path::Path;

use folio_sync::Arc;
use folio_sync::thread::Builder;

use super::Log;
use super::backup;
use super::builder::LogStoreBuilder;
use super::change::{Change, Completion, Edits, Reply};
use super::driver::{Core, Job};
use super::error::LogError;
use super::handle::{OpenLog, OpenStore};
use super::limits::check_name;
use super::report::{Recovery, Salvage};
use super::stats::{self, LogStats};
use crate::future::{Answer, Promise};
use crate::storage::layer::{Directory, RealDirectory, create_directory};
use crate::storage::{OpenError, StoreError};
use crate::wait::wait;

type CopyStore = Box<dyn FnOnce(&Core) -> Result<(), LogError> + Send>;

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
pub struct LogStore(pub(super) Arc<OpenStore>);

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
        LogStoreBuilder::new()
    }

    /// Returns what opening the store has cut off, and which logs it has found damaged.
    pub fn recovery(&self) -> &Recovery {
        &self.0.recovery
    }

    /// Returns the sizes and the syncs of the whole store. This does no I/O, but visits every log.
    pub fn stats(&self) -> LogStats {
        stats::of_store(&self.0.core)
    }

    /// Returns the size of the largest entry, which depends on the [`segment_bytes`](LogStoreBuilder::segment_bytes).
    pub fn max_entry_bytes(&self) -> usize {
        self.0.limits.entry_bytes
    }

    /// Opens the log with this name, or a new and empty one. Opening a log again returns the same log.
    ///
    /// A new log is stored with its first change.
    ///
    /// # Errors
    /// Fails if the name has more than 512 bytes, or if the store is [busy](LogError::Busy) or closed. Fails with
    /// [`Damaged`](StoreError::Damaged) if the log may lack a change that had succeeded; see
    /// [`salvage`](Self::salvage).
    pub async fn log(&self, name: &str) -> Result<Log, LogError> {
        check_name(name)?;
        self.0.core.check_open()?;

        // The caller must see the changes of handles that it has dropped.
        let log = self.handle(name);
        let has_queued_edits = log.0.shared.state.lock().queued_bytes > 0;
        if has_queued_edits {
            flush_silently(&self.0.core).await?;
        }

        let store_loss = self.0.core.registry.loss_of_unknown(name);
        let damage = match &log.0.shared.state.lock().contents {
            contents if contents.is_stored() => contents.damage(name),
            _ => store_loss.map(|loss| loss.to_damage().in_log(name, None)),
        };
        damage.map_or(Ok(log), |damage| Err(StoreError::Damaged(damage).into()))
    }

    /// Deletes the log with this name like [`Log::delete`], even if it is too damaged to be opened.
    ///
    /// # Errors
    /// Fails if the name has more than 512 bytes, or if the store is [busy](LogError::Busy) or cannot write.
    pub fn delete(&self, name: &str) -> Answer<(), LogError> {
        let Err(error) = check_name(name) else { return self.handle(name).delete() };

        let (promise, answer) = Promise::new();
        promise.complete(Err(error));
        answer
    }

    /// Returns the names of the stored logs in order, including those that are damaged.
    ///
    /// # Errors
    /// Fails if the store is closed, or if damage may have taken whole logs; see [`salvage`](Self::salvage).
    #[expect(clippy::unused_async, clippy::unused_async_trait_impl, reason = "the signature is released")]
    pub async fn names(&self) -> Result<Vec<String>, LogError> {
        let core = &self.0.core;
        core.check_open()?;
        if let Some(loss) = *core.registry.loss.lock() {
            return Err(StoreError::Damaged(loss.to_damage()).into());
        }
        Ok(known_names(self))
    }

    /// Verifies every entry, and cuts each damaged log at its first damage, so that it can be opened again.
    ///
    /// **This gives up confirmed data, and cannot be undone.** A salvaged log may lack entries, and its value may be
    /// an older one. A Raft node with such a log could vote twice, or help to elect a leader that lacks committed
    /// entries, so it should join its cluster again as a new member. Copy the directory first if it holds the only
    /// copy of the data.
    ///
    /// Other logs are not changed, but their changes wait until the whole store has been read.
    ///
    /// ```
    /// use folio_log::{LogStore, wait};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let store = LogStore::open(directory.path())?;
    /// if !store.recovery().damages.is_empty() {
    ///     eprintln!("{}", wait(store.salvage())?);
    /// }
    /// let log = wait(store.log("default"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if a file cannot be read or written. After an error or a crash, the logs may be salvaged all the same.
    pub fn salvage(&self) -> Answer<Salvage, LogError> {
        let (promise, answer) = Promise::new();
        self.0.core.request(Job::Salvage(promise));
        answer
    }

    /// Copies the store to the new or empty directory `path`, while its logs can still be changed.
    ///
    /// The copy is one state of all logs, with every change that has succeeded or started before this call. The future
    /// completes once the copy is synced and all its entries are verified. It is then a store like any other. Until
    /// their turn comes, the copied files are not freed, even if their entries are truncated.
    ///
    /// ```
    /// use folio_log::{Log, wait};
    ///
    /// # let root = tempfile::tempdir()?;
    /// # let [data, backup] = ["data", "backup"].map(|name| root.path().join(name));
    /// let log = Log::open(data)?;
    /// log.blocking_append("entry")?;
    /// wait(log.store().backup(&backup))?;
    /// assert_eq!(Log::open(backup)?.indexes(), 0..1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if a log is [damaged](StoreError::Damaged), or if the store is closed or dropped before the end. A problem
    /// with the destination is a [`LogError::Open`]. An unfinished backup does not open, and can be made again.
    pub fn backup(&self, path: impl AsRef<Path>) -> Answer<(), LogError> {
        let path = path.as_ref().to_owned();
        self.start_backup(Box::new(move |core| {
            create_directory(&path).map_err(|error| OpenError::from(error).with_path(path.display()))?;
            backup::run(core, RealDirectory::new(path))
        }))
    }

    /// Like [`backup`](Self::backup), to an existing directory of any file system.
    pub fn backup_in(&self, directory: impl Directory) -> Answer<(), LogError> {
        self.start_backup(Box::new(move |core| backup::run(core, directory)))
    }

    /// Runs `copy` on a new thread, once the changes that have started are finished.
    fn start_backup(&self, copy: CopyStore) -> Answer<(), LogError> {
        let core = Arc::clone(&self.0.core);
        let flushed = flush_silently(&core);

        // The promise is shared, because a thread that cannot be started drops its closure.
        let (promise, answer) = Promise::new();
        let promise = Arc::new(promise);
        let own_promise = Arc::clone(&promise);
        let run = move || own_promise.offer(wait(flushed).and_then(|()| copy(&core)));
        if let Err(error) = Builder::new().name("folio-log-backup".to_owned()).spawn(run) {
            promise.offer(Err(StoreError::read_failed("could not start a thread", &error).into()));
        }
        answer
    }

    /// Finishes and syncs the changes that have started, and releases the directory, even if other handles remain.
    ///
    /// Their later changes and reads, and waiting followers, fail with [`Shut`](StoreError::Shut).
    ///
    /// # Errors
    /// Returns the error of a store that has [failed](StoreError::Failed), or else an error that a [flush](Log::flush)
    /// of any log would return. The directory is released all the same, and opening it again recovers the store.
    pub fn close(&self) -> Answer<(), LogError> {
        let (promise, answer) = Promise::new();
        self.0.deferred.submit_all();
        self.0.core.request_close(promise);
        answer
    }

    fn handle(&self, name: &str) -> Log {
        Log(Arc::new(OpenLog::new(&self.0, name)), Completion::Synced)
    }
}

/// Waits like [`Log::flush`], but leaves the errors of other changes to their callers.
fn flush_silently(core: &Core) -> Answer<(), LogError> {
    let (promise, answer) = Promise::new();
    core.submit(Change::new(Edits::new(), Completion::Synced, Reply::Done(promise)));
    answer
}

/// Returns the names of the stored logs in order, even if damage may have taken others.
#[doc(hidden)]
pub fn known_names(store: &LogStore) -> Vec<String> {
    let stored = store.0.core.registry.all().into_iter().filter(|log| log.state.lock().contents.is_stored());
    stored.map(|log| log.name.to_string()).collect()
}

impl fmt::Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let open_logs = self.0.core.registry.all().iter().filter(|log| log.state.lock().handles > 0).count();
        f.debug_struct("LogStore").field("open_logs", &open_logs).finish_non_exhaustive()
    }
}
