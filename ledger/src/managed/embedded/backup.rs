//! Backs up the store of a factory.

use std::path::Path;

use crate::managed::LedgerFactory;
use crate::storage::backup::{BackupError, BackupReport, BackupSource, back_up};

impl LedgerFactory {
    /// Backs the store up to `directory` while it is in use. Blocks until the backup is durable.
    ///
    /// `directory/data` then has the store as a crash at the start of this call would have left it, with every
    /// completed append and every [flushed](crate::ManagedCursor::flush) acknowledgement. To restore it, open a copy.
    /// That fails if the copy is incomplete or damaged, and gives later entries positions that were never used.
    /// Each backup sets its own metadata key `restored` to a new random `u64` in decimal text, so a restore shows.
    ///
    /// The directory must be new, empty, or a backup of this store, in which case only the changes are copied. A last
    /// backup that may have data which the store lacks is [kept](BackupReport::kept_backup). To tell that, the store
    /// counts its backups under the metadata key `folio-backups`.
    ///
    /// Do not call this from a callback, whose thread the backup may need.
    ///
    /// # Errors
    /// Fails if the factory was not [opened on a directory](Self::open_dir), or is closed meanwhile. See
    /// [`BackupError`] for the other causes. After an error or a crash, the earlier backup is intact, and the next call
    /// reuses what this one has copied.
    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport, BackupError> {
        let source = self.backup_source()?;
        back_up(directory.as_ref(), &mut |request| source.answer(request), &mut |_| ())
    }

    /// Returns the store's side of a backup, for the server's admin API.
    #[doc(hidden)]
    pub fn backup_source(&self) -> Result<&BackupSource, BackupError> {
        self.owned().and_then(|owned| owned.backup.as_ref()).ok_or(BackupError::Unsupported)
    }
}
