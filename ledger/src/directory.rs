//! Opening a factory on a data directory, which may be a copy of a backup that must be checked first.

use std::path::Path;

use crate::managed::{FactoryBuilder, LedgerFactory, StartError};
use crate::repair::adopt_if_backup;

impl FactoryBuilder {
    /// Opens the store in the directory `path`, and creates both if necessary.
    ///
    /// Blocks while the store is recovered. The first open of a [backup](LedgerFactory::backup) verifies all of it.
    ///
    /// # Errors
    /// Fails if an option is invalid, or if the store is open elsewhere, damaged or inaccessible. A directory
    /// that has unrelated files and no store is refused, and so is one whose store has lost all its files.
    pub fn open(self, path: impl AsRef<Path>) -> Result<LedgerFactory, StartError> {
        self.open_path(path.as_ref(), adopt_if_backup)
    }
}

impl LedgerFactory {
    /// Opens the store in the directory `path` with default settings, and creates both if necessary.
    ///
    /// The factory owns its threads, which run until it is [closed](Self::close), or until it and all its
    /// managed ledgers are dropped.
    ///
    /// # Errors
    /// See [`FactoryBuilder::open`].
    pub fn open_dir(path: impl AsRef<Path>) -> Result<Self, StartError> {
        Self::builder().open(path)
    }
}
