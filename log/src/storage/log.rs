//! The [`LogStorage`] trait and its request and result types.

use std::fmt;

use bytes::Bytes;
use folio_sync::Arc;

use super::done::Done;
use super::error::StoreError;

/// The default size limit of an entry: a message of 5 MiB, and the metadata that replication adds to it.
#[doc(hidden)]
pub const DEFAULT_MAX_ENTRY_BYTES: usize = (5 << 20) + (64 << 10);

/// A storage backend for the entries of many ledgers.
///
/// Entry IDs within a ledger start at 0 and have no gaps. A ledger ID may be reused only after the deletion
/// of that ledger has completed.
///
/// # Fencing
/// Each ledger belongs to a group, which has one owner at a time. Each new owner has a greater epoch. The
/// store rejects requests whose epoch is lower than the highest it has seen in [`create`](Self::create) or
/// [`recover`](Self::recover), within its [`FenceScope`]. A ledger accepts appends only in the epoch that
/// created it.
///
/// The store may forget a group's epoch when the group's last ledger is deleted. The caller that deletes it
/// must ensure that no earlier owner creates another ledger.
///
/// # Completion
/// Methods must not block for long. Each completes its [`Done`] exactly once, on any thread, possibly before
/// it returns. After [`StoreError::Failed`] or [`StoreError::Dropped`], the request may or may not have been
/// applied. Other errors reject the request without changing the store.
///
/// Appends to one ledger complete in submission order, except those that are rejected immediately because
/// they are invalid or the store is [`Busy`](StoreError::Busy). Those rejections, and all other requests, may
/// complete in any order.
pub trait LogStorage: Send + Sync + 'static {
    /// Returns the store's guarantees and size limits.
    fn capabilities(&self) -> Capabilities;

    /// Creates an empty ledger in `group`.
    ///
    /// In a persistent store, the ledger survives any crash once this has succeeded.
    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>);

    /// Appends a batch of entries, atomically unless the store fails.
    ///
    /// Completes when the whole batch is readable and has reached the store's configured durability. Several
    /// appends may be in flight. If one is rejected, those after it are also rejected, because they would
    /// leave a gap.
    fn append(&self, append: Append, done: Done<Appended>);

    /// Like [`append`](Self::append), but hints that the entries are unlikely to be read from this store.
    ///
    /// The store then need not cache them. The default calls `append`.
    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        self.append(append, done);
    }

    /// Reads consecutive confirmed entries, starting at entry ID `first`.
    ///
    /// A successful read returns at least one entry, regardless of its size. It otherwise stays within
    /// `limits`.
    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>);

    /// Returns the ID of the last readable entry, or -1 if the ledger is empty.
    fn last_confirmed(&self, ledger: i64, done: Done<i64>);

    /// Closes a ledger after all previously submitted appends, and returns its last entry ID.
    ///
    /// Closing a ledger that is already closed succeeds.
    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>);

    /// Fences the ledger's earlier owners, closes it, and returns its last entry ID.
    ///
    /// The recovered ledger contains every append that has succeeded or will succeed. It may also contain
    /// appends that never completed, or that returned an error because the store failed.
    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>);

    /// Deletes a ledger, whether it is open or closed.
    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>);

    /// Returns the ledgers of `group`, sorted by ledger ID.
    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>);

    /// Returns the total payload size of a ledger's confirmed entries, or `None` if it is unknown.
    ///
    /// Recovery uses this to restore the size of a ledger that was open at a crash. The default returns
    /// `None`, and the size is then estimated from the ledger's first entries.
    fn payload_bytes(&self, _ledger: i64, done: Done<Option<u64>>) {
        done.complete(Ok(None));
    }

    /// Returns the store ID and all groups, or `None` if the store does not support pairing (the default).
    ///
    /// A factory uses this to detect missing, older or foreign metadata before it opens any managed ledger. A
    /// store that returns `Some` must also implement [`pair`](Self::pair).
    fn summary(&self, done: Done<Option<LogSummary>>) {
        done.complete(Ok(None));
    }

    /// Like [`summary`](Self::summary), but may omit the groups whose ledger IDs are all below `first_ledger`.
    ///
    /// This lets a factory check a large store quickly. The default omits nothing.
    fn summary_from(&self, _first_ledger: i64, done: Done<Option<LogSummary>>) {
        self.summary(done);
    }

    /// Returns the error with which the store is refusing writes, such as a full disk, for health checks.
    ///
    /// Must not block. The default returns `None`.
    fn write_refusal(&self) -> Option<StoreError> {
        None
    }

    /// Durably sets the store ID unless one is already set, and returns the ID in effect.
    fn pair(&self, _store_id: u64, done: Done<u64>) {
        done.complete(Err(StoreError::Invalid("the log store does not support pairing")));
    }
}

impl<S: LogStorage + ?Sized> LogStorage for Arc<S> {
    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        (**self).create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        (**self).append(append, done);
    }

    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        (**self).append_uncached(append, done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        (**self).read(ledger, first, limits, done);
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        (**self).last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        (**self).close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        (**self).recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        (**self).delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        (**self).list(group, done);
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        (**self).payload_bytes(ledger, done);
    }

    fn summary(&self, done: Done<Option<LogSummary>>) {
        (**self).summary(done);
    }

    fn summary_from(&self, first_ledger: i64, done: Done<Option<LogSummary>>) {
        (**self).summary_from(first_ledger, done);
    }

    fn write_refusal(&self) -> Option<StoreError> {
        (**self).write_refusal()
    }

    fn pair(&self, store_id: u64, done: Done<u64>) {
        (**self).pair(store_id, done);
    }
}

/// The result of [`LogStorage::summary`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSummary {
    /// The ID that the log shares with its metadata, or `None` before it is [paired](LogStorage::pair).
    pub store_id: Option<u64>,
    /// The names of all groups that have a ledger.
    pub groups: Vec<String>,
}

impl LogSummary {
    /// Creates a summary, for implementations of [`LogStorage`].
    pub const fn new(store_id: Option<u64>, groups: Vec<String>) -> Self {
        Self { store_id, groups }
    }
}

/// A request to append a batch of entries to a ledger.
#[derive(Clone, Debug)]
pub struct Append {
    /// The ledger ID.
    pub ledger: i64,
    /// The owner's epoch. Must equal the epoch in which the ledger was created.
    pub epoch: u64,
    /// The ID of the batch's first entry. Must be the ledger's next entry ID.
    pub first: i64,
    /// The entry payloads. Must not be empty.
    pub entries: Vec<Bytes>,
}

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The ID of the batch's last entry.
    pub last: i64,
    /// The durability that the batch has reached.
    pub durability: Durability,
}

/// The failures that an entry survives, ordered from the weakest guarantee to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Durability {
    /// The entry is only in memory and is lost when the process exits.
    Memory,
    /// The entry is written to the operating system but may not be synced. It survives a process crash.
    Written,
    /// The entry is synced to disk. It survives a power loss.
    Synced,
    /// The entry is stored on several machines. It survives the loss of a disk.
    Replicated,
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::Written => "written",
            Self::Synced => "synced",
            Self::Replicated => "replicated",
        })
    }
}

/// The set of ledgers that a newer epoch fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceScope {
    /// Only the recovered ledger is fenced.
    Ledger,
    /// All ledgers in the group are fenced.
    Group,
}

/// The guarantees and size limits of a [`LogStorage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The durability of an entry when its append completes.
    pub durability: Durability,
    /// The set of ledgers that a newer epoch fences.
    pub fences: FenceScope,
    /// The maximum payload size of an entry, in bytes.
    pub max_entry_bytes: usize,
    /// The maximum size of a batch, in bytes. Each entry counts as its payload plus 64 bytes.
    pub max_batch_bytes: usize,
    /// The maximum number of batches that a managed ledger keeps in flight.
    pub max_in_flight_batches: usize,
    /// The size of the batches in flight, in bytes, at which a managed ledger stops sending. Entries count as
    /// in `max_batch_bytes`, and the last batch may exceed the limit.
    pub max_in_flight_bytes: usize,
}

impl Capabilities {
    /// Creates a set of capabilities, for implementations of [`LogStorage`].
    ///
    /// The [append window](Self::with_append_window) is four batches of any size, which suits a local disk.
    pub const fn new(
        durability: Durability,
        fences: FenceScope,
        max_entry_bytes: usize,
        max_batch_bytes: usize,
    ) -> Self {
        Self {
            durability,
            fences,
            max_entry_bytes,
            max_batch_bytes,
            max_in_flight_batches: 4,
            max_in_flight_bytes: usize::MAX,
        }
    }

    /// Sets how many batches and bytes each managed ledger may have in flight. A limit of 0 counts as 1.
    ///
    /// A managed ledger's throughput is at most `bytes` per append latency. While the window has space, each
    /// append may be sent as a batch of its own. A store that has a high latency and groups appends itself
    /// should therefore set `batches` to `usize::MAX`, so that small appends do not fill the window.
    ///
    /// If `bytes` is less than `usize::MAX`, managed ledgers also wait out the store's outages. Appends then
    /// stay queued, instead of failing, while the store answers [`Busy`](StoreError::Busy), and while a
    /// rollover fails with `Busy`, [`Dropped`](StoreError::Dropped) or
    /// [`ReadFailed`](StoreError::ReadFailed).
    #[must_use]
    pub const fn with_append_window(mut self, batches: usize, bytes: usize) -> Self {
        self.max_in_flight_batches = if batches == 0 { 1 } else { batches };
        self.max_in_flight_bytes = if bytes == 0 { 1 } else { bytes };
        self
    }
}

/// Limits on the size of a single read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// The maximum number of entries. Must be greater than 0.
    pub entries: usize,
    /// The maximum total payload size, in bytes. The first entry is returned even if it exceeds this limit.
    pub bytes: usize,
}

/// The state of a ledger, as returned by [`LogStorage::list`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerInfo {
    /// The ledger ID.
    pub ledger: i64,
    /// The epoch in which the ledger was created.
    pub epoch: u64,
    /// The ID of the last confirmed entry, or -1 if the ledger is empty.
    pub last: i64,
    /// Whether the ledger is closed to further appends.
    pub closed: bool,
}

impl LedgerInfo {
    /// Creates a ledger description, for implementations of [`LogStorage`].
    pub const fn new(ledger: i64, epoch: u64, last: i64, closed: bool) -> Self {
        Self { ledger, epoch, last, closed }
    }
}
