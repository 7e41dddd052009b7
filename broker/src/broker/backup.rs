//! Backs up a running broker.

use std::path::Path;

use folio_ledger::{BackupError, BackupReport};

use super::Broker;

impl Broker {
    /// Backs the running broker up to `directory`. Blocks until the backup is durable.
    ///
    /// `directory/data` then has the topics, subscriptions and transactions as a crash at the start of this call would
    /// have left them. That includes every completed send and commit, but the messages that were acknowledged in the
    /// last second may be redelivered. To restore the backup, open a copy of that directory.
    ///
    /// `directory` must be new, empty, or a backup of this store, in which case only the changes are copied. Call this
    /// on a thread that may block, and not from one of the broker's callbacks.
    ///
    /// ```no_run
    /// let broker = folio_broker::Broker::open("data")?;
    /// let report = broker.backup("/mnt/backup/orders")?;
    /// println!("copied {} of {} bytes", report.copied_bytes, report.total_bytes);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the broker was not [opened on a directory](Self::open), or is closed meanwhile. See [`BackupError`] for
    /// the other causes. After an error or a crash, the earlier backup is intact, and the next call reuses what this
    /// one has copied.
    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport, BackupError> {
        self.ledger_factory().backup(directory)
    }
}
