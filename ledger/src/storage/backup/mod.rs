//! Backups of an open store.
//!
//! Only [`BackupError`] and [`BackupReport`] are stable. The other items let the server put HTTP between the two sides.
//!
//! # Protocol
//!
//! The [source] takes a snapshot on the log's writer thread, between two commits: it pins the log's files, notes the
//! end of the active segment, and begins a read of the metadata. Neither store waits for the other, and the snapshot
//! is a state that a crash could have left. It lasts as long as its [lease](folio_log::unstable::Lease).
//!
//! The [copy] fetches the snapshot with small [requests](protocol), one at a time, into a staging directory. Once that
//! is verified and durable, it replaces the last backup in the [destination]. No file of that backup is ever written.
//! If it is not in the store's [history], it is kept instead.
//!
//! The backup's metadata records the [extent] of its log, against which a restore checks each file.

mod copy;
mod destination;
pub(crate) mod extent;
mod history;
mod inventory;
mod protocol;
mod session;
mod source;

use std::io;
use std::path::{Path, PathBuf};

pub use folio_log::unstable::{LOCK_FILE, MARKER_FILE};

pub use self::copy::{back_up, back_up_at};
pub use self::destination::{PREVIOUS, kept_name};
pub(crate) use self::destination::{
    STAGING, check_format, create_private_directory, list_names, private_file,
};
pub(crate) use self::inventory::INVENTORY_FILE;
pub use self::session::Exchange;
pub use self::source::BackupSource;
use super::{Damage, StoreError};

/// What a backup has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// The size of the backed-up log files and metadata values.
    pub total_bytes: u64,
    /// The part of `total_bytes` that was copied from the store, because the directory did not have it.
    pub copied_bytes: u64,
    /// The number of files that the backup's disk had damaged, and that were replaced.
    pub repaired_files: u64,
    /// If the last backup was moved to the subdirectory `kept-N` instead of being replaced, the number `N`.
    ///
    /// That backup may have data that the store lacks, as when the store was restored to an older state. No later
    /// backup removes it.
    pub kept_backup: Option<u32>,
}

/// How a backup shares the disk and the CPUs with the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// It works in small steps, and pauses after each.
    Throttled,
    /// It never pauses, and verifies what it writes instead of reading it back.
    Unthrottled,
}

/// The state of a running backup.
#[derive(Clone, Copy, Debug)]
pub enum Progress {
    /// The metadata is being copied.
    Metadata {
        /// The number of values so far.
        values: u64,
    },
    /// The log's unchanged files are being checked.
    Reusing {
        /// The number of files so far, whether they have changed or not.
        done_files: usize,
        /// The number of files in the log.
        total_files: usize,
    },
    /// The log's new and changed files are being copied.
    Log {
        /// The number of bytes so far.
        done_bytes: u64,
        /// The size of those files.
        total_bytes: u64,
    },
    /// The copy is being checked as a whole.
    Verifying,
}

/// An error from a backup. The directory still has a complete backup if it had one before.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The store is in memory, belongs to a cluster, or is a custom one.
    #[error("only a store in a data directory can be backed up")]
    Unsupported,
    /// The store is being backed up to another directory.
    #[error("another backup of this store is running; one that was killed ends after a minute")]
    InProgress,
    /// The directory cannot take this backup.
    #[error("cannot back up to {}: {reason}", .path.display())]
    Destination {
        /// The backup's directory.
        path: PathBuf,
        /// The cause, and its remedy.
        reason: String,
    },
    /// A file of the backup could not be written or read.
    #[error("cannot update {}: {error}", .path.display())]
    Io {
        /// The file or its directory.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// The copy has failed its verification.
    #[error(
        "the copy is damaged: {0}; check the store with `folio inspect`, and if that is sound, the backup's disk"
    )]
    Damaged(Damage),
    /// The store could not be read, or has ended the backup, for the given reason.
    #[error("{0}")]
    Source(String),
}

impl BackupError {
    /// Returns a function that attributes an I/O error to `path`.
    fn at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io { path: path.to_owned(), error }
    }
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> Self {
        Self::Source(error.to_string())
    }
}
