//! A file-backed log store. All ledgers share one sequence of segment files, written by one thread.
//!
//! # Guarantees
//!
//! - An acknowledged append reads back unchanged after any failure that its durability level covers.
//! - A rejected append is never stored. An append that never completed may be stored up to any entry, or not
//!   at all.
//! - Damaged data is never returned, and data known to have been synced is never skipped silently.
//!
//! # Writes and reads
//!
//! The writer uses group commit: it takes all queued requests, writes them together, syncs once, makes them
//! visible, and completes them in order. The next batch accumulates during the sync. It runs on the store's thread
//! (`driver`). Reads run on an I/O pool and locate their records through an in-memory index, or through the archive.
//! A batch that no cursor is expected to read bypasses the page cache (`segment_output`).
//!
//! With `Durability::Memory`, appends are acknowledged before they are written and are served from memory
//! until then. All other changes are written and synced before they complete, at every durability level.
//!
//! # Segments
//!
//! Each segment starts with a snapshot of the resident ledger table, so recovery replays only the newest
//! segment and loads the index files of the other recent ones. A segment is fully synced (sealed) before the
//! next one is activated.
//! A segment without live entries is reused or removed once the deletions that emptied it are durable
//! (`segment_pool`). The live entries of a sparse segment are moved to the active one (`compact`). A backup delays
//! the reuse of the files that it reads (`pin`).
//!
//! A background thread allocates the next segment once a quarter of the active one is written. The file
//! system reserves the space without writing it, so later writes need no more space and unwritten ranges read
//! as zeros. Syncs to a new file are slower, because each must also record which extents have been written.
//! Zero-filling the whole file would avoid that but delay other I/O, so it is done only on file systems that
//! cannot preallocate.
//!
//! # The archive
//!
//! Only recent segments are indexed in memory, and only recently changed ledgers are resident (`residency`).
//! A background job moves the others to the `archive` on disk, and sorts the segments in which many ledgers
//! are interleaved. Memory, and the work to roll a segment or open the store, thus follow the active ledgers.
//!
//! # Recovery
//!
//! The log ends at the first record that fails its checksum, unless a later record shows that this offset had
//! already been synced. In that case the record is reported as damage. In a sealed segment, any later record
//! is such proof. For the last write, the proof is the marker that follows it after an idle second (`idle_marker`)
//! or at a shutdown.
//!
//! Recovery zeroes the rest of the newest segment before anything is appended. It skips this if the log ends
//! with a shutdown marker, and overwrites the marker instead. If the segment contains damage, it first
//! appends a sync marker, because the only proof of the damage may be the shutdown marker or a record after
//! the end of the log. Recovered data is synced before it becomes visible.
//!
//! A sealed segment that contradicts the newer ones is reported as damage too (`mixing`).
//!
//! # Limits
//!
//! - After a crash, damage to the last writes cannot be distinguished from a torn write, unless they were
//!   synced and the store was then idle for a second. The log is truncated there, and any intact records that
//!   follow are lost and counted in the [`OpenReport`]. This can affect everything after the last sync that the
//!   log records. All other damage is detected: in the newest segment when the store is opened, and in other
//!   segments when they are read or inspected.
//! - The entries of one append are packed into records (`pack`), and a damaged record is lost as a whole. Its
//!   entries are identified if its header is intact or if later entries of the same ledger exist.
//! - A group's epoch is discarded when its last ledger is deleted.
//! - As the disk fills, appends are rejected first, then ledger creation, then recoveries and closes. Space
//!   to delete every resident ledger is always reserved, and two segments to delete archived ones.
//! - Only a bounded number of segment files is kept open. At the operating system's open-file limit, a
//!   request that needs another file is rejected and can be retried.

mod allocator;
mod archive;
mod archiver;
mod ballast;
#[cfg(test)]
mod bit_flip_tests;
mod codec;
mod compact;
mod control;
#[doc(hidden)]
mod direct_buffer;
mod driver;
mod files;
mod idle_marker;
mod index;
mod inspect;
mod listing;
mod locations;
mod lookup;
#[doc(hidden)]
mod memory_limits;
mod mixing;
mod opening;
mod options;
mod pacer;
mod pack;
mod page_cache;
#[doc(hidden)]
mod pin;
mod read;
mod read_only;
mod record;
mod record_reader;
mod recovery;
mod refusal;
mod replay;
mod request;
mod residency;
#[cfg(feature = "unstable-ledger")]
mod restored;
mod roll;
#[doc(hidden)]
mod salvage;
mod scan;
mod schedule;
mod segment;
mod segment_output;
mod segment_pool;
mod snapshot;
mod staged_records;
#[cfg(feature = "test-util")]
mod stepper;
// It instantiates recovery for real directories, which only backups need.
#[cfg(feature = "unstable-ledger")]
#[doc(hidden)]
mod verify;
mod writer;

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use allocator::SegmentAllocator;
use archive::Archive;
use bytes::Bytes;
use driver::Driver;
use files::SegmentFiles;
use folio_sync::thread::{Builder, JoinHandle};
use folio_sync::unwind::{self, drop_all};
use folio_sync::{Arc, Mutex};
use locations::LocationIndex;
use opening::OpenedStore;
use request::{Effect, WriteRequest};
use scan::ReadAheadCache;

use super::done::Done;
use super::error::StoreError;
use super::inbox::Inbox;
use super::io_pool::IoPool;
use super::layer::{Directory, RealDirectory};
use super::log::{Append, Appended, Capabilities, LedgerInfo, LogStorage, LogSummary, ReadLimits};
use super::table::{LedgerTable, MAX_GROUP_BYTES};

#[doc(hidden)]
pub use direct_buffer::prepare_direct_writes;
pub use inspect::{CheckedLog, LedgerReport, LogFindings};
pub use memory_limits::MemoryLimits;
pub use options::{Cut, FileOptions, OpenError, OpenReport};
pub use pin::{LogPinner, PinnedFile, PinnedLog};
pub(crate) use read_only::{ReadOnlyStore, is_store_file};
#[cfg(feature = "test-util")]
pub use record::{check_record_round_trip, mutate_record};
pub use recovery::peek_store_id;
#[cfg(feature = "unstable-ledger")]
pub use restored::allocate_reserves;
pub use salvage::SalvageReader;
#[cfg(feature = "test-util")]
pub use stepper::Stepper;
#[cfg(feature = "unstable-ledger")]
pub use verify::{has_records, is_log_file, verify_log, verify_records};

/// The required name of the metadata file when it shares a directory with the log.
///
/// With any other name, an inspection does not find the file, and a log cannot be created in
/// that directory.
pub const METADATA_FILE: &str = "metadata.redb";

/// A [`LogStorage`] that stores ledgers in segment files in one directory.
///
/// Changes complete on the store's writer thread, and reads on a pool of up to 8 I/O threads. Dropping the
/// store completes all queued requests. See [`FileOptions`] for limits and durability.
///
/// # Examples
///
/// ```
/// use folio_log::storage::layer::RealDirectory;
/// use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, ReadLimits, ask};
/// use folio_log::wait;
///
/// let directory = tempfile::tempdir()?;
/// let options = FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() };
/// let (store, report) = FileStorage::open(RealDirectory::new(directory.path()), options)?;
/// assert!(report.cut.is_none());
///
/// // The caller chooses the ledger ID and the epoch.
/// let (ledger, epoch) = (1, 1);
/// wait(ask(|done| store.create("orders", ledger, epoch, done)))?;
/// let append = Append { ledger, epoch, first: 0, entries: vec!["a".into(), "b".into()] };
/// assert_eq!(wait(ask(|done| store.append(append, done)))?.last, 1);
/// let limits = ReadLimits { entries: 100, bytes: 1 << 20 };
/// assert_eq!(wait(ask(|done| store.read(ledger, 0, limits, done)))?, ["a", "b"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct FileStorage<D: Directory = RealDirectory> {
    shared: Arc<Shared<D>>,
    /// `None` in a stepped or read-only store.
    writer_thread: Option<JoinHandle<()>>,
    /// `None` in a stepped store, which reads on the calling thread.
    read_pool: Option<IoPool<Shared<D>>>,
}

/// The state shared by the store handle and its threads.
struct Shared<D: Directory> {
    files: SegmentFiles<D>,
    options: FileOptions,
    capabilities: Capabilities,
    inbox: Inbox<WriteRequest>,
    state: Mutex<VisibleState>,
    read_ahead: ReadAheadCache,
    /// The directory lock, held while any thread uses the files. Only a read-only store can have none.
    _lock: Option<D::Lock>,
}

impl<D: Directory> Shared<D> {
    fn submit(&self, request: WriteRequest) {
        let (request, error) = if self.options.read_only {
            (request, StoreError::ReadOnly)
        } else {
            let weight = request.weight();
            match self.inbox.try_push(request, weight) {
                Ok(()) => return,
                Err(rejected) => rejected,
            }
        };
        request.reject(error);
    }

    /// Collects more requests until [`FileOptions::linger`] elapses or there are enough for a full write.
    fn linger(&self, requests: &mut Vec<WriteRequest>) {
        let FileOptions { linger, max_write_entries, max_write_bytes, .. } = self.options;
        if linger.is_zero() || requests.is_empty() {
            return;
        }
        let (mut entries, mut bytes) = (0_usize, 0_usize);
        self.inbox.linger(requests, linger, |new_requests| {
            for request in new_requests {
                entries += request.entry_count();
                bytes = bytes.saturating_add(request.weight());
            }
            entries >= max_write_entries || bytes >= max_write_bytes
        });
    }
}

/// The state that readers see. It reflects only requests that have completed or are about to.
struct VisibleState {
    table: LedgerTable,
    index: LocationIndex,
    archive: Arc<Archive>,
    /// Entries that are acknowledged but not yet indexed, from at most one write.
    ///
    /// Maps a ledger ID to the ID of the first such entry and the payloads in order.
    unwritten: HashMap<i64, (i64, Vec<Bytes>)>,
    failure: Option<StoreError>,
    /// Why writes are refused for now, if they are.
    refusal: Option<StoreError>,
}

impl VisibleState {
    /// Makes the staged appends in `effects` readable before they are written.
    fn publish_unwritten(&mut self, effects: &[Effect]) {
        for effect in effects {
            // A batch that is acknowledged before it is written contains only appends.
            let Effect::Append { ledger, first, entries, .. } = effect else { continue };
            let (first, unwritten) = self.unwritten.entry(*ledger).or_insert((*first, Vec::new()));
            unwritten.extend_from_slice(entries);
            let next =
                *first + i64::try_from(unwritten.len()).expect("the entry count of a write fits in i64");
            self.table.set_next_entry(*ledger, next);
        }
    }
}

impl<D: Directory> FileStorage<D> {
    /// Opens the store in `directory`, or creates one, and returns it with a recovery report.
    ///
    /// The directory must exist. For a new store it must be empty, apart from an optional
    /// [`METADATA_FILE`].
    ///
    /// Opening takes longer after an unclean shutdown, because the rest of the newest segment is zeroed. That
    /// writes up to [`segment_bytes`](FileOptions::segment_bytes) bytes.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid, if the store is open elsewhere, has an unsupported format or is
    /// damaged, or if an I/O operation fails. If there is no store yet, fails if the directory contains
    /// unrelated files or [`read_only`](FileOptions::read_only) is set. A damaged store can still be opened
    /// read-only.
    pub fn open(directory: D, options: FileOptions) -> Result<(Self, OpenReport), OpenError> {
        Self::start(opening::open(directory, options)?, pacer::INTERVAL)
    }

    /// Like [`open`](Self::open), with the settings of a ledger factory.
    ///
    /// With `allow_inline`, commits are paced for a thread that also runs the jobs of idle workers.
    #[doc(hidden)]
    pub fn open_tuned(
        directory: D,
        options: FileOptions,
        memory: MemoryLimits,
        allow_inline: bool,
    ) -> Result<(Self, OpenReport), OpenError> {
        let (shared, mut writer, report) = opening::open(directory, options)?;
        shared.state.lock().archive.set_cache_bytes(memory.block_cache_bytes());
        if let Some(writer) = &mut writer {
            writer.memory = memory;
        }

        let mut interval = pacer::INTERVAL;
        if allow_inline {
            shared.inbox.allow_deferred_wakes();
            interval = pacer::INLINE_INTERVAL;
        }
        Self::start((shared, writer, report), interval)
    }

    /// Starts the threads of an opened store.
    fn start(
        (shared, writer, report): OpenedStore<D>,
        interval: Duration,
    ) -> Result<(Self, OpenReport), OpenError> {
        let mut store = Self {
            read_pool: Some(IoPool::new("folio-read", Arc::clone(&shared))),
            shared,
            writer_thread: None,
        };
        if let Some(mut writer) = writer {
            writer.segment_pool.allocator = Some(SegmentAllocator::start(Arc::clone(&store.shared))?);

            let driver = Driver::new(writer, interval);
            let thread = Builder::new().name("folio-store".to_owned()).spawn(move || driver.run())?;
            store.writer_thread = Some(thread);
        }
        Ok((store, report))
    }

    /// Like [`open`](Self::open), but the store writes no sync marker when it is idle.
    ///
    /// For tests that count writes, inject faults or expect a torn write, whose result a pause would otherwise change.
    #[cfg(feature = "test-util")]
    #[doc(hidden)]
    pub fn open_without_idle_markers(
        directory: D,
        options: FileOptions,
    ) -> Result<(Self, OpenReport), OpenError> {
        let (shared, mut writer, report) = opening::open(directory, options)?;
        if let Some(writer) = &mut writer {
            writer.idle_marker = None;
        }
        Self::start((shared, writer, report), pacer::INTERVAL)
    }

    /// Opens the store without background threads, and also returns the [`Stepper`] that drives it.
    ///
    /// Changes stay queued until [`Stepper::step`] is called. Reads run on the calling thread.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`open`](Self::open).
    #[cfg(feature = "test-util")]
    pub fn open_stepped(
        directory: D,
        options: FileOptions,
    ) -> Result<(Self, Stepper<D>, OpenReport), OpenError> {
        let (shared, writer, report) = opening::open(directory, options)?;
        Ok((Self { shared, writer_thread: None, read_pool: None }, Stepper(writer), report))
    }

    /// Returns an ID above those of all ledgers in the store.
    #[doc(hidden)]
    pub fn unused_ledger_id(&self) -> i64 {
        let state = self.shared.state.lock();
        let resident = state.table.ledgers.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        resident.max(i64::try_from(state.archive.next_ledger).unwrap_or(i64::MAX))
    }

    /// Runs a read on the I/O pool, or on the calling thread in a stepped store.
    fn submit_read<T: 'static>(
        &self,
        read: impl FnOnce(&Shared<D>) -> Result<T, StoreError> + Send + 'static,
        done: Done<T>,
    ) {
        match &self.read_pool {
            Some(read_pool) => read_pool.submit(read, done),
            None => done.complete(read(&self.shared)),
        }
    }

    /// Runs a query of the ledger table, on the calling thread if the whole table is in memory.
    fn submit_query<T: 'static>(
        &self,
        query: impl FnOnce(&Shared<D>) -> Result<T, StoreError> + Send + 'static,
        done: Done<T>,
    ) {
        if self.has_archive() { self.submit_read(query, done) } else { done.complete(query(&self.shared)) }
    }

    fn has_archive(&self) -> bool {
        self.shared.state.lock().archive.exists()
    }

    fn submit_append(&self, append: Append, is_uncached: bool, done: Done<Appended>) {
        match LedgerTable::check_size(&append, &self.shared.capabilities) {
            Ok(weight) => self.shared.submit(WriteRequest::Append { append, weight, is_uncached, done }),
            Err(error) => {
                done.complete(Err(error));
                drop_all(append.entries);
            }
        }
    }
}

impl<D: Directory> Drop for FileStorage<D> {
    fn drop(&mut self) {
        self.shared.inbox.close();
        let Some(thread) = self.writer_thread.take() else { return };
        // A completion may hold the last handle to the store, and the writer thread cannot join itself.
        if folio_sync::thread::current().id() != thread.thread().id()
            && let Err(payload) = thread.join()
        {
            unwind::discard(payload);
        }
    }
}

impl<D: Directory> fmt::Debug for FileStorage<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileStorage").field("options", &self.shared.options).finish_non_exhaustive()
    }
}

impl<D: Directory> LogStorage for FileStorage<D> {
    fn capabilities(&self) -> Capabilities {
        self.shared.capabilities
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        if group.len() > MAX_GROUP_BYTES {
            done.complete(Err(StoreError::TooLarge { bytes: group.len(), most: MAX_GROUP_BYTES }));
            return;
        }
        self.shared.submit(WriteRequest::Create { group: group.to_owned(), ledger, epoch, done });
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.submit_append(append, false, done);
    }

    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        self.submit_append(append, true, done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.submit_read(move |shared| shared.read(ledger, first, limits), done);
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        let resident = self.shared.state.lock().table.ledgers.get(&ledger).map(|row| row.next_entry - 1);
        match resident {
            Some(last) => done.complete(Ok(last)),
            None => self.submit_query(move |shared| shared.last_confirmed(ledger), done),
        }
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.shared.submit(WriteRequest::Close { ledger, epoch, done });
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.shared.submit(WriteRequest::Recover { ledger, epoch, done });
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.shared.submit(WriteRequest::Delete { ledger, epoch, done });
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let group = group.to_owned();
        self.submit_query(move |shared| shared.list(&group), done);
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        self.submit_query(move |shared| shared.payload_bytes(ledger).map(Some), done);
    }

    fn summary(&self, done: Done<Option<LogSummary>>) {
        self.submit_query(|shared| shared.summary().map(Some), done);
    }

    fn summary_from(&self, first_ledger: i64, done: Done<Option<LogSummary>>) {
        // A store without an archive is small enough to be checked whole.
        if first_ledger <= 0 || !self.has_archive() {
            return self.summary(done);
        }
        self.submit_query(move |shared| shared.summary_from(first_ledger).map(Some), done);
    }

    fn write_refusal(&self) -> Option<StoreError> {
        let state = self.shared.state.lock();
        state.failure.as_ref().or(state.refusal.as_ref()).cloned()
    }

    fn pair(&self, store_id: u64, done: Done<u64>) {
        self.shared.submit(WriteRequest::Pair { store_id, done });
    }
}
