//! The error into which all others of this crate convert.

use folio_cache::CacheOptionsError;
use folio_log::storage::ParsePositionError;

use crate::cursor::{CursorError, ScanError};
use crate::error::{AppendError, ConfigError, LedgerError, LedgerOpenError, ReadError};
#[cfg(not(any(loom, shuttle)))]
use crate::managed::StartError;
#[cfg(not(any(loom, shuttle)))]
use crate::repair::{ImportError, RepairError};
use crate::storage::StoreError;
#[cfg(not(any(loom, shuttle)))]
use crate::storage::{OpenError, backup::BackupError};

/// Any error of this crate.
///
/// Each operation returns an error of its own, which `?` converts into this one. Its text and its source are those of
/// the error that it holds.
///
/// ```
/// use folio_ledger::{Error, LedgerFactory, wait};
///
/// fn main() -> Result<(), Error> {
///     let factory = LedgerFactory::in_memory()?;
///     let ledger = wait(factory.ledger("orders"))?;
///     wait(ledger.append_future("hello".into()))?;
///     Ok(wait(factory.close())?)
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The options are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The options of a cache are invalid.
    #[error(transparent)]
    Cache(#[from] CacheOptionsError),
    /// A text is not a position.
    #[error(transparent)]
    Position(#[from] ParsePositionError),
    /// A factory could not be started.
    #[cfg(not(any(loom, shuttle)))]
    #[error(transparent)]
    Start(#[from] StartError),
    /// A managed ledger could not be opened.
    #[error(transparent)]
    Open(#[from] LedgerOpenError),
    /// An operation on an open managed ledger failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    /// An append failed.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A scan failed.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// A cursor operation failed.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// A direct request to a store failed.
    #[error(transparent)]
    Storage(#[from] StoreError),
    /// A backup failed.
    #[cfg(not(any(loom, shuttle)))]
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A repair failed.
    #[cfg(not(any(loom, shuttle)))]
    #[error(transparent)]
    Repair(#[from] RepairError),
    /// An import failed.
    #[cfg(not(any(loom, shuttle)))]
    #[error(transparent)]
    Import(#[from] ImportError),
}

#[cfg(not(any(loom, shuttle)))]
impl From<OpenError> for Error {
    fn from(error: OpenError) -> Self {
        Self::Start(error.into())
    }
}

impl Error {
    /// Returns `true` if the same call may succeed later.
    ///
    /// Returns `false` for the errors of starting a factory, and of backups, repairs and imports.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Open(error) => error.is_retryable(),
            Self::Ledger(error) => error.is_retryable(),
            Self::Append(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Scan(error) => error.is_retryable(),
            Self::Cursor(error) => error.is_retryable(),
            Self::Storage(error) => error.is_retryable(),
            Self::Config(_) | Self::Cache(_) | Self::Position(_) => false,
            #[cfg(not(any(loom, shuttle)))]
            Self::Start(_) | Self::Backup(_) | Self::Repair(_) | Self::Import(_) => false,
        }
    }
}
