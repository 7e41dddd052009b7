//! Storage errors.

use std::error::Error;
use std::fmt;

use crate::position::Position;

/// An error returned by a log store or a metadata store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreError {
    /// No ledger with this ID exists.
    NoSuchLedger(i64),
    /// A ledger with this ID already exists.
    Exists(i64),
    /// An owner with a newer epoch has taken over. The caller must stop writing.
    Fenced {
        /// The epoch of the newest owner.
        epoch: u64,
    },
    /// The ledger is permanently closed to appends.
    LedgerClosed {
        /// The last entry ID, or -1 if the ledger is empty.
        last: i64,
    },
    /// The batch does not start at the ledger's next entry ID. Nothing was stored.
    OutOfOrder {
        /// The ledger's next entry ID.
        expected: i64,
    },
    /// The entry does not exist or is not confirmed yet.
    NoSuchEntry(Position),
    /// An entry, batch, group name, key or value exceeds the store's size limit. Nothing was stored.
    TooLarge {
        /// The actual size, in bytes.
        bytes: usize,
        /// The maximum size, in bytes.
        most: usize,
    },
    /// The store has reached its maximum number of ledgers. Nothing was stored.
    ///
    /// A file store has a maximum only while it cannot write its archive, and logs the cause of that.
    TooManyLedgers,
    /// The request is invalid for the given reason.
    Invalid(&'static str),
    /// The request queue is full. Nothing was stored, and the request can be retried.
    Busy,
    /// The store is out of space, because a disk is full or a quota is reached. Nothing was stored.
    ///
    /// Reads still work, and the request can be retried once space is available.
    Full,
    /// The operating system's limit on open files was reached. Nothing was stored or read.
    ///
    /// The request can be retried once other files are closed.
    TooManyFiles,
    /// The requested data is corrupt or missing.
    Damaged(Damage),
    /// A compare-and-set precondition failed. None of the commit's changes were applied.
    Conflict {
        /// The first key whose precondition failed.
        key: String,
        /// The key's stored version, or `None` if the key does not exist.
        found: Option<u64>,
    },
    /// A write or sync failed, and the store rejects further writes until it is reopened.
    ///
    /// Requests that were in flight may or may not have been persisted.
    Failed(String),
    /// A read failed for the given reason. It can be retried.
    ReadFailed(String),
    /// The store was opened read-only.
    ReadOnly,
    /// The store is shut down.
    Shut,
    /// The request may or may not have been applied.
    ///
    /// A remote store did not answer, the store dropped the request without completing it, or the store has
    /// not yet rolled back a partial write to a full disk.
    Dropped,
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchLedger(ledger) => write!(f, "ledger {ledger} does not exist"),
            Self::Exists(ledger) => write!(f, "ledger {ledger} already exists"),
            Self::Fenced { epoch } => write!(f, "the ledger is fenced by a newer owner with epoch {epoch}"),
            Self::LedgerClosed { last } => write!(f, "the ledger is closed; its last entry is {last}"),
            Self::OutOfOrder { expected } => {
                write!(f, "append is out of order: the next entry ID must be {expected}")
            }
            Self::NoSuchEntry(position) => {
                write!(f, "entry {position} does not exist or is not confirmed yet")
            }
            Self::TooLarge { bytes, most } => {
                write!(f, "{bytes} bytes exceed the store's limit of {most} bytes")
            }
            Self::TooManyLedgers => write!(f, "the store has reached its maximum number of ledgers"),
            Self::Invalid(reason) => write!(f, "{reason}"),
            Self::Busy => write!(f, "the store's request queue is full; retry later"),
            Self::Full => {
                write!(f, "the store is out of space; add disk space or quota, or let consumers catch up")
            }
            Self::TooManyFiles => {
                write!(f, "too many open files; raise the process limit or lower `max_open_files`")
            }
            Self::Damaged(damage) => write!(f, "{damage}"),
            Self::Conflict { key, found } => {
                write!(f, "version conflict on key {key:?}: {}", describe_version(*found))
            }
            Self::Failed(cause) => write!(f, "the store failed and must be reopened: {cause}"),
            Self::ReadFailed(cause) => write!(f, "storage read failed: {cause}"),
            Self::ReadOnly => write!(f, "the store is read-only"),
            Self::Shut => write!(f, "the store is shut down"),
            Self::Dropped => {
                write!(f, "the store did not answer the request; it may or may not have been applied")
            }
        }
    }
}

impl Error for StoreError {}

impl StoreError {
    /// Returns `true` if the failure is temporary, so the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Busy
            | Self::Full
            | Self::TooManyFiles
            | Self::TooManyLedgers
            | Self::ReadFailed(_)
            | Self::Dropped => true,
            Self::NoSuchLedger(_)
            | Self::Exists(_)
            | Self::Fenced { .. }
            | Self::LedgerClosed { .. }
            | Self::OutOfOrder { .. }
            | Self::NoSuchEntry(_)
            | Self::TooLarge { .. }
            | Self::Invalid(_)
            | Self::Damaged(_)
            | Self::Conflict { .. }
            | Self::Failed(_)
            | Self::ReadOnly
            | Self::Shut => false,
        }
    }
}

#[cfg(not(any(loom, shuttle)))]
impl StoreError {
    /// Creates a [`Failed`](Self::Failed) error for an unrecoverable write or sync failure.
    pub(crate) fn failed(context: &str, error: &std::io::Error) -> Self {
        Self::Failed(format!("{context}: {error}"))
    }

    /// Creates a [`ReadFailed`](Self::ReadFailed) error from an I/O error.
    #[doc(hidden)]
    pub fn read_failed(context: &str, error: &std::io::Error) -> Self {
        Self::ReadFailed(format!("{context}: {error}"))
    }
}

fn describe_version(found: Option<u64>) -> String {
    found.map_or("the key does not exist".to_owned(), |version| format!("the stored version is {version}"))
}

/// The description and location of corrupt or missing data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The position of the affected entry, if known. For a write-ahead log, use [`index`](Self::index).
    pub position: Option<Position>,
    /// The affected metadata key, if known. For a write-ahead log, use [`log`](Self::log).
    pub key: Option<String>,
    /// The file name. Empty if a whole file is missing and its name is unknown.
    pub file: String,
    /// The byte offset in the file. It is 0 for metadata, a file header or a whole file.
    pub offset: u64,
    /// A human-readable description of the problem.
    pub what: &'static str,
}

impl Damage {
    /// The ledger ID that marks damage to a write-ahead log. The key is then its name, and the entry ID an index.
    ///
    /// Fields of their own would enlarge the result of every storage request.
    const IN_LOG: i64 = -1;
    /// No entry of a write-ahead log has this index.
    const NO_INDEX: u64 = u64::MAX;

    /// Creates a description of a problem with a whole file or object, for implementations of the stores.
    pub fn new(file: impl Into<String>, what: &'static str) -> Self {
        Self { position: None, key: None, file: file.into(), offset: 0, what }
    }

    /// Sets the position of the affected entry.
    #[must_use]
    pub fn with_position(self, position: Position) -> Self {
        Self { position: Some(position), ..self }
    }

    /// Returns the name of the affected write-ahead log, if known.
    pub fn log(&self) -> Option<&str> {
        self.position.filter(|position| position.ledger == Self::IN_LOG).and(self.key.as_deref())
    }

    /// Returns the index of the affected entry of a write-ahead log, if known.
    pub fn index(&self) -> Option<u64> {
        let position = self.log().and(self.position)?;
        Some(position.entry.cast_unsigned()).filter(|&index| index != Self::NO_INDEX)
    }

    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn in_log(self, name: &str, index: Option<u64>) -> Self {
        let position =
            Position { ledger: Self::IN_LOG, entry: index.unwrap_or(Self::NO_INDEX).cast_signed() };
        Self { key: Some(name.to_owned()), ..self.with_position(position) }
    }

    /// Writes what is damaged, if that is known.
    fn write_subject(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = self.log() {
            if let Some(index) = self.index() {
                write!(f, "entry {index} of ")?;
            }
            return write!(f, "the log {name:?} is damaged: ");
        }

        if let Some(position) = self.position {
            write!(f, "entry {position} is damaged: ")?;
        }
        if let Some(key) = &self.key {
            // A damaged key can contain control characters.
            write!(f, "the value of {} is damaged: ", key.escape_debug())?;
        }
        Ok(())
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_subject(f)?;
        if self.file.is_empty() {
            return write!(f, "{} in an unknown file", self.what);
        }
        write!(f, "{} in {}", self.what, self.file.escape_debug())?;
        // No record starts at offset 0, which stands for metadata, a header or the whole file.
        if self.offset != 0 {
            write!(f, " at offset {}", self.offset)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_message_names_position_file_and_offset() {
        let whole_file = Damage::new("a", "checksum mismatch");
        assert_eq!(whole_file.to_string(), "checksum mismatch in a");
        let damage = Damage { offset: 512, ..whole_file.with_position(Position { ledger: 7, entry: 12 }) };
        let message = StoreError::Damaged(damage.clone()).to_string();
        assert_eq!(message, "entry 7:12 is damaged: checksum mismatch in a at offset 512");
        let lost = Damage { position: None, file: String::new(), ..damage.clone() };
        assert_eq!(lost.to_string(), "checksum mismatch in an unknown file");
        let value = Damage { position: None, key: Some("k".into()), offset: 0, ..damage };
        assert_eq!(value.to_string(), "the value of k is damaged: checksum mismatch in a");
    }
}
