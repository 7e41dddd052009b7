//! Multi-step operations on the two stores that opening and pairing share.

use std::collections::VecDeque;

use folio_log::storage::ask;
use folio_log::storage::callback::detach;
use folio_sync::Arc;

use super::batching::{CommitBatch, Pipeline};
use super::record::{DecodeError, LedgerRecord, VERSION};
use super::{parse_record_key, record_key};
use crate::cursor::cursor_key_prefix;
use crate::error::LedgerOpenError;
use crate::storage::{
    Change, FenceScope, LedgerInfo, LogStorage, MetadataLimits, MetadataStore, ReadLimits, StoreError,
    Versioned,
};

/// The maximum number of ledger deletions in flight, well below a store's queue limit.
pub(super) const DELETE_BATCH: usize = 1_024;

/// How much of a ledger is read to estimate its size.
const SAMPLE: ReadLimits = ReadLimits { entries: 65_536, bytes: 16 << 20 };

/// A key, its version when it was listed, and the result of reading it.
pub(super) type FetchedValue = ((String, u64), Result<Option<Versioned>, StoreError>);

#[derive(Clone)]
pub(super) struct Stores {
    pub(super) log: Arc<dyn LogStorage>,
    pub(super) metadata: Arc<dyn MetadataStore>,
}

impl Stores {
    /// Returns the names of the stored managed ledgers that start with `prefix`, in order.
    pub(super) async fn list_names(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        self.page_of_names(prefix, "", usize::MAX).await
    }

    /// Like [`list_names`](Self::list_names), but returns one [page](MetadataStore::list_page).
    pub(super) async fn page_of_names(
        &self,
        prefix: &str,
        from: &str,
        limit: usize,
    ) -> Result<Vec<String>, StoreError> {
        let keys =
            ask(|done| self.metadata.list_page(&record_key(prefix), &record_key(from), limit, done)).await?;
        Ok(keys.into_iter().filter_map(|(key, _)| parse_record_key(&key).map(str::to_owned)).collect())
    }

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
        let keys = record.ledgers.page_keys(record.id).collect();
        let mut reads = Pipeline::new(keys, |key: &String| ask(|done| self.metadata.get(key, done)));
        while let Some((_, page)) = reads.next().await {
            let Some(page) = page? else { break };
            pages.push(page.value);
        }

        // If commits are limited, a deletion removes the pages before the record, but after all ledgers.
        let may_lack_pages = record.is_deleted && self.metadata.limits() != MetadataLimits::UNLIMITED;
        if record.ledgers.load_pages(pages).is_none() && !may_lack_pages {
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

    /// Lists and reads the cursor keys of managed ledger `id`. Only a damaged value has an error of its own.
    pub(super) async fn fetch_cursor_values(&self, id: u64) -> Result<Vec<FetchedValue>, StoreError> {
        let keys = ask(|done| self.metadata.list(&cursor_key_prefix(id), done)).await?;
        let mut fetched = Vec::with_capacity(keys.len());
        let mut reads =
            Pipeline::new(keys, |(key, _): &(String, u64)| ask(|done| self.metadata.get(key, done)));
        while let Some((listed, value)) = reads.next().await {
            match value {
                Ok(_) | Err(StoreError::Damaged(_)) => fetched.push((listed, value)),
                Err(error) => return Err(error),
            }
        }
        Ok(fetched)
    }

    /// Commits `changes` in order, in as many commits as the store's limits require.
    pub(super) async fn commit_in_batches(&self, mut changes: VecDeque<Change>) -> Result<(), StoreError> {
        while !changes.is_empty() {
            let batch = CommitBatch::take(self.metadata.limits().for_batches(), &mut changes);
            ask(|done| self.metadata.commit(batch, done)).await?;
        }
        Ok(())
    }

    /// Deletes, in the background, the empty `ledgers` that the owner of `epoch` created but failed to list.
    ///
    /// Only a log with [`FenceScope::Ledger`] lets a fenced owner create them. A ledger is deleted only if
    /// the stored record shows that no commit can list it any more. The next open deletes any that remain.
    pub(super) fn discard_unlisted(self, name: &str, epoch: u64, mut ledgers: Vec<i64>) {
        if ledgers.is_empty() || self.log.capabilities().fences != FenceScope::Ledger {
            return;
        }

        let key = record_key(name);
        detach(async move {
            let Ok(stored) = ask(|done| self.metadata.get(&key, done)).await else { return };
            match stored.map(|stored| LedgerRecord::decode(&stored.value)) {
                None => {}
                // An empty ledger is never in a page, so the pages need not be loaded.
                Some(Ok(record)) if record.epoch != epoch => ledgers.retain(|&id| !record.references(id)),
                Some(_) => return,
            }

            for ledger in ledgers {
                let _best_effort = ask(|done| self.log.delete(ledger, epoch, done)).await;
            }
        });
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
}
