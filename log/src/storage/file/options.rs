//! The options, report and errors for opening a store.

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use super::snapshot;
use super::writer::deletion_reserve;
use crate::storage::METADATA_FILE;
use crate::storage::error::Damage;
use crate::storage::log::{Capabilities, Durability, FenceScope};
use crate::storage::table::LedgerTable;

/// Options for opening a [`FileStorage`](super::FileStorage).
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// The durability that an append has when it is acknowledged.
    ///
    /// Must be [`Synced`](Durability::Synced), [`Written`](Durability::Written) or
    /// [`Memory`](Durability::Memory). Defaults to `Synced`.
    ///
    /// With `Memory`, an append is acknowledged as soon as it is readable, and is written immediately
    /// afterwards. If the process dies or the write fails, a ledger can lose its most recent entries. A
    /// failed write also fails the store, and later changes return that error. Dropping the store, or
    /// requesting any change other than an append, writes the pending entries first.
    pub durability: Durability,
    /// The size of a segment file in bytes.
    ///
    /// Must be at least 32 KiB and a multiple of 4 KiB. Defaults to 64 MiB.
    ///
    /// A batch is limited to a quarter of this size, and an entry to an eighth. At most about one ledger per 300
    /// bytes of segment size is kept in memory, and the others are looked up on disk. A store can be reopened
    /// with a different size if the ledgers that it had in memory are within the new limit.
    pub segment_bytes: u32,
    /// The maximum size of an entry in bytes.
    ///
    /// Must be greater than 0, and is capped at an eighth of [`segment_bytes`](Self::segment_bytes). Defaults
    /// to 5 MiB plus 64 KiB, so that a message of 5 MiB still fits after replication has added metadata.
    pub max_entry_bytes: usize,
    /// The maximum number of bytes in one write.
    ///
    /// A single append that exceeds the limit is still written whole. Defaults to 4 MiB.
    pub max_write_bytes: usize,
    /// The maximum number of entries in one write.
    ///
    /// A single append that exceeds the limit is still written whole. Defaults to 65,536.
    pub max_write_entries: usize,
    /// The maximum number of write requests that are queued or in progress.
    ///
    /// Further requests fail with [`Busy`](crate::storage::StoreError::Busy). Must be greater than 0.
    /// Defaults to 65,536.
    pub max_queued: usize,
    /// The maximum total size in bytes of the entries that are queued or in progress.
    ///
    /// Each entry counts as its payload plus 64 bytes. An append that would exceed the limit fails with
    /// [`Busy`](crate::storage::StoreError::Busy), unless it is the only request. Defaults to 64 MiB.
    pub max_queued_bytes: usize,
    /// The maximum time that the writer waits for more appends before it writes.
    ///
    /// The wait ends early when a write limit or a queue limit is reached. Batching works without it, because
    /// appends that arrive during one sync share the next.
    ///
    /// Defaults to 0, with which a synced store paces a steady stream of small commits 0.4 ms apart, as long
    /// as its total throughput stays within 10%. That saves CPU time and raises the median latency. Any other
    /// value, such as 1 ns, turns pacing off. So does a queue limit below its default.
    pub linger: Duration,
    /// The maximum number of open segments and tables.
    ///
    /// Must be at least 4. Defaults to 256.
    ///
    /// The limit is exceeded only while more segments than this are in use at once. It does not count the
    /// lock file, one handle for direct writes, or index files and a file that is being removed, which are opened
    /// briefly.
    pub max_open_files: usize,
    /// Whether to open the store without modifying any file, even to clean up after a crash.
    ///
    /// A damaged store can only be opened in this mode. Defaults to `false`.
    pub read_only: bool,
}

impl Default for FileOptions {
    fn default() -> Self {
        Self {
            durability: Durability::Synced,
            segment_bytes: 64 << 20,
            max_entry_bytes: crate::storage::log::DEFAULT_MAX_ENTRY_BYTES,
            max_write_bytes: 4 << 20,
            max_write_entries: 65_536,
            max_queued: 65_536,
            max_queued_bytes: 64 << 20,
            linger: Duration::ZERO,
            max_open_files: 256,
            read_only: false,
        }
    }
}

/// One file each for the active segment, its successor, a segment being allocated, and a read.
const MIN_OPEN_FILES: usize = 4;
pub(super) const MIN_SEGMENT_BYTES: u32 = 32 * 1024;
/// An entry is limited to the size of a segment divided by this number.
pub(super) const MIN_ENTRIES_PER_SEGMENT: usize = 8;

impl FileOptions {
    /// Raises the limit on entries to at least `bytes`, and enlarges the segments if that needs it.
    #[doc(hidden)]
    #[must_use]
    pub fn allowing_entry_bytes(self, bytes: usize) -> Self {
        let blocks = bytes.saturating_mul(MIN_ENTRIES_PER_SEGMENT).div_ceil(4096);
        let needed = u32::try_from(blocks).unwrap_or(u32::MAX).min(u32::MAX / 4096) * 4096;

        Self {
            segment_bytes: self.segment_bytes.max(needed),
            max_entry_bytes: self.max_entry_bytes.max(bytes),
            ..self
        }
    }

    #[doc(hidden)]
    pub fn validate(&self) -> Result<Capabilities, OpenError> {
        if self.durability > Durability::Synced {
            return Err(OpenError::Options("`durability` must be `Memory`, `Written` or `Synced`"));
        }
        if self.segment_bytes < MIN_SEGMENT_BYTES || !self.segment_bytes.is_multiple_of(4096) {
            return Err(OpenError::Options(
                "`segment_bytes` must be at least 32 KiB and a multiple of 4 KiB",
            ));
        }
        if self.max_queued == 0 || self.max_entry_bytes == 0 {
            return Err(OpenError::Options("`max_queued` and `max_entry_bytes` must be greater than 0"));
        }
        if self.max_open_files < MIN_OPEN_FILES {
            return Err(OpenError::Options("`max_open_files` must be at least 4"));
        }
        let bytes = self.segment_bytes as usize;
        let max_entry_bytes = self.max_entry_bytes.min(bytes / MIN_ENTRIES_PER_SEGMENT);
        Ok(Capabilities::new(self.durability, FenceScope::Group, max_entry_bytes, bytes / 4))
    }

    /// Returns the space in a segment that appends leave free, so that ledgers can be managed on a full disk.
    pub(crate) fn control_reserve(&self, ledgers: usize) -> usize {
        let bytes = self.segment_bytes as usize;
        (deletion_reserve(ledgers) + bytes / 32).max(bytes / 16)
    }

    /// Returns the part of the reserve that new ledgers and compaction leave for closes, recoveries and
    /// deletions.
    pub(crate) fn min_reserve(&self, ledgers: usize) -> usize {
        deletion_reserve(ledgers) + self.segment_bytes as usize / 64
    }

    /// Returns the maximum number of bytes that may be reserved for deletion records.
    ///
    /// The limit ensures that the reserve, a snapshot and a batch fit in one segment together.
    pub(crate) fn max_deletion_reserve(&self) -> usize {
        self.segment_bytes as usize / 16 * 3
    }

    /// Returns `true` if a segment has space for the snapshot of `table`, and to delete all its ledgers.
    pub(super) fn can_hold(&self, table: &LedgerTable) -> bool {
        snapshot::rows_len(table) + 8 * table.tombstones.len() <= self.max_snapshot_bytes()
            && deletion_reserve(table.ledgers.len()) <= self.max_deletion_reserve()
    }

    /// Returns the maximum size of the ledger table snapshot in bytes.
    pub(crate) fn max_snapshot_bytes(&self) -> usize {
        self.segment_bytes as usize / 4
    }
}

/// The results of the recovery that runs when a store is opened.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct OpenReport {
    /// Where the log was truncated, if it ended in an incomplete write.
    ///
    /// An interrupted write contains no entries that were acknowledged as synced.
    pub cut: Option<Cut>,
    /// The damage that was found. Always empty unless the store was opened read-only.
    pub damages: Vec<Damage>,
    /// The number of ledgers in the store.
    pub ledgers: usize,
    /// The number of segments that hold live entries.
    pub segments: usize,
    /// The number of segments that were scanned: the newest, plus those without a usable index file.
    pub scanned: usize,
}

/// The point at which recovery truncated the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// The name of the segment file.
    pub file: String,
    /// The byte offset in the file at which the log ends.
    pub offset: u64,
    /// The number of intact records after `offset` that were discarded.
    ///
    /// With [`Durability::Synced`] they belong to the incomplete write. With a lower durability they may
    /// contain acknowledged entries, which are lost. Opening the store read-only leaves the records on disk.
    pub records: u64,
}

impl Cut {
    #[doc(hidden)]
    pub fn new(file: String, offset: u64, records: u64) -> Self {
        Self { file, offset, records }
    }
}

/// An error from opening a store.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// The store is open in another process, or a factory, ledger or cursor in this process still uses it.
    Locked {
        /// The path of the directory or the metadata file.
        path: String,
    },
    /// The store does not exist, and the operation does not create one.
    NotFound {
        /// The path at which the store was expected.
        path: String,
    },
    /// The directory contains unrelated files, so no store was created in it.
    NotAStore {
        /// The path of the directory.
        path: String,
        /// The name of one of the unrelated files.
        file: String,
    },
    /// The store has an unsupported format version.
    Format {
        /// The path of the directory or the metadata file.
        path: String,
        /// The format version of the store.
        found: u32,
        /// The newest format version that this release supports.
        supported: u32,
    },
    /// The store is damaged. A damaged log can still be opened read-only.
    Damaged(Vec<Damage>),
    /// An option is invalid. The message names the option and its valid range.
    Options(&'static str),
    /// An I/O operation failed.
    Io {
        /// The path of the directory or the metadata file.
        path: String,
        /// The underlying error.
        error: io::Error,
    },
    /// The directory holds a paired log, but its metadata file is missing or empty.
    MetadataMissing {
        /// The path of the metadata file.
        path: String,
    },
    /// The directory is the destination of a backup, whose store is in its subdirectory `data`.
    Backup {
        /// The path of the directory.
        path: String,
    },
    /// The directory's lock file shows that it had a store, whose files are gone. No new store was created.
    FilesMissing {
        /// The path of the directory.
        path: String,
    },
}

impl Clone for OpenError {
    /// Copies the error. The copy of an I/O error has the same kind and message, but no source.
    fn clone(&self) -> Self {
        match self {
            Self::Locked { path } => Self::Locked { path: path.clone() },
            Self::NotFound { path } => Self::NotFound { path: path.clone() },
            Self::NotAStore { path, file } => Self::NotAStore { path: path.clone(), file: file.clone() },
            Self::Format { path, found, supported } => {
                Self::Format { path: path.clone(), found: *found, supported: *supported }
            }
            Self::Damaged(damages) => Self::Damaged(damages.clone()),
            Self::Options(reason) => Self::Options(reason),
            Self::Io { path, error } => {
                Self::Io { path: path.clone(), error: io::Error::new(error.kind(), error.to_string()) }
            }
            Self::MetadataMissing { path } => Self::MetadataMissing { path: path.clone() },
            Self::Backup { path } => Self::Backup { path: path.clone() },
            Self::FilesMissing { path } => Self::FilesMissing { path: path.clone() },
        }
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked { path } => write!(
                f,
                "{path} is open elsewhere; stop the other process, or close the broker or ledger factory that uses it"
            ),
            Self::NotFound { path } => write!(f, "there is no store in {path}"),
            Self::NotAStore { path, file } => write!(
                f,
                "{path} is not a store: it contains the unrelated file {file}; use an empty directory, and name a \
                 metadata file in it {METADATA_FILE}"
            ),
            Self::Format { path, found, supported } => {
                write!(f, "{path} has format {found}, but this release supports format {supported}")
            }
            Self::Damaged(damages) => write!(
                f,
                "the store is damaged; {}; run `folio inspect` to list all damage, and `folio repair` to copy \
                 what is intact",
                damages.iter().map(Damage::to_string).collect::<Vec<_>>().join("; ")
            ),
            Self::Options(reason) => write!(f, "{reason}"),
            Self::Io { path, error } => {
                write!(f, "failed to open {path}: {error}{}", missing_directory_hint(error))
            }
            Self::MetadataMissing { path } => write!(
                f,
                "{path} is missing or empty, but the log beside it needs its metadata; restore the file, or run \
                 `folio inspect` and `folio repair`"
            ),
            Self::Backup { path } => write!(
                f,
                "{path} is a backup, whose store is {path}/data; to restore it, run `folio restore`, or copy that \
                 directory and use the copy"
            ),
            Self::FilesMissing { path } => write!(
                f,
                "{path} had a store, as its file LOCK shows, but the store's files are missing; restore them, or \
                 empty the directory to start a new store"
            ),
        }
    }
}

impl Error for OpenError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Io { error, .. } => error.source(),
            _ => None,
        }
    }
}

fn missing_directory_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::NotFound { "; check that the directory exists" } else { "" }
}

impl OpenError {
    /// Returns `true` if the store is locked, so opening it may succeed once its current user closes it.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Locked { .. })
    }

    /// Returns the error with its `path` field set, if the variant has one.
    #[doc(hidden)]
    #[must_use]
    pub fn with_path(mut self, location: impl fmt::Display) -> Self {
        match &mut self {
            Self::Locked { path }
            | Self::NotFound { path }
            | Self::MetadataMissing { path }
            | Self::Backup { path }
            | Self::FilesMissing { path }
            | Self::NotAStore { path, .. }
            | Self::Format { path, .. }
            | Self::Io { path, .. } => *path = location.to_string(),
            Self::Damaged(_) | Self::Options(_) => {}
        }
        self
    }
}

/// Creates an [`OpenError::Io`] with an empty path, which the caller fills in.
impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Io { path: String::new(), error }
    }
}
