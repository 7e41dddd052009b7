//! Write-ahead logs: entries with dense indexes that stay until they are truncated.
//!
//! All logs of a store share one sequence of segment files ([`format`](mod@format)). A call copies its payloads into
//! a [`change`], which waits in the store's [`queue`]. The [`driver`] hands the waiting changes to the [`writer`],
//! which stores them as one record, syncs at most once, and applies them to the [`contents`] of their logs.
//! [`recovery`] applies the same records after a restart.
//!
//! A [`read`] looks at its log once, under the log's lock. It then takes the entries from the [`cache`], or
//! [`fetch`]es them from the segments that the log's [`spans`] name.

mod admission;
mod backup;
mod batch;
mod builder;
mod cache;
mod change;
mod contents;
mod deferred;
mod driver;
mod error;
mod fetch;
mod files;
mod follower;
mod format;
mod handle;
mod limits;
mod loss;
mod migration;
mod opening;
mod operation;
mod queue;
mod read;
mod recovery;
mod registry;
mod report;
mod spans;
mod stats;
mod store;
mod unsynced;
mod window;
mod writer;

use std::fmt;
use std::ops::{Range, RangeBounds};
use std::path::Path;

use bytes::Bytes;
use folio_sync::Arc;

pub use self::batch::WriteBatch;
pub use self::builder::LogStoreBuilder;
use self::change::{Change, Completion, Edit, Edits, Reply};
pub use self::deferred::DeferredValue;
use self::driver::Core;
pub use self::error::LogError;
pub use self::follower::Follower;
use self::handle::OpenLog;
use self::limits::Limits;
use self::operation::{Kind, Payloads};
pub use self::read::LogEntry;
use self::read::Request;
pub use self::report::{Recovery, Salvage, SalvagedLog};
pub use self::stats::LogStats;
pub use self::store::{LogStore, known_names};
use crate::failures::Failures;
use crate::future::{Answer, Promise};
use crate::wait::wait;

/// A durable write-ahead log, such as a Raft log or the redo log of a database.
///
/// Entries have consecutive indexes, starting at 0, and stay until they are truncated. The log also stores one
/// small [value](Self::set_value), such as a vote. Clones refer to the same log, and any thread can use them.
/// To put many logs in one directory, use a [`LogStore`].
///
/// ```
/// use folio_log::{Log, wait};
///
/// # let directory = tempfile::tempdir()?;
/// let log = Log::open(directory.path())?;
/// assert_eq!(wait(log.append("first"))?, 0); // or `log.append("first").await?`
/// assert_eq!(wait(log.append_all(["second", "third"]))?, 1..3);
/// wait(log.truncate_back(2))?;
/// drop(log);
///
/// let log = Log::open(directory.path())?;
/// assert_eq!(log.indexes(), 0..2);
/// assert_eq!(wait(log.read(1..))?[0].payload, "second");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Changes
/// A change starts when its method is called, and changes apply in the order of the calls. Its future
/// completes once it is synced to disk, and only then do reads see it, except for
/// [`read_unsynced`](Self::read_unsynced). Concurrent changes share syncs, and a change can also
/// [skip its sync](Self::without_sync).
///
/// After a crash, the log has every change that had succeeded. A change that was in progress is applied whole
/// or not at all.
///
/// # Failed appends
/// An append that has failed or was refused blocks its log until its own future has returned the error. Meanwhile,
/// later appends fail with [`EarlierAppendFailed`](LogError::EarlierAppendFailed), and block the log in the same way.
/// No entry thus takes the place of a failed one unnoticed, whichever threads and tasks share the log.
///
/// - With several appends in flight, await them all after an error, and only then append again.
/// - If the future was dropped, as by a timeout, the failure stays. Appends, flushes and the close fail until you call
///   [`resume_appends`](Self::resume_appends).
/// - Sleep or yield before a retry. A refusal is ready at once, so a task that only retries can keep its executor from
///   running the tasks whose errors block the log.
/// - Callers that share the log and do other work before they await an append keep refusing each other. After an
///   error, they must pause together.
/// - A future returns its error to whatever polls it, such as `buffered` or a spawned task. Await appends that depend
///   on each other yourself, in order.
///
/// Other logs, values, truncations and deletions always proceed. Put changes that depend on each other into one
/// [`WriteBatch`].
///
/// # Cancel safety
/// The futures work with any executor, and [`wait`](crate::wait()) blocks on them without one. All can be
/// dropped at any time. A dropped read has no effect. Dropping a change does not cancel it, and
/// [`flush`](Self::flush) waits for it and returns its error.
///
/// # Errors
/// Any change can fail with [`LogError::Store`], for example on a full disk, or with [`LogError::Busy`]. A
/// failed change has no effect, unless its [outcome is unknown](LogError::is_outcome_unknown).
///
/// # Closing
/// Dropping the last handle of a store blocks until its changes have completed, and releases its directory.
/// [`LogStore::close`] does the same without blocking, and while other handles remain. It also returns an error
/// that no future has returned, which a drop can only log.
#[derive(Clone)]
pub struct Log(Arc<OpenLog>, Completion);

impl Log {
    /// Opens the log in the directory `path`, and creates both if necessary. Blocks during recovery.
    ///
    /// This is the log named `default` in a [`LogStore`] with default options.
    ///
    /// # Errors
    /// Fails like [`LogStore::open`] and [`LogStore::log`].
    pub fn open(path: impl AsRef<Path>) -> Result<Self, LogError> {
        wait(LogStore::open(path)?.log("default"))
    }

    /// Returns the log's name in its store.
    pub fn name(&self) -> &str {
        &self.0.shared.name
    }

    /// Returns the log's store, for example to [close](LogStore::close) it.
    pub fn store(&self) -> LogStore {
        LogStore(Arc::clone(&self.0.store))
    }

    /// Returns a handle to the same log, whose changes do not wait for a sync.
    ///
    /// Such a change succeeds once the operating system has it. Reads and followers then see it, and it survives a
    /// killed process. It is synced within the [`sync_interval`](LogStoreBuilder::sync_interval), or sooner by a
    /// [`flush`](Self::flush), a close, or any later change of the store that waits for a sync.
    ///
    /// A power loss leaves a prefix of the store's changes, which includes all that were synced. The next open
    /// [reports](Recovery::may_lack_unsynced_changes) that the later ones may be lost. Do not use this for a vote, or
    /// for an entry that a Raft node is about to acknowledge.
    ///
    /// ```
    /// # let directory = tempfile::tempdir()?;
    /// let log = folio_log::Log::open(directory.path())?;
    /// for row in ["a", "b", "c"] {
    ///     log.without_sync().blocking_append(row)?;
    /// }
    /// log.blocking_append("commit")?; // syncs all four
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// Changes apply in order, so one without a sync still waits for any sync that has started before it.
    #[must_use = "this handle is not changed"]
    pub fn without_sync(&self) -> Self {
        Self(Arc::clone(&self.0), Completion::Written)
    }

    /// Returns the indexes of the entries. The range ends at the index of the next append.
    pub fn indexes(&self) -> Range<u64> {
        self.0.shared.state.lock().contents.indexes.clone()
    }

    /// Returns the indexes that the log will have if all changes that have started succeed.
    pub fn unsynced_indexes(&self) -> Range<u64> {
        let _control = self.0.core().control.lock();
        self.0.shared.state.lock().unsynced.indexes.clone()
    }

    /// Returns the stored value, which is empty if none was set.
    pub fn value(&self) -> Bytes {
        self.0.shared.state.lock().contents.value.clone()
    }

    /// Returns the log's sizes and syncs. This does no I/O.
    pub fn stats(&self) -> LogStats {
        stats::of_log(&self.0.shared)
    }

    /// Appends a copy of `entry`, and returns its index.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above the [limit](LogStoreBuilder::segment_bytes), which is
    /// 256 MiB by default.
    pub fn append(&self, entry: impl AsRef<[u8]>) -> Answer<u64, LogError> {
        self.submit(self.append_edit(None, [entry]), Reply::Index, Core::submit)
    }

    /// Appends copies of `entries` at consecutive indexes, and returns those indexes.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above the [limits](LogStoreBuilder::segment_bytes), which
    /// are 256 MiB for an entry and 272 MiB for all by default. Nothing is then appended.
    pub fn append_all(&self, entries: impl IntoIterator<Item: AsRef<[u8]>>) -> Answer<Range<u64>, LogError> {
        self.submit(self.append_edit(None, entries), Reply::Indexes, Core::submit)
    }

    /// Appends like [`append_all`](Self::append_all), but only if the first entry gets `index`.
    ///
    /// Otherwise fails with [`NotNext`](LogError::NotNext).
    pub fn append_at(
        &self,
        index: u64,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Answer<Range<u64>, LogError> {
        self.submit(self.append_edit(Some(index), entries), Reply::Indexes, Core::submit)
    }

    /// Waits until the store's queue has room, then starts an [`append_all`](Self::append_all) and returns its future.
    ///
    /// The append never fails with [`Busy`](LogError::Busy), so a producer that is faster than the disk slows down.
    /// Waiting calls start in the order of their first polls.
    ///
    /// ```
    /// # let directory = tempfile::tempdir()?;
    /// # let log = folio_log::Log::open(directory.path())?;
    /// # folio_log::wait(async {
    /// let first = log.append_when_ready(["a"]).await; // queued, but not yet synced
    /// let second = log.append_when_ready(["b"]).await;
    /// assert_eq!((first.await?, second.await?), (0..1, 1..2));
    /// # Ok::<(), folio_log::LogError>(()) })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Cancel safety
    /// If this future is dropped while it waits, nothing is appended.
    pub async fn append_when_ready(
        &self,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Answer<Range<u64>, LogError> {
        let (promise, answer) = Promise::new();
        if let Some(change) = self.change(self.append_edit(None, entries), Reply::Indexes(promise)) {
            admission::submit_when_ready(self.0.core(), change).await;
        }
        answer
    }

    /// Appends like [`append`](Self::append), and blocks until that has succeeded or failed.
    ///
    /// If the store is idle, this thread writes and syncs the entry itself. That is faster than
    /// [`wait`](crate::wait()), which leaves both to the store's thread.
    ///
    /// Do not call this in an async task or a callback. This thread may also complete other changes of the store, so
    /// it must not hold a lock that their wakers or [detached](crate::task::detach) futures take.
    ///
    /// # Errors
    /// Fails like `append`.
    pub fn blocking_append(&self, entry: impl AsRef<[u8]>) -> Result<u64, LogError> {
        self.blocking_append_all([entry]).map(|indexes| indexes.start)
    }

    /// Appends like [`append_all`](Self::append_all), and blocks like [`blocking_append`](Self::blocking_append).
    ///
    /// # Errors
    /// Fails like `append_all`.
    pub fn blocking_append_all(
        &self,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Range<u64>, LogError> {
        wait(self.submit(self.append_edit(None, entries), Reply::Indexes, Core::submit_and_commit))
    }

    /// Removes the entries before `index`, for example after a snapshot. Writes nothing if that was done before.
    ///
    /// If `index` is after the last entry, the log becomes empty and the next append gets `index`. Use that to
    /// install a snapshot, or to start a new log at index 1.
    ///
    /// This works on a full disk. The next append can use the space of each file of which an eighth is then free.
    pub fn truncate_front(&self, index: u64) -> Answer<(), LogError> {
        self.submit_removal(Kind::TruncateFront, Some(index))
    }

    /// Removes the entries from `index` on, for example those that conflict with a new leader's.
    ///
    /// Does nothing if `index` is after the last entry. Fails with [`Truncated`](LogError::Truncated) if it is
    /// before the first index.
    pub fn truncate_back(&self, index: u64) -> Answer<(), LogError> {
        self.submit_removal(Kind::TruncateBack, Some(index))
    }

    /// Replaces the log's value with a copy of `value`. Truncations do not affect it.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above 64 KiB, or above a sixteenth of a
    /// [segment](LogStoreBuilder::segment_bytes).
    pub fn set_value(&self, value: impl AsRef<[u8]>) -> Answer<(), LogError> {
        let value = self.limits().copy_value(value.as_ref());
        self.submit(self.edit(Kind::SetValue, None, value), Reply::Done, Core::submit)
    }

    /// Waits until all earlier changes of the store have failed or are synced.
    ///
    /// It fails if an earlier change to this log has failed, unless that change's future has returned the error or
    /// [`resume_appends`](Self::resume_appends) has cleared it. A flush clears nothing itself. It also fails if changes
    /// that have succeeded [without a sync](Self::without_sync) cannot be synced.
    pub fn flush(&self) -> Answer<(), LogError> {
        let (promise, answer) = Promise::new();
        let failures = &self.0.shared.failures;
        let reply = Reply::Flush(promise, Arc::clone(failures), failures.begin_epoch());
        self.0.core().submit(Change::new(Edits::new(), Completion::Synced, reply));
        answer
    }

    /// Waits for the earlier changes to this log, and clears the failures of those whose futures were dropped.
    ///
    /// Await it before you append again. [`indexes`](Self::indexes) then shows which entries were stored. A failed
    /// append whose future still exists keeps [blocking](Self#failed-appends) the log.
    ///
    /// This clears the failures of all callers, and their later flushes succeed. On a shared log, call it only where
    /// you can answer for them all. Like a flush, it fails with [`Busy`](LogError::Busy) if the store's queue is full,
    /// and then clears nothing.
    ///
    /// ```
    /// # use folio_log::{Log, wait};
    /// # let directory = tempfile::tempdir()?;
    /// # let log = Log::open(directory.path())?;
    /// drop(log.append_at(7, ["misplaced"])); // fails unnoticed
    /// assert!(wait(log.flush()).is_err() && log.blocking_append("entry").is_err());
    ///
    /// wait(log.resume_appends())?;
    /// assert_eq!(log.blocking_append("entry")?, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn resume_appends(&self) -> Answer<(), LogError> {
        let (promise, answer) = Promise::new();
        let log = &self.0.shared;

        // A change's failure is recorded before it stops counting as queued.
        let is_idle = log.state.lock().queued_bytes == 0;
        if is_idle && log.failures.is_empty() {
            promise.complete(Ok(()));
        } else {
            let reply = Reply::Resume(promise, Failures::begin_resume(&log.failures));
            self.0.core().submit(Change::new(Edits::new(), Completion::Written, reply));
        }
        answer
    }

    /// Removes the entries and the value. The log is then like a new one, and the store no longer lists it.
    ///
    /// This works on a full disk. It also [clears](Self::resume_appends) the failures of earlier changes.
    pub fn delete(&self) -> Answer<(), LogError> {
        let resume = Failures::begin_resume(&self.0.shared.failures);
        let edit = self.edit(Kind::Delete, None, Ok(Payloads::default()));
        self.submit(edit, |promise| Reply::Resume(promise, resume), Core::submit)
    }

    /// Returns the entries in `range`, up to the last one in the log.
    ///
    /// All are from one state of the log, even if it is truncated meanwhile. Recent entries come from the
    /// cache. The future never waits for the disk on the thread that polls it.
    ///
    /// # Errors
    /// Fails with [`Truncated`](LogError::Truncated) if `range` has a start that is before the first index, and
    /// with [`Store`](LogError::Store) if an entry is damaged or cannot be read.
    pub async fn read(&self, range: impl RangeBounds<u64>) -> Result<Vec<LogEntry>, LogError> {
        self.read_limited(range, usize::MAX).await
    }

    /// Reads like [`read`](Self::read), but stops before the payloads exceed `max_bytes`.
    ///
    /// The first entry is returned even if it is larger.
    ///
    /// # Errors
    /// Fails like `read`.
    pub async fn read_limited(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        Request::new(&range, max_bytes).read(&self.0).await
    }

    /// Reads like [`read_limited`](Self::read_limited), as if all changes that have started had succeeded.
    ///
    /// A Raft leader can thus send entries to its followers while it syncs them. An entry that is not synced can
    /// still be lost in a crash, or because its append fails, and another entry can then get its index.
    ///
    /// ```
    /// # use folio_log::{Log, wait};
    /// # let directory = tempfile::tempdir()?;
    /// # let log = Log::open(directory.path())?;
    /// let synced = log.append("entry");
    /// assert_eq!(wait(log.read_unsynced(0.., 1 << 20))?[0].payload, "entry");
    /// wait(synced)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails like [`read`](Self::read), and once the store has [failed](crate::storage::StoreError::Failed).
    pub async fn read_unsynced(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        Request::new(&range, max_bytes).including_unsynced().read(&self.0).await
    }

    /// Reads like [`read_limited`](Self::read_limited), but waits for the disk on this thread.
    ///
    /// That saves the hand-over to an I/O thread. Do not call this in an async task.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read).
    pub fn blocking_read(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        Request::new(&range, max_bytes).blocking_read(&self.0)
    }

    /// Returns a reader that starts at `index`, and waits for new entries at the end of the log.
    pub fn follow(&self, index: u64) -> Follower {
        Follower::new(Arc::clone(&self.0), index)
    }

    fn limits(&self) -> Limits {
        self.0.store.limits
    }

    /// Creates an edit. If the payloads were refused, it has none, and comes with their error.
    fn edit(&self, kind: Kind, index: Option<u64>, payloads: Result<Payloads, LogError>) -> CheckedEdit {
        let (payloads, error) = match payloads {
            Ok(payloads) => (payloads, None),
            Err(error) => (Payloads::default(), Some(error)),
        };
        CheckedEdit { edit: Edit::new(&self.0.shared, kind, index, payloads), error }
    }

    fn append_edit(&self, index: Option<u64>, entries: impl IntoIterator<Item: AsRef<[u8]>>) -> CheckedEdit {
        self.edit(Kind::Append, index, self.limits().copy_entries(entries))
    }

    fn submit_removal(&self, kind: Kind, index: Option<u64>) -> Answer<(), LogError> {
        self.submit(self.edit(kind, index, Ok(Payloads::default())), Reply::Done, Core::submit)
    }

    /// Returns the change to queue, or fails it if its edit is invalid.
    fn change(&self, CheckedEdit { edit, error }: CheckedEdit, reply: Reply) -> Option<Change> {
        let change = Change::new([edit].into(), self.1, reply);
        if let Some(error) = error {
            self.0.core().refuse(change, error);
            return None;
        }
        Some(change)
    }

    /// Passes an edit to `submit`, unless it is invalid, and returns the future of its result.
    fn submit<T>(
        &self,
        edit: CheckedEdit,
        reply: impl FnOnce(Promise<T, LogError>) -> Reply,
        submit: fn(&Core, Change),
    ) -> Answer<T, LogError> {
        let (promise, answer) = Promise::new();
        if let Some(change) = self.change(edit, reply(promise)) {
            submit(self.0.core(), change);
        }
        answer
    }
}

/// An edit, and the reason if it is invalid.
struct CheckedEdit {
    edit: Edit,
    error: Option<LogError>,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("name", &self.name()).field("indexes", &self.indexes()).finish()
    }
}
