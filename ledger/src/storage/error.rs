//! Why a store did not do what it was asked.

use std::fmt;

use crate::position::Position;

/// Why a store did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// There is no ledger of this number.
    #[error("ledger {0} does not exist")]
    NoSuchLedger(i64),
    /// There is a ledger of this number already.
    #[error("ledger {0} already exists")]
    Exists(i64),
    /// A newer owner has come, with this epoch: the caller is to stop.
    #[error("the ledger is fenced by a newer owner with epoch {epoch}")]
    Fenced {
        /// The newest owner's.
        epoch: u64,
    },
    /// The ledger is closed for good; its last entry is this, -1 if it has none.
    #[error("the ledger is closed; its last entry is {last}")]
    LedgerClosed {
        /// The last entry's number.
        last: i64,
    },
    /// The first entry of a batch must be the one after the last that was appended: nothing of the batch is kept.
    #[error("append is out of order: the next entry ID must be {expected}")]
    OutOfOrder {
        /// The number of the entry that is next.
        expected: i64,
    },
    /// There is no such entry, or it is not confirmed yet.
    #[error("entry {0} does not exist or is not confirmed yet")]
    NoSuchEntry(Position),
    /// An entry, a batch, a key or a value is larger than the store takes: nothing of it is kept.
    #[error("{bytes} bytes exceed the store's limit of {most} bytes")]
    TooLarge {
        /// How large it is, in bytes.
        bytes: usize,
        /// How large it may be.
        most: usize,
    },
    /// There are as many ledgers as may be.
    #[error("the store has reached its maximum number of ledgers")]
    TooManyLedgers,
    /// The caller asks for what makes no sense, in words.
    #[error("{0}")]
    Invalid(&'static str),
    /// As much is waiting as may: nothing is kept; it may be asked again later.
    #[error("the store's request queue is full; retry later")]
    Busy,
    /// There is no room left: nothing is kept. It may be asked again when there is; reads go on.
    #[error("the store is out of space; free disk space or let consumers catch up")]
    Full,
    /// The system lets no more files be open: nothing is kept, nothing is read. It may be asked again when others are closed.
    #[error("too many open files; raise the process limit or lower `max_open_files`")]
    TooManyFiles,
    /// What is stored is damaged, and is not given out.
    #[error("{0}")]
    Damaged(Damage),
    /// The value of a key has another version: nothing of the changes is made.
    #[error("version conflict on key {key:?}: {}", describe_version(*.found))]
    Conflict {
        /// The first key whose version is another.
        key: String,
        /// Its version; none if it has no value.
        found: Option<u64>,
    },
    /// A write or a sync failed. What was on its way may be kept or not; nothing more is taken until the store is opened again.
    #[error("the store failed and must be reopened: {0}")]
    Failed(String),
    /// A read failed, in words; it may be asked again.
    #[error("storage read failed: {0}")]
    ReadFailed(String),
    /// The store is open for reading only.
    #[error("the store is read-only")]
    ReadOnly,
    /// The store is shut.
    #[error("the store is shut down")]
    Shut,
    /// The store dropped the call unanswered, or has yet to take back what found no room: what was asked may be done or not.
    #[error("the store dropped the request; it may or may not have been applied")]
    Dropped,
}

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

/// Stores that wait for files say so.
#[cfg(not(any(loom, shuttle)))]
impl StoreError {
    /// A write or a sync that failed for good.
    pub(crate) fn failed(what: &str, error: &std::io::Error) -> Self {
        Self::Failed(format!("{what}: {error}"))
    }

    /// A read that failed.
    pub(crate) fn read_failed(what: &str, error: &std::io::Error) -> Self {
        Self::ReadFailed(format!("{what}: {error}"))
    }
}

fn describe_version(found: Option<u64>) -> String {
    found.map_or("the key does not exist".to_owned(), |version| format!("the stored version is {version}"))
}

/// What is damaged, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The entry, where it is known which.
    pub position: Option<Position>,
    /// The key of a value of the metadata, where it is known which.
    pub key: Option<String>,
    /// The file; empty where a whole file is missing and it is not known which.
    pub file: String,
    /// Where in the file.
    pub offset: u64,
    /// In words.
    pub what: &'static str,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(position) = self.position {
            write!(f, "entry {position} is damaged: ")?;
        }
        if let Some(key) = &self.key {
            // A damaged key can contain control characters.
            write!(f, "the value of {} is damaged: ", key.escape_debug())?;
        }
        let file = if self.file.is_empty() { "a file that is not there" } else { &self.file };
        write!(f, "{} in {file} at {}", self.what, self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_tells_ledger_entry_file_and_offset() {
        let damage = Damage {
            position: Some(Position { ledger: 7, entry: 12 }),
            key: None,
            file: "a".into(),
            offset: 512,
            what: "a checksum is wrong",
        };
        let told = StoreError::Damaged(damage.clone()).to_string();
        assert_eq!(told, "entry 7:12 is damaged: a checksum is wrong in a at 512");
        let lost = Damage { position: None, file: String::new(), ..damage.clone() };
        assert_eq!(lost.to_string(), "a checksum is wrong in a file that is not there at 512");
        let value = Damage { position: None, key: Some("k".into()), offset: 0, ..damage };
        assert_eq!(value.to_string(), "the value of k is damaged: a checksum is wrong in a at 0");
    }
}
