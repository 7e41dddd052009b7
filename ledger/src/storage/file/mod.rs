//! A store in files: segments that all ledgers share, written by one thread.
//!
//! # Guarantees
//! An append that was answered is read as it was appended, after whatever its durability says. What was refused is never there; what was never
//! answered is there up to some entry, or not. Nothing damaged is given out, and nothing that was on disk is passed over in silence.
//!
//! # Protocol
//! Callers put their requests into an inbox. One thread takes all that wait, writes them as one, syncs once, makes them visible, and answers in order; so the
//! sync of one batch is the time in which the next one gathers. Reads run on an I/O pool (`readers`) and find their records through an index. Where `memory` is enough, the
//! thread answers appends before it writes them, and readers find them beside the index until it has; whatever else is asked is written and synced first.
//!
//! A segment begins with a list of all ledgers; so recovery reads the newest segment, and of the others their indexes. A segment is sealed, on disk as a
//! whole, before the next one begins. One without entries of a ledger that is there is used again or removed, once the deletions are on disk (`space`).
//! The live entries of a sparse segment are moved to the newest one (`compact`).
//!
//! The log ends at the first record whose checksum is wrong, unless a later record says that this place was on disk when it was written: then it is damage, as it always is in a
//! sealed segment. Behind the
//! end there are only zeros before anything is written there: they are written, whatever is there, unless the log ends with the mark of a store that was shut, which is taken
//! away before anything else. Where something is damaged a new mark comes first, since what says so may be behind the end, or be that mark. Recovery syncs what it found before it shows it.
//!
//! Where the disk is full, entries are refused first, then new ledgers, then recoveries and closes; for the deletion of each ledger there is always room.
//!
//! # Limits
//! Damage to what was written last, by a process that was killed, cannot be told from a write that was under way: the log ends there, and what was whole behind it is
//! lost and counted in the report. That may be all since the last sync. All else is found: in the newest segment as the store is
//! opened, in others as they are read or inspected. A group whose ledgers are all deleted forgets its epoch. A second thread
//! makes the next segment once a quarter of one is written. Opening a store that was not shut writes the rest of its newest segment.
//!
//! The room of a segment is asked of the file system, which gives it without writing: later writes need no more, and what was not written yet is read as zeros, as if they had
//! been written. Syncs take longer as long as a segment is new, since the system notes with each which parts are written now; zeros beforehand would make them
//! quicker, and hold up others for as long as they are written. Where the file system has no such thing, zeros are written.
//!
//! The entries of one append share records of some size, and a record that is damaged is lost as a whole: they are named if its header is sound, or if others of
//! their ledger follow. Of the segments' files only some are open, whatever their number.
//! Where the system lets no more be open, what needs another one is refused, as on a full disk, and may be asked again.

mod allocator;
#[cfg(test)]
mod bit_flip_tests;
mod codec;
mod compact;
mod files;
mod index;
mod inspect;
mod locations;
mod opening;
mod options;
mod pack;
mod read;
mod read_pool;
mod record;
mod recovery;
mod replay;
mod request;
mod roll;
mod salvage;
mod scan;
mod segment;
mod segment_pool;
mod snapshot;
mod writer;

use std::collections::HashMap;
use std::fmt;

use allocator::SegmentAllocator;
use bytes::Bytes;
use files::SegmentFiles;
use folio_sync::thread::{Builder, JoinHandle, ThreadId};
use folio_sync::time::{Clock, SystemClock};
use folio_sync::unwind::{self, drop_all};
use folio_sync::{Arc, Mutex};
use locations::LocationIndex;
use read_pool::ReadPool;
use request::{Effect, WriteRequest};
use scan::ReadAheadCache;
use writer::LogWriter;

use super::done::Done;
use super::error::StoreError;
use super::inbox::Inbox;
use super::layer::{Directory, RealDirectory};
use super::log::{Append, Appended, Capabilities, LedgerInfo, LogStorage, LogSummary, ReadLimits};
use super::table::{LedgerTable, MAX_GROUP_BYTES};

pub(crate) use inspect::LedgerScan;
pub use options::{Cut, FileOptions, OpenError, OpenReport};
#[cfg(feature = "test-util")]
pub(crate) use record::{check_record_round_trip, mutate_record};
pub(crate) use recovery::{is_ignored_file, peek_store_id};
pub(crate) use salvage::SalvageReader;
pub(crate) use writer::capacity_error;

/// The file by which a store is locked.
const LOCK_FILE: &str = "LOCK";

/// Keeps ledgers in the files of a directory.
///
/// Changes complete on the store's writer thread, and reads on a pool of up to 8 I/O threads. Dropping the store
/// finishes what was asked before. See [`FileOptions`] for limits and durability.
///
/// ```
/// use folio_ledger::storage::layer::RealDirectory;
/// use folio_ledger::storage::{Append, FileOptions, FileStorage, LogStorage, ReadLimits};
/// use folio_ledger::{ask, wait};
///
/// # let path = std::env::temp_dir().join(format!("folio-doc-{}", std::process::id()));
/// # std::fs::create_dir_all(&path)?;
/// let options = FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() };
/// let (store, report) = FileStorage::open(RealDirectory::new(&path), options)?;
/// assert!(report.cut.is_none());
///
/// let (ledger, epoch) = (1, 1); // both are the caller's to choose
/// wait(ask(|done| store.create("orders", ledger, epoch, done)))?;
/// let append = Append { ledger, epoch, first: 0, entries: vec!["a".into(), "b".into()] };
/// assert_eq!(wait(ask(|done| store.append(append, done)))?.last, 1);
/// let limits = ReadLimits { entries: 100, bytes: 1 << 20 };
/// assert_eq!(wait(ask(|done| store.read(ledger, 0, limits, done)))?, ["a", "b"]);
/// # drop(store);
/// # std::fs::remove_dir_all(&path)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct FileStorage<D: Directory = RealDirectory> {
    shared: Arc<Shared<D>>,
    writer_thread: Option<(JoinHandle<()>, ThreadId)>,
    /// `None` in a stepped store, which reads on the calling thread.
    read_pool: Option<ReadPool<D>>,
}

/// What callers and the store's thread share.
struct Shared<D: Directory> {
    files: SegmentFiles<D>,
    options: FileOptions,
    capabilities: Capabilities,
    inbox: Inbox<WriteRequest>,
    state: Mutex<VisibleState>,
    read_ahead: ReadAheadCache,
    /// Held as long as anybody uses the files; only who reads may do without.
    _lock: Option<D::Lock>,
}

impl<D: Directory> Shared<D> {
    /// Waits for company, if it is to: until a write is as large as it may be.
    fn linger(&self, requests: &mut Vec<WriteRequest>) {
        let FileOptions { linger, max_write_entries, max_write_bytes, .. } = self.options;
        if linger.is_zero() || requests.is_empty() {
            return;
        }
        let (mut entries, mut bytes) = (0_usize, 0_usize);
        self.inbox.linger(requests, linger, |more| {
            for request in more {
                entries += request.entry_count();
                bytes = bytes.saturating_add(request.weight());
            }
            entries >= max_write_entries || bytes >= max_write_bytes
        });
    }
}

/// What can be seen: only ever what is answered or about to be.
struct VisibleState {
    table: LedgerTable,
    index: LocationIndex,
    /// Entries that are answered and not in the index yet, by ledger, in order from this number on: of one write at most.
    unwritten: HashMap<i64, (i64, Vec<Bytes>)>,
    failure: Option<StoreError>,
}

impl VisibleState {
    /// Makes visible what is going to be written.
    fn publish_unwritten(&mut self, effects: &[Effect]) {
        for effect in effects {
            // Appends that are answered so early are alone.
            let Effect::Append { ledger, first, entries, .. } = effect else { continue };
            let (first, kept) = self.unwritten.entry(*ledger).or_insert((*first, Vec::new()));
            kept.extend_from_slice(entries);
            let next = *first + i64::try_from(kept.len()).expect("a write has fewer entries");
            self.table.set_next_entry(*ledger, next);
        }
    }
}

impl<D: Directory> FileStorage<D> {
    /// Opens the store in a directory, or makes one in an empty directory; tells what it found.
    ///
    /// The directory must be there. Metadata may be in it before, as [`METADATA_FILE`](super::METADATA_FILE).
    /// One that was not shut takes longer: the rest of its newest segment is written, up to [`segment_bytes`](FileOptions::segment_bytes).
    ///
    /// # Errors
    /// When it is open elsewhere, is of another format, or is damaged; when the directory holds something else; when the system says so. A damaged store
    /// can be opened for reading only.
    pub fn open(directory: D, options: FileOptions) -> Result<(Self, OpenReport), OpenError> {
        let (shared, writer, report) = opening::open(directory, options)?;
        let mut store =
            Self { read_pool: Some(ReadPool::new(Arc::clone(&shared))), shared, writer_thread: None };
        if let Some(writer) = writer {
            let mut writer = writer;
            writer.segment_pool.allocator = Some(SegmentAllocator::start(Arc::clone(&store.shared))?);
            let thread = Builder::new().name("folio-store".to_owned()).spawn(move || run_writer(writer))?;
            let id = thread.thread().id();
            store.writer_thread = Some((thread, id));
        }
        Ok((store, report))
    }

    /// Opens it without a thread: what is asked waits until the [`Stepper`] is told to go on.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    #[cfg(feature = "test-util")]
    pub fn open_stepped(
        directory: D,
        options: FileOptions,
    ) -> Result<(Self, Stepper<D>, OpenReport), OpenError> {
        let (shared, writer, report) = opening::open(directory, options)?;
        Ok((Self { shared, writer_thread: None, read_pool: None }, Stepper(writer), report))
    }

    fn submit(&self, request: WriteRequest) {
        let (request, error) = if self.shared.options.read_only {
            (request, StoreError::ReadOnly)
        } else {
            let weight = request.weight();
            match self.shared.inbox.try_push(request, weight) {
                Ok(()) => return,
                Err(refused) => refused,
            }
        };
        request.reject(error);
    }
}

/// The store's thread.
fn run_writer<D: Directory>(mut writer: LogWriter<D>) {
    let shared = Arc::clone(writer.shared());
    let ran = unwind::catch(move || {
        let mut requests = Vec::new();
        let (clock, mut appended) = (SystemClock::new(), 0);
        loop {
            let now = clock.now();
            let delays = [writer.compact_if_due(now, appended), writer.trim_free_segments(now)];
            let is_open = match delays.into_iter().flatten().min() {
                Some(delay) => writer.shared().inbox.recv_all_timeout(&mut requests, delay),
                None => writer.shared().inbox.recv_all(&mut requests),
            };
            if !is_open {
                break;
            }
            writer.shared().linger(&mut requests);
            appended = requests.iter().map(WriteRequest::weight).sum();
            writer.process_requests(&mut requests);
        }
        writer.shutdown();
    });
    if let Err(payload) = ran {
        unwind::discard(payload);
    }
    // However it ended: nobody is left waiting.
    shared.inbox.close();
    let mut left = Vec::new();
    shared.inbox.try_recv_all(&mut left);
    for request in left {
        request.reject(StoreError::Shut);
    }
}

impl<D: Directory> Drop for FileStorage<D> {
    fn drop(&mut self) {
        self.shared.inbox.close();
        let Some((thread, id)) = self.writer_thread.take() else { return };
        // An answer may hold the store and be the last to do so: the thread does not wait for itself.
        if folio_sync::thread::current().id() != id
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
        self.submit(WriteRequest::Create { group: group.to_owned(), ledger, epoch, done });
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        match LedgerTable::check_size(&append, &self.shared.capabilities) {
            Ok(weight) => self.submit(WriteRequest::Append { append, weight, done }),
            Err(error) => {
                done.complete(Err(error));
                drop_all(append.entries);
            }
        }
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        match &self.read_pool {
            Some(readers) => readers.submit(ledger, first, limits, done),
            None => done.complete(self.shared.read(ledger, first, limits)),
        }
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        let last = self.shared.state.lock().table.row(ledger).map(|row| row.next_entry - 1);
        done.complete(last);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.submit(WriteRequest::Close { ledger, epoch, done });
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.submit(WriteRequest::Recover { ledger, epoch, done });
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.submit(WriteRequest::Delete { ledger, epoch, done });
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let list = self.shared.state.lock().table.list(group);
        done.complete(Ok(list));
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        let state = self.shared.state.lock();
        let written = state.index.ledger_runs(ledger).map(|located| u64::from(located.run.payload_bytes));
        let in_memory = state.unwritten.get(&ledger).into_iter().flat_map(|(_, entries)| entries);
        let bytes = written.chain(in_memory.map(|entry| entry.len() as u64)).sum();
        let bytes = state.table.row(ledger).map(|_| Some(bytes));
        drop(state);
        done.complete(bytes);
    }

    fn summary(&self, done: Done<Option<LogSummary>>) {
        let state = self.shared.state.lock();
        let summary = LogSummary::new(state.table.store_id, state.table.groups.keys().cloned().collect());
        drop(state);
        done.complete(Ok(Some(summary)));
    }

    fn pair(&self, store_id: u64, done: Done<u64>) {
        self.submit(WriteRequest::Pair { store_id, done });
    }
}

/// The thread of a store, stepped by hand.
#[cfg(feature = "test-util")]
pub struct Stepper<D: Directory>(Option<LogWriter<D>>);

#[cfg(feature = "test-util")]
impl<D: Directory> Stepper<D> {
    /// Does all that was asked.
    pub fn step(&mut self) {
        let Some(writer) = &mut self.0 else { return };
        let mut requests = Vec::new();
        writer.shared().inbox.try_recv_all(&mut requests);
        writer.process_requests(&mut requests);
        writer.remove_free_segments(1);
    }

    /// Runs one step of compaction without the usual delay. Returns `true` if it moved entries.
    pub fn compact(&mut self) -> bool {
        self.0.as_mut().is_some_and(LogWriter::compact_now)
    }

    /// Ends it as a store that is dropped does.
    pub fn finish(mut self) {
        self.step();
        if let Some(writer) = &mut self.0 {
            writer.shutdown();
        }
    }
}

#[cfg(feature = "test-util")]
impl<D: Directory> fmt::Debug for Stepper<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stepper").finish_non_exhaustive()
    }
}
