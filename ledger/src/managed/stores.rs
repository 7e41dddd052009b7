//! Multi-step operations on the two stores that opening and pairing share.

use folio_sync::Arc;

use super::record::{DecodeError, LedgerRecord, VERSION};
use super::record_key;
use crate::error::LedgerOpenError;
use crate::future::ask;
use crate::storage::{LedgerInfo, LogStorage, MetadataStore, ReadLimits, StoreError};

/// The maximum number of ledger deletions in flight, well below a store's queue limit.
pub(super) const DELETE_BATCH: usize = 1_024;

/// How much of a ledger is read to estimate its size.
const SAMPLE: ReadLimits = ReadLimits { entries: 65_536, bytes: 16 << 20 };

#[derive(Clone)]
pub(super) struct Stores {
    pub(super) log: Arc<dyn LogStorage>,
    pub(super) metadata: Arc<dyn MetadataStore>,
}

impl Stores {
    /// Reads a managed ledger's record with its pages, and the record's version.
    pub(super) async fn load_record(
        &self,
        name: &str,
    ) -> Result<Option<(LedgerRecord, u64)>, LedgerOpenError> {
        let Some(stored) = ask(|done| self.metadata.get(&record_key(name), done)).await? else {
            return Ok(None);
        };
        let mut record = LedgerRecord::decode(&stored.value).map_err(|error| match error {
            DecodeError::Damaged => LedgerOpenError::Damaged,
            DecodeError::Version(found) => LedgerOpenError::Version { found, known: VERSION },
        })?;
        let mut pages = Vec::new();
        for key in record.ledgers.page_keys(record.id) {
            let Some(page) = ask(|done| self.metadata.get(&key, done)).await? else { break };
            pages.push(page.value);
        }
        if record.ledgers.load_pages(pages).is_none() {
            // The owner may have trimmed the list since the record was read.
            self.check_version(name, stored.version).await?;
            return Err(LedgerOpenError::Damaged);
        }
        Ok(Some((record, stored.version)))
    }

    /// Fails with `Contended` unless the record still has this version.
    pub(super) async fn check_version(&self, name: &str, version: u64) -> Result<(), LedgerOpenError> {
        match ask(|done| self.metadata.get(&record_key(name), done)).await? {
            Some(stored) if stored.version == version => Ok(()),
            _ => Err(LedgerOpenError::Contended),
        }
    }

    pub(super) async fn list_ledgers(&self, name: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        ask(|done| self.log.list(name, done)).await
    }

    /// Fences and closes a ledger. Returns its number of entries and their total size.
    pub(super) async fn recover(&self, ledger: i64, epoch: u64) -> Result<(i64, u64), StoreError> {
        let entries = ask(|done| self.log.recover(ledger, epoch, done)).await? + 1;
        if entries == 0 {
            return Ok((0, 0));
        }
        if let Ok(Some(bytes)) = ask(|done| self.log.payload_bytes(ledger, done)).await {
            return Ok((entries, bytes));
        }
        // An unreadable entry must not prevent opening.
        let sample = ask(|done| self.log.read(ledger, 0, SAMPLE, done)).await.unwrap_or_default();
        let bytes: u64 = sample.iter().map(|entry| entry.len() as u64).sum();
        Ok((
            entries,
            bytes.saturating_mul(entries.cast_unsigned()).checked_div(sample.len() as u64).unwrap_or(0),
        ))
    }

    /// Fills in the sizes that earlier releases recorded as 0 after a crash.
    pub(super) async fn restore_sizes(&self, record: &mut LedgerRecord) {
        for listed in &mut record.ledgers.tail {
            if listed.entries > 0
                && listed.bytes == 0
                && let Ok(Some(bytes)) = ask(|done| self.log.payload_bytes(listed.ledger, done)).await
            {
                listed.bytes = bytes;
            }
        }
    }

    /// Deletes the remaining ledgers of a record that is marked as deleted.
    pub(super) async fn finish_deletion(&self, name: &str, record: &LedgerRecord) -> Result<(), StoreError> {
        let mut remaining = self.list_ledgers(name).await?;
        remaining.retain(|info| record.references(info.ledger));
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
