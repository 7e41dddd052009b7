//! Replaces the properties of closed managed ledgers with an application's own metadata values.

use folio_log::storage::ask;

use super::factory::LedgerFactory;
use crate::error::LedgerOpenError;
use crate::storage::{Change, Expected};

impl LedgerFactory {
    /// Removes all properties of the managed ledgers `names`, and applies `changes` in the same commit.
    ///
    /// This moves data from properties to keys of the metadata store atomically. It opens no managed ledger,
    /// so it needs no space in the log. Like an [open](Self::open), it first checks that the stores belong
    /// together.
    ///
    /// # Errors
    /// Fails, and changes nothing, if one of the managed ledgers is open, missing or damaged, or if the
    /// metadata store rejects the commit.
    ///
    /// # Cancel safety
    /// If the future is dropped, the commit may still be applied.
    pub async fn move_properties(
        &self,
        names: &[String],
        mut changes: Vec<Change>,
    ) -> Result<(), LedgerOpenError> {
        let _reserved = names.iter().map(|name| self.register(name)).collect::<Result<Vec<_>, _>>()?;
        let stores = self.stores();
        let now = self.parts().cache.clock().now();
        self.pairing().ensure_paired(&stores, self.ids(), now, self.defaults().metadata_timeout).await?;

        for name in names {
            let (mut record, version) = stores.load_record(name).await?.ok_or(LedgerOpenError::NotFound)?;
            record.properties.clear();
            record.revision += 1;
            changes.push(record.to_change(name, Expected::Version(version)));
        }

        ask(|done| stores.metadata.commit(changes, done)).await?;
        Ok(())
    }
}
