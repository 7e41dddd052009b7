//! The [`MetadataStore`] trait and its request and result types.

use std::time::Duration;

use bytes::Bytes;
use folio_sync::Arc;

use super::{Done, StoreError};

/// The maximum length of a metadata key, in bytes.
pub const MAX_KEY_BYTES: usize = 512;
/// The maximum size of a metadata value, in bytes.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;

/// The key that [`Change::raise_format`] deletes. It never has a value.
const RAISE_FORMAT_KEY: &str = "folio-raise-format";

/// A versioned key-value store for ledger lists and cursor state.
///
/// A key's versions increase and are never reused, even if the key is deleted and created again. Each method
/// completes its [`Done`] exactly once, on any thread, possibly before it returns.
///
/// ```
/// use folio_ledger::storage::{Change, Expected, MemoryMetadata, MetadataStore, StoreError};
/// use folio_ledger::{ask, wait};
///
/// let store = MemoryMetadata::new();
/// let set = |value: &'static str, expected| {
///     vec![Change { key: "leader".into(), expected, value: Some(value.into()) }]
/// };
///
/// wait(ask(|done| store.commit(set("a", Expected::Absent), done)))?;
/// let found = wait(ask(|done| store.get("leader", done)))?.expect("the key should exist");
/// wait(ask(|done| store.commit(set("b", Expected::Version(found.version)), done)))?;
///
/// // A commit with a stale version is rejected and changes nothing.
/// let stale = wait(ask(|done| store.commit(set("c", Expected::Version(found.version)), done)));
/// assert!(matches!(stale, Err(StoreError::Conflict { .. })));
/// # Ok::<(), StoreError>(())
/// ```
pub trait MetadataStore: Send + Sync + 'static {
    /// Returns the value and version of `key`, or `None` if the key does not exist.
    fn get(&self, key: &str, done: Done<Option<Versioned>>);

    /// Returns the keys that start with `prefix` and their versions, in key order, from a single snapshot.
    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>);

    /// Like [`list`](Self::list), but omits the keys before `from`, and may stop after `limit` keys.
    ///
    /// This lets a scan of many keys use little memory. A result with any other length than `limit` is complete.
    /// The default calls `list` and ignores `limit`, so that a scan does not list all keys once for each page.
    fn list_page(&self, prefix: &str, from: &str, limit: usize, done: Done<Vec<(String, u64)>>) {
        let _ = limit;
        let from = from.to_owned();
        let skip = move |mut keys: Vec<(String, u64)>| {
            keys.retain(|(key, _)| *key >= from);
            keys
        };
        self.list(prefix, Done::new(move |keys: Result<_, _>| done.complete(keys.map(skip))));
    }

    /// Applies `changes` atomically and completes once they are durable.
    ///
    /// Returns the new version for each change in order, or `None` for a deletion. Each key may appear only
    /// once. Deleting a key that does not exist has no effect.
    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>);

    /// Like [`commit`](Self::commit), for new keys that the caller can afford to lose to damaged storage.
    ///
    /// The changes still survive a crash or a power loss. A store may only skip the work that keeps damage from
    /// undoing its latest commit unnoticed. The default calls `commit`, so a wrapping store that does not forward
    /// this method is slower, but no less safe.
    fn commit_expendable(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.commit(changes, done);
    }

    /// Returns the size limits of one commit, which must not change. The default has none.
    ///
    /// A store that wraps another must forward this method.
    fn limits(&self) -> MetadataLimits {
        MetadataLimits::UNLIMITED
    }

    /// Returns the error with which the store is refusing commits, such as a full disk, for health checks.
    ///
    /// Must not block. The default returns `None`.
    fn write_refusal(&self) -> Option<StoreError> {
        None
    }

    /// Returns a count that grows before this process opens names that another process may have used.
    ///
    /// Each process reserves ledger IDs in advance. After the count has grown, it reserves new ones before it
    /// creates a managed ledger, whose positions then follow those of a deleted one with the same name.
    ///
    /// Must not block. The default returns 0. A store that wraps another must forward this method.
    fn takeovers(&self) -> u64 {
        0
    }

    /// Returns how long this process would have to stop committing to be within its budget, if the store has one.
    ///
    /// This is for a store that keeps a history of its values, and so fills up if they change too fast. Each cursor
    /// waits that long between its periodic writes, and a broker slows its transactions down.
    ///
    /// Must not block. The default returns zero. A store that wraps another must forward this method.
    fn write_debt(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns `true` if a process of an earlier release may be using the store, as during a rolling upgrade.
    ///
    /// A broker then stores nothing that only its own release would act on.
    ///
    /// Must not block. The default returns `false`. A store that wraps another must forward this method.
    fn has_earlier_release(&self) -> bool {
        false
    }
}

impl<S: MetadataStore + ?Sized> MetadataStore for Arc<S> {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        (**self).get(key, done);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        (**self).list(prefix, done);
    }

    fn list_page(&self, prefix: &str, from: &str, limit: usize, done: Done<Vec<(String, u64)>>) {
        (**self).list_page(prefix, from, limit, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        (**self).commit(changes, done);
    }

    fn commit_expendable(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        (**self).commit_expendable(changes, done);
    }

    fn limits(&self) -> MetadataLimits {
        (**self).limits()
    }

    fn write_refusal(&self) -> Option<StoreError> {
        (**self).write_refusal()
    }

    fn takeovers(&self) -> u64 {
        (**self).takeovers()
    }

    fn write_debt(&self) -> Duration {
        (**self).write_debt()
    }

    fn has_earlier_release(&self) -> bool {
        (**self).has_earlier_release()
    }
}

/// The size limits of one [commit](MetadataStore::commit).
///
/// Managed ledgers split larger updates into several commits. A cursor is written in one commit, so these
/// limits also cap [`max_cursor_bytes`](crate::LedgerOptions::max_cursor_bytes).
///
/// ```
/// use folio_ledger::storage::{Change, Expected, MetadataLimits};
///
/// let limits = MetadataLimits::new(128, 1 << 20);
/// let delete = |n: u32| Change { key: n.to_string(), expected: Expected::Any, value: None };
/// assert!(limits.validate(&(0..128).map(delete).collect::<Vec<_>>()).is_ok());
/// assert!(limits.validate(&(0..129).map(delete).collect::<Vec<_>>()).is_err());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetadataLimits {
    /// The maximum number of changes.
    pub max_changes: usize,
    /// The maximum total size of the keys and values, in bytes.
    pub max_bytes: usize,
    /// The [bytes per second](Self::with_cursor_budget) that cursors may write, if that is limited.
    pub cursor_budget: Option<u64>,
}

impl MetadataLimits {
    /// The limits of a store that accepts a commit of any size.
    pub const UNLIMITED: Self = Self { max_changes: usize::MAX, max_bytes: usize::MAX, cursor_budget: None };

    /// The smallest limits that managed ledgers can work with: 8 changes and 256 KiB.
    pub const MIN: Self = Self { max_changes: 8, max_bytes: 256 << 10, cursor_budget: None };

    /// Creates limits, for implementations of [`MetadataStore`].
    ///
    /// # Panics
    /// Panics if a limit is below that of [`MIN`](Self::MIN).
    pub const fn new(max_changes: usize, max_bytes: usize) -> Self {
        assert!(
            max_changes >= Self::MIN.max_changes && max_bytes >= Self::MIN.max_bytes,
            "a metadata store must accept commits of 8 changes and 256 KiB"
        );
        Self { max_changes, max_bytes, cursor_budget: None }
    }

    /// Limits the bytes that all cursors of a factory write, for a store that keeps a history of its values.
    ///
    /// Large cursors then write only what has changed, and are persisted less often than
    /// [`cursor_interval`](crate::LedgerOptions::cursor_interval) while the budget is used up. Each cursor
    /// can still write 256 bytes per interval and 128 more per second. A flush, a reset or a close never waits.
    #[must_use]
    pub const fn with_cursor_budget(self, bytes_per_second: u64) -> Self {
        Self { cursor_budget: Some(bytes_per_second), ..self }
    }

    /// Checks a commit against these limits and against the rules that apply to every store.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if a key is empty or repeated, or if there are too many changes.
    /// Returns [`StoreError::TooLarge`] if a key, a value or the whole commit is too large.
    pub fn validate(&self, changes: &[Change]) -> Result<(), StoreError> {
        validate_changes(changes)?;
        if changes.len() > self.max_changes {
            return Err(StoreError::Invalid("the commit has more changes than the metadata store allows"));
        }
        match changes.iter().map(Change::size).sum() {
            bytes if bytes > self.max_bytes => Err(StoreError::TooLarge { bytes, most: self.max_bytes }),
            _ => Ok(()),
        }
    }
}

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The version to pass as [`Expected::Version`] in a conditional update.
    pub version: u64,
    /// The stored bytes.
    pub value: Bytes,
}

/// The precondition of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The change is unconditional.
    Any,
    /// The key must not exist.
    Absent,
    /// The key must exist with this version.
    Version(u64),
}

impl Expected {
    /// Returns `true` if the stored version `found` meets the precondition. `None` means the key is absent.
    pub fn allows(self, found: Option<u64>) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => found.is_none(),
            Self::Version(version) => found == Some(version),
        }
    }
}

/// A conditional write or deletion of one key in a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key. Must be 1 to [`MAX_KEY_BYTES`] bytes long.
    pub key: String,
    /// The precondition. If it is not met, the whole commit fails with [`StoreError::Conflict`].
    pub expected: Expected,
    /// The new value, of at most [`MAX_VALUE_BYTES`] bytes, or `None` to delete the key.
    pub value: Option<Bytes>,
}

impl Change {
    /// Returns a change that raises a metadata file to format 3, atomically with the rest of its commit.
    ///
    /// Add it to a commit whose keys must not be overlooked: releases that support only format 2 then refuse the
    /// file. The format is never lowered again.
    ///
    /// The change deletes a reserved key that never exists. It therefore passes through any wrapping store, and has
    /// no effect on a store without formats.
    pub fn raise_format() -> Self {
        Self { key: RAISE_FORMAT_KEY.to_owned(), expected: Expected::Any, value: None }
    }

    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn raises_format(&self) -> bool {
        self.key == RAISE_FORMAT_KEY
    }

    /// Returns the size that counts towards [`MetadataLimits::max_bytes`].
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Checks that keys are unique and non-empty, and that keys and values are within the size limits.
pub(crate) fn validate_changes(changes: &[Change]) -> Result<(), StoreError> {
    let mut keys: Vec<_> = changes.iter().map(|change| change.key.as_str()).collect();
    keys.sort_unstable();
    if keys.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(StoreError::Invalid("a commit must not change the same key twice"));
    }
    for change in changes {
        if change.key.is_empty() {
            return Err(StoreError::Invalid("a metadata key must not be empty"));
        }
        let value = change.value.as_ref().map_or(0, Bytes::len);
        for (bytes, max) in [(change.key.len(), MAX_KEY_BYTES), (value, MAX_VALUE_BYTES)] {
            if bytes > max {
                return Err(StoreError::TooLarge { bytes, most: max });
            }
        }
    }
    Ok(())
}
