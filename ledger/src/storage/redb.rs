//! A metadata store backed by a redb file.
//!
//! # Guarantees
//! A successful commit survives a power loss. Each value is stored with a checksum of its key, version and
//! contents, so corruption produces an error instead of a wrong value. A damaged file can make redb panic.
//! Panics are converted to errors, but an abort cannot be caught.
//!
//! Opening fails if a key is damaged. [`list`](MetadataStore::list) includes keys whose values are damaged,
//! so the caller gets an error when it reads them. A change with [`Expected::Any`] replaces a damaged value.
//! See `docs/internals/formats.md` for how damage is detected.
//!
//! # Protocol
//! Commits are queued for one writer thread. It applies all queued commits in order in one transaction, skips
//! those whose preconditions fail, and completes them once the transaction is on disk. Reads use a snapshot
//! on the calling thread.
//!
//! # Limits
//! On a full disk, commits fail until space is available, and reads still work. After any other write
//! failure, or once the file is removed, all commits fail until the store is reopened.
//!
//! After an I/O error, redb rejects both reads and writes until its file is reopened. The store does that
//! automatically, and reads block while redb repairs the file.

mod copy;
mod error;
mod format;
mod headroom;
mod marks;
mod overlay;
mod progress;
mod reader;
mod salvage;
mod snapshot;
#[cfg(all(test, not(any(tsan, asan))))]
mod tests;
mod uninitialized;

use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use error::{GuardedDatabase, RedbError, catch_redb_panic};
use folio_log::unstable::platform::read_exact_at;
use folio_log::unstable::{
    Access, Held, Inbox, InboxLimits, Lease, RemovalTimer, check_not_removed, hold_directory, open_file,
    peek_store_id, reject_non_regular_file, retry_while_locked,
};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::thread::{self, JoinHandle, ThreadId};
use folio_sync::time::{Clock, Instant, SystemClock};
use folio_sync::unwind::{self, drop_all};
use folio_sync::{Arc, Mutex, OnceLock};
use format::{
    DIGEST_SUM_KEY, FORMAT_KEY, FORMAT_VERSION, LAST_VERSION_KEY, STORE_TABLE, VALUES_TABLE, are_keys_intact,
    begin_write, check_format_version, create_or_upgrade_tables, decode_value, encode_value, file_damage,
    inspect, key_digest, verify,
};
use headroom::HeadroomBackend;
use overlay::OverlayBackend;
use redb::{Builder, DatabaseError, ReadOnlyTable, ReadableDatabase, ReadableTable, Table};
use snapshot::Snapshot;

use super::layer::{Directory, RealDirectory, RealFile};
use super::metadata::{Change, Expected, MetadataStore, Versioned, validate_changes};
use super::{Damage, Done, METADATA_FILE, OpenError, StoreError};

pub(super) use copy::{EarlierCopy, MetadataCopy};
pub(crate) use format::{HISTORY_KEY, RESTORED_KEY, value_damage};
pub(crate) use marks::{BackupMarks, Extent, FileExtent};
pub(crate) use reader::MetadataReader;
pub(crate) use salvage::salvage;
pub(super) use snapshot::MetadataSnapshots;

/// The damage description for an empty or uninitialized file.
const EMPTY_FILE_MESSAGE: &str =
    "the first start was interrupted or the file was truncated: there is no data";

/// How long a refused commit is reported, unless another succeeds.
const REFUSAL_PERIOD: Duration = Duration::from_secs(10);

/// Options for opening a [`RedbMetadata`].
#[derive(Clone, Debug)]
pub struct RedbOptions {
    /// The maximum number of queued and in-progress commits. Must be greater than 0. Defaults to 16,384.
    pub max_queued: usize,
    /// The maximum size of the keys and values in queued and in-progress commits, in bytes.
    ///
    /// A larger commit is accepted if it is the only one. Defaults to 64 MiB.
    pub max_queued_bytes: usize,
    /// The size of redb's page cache, in bytes. Defaults to 64 MiB.
    pub cache_bytes: usize,
}

impl Default for RedbOptions {
    fn default() -> Self {
        Self { max_queued: 16_384, max_queued_bytes: 64 << 20, cache_bytes: 64 << 20 }
    }
}

/// A [`MetadataStore`] backed by a redb file.
///
/// Commits are batched and complete on the store's writer thread. Reads complete on the calling thread.
/// Dropping the store finishes the queued commits.
///
/// A commit that adds a key takes a second transaction, unless it is [expendable](MetadataStore::commit_expendable).
/// The file has format 2 until a commit includes [`Change::raise_format`].
pub struct RedbMetadata {
    shared: Arc<Shared>,
    writer_thread: Option<(JoinHandle<()>, ThreadId)>,
}

struct Shared {
    opener: Opener,
    /// The snapshot of a backup. It is locked, and dropped, before `database`.
    snapshot: Mutex<Option<Snapshot>>,
    /// The lease of the latest backup, which outlasts `snapshot`.
    backup_lease: Mutex<Option<Arc<Lease>>>,
    database: Mutex<DatabaseSlot>,
    file_name: String,
    /// A handle that shows whether the file was removed. It is set once the database has created the file.
    file: OnceLock<RealFile>,
    inbox: Inbox<CommitRequest>,
    failure: Mutex<Option<StoreError>>,
    /// The error of the last transaction, if it failed, and its time.
    refusal: Mutex<Option<(StoreError, Instant)>>,
    clock: SystemClock,
}

/// Holds the open database. It is empty after a failure, until the next request reopens the file.
struct DatabaseSlot {
    database: Option<Arc<GuardedDatabase>>,
    /// The number of database handles that were closed after a failure.
    generation: u64,
}

/// Opens the database and also returns whether it needed recovery.
type Opener = Box<dyn Fn() -> Result<(GuardedDatabase, bool), OpenError> + Send + Sync>;

#[derive(Debug)]
struct CommitRequest {
    changes: Vec<Change>,
    /// Whether new keys can do without [`Shared::commit_empty`].
    is_expendable: bool,
    done: Done<Vec<Option<u64>>>,
}

impl CommitRequest {
    fn complete(self, result: CommitResult) {
        self.done.complete(result);
        drop_all(self.changes);
    }
}

/// The values of [`STORE_TABLE`] during a transaction, and whether it has added a key that must not vanish.
struct TransactionState {
    last_version: u64,
    digest_sum: u64,
    has_new_key: bool,
}

/// The result of one commit: the new version for each change, or `None` for a deletion.
type CommitResult = Result<Vec<Option<u64>>, StoreError>;

/// The result of checking a whole metadata file.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MetadataReport {
    /// The number of values, including damaged ones.
    pub values: u64,
    /// The total stored size of the values in bytes, including their versions and checksums.
    pub bytes: u64,
    /// The damage found in the file.
    pub damages: Vec<Damage>,
    /// Whether no key is lost, so that `damages` names every lost value.
    pub(crate) are_keys_intact: bool,
    /// Whether the file is truncated or extended. That is then the only damage without a key.
    pub(crate) has_wrong_length: bool,
}

impl RedbMetadata {
    /// Opens the metadata file at `path`, creating it if necessary.
    ///
    /// Opening verifies all keys and, after a crash, the whole file. The parent directory must exist. In the
    /// directory of a [`FileStorage`](super::FileStorage), the file must be named [`METADATA_FILE`].
    ///
    /// # Errors
    /// Fails if the options are invalid, if an I/O error occurs, or if the file is open elsewhere, has an
    /// unsupported format or is damaged. Returns [`OpenError::MetadataMissing`] if `METADATA_FILE` is missing
    /// or empty in the directory of a paired log.
    pub fn open(path: impl Into<PathBuf>, options: &RedbOptions) -> Result<Self, OpenError> {
        Self::open_path(&path.into(), options)
    }

    /// Not generic, so that it is compiled once instead of in each calling crate.
    fn open_path(path: &Path, options: &RedbOptions) -> Result<Self, OpenError> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Self::open_in(&RealDirectory::new(parent), path, options)
    }

    /// Opens the file at `path` through `directory`, which is its parent, or was before a move.
    pub(crate) fn open_in(
        directory: &RealDirectory,
        path: &Path,
        options: &RedbOptions,
    ) -> Result<Self, OpenError> {
        let with_path = |error: OpenError| error.with_path(path.display());
        let file_name = base_name(path);
        let file = DatabaseFile::new(directory, path).map_err(|error| with_path(error.into()))?;

        let is_empty = match file.open(Access::Read) {
            Ok(opened) => {
                opened.metadata().is_ok_and(|found| found.len() == 0)
                    || uninitialized::is_uninitialized(&opened).unwrap_or(false)
            }
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_empty && file_name == METADATA_FILE && peek_store_id(directory.clone()).is_some() {
            return Err(OpenError::MetadataMissing { path: path.display().to_string() });
        }

        let cache_bytes = options.cache_bytes;
        let name = file.name.clone();
        let opener = Box::new(move || open_database(&file, cache_bytes));
        let store = Self::start(file_name, directory, options, opener).map_err(with_path)?;

        let created = open_file(directory, &name, Access::Read).map_err(|error| with_path(error.into()))?;
        store.shared.file.get_or_init(|| RealFile::new(created));
        Ok(store)
    }

    fn start(
        file_name: String,
        directory: &impl Directory,
        options: &RedbOptions,
        opener: Opener,
    ) -> Result<Self, OpenError> {
        if options.max_queued == 0 {
            return Err(OpenError::Options("`max_queued` must be greater than 0"));
        }
        let (mut database, repaired) = opener()?;
        // The file may be new, and redb syncs its contents but not its directory entry.
        directory.sync()?;
        check_format_version(&mut database, &file_name)?;

        let is_trusted = !repaired && are_keys_intact(&database);
        let digest_sum = if is_trusted { None } else { Some(verify(&mut database, &file_name)?) };
        catch_redb_panic(|| create_or_upgrade_tables(&database, digest_sum))
            .map_err(|error| error.into_open_error(&file_name))?;
        let limits = InboxLimits { max_items: options.max_queued, max_weight: options.max_queued_bytes };
        let database = Mutex::new(DatabaseSlot { database: Some(Arc::new(database)), generation: 0 });
        let shared = Arc::new(Shared {
            opener,
            snapshot: Mutex::new(None),
            backup_lease: Mutex::new(None),
            database,
            file_name,
            file: OnceLock::new(),
            inbox: Inbox::new(limits),
            failure: Mutex::new(None),
            refusal: Mutex::new(None),
            clock: SystemClock::new(),
        });
        let writer = Arc::clone(&shared);
        let thread =
            thread::Builder::new().name("folio-metadata".to_owned()).spawn(move || writer.run_writer())?;
        let id = thread.thread().id();
        Ok(Self { shared, writer_thread: Some((thread, id)) })
    }

    /// Checks redb's structure and every value without modifying the file, and returns a report.
    ///
    /// An empty file is reported as damaged, because an interrupted first start cannot be distinguished from
    /// a truncated file.
    ///
    /// # Memory
    /// If the file was not closed cleanly, the pages that redb writes during recovery are buffered in memory.
    ///
    /// # Errors
    /// Fails if the file is open elsewhere, has an unsupported format, or cannot be opened.
    pub fn check(path: impl Into<PathBuf>) -> Result<MetadataReport, OpenError> {
        Self::check_and_visit(path, |_, _| ())
    }

    /// Like [`check`](Self::check), but also passes each value to `visit` in key order (`None` if damaged).
    fn check_and_visit(
        path: impl Into<PathBuf>,
        visit: impl FnMut(&str, Option<Bytes>),
    ) -> Result<MetadataReport, OpenError> {
        let path = path.into();
        let with_path = |error: OpenError| error.with_path(path.display());
        if !path.exists() {
            return Err(with_path(OpenError::NotFound { path: String::new() }));
        }
        reject_non_regular_file(&path).map_err(|error| with_path(error.into()))?;
        let is_empty = AtomicBool::new(false);
        let opened = open_database_with(&base_name(&path), reader::CACHE_BYTES, |builder| {
            let overlay = OverlayBackend::open(&path)?;
            // Relaxed: the flag is written and read on this thread.
            is_empty.store(overlay.is_empty(), Ordering::Relaxed);
            builder.create_with_backend(overlay)
        });
        let (mut database, _) = opened.map_err(with_path)?;
        // Relaxed: as above.
        if is_empty.load(Ordering::Relaxed) {
            let damages = vec![file_damage(&base_name(&path), EMPTY_FILE_MESSAGE)];
            return Ok(MetadataReport { damages, ..MetadataReport::default() });
        }
        check_format_version(&mut database, &base_name(&path)).map_err(with_path)?;
        Ok(inspect(&mut database, &base_name(&path), visit))
    }
}

fn base_name(path: &Path) -> String {
    path.file_name().map_or(String::new(), |name| name.to_string_lossy().into())
}

/// The place of the database, which is reopened after a failure. By then, its path may name another store's file.
struct DatabaseFile {
    directory: RealDirectory,
    name: PathBuf,
    _held: Option<Held>,
}

impl DatabaseFile {
    fn new(directory: &RealDirectory, path: &Path) -> io::Result<Self> {
        let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?.into();
        Ok(Self { directory: directory.clone(), name, _held: hold_directory(directory)? })
    }

    fn open(&self, access: Access) -> io::Result<File> {
        open_file(&self.directory, &self.name, access)
    }
}

fn open_database(file: &DatabaseFile, cache_bytes: usize) -> Result<(GuardedDatabase, bool), OpenError> {
    // Ignore errors here: opening the database reports any problem with the file.
    drop(file.open(Access::Write).and_then(|file| uninitialized::truncate_if_uninitialized(&file)));
    let crashed = file.open(Access::Read).and_then(|file| needs_recovery(&file)).unwrap_or(false);

    let opened = open_database_with(&base_name(&file.name), cache_bytes, |builder| {
        builder.create_with_backend(HeadroomBackend::new(file.open(Access::CreateIfMissing)?)?)
    });
    opened.map(|(database, repaired)| (database, repaired || crashed))
}

/// Reads the "recovery required" flag from redb's header.
///
/// redb does not report a recovery if the file has a recorded allocator state.
fn needs_recovery(file: &File) -> io::Result<bool> {
    let mut flags = [0];
    read_exact_at(file, &mut flags, 9)?;
    Ok(flags[0] & 2 != 0)
}

/// Opens the database with `create` and also returns whether redb repaired it.
fn open_database_with(
    file_name: &str,
    cache_bytes: usize,
    create: impl Fn(&Builder) -> Result<redb::Database, DatabaseError>,
) -> Result<(GuardedDatabase, bool), OpenError> {
    let repaired = Arc::new(AtomicBool::new(false));
    let repaired_flag = Arc::clone(&repaired);
    let opened = catch_redb_panic(|| {
        let mut builder = Builder::new();
        builder.set_cache_size(cache_bytes);
        // Relaxed: the flag is written and read on this thread.
        builder.set_repair_callback(move |_| repaired_flag.store(true, Ordering::Relaxed));
        let opened = retry_while_locked(
            || create(&builder),
            |opened| matches!(opened, Err(DatabaseError::DatabaseAlreadyOpen)),
        );
        opened.map(GuardedDatabase::new).map_err(RedbError::from)
    });
    let database = opened.map_err(|error| error.into_open_error(file_name))?;
    // Relaxed: as above.
    Ok((database, repaired.load(Ordering::Relaxed)))
}

impl Shared {
    /// Queues `commit` for the writer thread, or fails it if it is invalid or the queue is full.
    fn enqueue(&self, commit: CommitRequest) {
        if let Err(error) = validate_changes(&commit.changes) {
            return commit.complete(Err(error));
        }

        let weight = commit.changes.iter().map(Change::size).sum();
        if let Err((commit, error)) = self.inbox.try_push(commit, weight) {
            commit.complete(Err(error));
        }
    }

    fn run_writer(&self) {
        let mut is_closed = false;
        while !is_closed {
            unwind::contained(|| {
                self.commit_until_closed();
                is_closed = true;
            });

            if !is_closed {
                // The next round refuses all commits, so that no caller waits forever.
                let error = StoreError::Failed("the metadata store's writer has panicked".to_owned());
                *self.refusal.lock() = Some((error.clone(), self.clock.now()));
                *self.failure.lock() = Some(error);
            }
        }
    }

    fn check_not_removed(&self) -> Result<(), StoreError> {
        self.file.get().map_or(Ok(()), check_not_removed)
    }

    fn commit_until_closed(&self) {
        let mut commits = Vec::new();
        let mut removal_timer = RemovalTimer::default();
        while self.inbox.recv_all(&mut commits) {
            let mut failure = self.failure.lock().clone();
            if failure.is_none() && removal_timer.take_if_due(self.clock.now()) {
                failure = self.check_not_removed().err();
            }

            let outcome = failure.map_or_else(|| self.commit_batch(&commits), Err);
            self.advance_snapshot(&commits);
            *self.refusal.lock() = outcome.as_ref().err().map(|error| (error.clone(), self.clock.now()));
            match outcome {
                Ok(results) => {
                    for (commit, result) in commits.drain(..).zip(results) {
                        commit.complete(result);
                    }
                }
                Err(error) => {
                    if matches!(error, StoreError::Failed(_))
                        && self.failure.lock().replace(error.clone()).is_none()
                    {
                        tracing::error!(%error, "the metadata store refuses all writes until it is opened again");
                    }
                    for commit in commits.drain(..) {
                        commit.complete(Err(error.clone()));
                    }
                }
            }
        }
    }

    /// Returns the database and its generation, reopening the file if necessary.
    fn get_or_reopen(&self) -> Result<(Arc<GuardedDatabase>, u64), StoreError> {
        let mut slot = self.database.lock();
        let generation = slot.generation;
        if let Some(database) = &slot.database {
            return Ok((Arc::clone(database), generation));
        }

        // Opening would create an empty database in place of a removed one.
        self.check_not_removed()?;

        // Opening may wait for the previous handle to close. Its users do not need this mutex to drop it.
        let (database, _) = (self.opener)()
            .map_err(|error| StoreError::ReadFailed(format!("{}: {error}", self.file_name)))?;
        Ok((Arc::clone(slot.database.insert(Arc::new(database))), generation))
    }

    /// Discards the failed database if `generation` is still current. It closes when its last user drops it.
    fn close_failed(&self, generation: u64) {
        let mut slot = self.database.lock();
        if slot.generation != generation {
            return;
        }
        slot.generation += 1;
        let failed = slot.database.take();
        drop(slot);
        self.abandon_snapshot();
        drop(failed);
    }

    /// Reads the most recently assigned version from the file.
    fn last_version(&self) -> Result<u64, StoreError> {
        let (database, _) = self.get_or_reopen()?;
        let found = catch_redb_panic(move || {
            let found = database.begin_read()?.open_table(STORE_TABLE)?.get_owned(LAST_VERSION_KEY)?;
            Ok(found.map_or(0, |version| version.value()))
        });
        found.map_err(|error| error.into_read_error(&self.file_name))
    }

    /// Applies all commits in one transaction and returns the result of each.
    fn commit_batch(&self, commits: &[CommitRequest]) -> Result<Vec<CommitResult>, StoreError> {
        let (database, generation) = self.get_or_reopen()?;
        // The last assigned version before and after the transaction.
        let mut versions = (0, 0);
        let mut has_new_key = false;
        let outcome = catch_redb_panic(|| {
            let database = database;
            let write = begin_write(&database)?;
            let mut results = Vec::with_capacity(commits.len());
            {
                let mut values = write.open_table(VALUES_TABLE)?;
                let mut store = write.open_table(STORE_TABLE)?;
                let before = store.get(LAST_VERSION_KEY)?.map_or(0, |version| version.value());
                let digest_sum = store.get(DIGEST_SUM_KEY)?.map_or(0, |digest_sum| digest_sum.value());
                let mut state = TransactionState { last_version: before, digest_sum, has_new_key };
                for commit in commits {
                    let result = self.apply_changes(commit, &mut values, &mut state)?;
                    if result.is_ok() && commit.changes.iter().any(Change::raises_format) {
                        store.insert(FORMAT_KEY, u64::from(FORMAT_VERSION))?;
                    }
                    results.push(result);
                }
                store.insert(LAST_VERSION_KEY, state.last_version)?;
                store.insert(DIGEST_SUM_KEY, state.digest_sum)?;
                (versions, has_new_key) = ((before, state.last_version), state.has_new_key);
            }
            write.commit()?;
            Ok(results)
        });
        if outcome.is_ok() && has_new_key {
            self.commit_empty();
        }
        outcome.map_err(|error| {
            self.close_failed(generation);
            // A full disk may be reported only by the final sync. The transaction can then be visible without
            // being durable, which must be reported as `Failed` instead of `Full`.
            let may_be_applied = || {
                let (before, after) = versions;
                // Retry, because in-flight reads may keep the old handle open for a while.
                let last = (0..10).find_map(|_| self.last_version().ok());
                last.is_none_or(|last| before < after && last == after)
            };
            match error.to_capacity_error().filter(|_| !may_be_applied()) {
                Some(full) => full,
                None => StoreError::Failed(error.write_failure_message(&self.file_name)),
            }
        })
    }

    /// Commits an empty transaction, so that redb's previous and current commits hold the same data.
    ///
    /// A single header bit without a checksum selects between the two. If it flips, a new cursor must not
    /// vanish.
    fn commit_empty(&self) {
        let Ok((database, generation)) = self.get_or_reopen() else { return };
        if catch_redb_panic(move || Ok(begin_write(&database)?.commit()?)).is_err() {
            self.close_failed(generation);
        }
    }

    fn apply_changes(
        &self,
        CommitRequest { changes, is_expendable, .. }: &CommitRequest,
        values: &mut Table<'_, &'static str, &'static [u8]>,
        TransactionState { last_version, digest_sum, has_new_key }: &mut TransactionState,
    ) -> Result<CommitResult, RedbError> {
        for change in changes {
            let found = match values.get(change.key.as_str())? {
                None => None,
                Some(stored) => match decode_value(&change.key, stored.value()) {
                    Some(value) => Some(value.version),
                    // An unconditional change may replace or delete a damaged value.
                    None if change.expected == Expected::Any => None,
                    None => return Ok(Err(RedbError::ChecksumMismatch.into_read_error(&self.file_name))),
                },
            };
            if !change.expected.allows(found) {
                return Ok(Err(StoreError::Conflict { key: change.key.clone(), found }));
            }
        }
        let mut versions = Vec::with_capacity(changes.len());
        for Change { key, value, .. } in changes {
            // Deletions also advance the version, so `commit_batch` can detect whether they were applied.
            *last_version += 1;
            if let Some(value) = value {
                if values.insert(key.as_str(), &encode_value(key, *last_version, value)[..])?.is_none() {
                    *digest_sum = digest_sum.wrapping_add(key_digest(key));
                    *has_new_key |= !is_expendable;
                }
                versions.push(Some(*last_version));
            } else {
                if values.remove(key.as_str())?.is_some() {
                    *digest_sum = digest_sum.wrapping_sub(key_digest(key));
                }
                versions.push(None);
            }
        }
        Ok(Ok(versions))
    }

    fn read<R>(
        &self,
        read: impl Fn(&ReadOnlyTable<&'static str, &'static [u8]>) -> Result<R, RedbError>,
    ) -> Result<R, StoreError> {
        loop {
            let (database, generation) = self.get_or_reopen()?;
            let result = catch_redb_panic(|| {
                let database = database;
                read(&database.begin_read()?.open_table(VALUES_TABLE)?)
            });
            match result {
                // Retry only when the handle was invalidated by another request's failure.
                Err(error) if error.needs_reopen() => self.close_failed(generation),
                result => return result.map_err(|error| error.into_read_error(&self.file_name)),
            }
        }
    }
}

impl MetadataStore for RedbMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let value = self.shared.read(|values| match values.get(key)? {
            None => Ok(None),
            Some(stored) => decode_value(key, stored.value()).map(Some).ok_or(RedbError::ChecksumMismatch),
        });
        done.complete(value);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.list_page(prefix, "", usize::MAX, done);
    }

    fn list_page(&self, prefix: &str, from: &str, limit: usize, done: Done<Vec<(String, u64)>>) {
        let list = self.shared.read(|values| {
            let mut list = Vec::new();
            for pair in values.range(prefix.max(from)..)?.take(limit) {
                let (key, stored) = pair?;
                if !key.value().starts_with(prefix) {
                    break;
                }
                let version = stored.value().first_chunk().map_or(0, |version| u64::from_le_bytes(*version));
                list.push((key.value().to_owned(), version));
            }
            Ok(list)
        });
        done.complete(list);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.shared.enqueue(CommitRequest { changes, is_expendable: false, done });
    }

    fn commit_expendable(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.shared.enqueue(CommitRequest { changes, is_expendable: true, done });
    }

    fn write_refusal(&self) -> Option<StoreError> {
        let (error, time) = self.shared.refusal.lock().clone()?;
        let is_current =
            matches!(error, StoreError::Failed(_)) || self.shared.clock.now().since(time) < REFUSAL_PERIOD;
        is_current.then_some(error)
    }
}

impl Drop for RedbMetadata {
    fn drop(&mut self) {
        self.shared.inbox.close();
        let Some((thread, id)) = self.writer_thread.take() else { return };
        // A callback may drop the last reference to the store on the writer thread, which must not join
        // itself.
        if thread::current().id() != id
            && let Err(payload) = thread.join()
        {
            unwind::discard(payload);
        }
    }
}

impl fmt::Debug for RedbMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbMetadata").field("file", &self.shared.file_name).finish_non_exhaustive()
    }
}
