//! How a store is opened, and what is said of it.

use std::time::Duration;
use std::{fmt, io};

use super::writer::deletion_reserve;
use crate::storage::error::Damage;
use crate::storage::inspect::METADATA_FILE;
use crate::storage::log::{Capabilities, Durability, FenceScope};

/// How a [`FileStorage`](super::FileStorage) is opened.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// What an append survives when it is answered: [`Synced`](Durability::Synced) by default, [`Written`](Durability::Written) or [`Memory`](Durability::Memory).
    ///
    /// With `Memory` an append is answered once it can be read, and written right after that. If the process dies, or the write fails, the entries of a ledger are lost from some entry on. After
    /// a failed write the store has failed, and says so to the next caller that asks for a change. Dropping the store writes everything first, and so does any request but an append.
    pub durability: Durability,
    /// The size of a segment in bytes; 64 MiB by default, at least 32 KiB, and a multiple of 4 KiB.
    ///
    /// A batch may have a quarter of it, an entry an eighth, the list of all ledgers a quarter; and there may be a ledger for each 300 bytes.
    /// The size may change from one opening to the next, as long as there are not too many ledgers for it.
    pub segment_bytes: u32,
    /// How large an entry may be in bytes, if that is less than the segment allows; 5 MiB by default, and not 0.
    pub max_entry_bytes: usize,
    /// How many bytes are written at once, unless a single batch has more; 4 MiB by default.
    pub max_write_bytes: usize,
    /// How many entries are written at once, unless a single batch has more; 65,536 by default.
    pub max_write_entries: usize,
    /// How many requests may wait, including those in progress; 65,536 by default, and not 0. More are refused as [`Busy`](crate::storage::StoreError::Busy).
    pub max_queued: usize,
    /// How many bytes of entries may wait, including those in progress, with 64 bytes counted for each entry beside its payload; 64 MiB by default.
    pub max_queued_bytes: usize,
    /// How long a write waits for more appends, at most; 0 by default.
    ///
    /// It ends early when there is as much as may be written at once, or may wait. No wait is needed for batching: appends that arrive during a sync go with the next one.
    pub linger: Duration,
    /// How many segment files may be open at once; 256 by default, at least 4.
    ///
    /// More are open only while more reads than that are in progress, each in a file of its own. The lock file is open besides, and briefly a file that is made or read beside a segment.
    pub max_open_files: usize,
    /// Changes nothing, not even what a crash left; false by default. A damaged store can be opened only this way.
    pub read_only: bool,
}

impl Default for FileOptions {
    fn default() -> Self {
        Self {
            durability: Durability::Synced,
            segment_bytes: 64 << 20,
            max_entry_bytes: 5 << 20,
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

/// One that is written, one that is made, one that is about to be written, one to be read.
const MIN_OPEN_FILES: usize = 4;
/// The smallest segment.
const MIN_SEGMENT_BYTES: u32 = 32 * 1024;

impl FileOptions {
    pub(crate) fn validate(&self) -> Result<Capabilities, OpenError> {
        if self.durability > Durability::Synced {
            return Err(OpenError::Options("durability is at most Synced: files are on one machine"));
        }
        if self.segment_bytes < MIN_SEGMENT_BYTES || !self.segment_bytes.is_multiple_of(4096) {
            return Err(OpenError::Options("segment_bytes is at least 32 KiB, and a multiple of 4 KiB"));
        }
        if self.max_queued == 0 || self.max_entry_bytes == 0 {
            return Err(OpenError::Options("max_queued and max_entry_bytes are not 0"));
        }
        if self.max_open_files < MIN_OPEN_FILES {
            return Err(OpenError::Options("max_open_files is at least 4"));
        }
        let bytes = self.segment_bytes as usize;
        let entry = self.max_entry_bytes.min(bytes / 8);
        Ok(Capabilities::new(self.durability, FenceScope::Group, entry, bytes / 4))
    }

    /// Returns the space in a segment that appends leave free, so that ledgers can be managed on a full disk.
    pub(crate) fn control_reserve(&self, ledgers: usize) -> usize {
        let bytes = self.segment_bytes as usize;
        (deletion_reserve(ledgers) + bytes / 32).max(bytes / 16)
    }

    /// Returns the part of the reserve that new ledgers and compaction leave for closes, recoveries and deletions.
    pub(crate) fn min_reserve(&self, ledgers: usize) -> usize {
        deletion_reserve(ledgers) + self.segment_bytes as usize / 64
    }

    /// How much room the deletions of all ledgers may take: with the list of them and a batch they fit into a segment.
    pub(crate) fn max_deletion_reserve(&self) -> usize {
        self.segment_bytes as usize / 16 * 3
    }

    /// How large the list of all ledgers may be.
    pub(crate) fn max_snapshot_bytes(&self) -> usize {
        self.segment_bytes as usize / 4
    }
}

/// What opening a store found.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct OpenReport {
    /// Something was being written as the store ended, and was cut off. What was answered as synced is not in it.
    pub cut: Option<Cut>,
    /// What is damaged; only ever in a store that is opened for reading only.
    pub damages: Vec<Damage>,
    /// How many ledgers there are.
    pub ledgers: usize,
    /// How many segments hold entries, the newest one among them.
    pub segments: usize,
    /// How many segments were read because their index was not there.
    pub scanned: usize,
}

/// Where the log was cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// The file.
    pub file: String,
    /// The log ends here, in bytes from the beginning of the file.
    pub offset: u64,
    /// How many whole records were behind that.
    ///
    /// They were written at once with what is missing; or, if appends are not synced before they are answered, they may have been answered: then they are lost. A
    /// store that is opened for reading only has them still on disk.
    pub records: u64,
}

impl Cut {
    pub(crate) fn new(file: String, offset: u64, records: u64) -> Self {
        Self { file, offset, records }
    }
}

/// Why a store is not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// It is open elsewhere: in another process, or in this one by somebody who still has a factory, a ledger or a cursor.
    #[error(
        "{path} is open elsewhere; stop the other process, or drop this process's factory, ledgers and cursors first"
    )]
    Locked {
        /// The folder, or the file of metadata.
        path: String,
    },
    /// There is none, and none is to be made.
    #[error("there is no store in {path}")]
    NotFound {
        /// Where it was looked for.
        path: String,
    },
    /// The directory holds something else: no store is made there.
    #[error(
        "{path} is not a store: it contains the unrelated file {file}; use an empty directory, and name a metadata file in it {METADATA_FILE}"
    )]
    NotAStore {
        /// The folder.
        path: String,
        /// One of its files that no store has.
        file: String,
    },
    /// It is of another format.
    #[error("{path} has format {found}, but this release supports format {supported}")]
    Format {
        /// The folder, or the file of metadata.
        path: String,
        /// The version that is there.
        found: u32,
        /// The version that is known here.
        supported: u32,
    },
    /// It is damaged; it can be opened for reading only.
    #[error("the store is damaged; {}", .0.iter().map(Damage::to_string).collect::<Vec<_>>().join("; "))]
    Damaged(Vec<Damage>),
    /// The options make no sense, in words.
    #[error("{0}")]
    Options(&'static str),
    /// The system says so.
    #[error("failed to open {path}: {error}{}", missing_directory_hint(.error))]
    Io {
        /// The folder, or the file of metadata.
        path: String,
        /// What it says.
        #[source]
        error: io::Error,
    },
    /// The folder holds a paired log, but its metadata file is missing or empty.
    #[error(
        "{path} is missing or empty, but the log beside it needs its metadata; restore the file, or run `folio repair`"
    )]
    MetadataMissing {
        /// The metadata file.
        path: String,
    },
}

fn missing_directory_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::NotFound { "; check that the directory exists" } else { "" }
}

impl OpenError {
    /// Returns `true` if the store is locked, so opening it may succeed once its current user closes it.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Locked { .. })
    }

    /// The same, of what is here: whoever opens a store says so.
    pub(crate) fn with_path(mut self, place: impl fmt::Display) -> Self {
        match &mut self {
            Self::Locked { path }
            | Self::NotFound { path }
            | Self::MetadataMissing { path }
            | Self::NotAStore { path, .. }
            | Self::Format { path, .. }
            | Self::Io { path, .. } => *path = place.to_string(),
            Self::Damaged(_) | Self::Options(_) => {}
        }
        self
    }
}

/// Where it is, whoever opens the store says.
impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Io { path: String::new(), error }
    }
}
