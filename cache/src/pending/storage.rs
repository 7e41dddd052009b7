//! The interface to the storage that serves cache misses.

use std::error::Error;
use std::fmt;

use folio_sync::{Arc, arc_dyn};

/// An asynchronous source of log entries.
///
/// ```
/// use folio_cache::pending::{ReadDone, ReadStorage};
///
/// /// Storage in which the value of each entry is its ID.
/// struct Numbers;
///
/// impl ReadStorage<u64> for Numbers {
///     fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<u64>) {
///         let first = first.unsigned_abs();
///         done.succeed((first..first + u64::from(count)).collect::<Vec<_>>());
///     }
/// }
/// ```
pub trait ReadStorage<V>: Send + Sync + 'static {
    /// Starts reading up to `count` consecutive entries of `ledger`, beginning at `first`.
    ///
    /// `count` is at least 1. The cache holds no lock during this call, so `done` may be completed before it
    /// returns or later, on any thread. Completing `done` may call this method again.
    ///
    /// A panic is caught. If it drops `done`, the read fails with [`StorageFailure::Abandoned`].
    fn read(&self, ledger: i64, first: i64, count: u32, done: ReadDone<V>);
}

/// The result of a storage read: consecutive entries, starting at the first requested one.
///
/// There may be fewer entries than requested. If an entry is missing, storage must omit all entries after it.
/// Entries beyond the requested count are discarded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Stored<V> {
    /// The entries, in order.
    pub values: Vec<V>,
    /// Whether the entries are slices that each keep a shared buffer alive. If so, the cache stores copies.
    pub sliced: bool,
}

impl<V> Stored<V> {
    /// Creates a result whose entries each have their own buffer.
    pub fn new(values: Vec<V>) -> Self {
        Self { values, sliced: false }
    }

    /// Creates a result whose entries are slices of one shared buffer, such as a receive buffer.
    pub fn sliced(values: Vec<V>) -> Self {
        Self { values, sliced: true }
    }
}

impl<V> From<Vec<V>> for Stored<V> {
    fn from(values: Vec<V>) -> Self {
        Self::new(values)
    }
}

/// The error of a failed storage read. Every request that waits for the read receives a clone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum StorageFailure {
    /// The storage handle was closed. The read may succeed once storage reopens it.
    ///
    /// An [`EntryCache`](crate::EntryCache) retries the read once before it reports this error.
    Closed,
    /// Storage dropped the [`ReadDone`] without completing it, for example because it panicked.
    Abandoned,
    /// User code, such as the `clone` method of an entry, panicked during the read.
    Panicked,
    /// Storage returned an error.
    Failed(Arc<dyn Error + Send + Sync>),
}

impl StorageFailure {
    /// Wraps `error` in [`StorageFailure::Failed`].
    pub fn failed(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Failed(arc_dyn!(error => dyn Error + Send + Sync))
    }
}

impl fmt::Display for StorageFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the storage handle was closed during the read"),
            Self::Abandoned => f.write_str("storage dropped the read without completing it"),
            Self::Panicked => f.write_str("a panic occurred while reading or cloning an entry"),
            Self::Failed(error) => write!(f, "storage failed: {}", &**error),
        }
    }
}

impl Error for StorageFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Failed(error) => error.source(),
            _ => None,
        }
    }
}

/// The one-shot completion handle of a storage read.
///
/// Dropping it fails the read with [`StorageFailure::Abandoned`]. If it is leaked, the read never completes.
#[must_use = "dropping this handle fails the read"]
pub struct ReadDone<V>(Option<Answer<V>>);

/// The callback that receives the result of a storage read.
type Answer<V> = Box<dyn FnOnce(Result<Stored<V>, StorageFailure>) + Send>;

impl<V> ReadDone<V> {
    /// Creates a handle that calls `answered` with the result, on the thread that completes the read.
    ///
    /// This is useful for a [`ReadStorage`] that forwards reads to another one.
    pub fn new(answered: impl FnOnce(Result<Stored<V>, StorageFailure>) + Send + 'static) -> Self {
        Self(Some(Box::new(answered)))
    }

    /// Completes the read with `entries`.
    pub fn succeed(self, entries: impl Into<Stored<V>>) {
        self.answer(Ok(entries.into()));
    }

    /// Fails the read with `failure`.
    pub fn fail(self, failure: StorageFailure) {
        self.answer(Err(failure));
    }

    /// Completes the read with either entries or an error.
    pub fn answer(mut self, answer: Result<Stored<V>, StorageFailure>) {
        if let Some(answered) = self.0.take() {
            answered(answer);
        }
    }
}

impl<V> Drop for ReadDone<V> {
    fn drop(&mut self) {
        if let Some(answered) = self.0.take() {
            answered(Err(StorageFailure::Abandoned));
        }
    }
}

impl<V> fmt::Debug for ReadDone<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadDone").finish_non_exhaustive()
    }
}
