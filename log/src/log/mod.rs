//! Write-ahead logs: entries with dense indexes that stay until they are truncated.
//!
//! A log is a group of ledgers in a file store, and needs no metadata store. Its entries are in *chunks*, and
//! its value and first index in a *state ledger* ([`record`]). The [`layout`] maps indexes to chunks.
//!
//! Changes wait in a queue ([`queue`]), from which the log's [`writer`] applies them in order. The writer has no
//! thread. It starts on the thread that submits a change, and continues on the thread that has synced it.
//!
//! A stored entry never changes: an entry that replaces a truncated one goes into a new chunk. Reads therefore
//! need no lock beyond a look at the layout, and the cache is keyed by chunk.

mod error;
mod follower;
mod layout;
mod load;
mod queue;
mod read;
mod record;
mod store;
mod writer;

use std::fmt;
use std::ops::{Range, RangeBounds};
use std::path::Path;

use bytes::Bytes;
use folio_sync::Arc;

pub use self::error::LogError;
pub use self::follower::Follower;
use self::queue::{Change, Reply};
pub use self::read::LogEntry;
use self::store::OpenLog;
pub use self::store::{LogStore, LogStoreBuilder};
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
/// completes once it is synced to disk, and only then do reads see it. Concurrent changes share syncs.
///
/// A failed change does not stop later ones. If you append without waiting for earlier changes, use
/// [`append_at`](Self::append_at), so that an entry cannot take the index of one that has failed. Wait
/// for any other change before you start one that depends on it. For example, the old entries stay if a
/// [`truncate_back`](Self::truncate_back) fails, and a later append could follow them.
///
/// After a crash, the log has every change that had succeeded. A change that was in progress is applied whole
/// or not at all, except that an append may be applied up to any of its entries. A [`delete`](Self::delete), or a
/// [`truncate_front`](Self::truncate_front) on a full disk, may have removed only the oldest entries.
///
/// # Cancel safety
/// The futures work with any executor, and [`wait`](crate::wait()) blocks on them without one. All can be
/// dropped at any time. A dropped read has no effect. Dropping a change does not cancel it, and
/// [`flush`](Self::flush) waits for it.
///
/// # Errors
/// Any change can fail with [`LogError::Store`], for example on a full disk, or with [`LogError::Busy`].
///
/// # Closing
/// The store closes when its last handle is dropped and its last change has completed. Changes that have not
/// completed when the process exits can be lost.
#[derive(Clone)]
pub struct Log(Arc<OpenLog>);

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
        &self.0.name
    }

    /// Returns the indexes of the entries. The range ends at the index of the next append.
    pub fn indexes(&self) -> Range<u64> {
        self.0.state.lock().layout.indexes()
    }

    /// Returns the stored value, which is empty if none was set.
    pub fn value(&self) -> Bytes {
        self.0.state.lock().value.clone()
    }

    /// Appends a copy of `entry`, and returns its index.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above the [limit](LogStoreBuilder::segment_bytes), which is
    /// 8 MiB by default.
    pub fn append(&self, entry: impl AsRef<[u8]>) -> Answer<u64, LogError> {
        self.submit(self.0.store.limits.prepare_append(None, [entry]), Reply::Index)
    }

    /// Appends copies of `entries` at consecutive indexes, and returns those indexes.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above the [limits](LogStoreBuilder::segment_bytes), which
    /// are 8 MiB for an entry and almost 16 MiB for all by default. Nothing is then appended.
    pub fn append_all(&self, entries: impl IntoIterator<Item: AsRef<[u8]>>) -> Answer<Range<u64>, LogError> {
        self.submit(self.0.store.limits.prepare_append(None, entries), Reply::Indexes)
    }

    /// Appends like [`append_all`](Self::append_all), but only if the first entry gets `index`.
    ///
    /// Otherwise fails with [`NotNext`](LogError::NotNext).
    pub fn append_at(
        &self,
        index: u64,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Answer<Range<u64>, LogError> {
        self.submit(self.0.store.limits.prepare_append(Some(index), entries), Reply::Indexes)
    }

    /// Appends like [`append`](Self::append), and blocks until the entry is durable.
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
        let change = self.0.store.limits.prepare_append(None, entries)?;
        let (promise, answer) = Promise::new();

        let mut queued = Some((change, Reply::Indexes(promise)));
        self.0.store.storage.commit_here(&mut || {
            if let Some((change, reply)) = queued.take() {
                queue::submit(&self.0, change, reply);
            }
        });
        wait(answer)
    }

    /// Removes the entries before `index`, for example after a snapshot. Writes nothing if that was done before.
    ///
    /// If `index` is after the last entry, the log becomes empty and the next append gets `index`. Use that to
    /// install a snapshot, or to start a new log at index 1.
    ///
    /// On a full disk, this removes as many of the entries as it can without writing, and may then still fail.
    /// Their space returns soon afterwards, so call it again. It cannot remove the last append, nor the entries
    /// that share a chunk with it.
    pub fn truncate_front(&self, index: u64) -> Answer<(), LogError> {
        self.submit(Ok(Change::TruncateFront(index)), Reply::Done)
    }

    /// Removes the entries from `index` on, for example those that conflict with a new leader's.
    ///
    /// Does nothing if `index` is after the last entry. Fails with [`Truncated`](LogError::Truncated) if it is
    /// before the first index.
    pub fn truncate_back(&self, index: u64) -> Answer<(), LogError> {
        self.submit(Ok(Change::TruncateBack(index)), Reply::Done)
    }

    /// Replaces the log's value with a copy of `value`. Truncations do not affect it.
    ///
    /// Fails with [`TooLarge`](LogError::TooLarge) above 64 KiB, or above half the limit on an entry.
    pub fn set_value(&self, value: impl AsRef<[u8]>) -> Answer<(), LogError> {
        self.submit(self.0.store.limits.prepare_value(value.as_ref()), Reply::Done)
    }

    /// Waits until all earlier changes have succeeded or failed. It does not report their errors.
    pub fn flush(&self) -> Answer<(), LogError> {
        self.submit(Ok(Change::Flush), Reply::Done)
    }

    /// Removes the entries and the value. The log is then like a new one, and the store no longer lists it.
    ///
    /// This works on a full disk. It removes the oldest entries first and the value last, so after an error or a
    /// crash, call it again.
    pub fn delete(&self) -> Answer<(), LogError> {
        self.submit(Ok(Change::Delete), Reply::Done)
    }

    /// Returns the entries in `range`, up to the last one in the log.
    ///
    /// All are from one state of the log, even if it is truncated meanwhile. Recent entries come from the
    /// cache, and the others from the disk, on the store's threads.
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
        read::read(&self.0, read::Wanted::new(&range), max_bytes).await
    }

    /// Returns a reader that starts at `index`, and waits for new entries at the end of the log.
    pub fn follow(&self, index: u64) -> Follower {
        Follower::new(Arc::clone(&self.0), index)
    }

    /// Queues a change, unless it has been refused, and returns the future of its result.
    fn submit<T>(
        &self,
        change: Result<Change, LogError>,
        reply: fn(Promise<T, LogError>) -> Reply,
    ) -> Answer<T, LogError> {
        let (promise, answer) = Promise::new();
        match change {
            Ok(change) => queue::submit(&self.0, change, reply(promise)),
            Err(error) => promise.complete(Err(error)),
        }
        answer
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("name", &self.name()).field("indexes", &self.indexes()).finish()
    }
}
