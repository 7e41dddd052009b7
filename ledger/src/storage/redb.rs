//! Small values in a file, by redb.
//!
//! # Guarantees
//! A commit that was answered is there after a loss of power. Each value carries its key's and version's checksum, so that whatever the file has
//! become, a wrong value is not given out. A panic inside redb, which a damaged file may cause, becomes an error; an abort would not. Opening fails if
//! a key is damaged. [`list`](MetadataStore::list) names damaged values as others, so that who reads them is
//! told, and a change that expects [`Any`](super::Expected::Any) value replaces one. How often each of these came is in `docs/redb-damage.md`.
//!
//! # Protocol
//! Commits wait in an inbox. One thread takes all that wait, makes them one after the other in one transaction, those whose versions are not as expected left out,
//! and answers when it is on disk. Reads take a snapshot, on the thread that asks.
//!
//! # Limits
//! A full disk refuses commits, nothing else; they go on when there is room. Any other write that fails is final: nothing more is taken until the store is opened
//! again. After each failure redb neither writes nor reads until its file is opened again, which is done here: reads wait for as long as it repairs the file.

mod format;
mod headroom;
mod overlay;
mod problem;
#[cfg(all(test, not(any(tsan, asan))))]
mod tests;
mod unmade;

use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::thread::{self, JoinHandle, ThreadId};
use folio_sync::unwind::{self, drop_all};
use folio_sync::{Arc, Mutex};
use format::{
    KEYS, STORE, VALUES, VERSION, are_keys_intact, begin_write, damage, decode, encode, inspect, key_digest,
    known_format, prepare,
};
use headroom::Headroom;
use overlay::Overlay;
use problem::{Database, Problem, guard};
use redb::{Builder, DatabaseError, ReadOnlyTable, ReadableDatabase, ReadableTable, Table};

use super::done::Done;
use super::error::{Damage, StoreError};
use super::file::{OpenError, peek_store_id};
use super::inbox::{Bounds, Inbox};
use super::inspect::METADATA_FILE;
use super::layer::platform::read_exact_at;
use super::layer::{Directory, RealDirectory, refuse_others, while_held};
use super::metadata::{Change, Expected, MetadataStore, Versioned, check};

pub(crate) use format::value_damage;

/// What is said of a file with nothing in it.
const NOTHING: &str = "the first start was interrupted, or the file was emptied: there is no data";

/// How a [`RedbMetadata`] is opened.
#[derive(Clone, Debug)]
pub struct RedbOptions {
    /// How many commits may wait, including those in progress; 16,384 by default, and not 0.
    pub max_queued: usize,
    /// How many bytes of keys and values may wait; 64 MiB by default.
    pub max_queued_bytes: usize,
    /// How many bytes redb may cache in memory; 64 MiB by default.
    pub cache_bytes: usize,
}

impl Default for RedbOptions {
    fn default() -> Self {
        Self { max_queued: 16_384, max_queued_bytes: 64 << 20, cache_bytes: 64 << 20 }
    }
}

/// Keeps small values in a file.
///
/// Commits are answered on the store's thread, several at once where they wait; reads on the thread that asks. Dropping it finishes what was asked before.
pub struct RedbMetadata {
    shared: Arc<Shared>,
    thread: Option<(JoinHandle<()>, ThreadId)>,
}

struct Shared {
    open: Opener,
    database: Mutex<Opened>,
    file: String,
    inbox: Inbox<Commit>,
    failed: Mutex<Option<StoreError>>,
}

/// The database; none after a failure, until it is needed again.
struct Opened {
    database: Option<Arc<Database>>,
    /// How many have failed before.
    number: u64,
}

/// Opens the database; tells whether it had to be repaired.
type Opener = Box<dyn Fn() -> Result<(Database, bool), OpenError> + Send + Sync>;

#[derive(Debug)]
struct Commit {
    changes: Vec<Change>,
    done: Done<Vec<Option<u64>>>,
}

impl Commit {
    fn tell(self, answer: Made) {
        self.done.tell(answer);
        drop_all(self.changes);
    }
}

/// The values of the `STORE` table during a transaction.
struct Totals {
    version: u64,
    keys: u64,
    has_new_key: bool,
}

/// What one commit came to.
type Made = Result<Vec<Option<u64>>, StoreError>;

/// What a check of the whole file found.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MetadataReport {
    /// How many values there are.
    pub values: u64,
    /// How many bytes they have.
    pub bytes: u64,
    /// What is damaged.
    pub damages: Vec<Damage>,
    /// Whether no key is lost, so that `damages` names every lost value.
    pub(crate) are_keys_intact: bool,
}

impl RedbMetadata {
    /// Opens the file, or makes it. All keys are checked, and after a crash the whole file.
    ///
    /// Its folder must be there. In that of a [`FileStorage`](super::FileStorage) it is to be called [`METADATA_FILE`].
    ///
    /// # Errors
    /// When it is open elsewhere, of another format, or damaged; when the system says so. With
    /// [`OpenError::MetadataMissing`] if `METADATA_FILE` is missing or empty in the folder of a paired log.
    pub fn open(path: impl Into<PathBuf>, options: &RedbOptions) -> Result<Self, OpenError> {
        let path = path.into();
        let (file, cache_bytes, place) = (name(&path), options.cache_bytes, path.display().to_string());
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let folder = RealDirectory::new(folder);
        let is_empty = match path.metadata() {
            Ok(found) => {
                found.is_file()
                    && (found.len() == 0
                        || File::open(&path).and_then(|file| unmade::is_unmade(&file)).unwrap_or(false))
            }
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        if is_empty && file == METADATA_FILE && peek_store_id(folder.clone()).is_some() {
            return Err(OpenError::MetadataMissing { path: place });
        }
        let started = Self::start(file, &folder, options, Box::new(move || open(&path, cache_bytes)));
        started.map_err(|error| error.at(place))
    }

    fn start(
        file: String,
        folder: &impl Directory,
        options: &RedbOptions,
        open: Opener,
    ) -> Result<Self, OpenError> {
        if options.max_queued == 0 {
            return Err(OpenError::Options("max_queued is not 0"));
        }
        let (mut database, repaired) = open()?;
        // The file may be new: redb syncs what is in it, but not its name.
        folder.sync()?;
        known_format(&mut database, &file)?;
        if repaired || !are_keys_intact(&database) {
            let report = inspect(&mut database, &file, |_, _| ());
            if !report.damages.is_empty() {
                return Err(OpenError::Damaged(report.damages));
            }
        }
        guard(|| prepare(&database)).map_err(|problem| problem.opening(&file))?;
        let bounds = Bounds { items: options.max_queued, weight: options.max_queued_bytes };
        let database = Mutex::new(Opened { database: Some(Arc::new(database)), number: 0 });
        let shared =
            Arc::new(Shared { open, database, file, inbox: Inbox::new(bounds), failed: Mutex::new(None) });
        let theirs = Arc::clone(&shared);
        let thread = thread::Builder::new().name("folio-metadata".to_owned()).spawn(move || theirs.run())?;
        let id = thread.thread().id();
        Ok(Self { shared, thread: Some((thread, id)) })
    }

    /// Checks a file as a whole: redb's own structure, and every value. Writes nothing.
    ///
    /// A file with nothing in it is reported as damaged: an interrupted first start cannot be distinguished
    /// from a file that was emptied.
    ///
    /// # Memory
    /// What redb would write to repair a file that was not shut is kept in memory.
    ///
    /// # Errors
    /// When it is open elsewhere, of another format, or cannot be opened at all.
    pub fn check(path: impl Into<PathBuf>) -> Result<MetadataReport, OpenError> {
        Self::check_each(path, |_, _| ())
    }

    /// The same; `see` has each value, in the order of their keys, or none if it is damaged.
    pub(crate) fn check_each(
        path: impl Into<PathBuf>,
        see: impl FnMut(&str, Option<Bytes>),
    ) -> Result<MetadataReport, OpenError> {
        let path = path.into();
        let here = |error: OpenError| error.at(path.display());
        if !path.exists() {
            return Err(here(OpenError::NotFound { path: String::new() }));
        }
        refuse_others(&path).map_err(|error| here(error.into()))?;
        let is_empty = AtomicBool::new(false);
        let opened = open_by(&name(&path), RedbOptions::default().cache_bytes, |builder| {
            let overlay = Overlay::open(&path)?;
            // Relaxed: told and read on this thread.
            is_empty.store(overlay.is_empty(), Ordering::Relaxed);
            builder.create_with_backend(overlay)
        });
        let (mut database, _) = opened.map_err(here)?;
        // Relaxed: as above.
        if is_empty.load(Ordering::Relaxed) {
            let damages = vec![damage(&name(&path), NOTHING)];
            return Ok(MetadataReport { damages, ..MetadataReport::default() });
        }
        known_format(&mut database, &name(&path)).map_err(here)?;
        Ok(inspect(&mut database, &name(&path), see))
    }
}

fn name(path: &Path) -> String {
    path.file_name().map_or(String::new(), |name| name.to_string_lossy().into())
}

fn open(path: &Path, cache_bytes: usize) -> Result<(Database, bool), OpenError> {
    refuse_others(path)?;
    // What else is wrong with the file redb says.
    drop(unmade::clear(path));
    let crashed = was_left_open(path).unwrap_or(false);
    let opened =
        open_by(&name(path), cache_bytes, |builder| builder.create_with_backend(Headroom::open(path)?));
    opened.map(|(database, repaired)| (database, repaired || crashed))
}

/// Reads the "recovery required" flag of redb's header. With a recorded allocator state, redb does not report it.
fn was_left_open(path: &Path) -> std::io::Result<bool> {
    let mut flags = [0];
    read_exact_at(&File::open(path)?, &mut flags, 9)?;
    Ok(flags[0] & 2 != 0)
}

/// Opens the database by this; whether it had to be repaired.
fn open_by(
    file: &str,
    cache_bytes: usize,
    create: impl Fn(&Builder) -> Result<redb::Database, DatabaseError>,
) -> Result<(Database, bool), OpenError> {
    let repaired = Arc::new(AtomicBool::new(false));
    let tells = Arc::clone(&repaired);
    let opened = guard(|| {
        let mut builder = Builder::new();
        builder.set_cache_size(cache_bytes);
        // Relaxed: told and read on this thread.
        builder.set_repair_callback(move |_| tells.store(true, Ordering::Relaxed));
        let opened = while_held(
            || create(&builder),
            |opened| matches!(opened, Err(DatabaseError::DatabaseAlreadyOpen)),
        );
        opened.map(Database::new).map_err(Problem::from)
    });
    let database = opened.map_err(|problem| problem.opening(file))?;
    // Relaxed: as above.
    Ok((database, repaired.load(Ordering::Relaxed)))
}

impl Shared {
    fn run(&self) {
        let mut commits = Vec::new();
        while self.inbox.take(&mut commits) {
            let failed = self.failed.lock().clone();
            let made = failed.map_or_else(|| self.make(&commits), Err);
            match made {
                Ok(answers) => {
                    for (commit, answer) in commits.drain(..).zip(answers) {
                        commit.tell(answer);
                    }
                }
                Err(error) => {
                    if matches!(error, StoreError::Failed(_)) {
                        *self.failed.lock() = Some(error.clone());
                    }
                    for commit in commits.drain(..) {
                        commit.tell(Err(error.clone()));
                    }
                }
            }
        }
    }

    /// The database, opened again if need be, and its number.
    fn database(&self) -> Result<(Arc<Database>, u64), StoreError> {
        let mut opened = self.database.lock();
        let number = opened.number;
        if let Some(database) = &opened.database {
            return Ok((Arc::clone(database), number));
        }
        // Whoever has the one before lets go of it without the lock.
        let (database, _) =
            (self.open)().map_err(|error| StoreError::ReadFailed(format!("{}: {error}", self.file)))?;
        Ok((Arc::clone(opened.database.insert(Arc::new(database))), number))
    }

    /// Closes the database of this number, which has failed, as soon as nobody uses it.
    fn close(&self, number: u64) {
        let mut opened = self.database.lock();
        if opened.number != number {
            return;
        }
        opened.number += 1;
        let failed = opened.database.take();
        drop(opened);
        drop(failed);
    }

    /// The last version that was given out.
    fn last_version(&self) -> Result<u64, StoreError> {
        let (database, _) = self.database()?;
        let found = guard(move || {
            let found = database.begin_read()?.open_table(STORE)?.get(VERSION)?;
            Ok(found.map_or(0, |version| version.value()))
        });
        found.map_err(|problem| problem.reading(&self.file))
    }

    /// Makes all commits in one transaction; what each is answered.
    fn make(&self, commits: &[Commit]) -> Result<Vec<Made>, StoreError> {
        let (database, number) = self.database()?;
        // The last version, before and after.
        let mut versions = (0, 0);
        let mut has_new_key = false;
        let made = guard(|| {
            let database = database;
            let write = begin_write(&database)?;
            let mut answers = Vec::with_capacity(commits.len());
            {
                let mut values = write.open_table(VALUES)?;
                let mut store = write.open_table(STORE)?;
                let before = store.get(VERSION)?.map_or(0, |version| version.value());
                let keys = store.get(KEYS)?.map_or(0, |keys| keys.value());
                let mut totals = Totals { version: before, keys, has_new_key };
                for commit in commits {
                    answers.push(self.make_one(&commit.changes, &mut values, &mut totals)?);
                }
                store.insert(VERSION, totals.version)?;
                store.insert(KEYS, totals.keys)?;
                (versions, has_new_key) = ((before, totals.version), totals.has_new_key);
            }
            write.commit()?;
            Ok(answers)
        });
        if made.is_ok() && has_new_key {
            self.commit_again();
        }
        made.map_err(|problem| {
            self.close(number);
            // A disk may say only in the end that it is full: what is there after all has failed to be synced.
            let is_there = || {
                let (before, after) = versions;
                // Reads that are under way may keep the file open for a while.
                let last = (0..10).find_map(|_| self.last_version().ok());
                last.is_none_or(|last| before < after && last == after)
            };
            match problem.no_room().filter(|_| !is_there()) {
                Some(full) => full,
                None => StoreError::Failed(problem.in_words(&self.file)),
            }
        })
    }

    /// Makes redb's previous commit equal to its current one.
    ///
    /// A single header bit without a checksum selects between the two. If it flips, a new cursor must not vanish.
    fn commit_again(&self) {
        let Ok((database, number)) = self.database() else { return };
        if guard(move || Ok(begin_write(&database)?.commit()?)).is_err() {
            self.close(number);
        }
    }

    fn make_one(
        &self,
        changes: &[Change],
        values: &mut Table<'_, &'static str, &'static [u8]>,
        Totals { version, keys, has_new_key }: &mut Totals,
    ) -> Result<Made, Problem> {
        for change in changes {
            let found = match values.get(change.key.as_str())? {
                None => None,
                Some(stored) => match decode(&change.key, stored.value()) {
                    Some(value) => Some(value.version),
                    // Whatever it was, it goes.
                    None if change.expected == Expected::Any => None,
                    None => return Ok(Err(Problem::Value.reading(&self.file))),
                },
            };
            if !change.expected.allows(found) {
                return Ok(Err(StoreError::Conflict { key: change.key.clone(), found }));
            }
        }
        let mut versions = Vec::with_capacity(changes.len());
        for Change { key, value, .. } in changes {
            // Also for what is deleted: so each change can be seen by it.
            *version += 1;
            if let Some(value) = value {
                if values.insert(key.as_str(), &encode(key, *version, value)[..])?.is_none() {
                    (*keys, *has_new_key) = (keys.wrapping_add(key_digest(key)), true);
                }
                versions.push(Some(*version));
            } else {
                if values.remove(key.as_str())?.is_some() {
                    *keys = keys.wrapping_sub(key_digest(key));
                }
                versions.push(None);
            }
        }
        Ok(Ok(versions))
    }

    fn read<R>(
        &self,
        read: impl Fn(&ReadOnlyTable<&'static str, &'static [u8]>) -> Result<R, Problem>,
    ) -> Result<R, StoreError> {
        loop {
            let (database, number) = self.database()?;
            let done = guard(|| {
                let database = database;
                read(&database.begin_read()?.open_table(VALUES)?)
            });
            match done {
                // What has failed was another call, each time.
                Err(problem) if problem.is_old() => self.close(number),
                done => return done.map_err(|problem| problem.reading(&self.file)),
            }
        }
    }
}

impl MetadataStore for RedbMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let value = self.shared.read(|values| match values.get(key)? {
            None => Ok(None),
            Some(stored) => decode(key, stored.value()).map(Some).ok_or(Problem::Value),
        });
        done.tell(value);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        let list = self.shared.read(|values| {
            let mut list = Vec::new();
            for pair in values.range(prefix..)? {
                let (key, stored) = pair?;
                if !key.value().starts_with(prefix) {
                    break;
                }
                let version = stored.value().first_chunk().map_or(0, |version| u64::from_le_bytes(*version));
                list.push((key.value().to_owned(), version));
            }
            Ok(list)
        });
        done.tell(list);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        if let Err(error) = check(&changes) {
            Commit { changes, done }.tell(Err(error));
            return;
        }
        let bytes = |change: &Change| change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
        let weight = changes.iter().map(bytes).sum();
        if let Err((commit, error)) = self.shared.inbox.put(Commit { changes, done }, weight) {
            commit.tell(Err(error));
        }
    }
}

impl Drop for RedbMetadata {
    fn drop(&mut self) {
        self.shared.inbox.close();
        let Some((thread, id)) = self.thread.take() else { return };
        // An answer may hold the store and be the last to do so: the thread does not wait for itself.
        if thread::current().id() != id
            && let Err(payload) = thread.join()
        {
            unwind::discard(payload);
        }
    }
}

impl fmt::Debug for RedbMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbMetadata").field("file", &self.shared.file).finish_non_exhaustive()
    }
}
