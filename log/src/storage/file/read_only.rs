//! Reading a store on the caller's thread.

use bytes::Bytes;
use folio_sync::Arc;

use super::ballast::BALLAST_FILE;
use super::{FileOptions, OpenError, OpenReport, Shared, opening, segment};
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::log::{LedgerInfo, LogSummary, ReadLimits};

/// Returns `true` for the name of any file that a store writes, except its lock.
pub(crate) fn is_store_file(name: &str) -> bool {
    segment::parse_name(name).is_some() || segment::parse_index_name(name).is_some() || name == BALLAST_FILE
}

/// A store that is open only for blocking reads. Unlike a `FileStorage`, it needs no code of the writer's thread.
pub(crate) struct ReadOnlyStore<D: Directory>(Arc<Shared<D>>);

impl<D: Directory> ReadOnlyStore<D> {
    pub(crate) fn open(directory: D) -> Result<(Self, OpenReport), OpenError> {
        let options = FileOptions { read_only: true, ..FileOptions::default() };
        let (shared, _, report) = opening::open(directory, options)?;
        Ok((Self(shared), report))
    }

    pub(crate) fn summary(&self) -> Result<LogSummary, StoreError> {
        self.0.summary()
    }

    pub(crate) fn list(&self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        self.0.list(group)
    }

    pub(crate) fn read(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        self.0.read(ledger, first, limits)
    }
}
