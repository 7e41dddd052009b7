//! Finishes the deletion of a managed ledger whose record is marked as deleted.
//!
//! Nothing can use such a record again, and every step tolerates having been done. Any number of factories may
//! therefore finish one deletion at once, even while its owner is still deleting it.

use std::collections::VecDeque;

use folio_log::storage::ask;

use super::batching::key_deletion;
use super::factory::LedgerFactory;
use super::record::LedgerRecord;
use super::record_key;
use super::stores::{DELETE_BATCH, Stores};
use crate::cursor::cursor_key_prefix;
use crate::error::{LedgerOpenError, MAX_NAME_BYTES};
use crate::storage::{Change, Expected, StoreError};

impl LedgerFactory {
    /// Frees what an interrupted [deletion](crate::ManagedLedger::delete) has left of the managed ledger `name`.
    ///
    /// Returns `false`, and changes nothing, if it is not being deleted. The candidates are the [`names`](Self::names)
    /// that [`find`](Self::find) omits. An attempt to open `name` also finishes its deletion.
    ///
    /// # Errors
    /// Fails if the record is damaged, if the stores do not belong together, or if one of them fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, another call continues the deletion.
    pub async fn finish_deletion(&self, name: &str) -> Result<bool, LedgerOpenError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Ok(false);
        }

        let stores = self.stores();
        let found = stores.load_record(name).await?.filter(|(record, _)| record.is_deleted);
        let Some((record, version)) = found else { return Ok(false) };

        // Another store's metadata must delete nothing from this log.
        let now = self.parts().cache.clock().now();
        self.pairing().ensure_paired(&stores, self.ids(), now, self.defaults().metadata_timeout).await?;

        stores.finish_deletion(name, &record, version).await?;
        Ok(true)
    }
}

impl Stores {
    /// Deletes the ledgers, the cursors and finally `version` of a record that is marked as deleted.
    pub(super) async fn finish_deletion(
        &self,
        name: &str,
        record: &LedgerRecord,
        version: u64,
    ) -> Result<(), StoreError> {
        self.delete_remaining_ledgers(name, record).await?;
        self.delete_cursors(record.id).await?;

        let key = record_key(name);
        let mut changes: VecDeque<_> = record.ledgers.delete_all_pages(record.id).collect();
        changes.push_back(Change { expected: Expected::Version(version), ..key_deletion(key) });
        match self.commit_in_batches(changes).await {
            // Another factory was faster.
            Err(StoreError::Conflict { .. }) => Ok(()),
            committed => committed,
        }
    }

    async fn delete_cursors(&self, id: u64) -> Result<(), StoreError> {
        loop {
            // List again, because an earlier owner may have written a cursor in the meantime.
            let keys = ask(|done| self.metadata.list(&cursor_key_prefix(id), done)).await?;
            if keys.is_empty() {
                return Ok(());
            }
            self.commit_in_batches(keys.into_iter().map(|(key, _)| key_deletion(key)).collect()).await?;
        }
    }

    async fn delete_remaining_ledgers(&self, name: &str, record: &LedgerRecord) -> Result<(), StoreError> {
        let mut remaining = self.list_ledgers(name).await?;

        remaining.retain(|info| {
            // The last owner may have created a ledger without listing it. No other owner has its epoch.
            let is_unlisted =
                info.ledger < record.unlisted_below || info.last < 0 && info.epoch == record.epoch;
            is_unlisted || record.references(info.ledger)
        });

        let delete = |ledger, epoch| ask(|done| self.log.delete(ledger, epoch, done));
        for batch in remaining.chunks(DELETE_BATCH) {
            let pending: Vec<_> =
                batch.iter().map(|info| (info.ledger, delete(info.ledger, record.epoch))).collect();
            for (ledger, deletion) in pending {
                let deleted = match deletion.await {
                    // No later owner can list this ledger again.
                    Err(StoreError::Fenced { epoch }) => delete(ledger, epoch).await,
                    deleted => deleted,
                };
                match deleted {
                    Ok(()) | Err(StoreError::NoSuchLedger(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}
