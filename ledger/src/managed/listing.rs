//! Lists the stored managed ledgers without opening them.

use super::batching::{Pipeline, spawn};
use super::factory::LedgerFactory;
use super::stores::Stores;
use crate::encoding::Properties;
use crate::error::{LedgerOpenError, MAX_NAME_BYTES};
use crate::storage::StoreError;

/// The number of names that a scan has in memory at once.
const PAGE_NAMES: usize = 1_024;

/// A summary of a stored managed ledger, returned by [`LedgerFactory::list`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredLedger {
    /// The managed ledger's name.
    pub name: String,
    /// Its [properties](crate::ManagedLedger::properties).
    pub properties: Properties,
    /// When each of its non-empty ledgers was closed, in milliseconds since the Unix epoch, oldest first.
    pub closed_at_ms: Vec<u64>,
    /// The IDs of the ledgers in `closed_at_ms`, in the same order.
    pub ledger_ids: Vec<i64>,
    /// The payload sizes of the ledgers in `closed_at_ms`, in the same order.
    pub ledger_bytes: Vec<u64>,
    /// Whether it has an open ledger: it is in use, or its last owner did not close it.
    pub has_open_ledger: bool,
    /// Set if its metadata is damaged or has a newer format. The other fields, except `name`, are then empty.
    pub error: Option<LedgerOpenError>,
}

impl LedgerFactory {
    /// Returns a summary of every stored managed ledger, sorted by name, without opening any.
    ///
    /// One whose metadata is damaged or has a newer format is listed with its [error](StoredLedger::error).
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn list(&self) -> Result<Vec<StoredLedger>, LedgerOpenError> {
        let mut listed = Vec::new();
        self.visit_stored("", |stored| listed.push(stored)).await?;
        Ok(listed)
    }

    /// Calls `visit` with each element of [`list`](Self::list) whose name starts with `prefix`, in order.
    ///
    /// This takes little memory if the store [lists in pages](crate::storage::MetadataStore::list_page). A managed
    /// ledger that is created or deleted during the call may or may not be visited.
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn visit_stored(
        &self,
        prefix: &str,
        visit: impl FnMut(StoredLedger),
    ) -> Result<(), LedgerOpenError> {
        self.visit_selected(prefix, |_| true, visit).await
    }

    /// Like [`visit_stored`](Self::visit_stored), but reads only the managed ledgers whose names `is_wanted` selects.
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn visit_selected(
        &self,
        prefix: &str,
        mut is_wanted: impl FnMut(&str) -> bool,
        mut visit: impl FnMut(StoredLedger),
    ) -> Result<(), LedgerOpenError> {
        let stores = self.stores();
        let mut next = (prefix.len() <= MAX_NAME_BYTES).then(String::new);
        while let Some(from) = next.take() {
            let mut names = stores.page_of_names(prefix, &from, PAGE_NAMES).await?;
            if names.len() == PAGE_NAMES {
                next = names.pop();
            }
            names.retain(|name| is_wanted(name));

            let mut reads =
                Pipeline::new(names, |name: &String| spawn(read_stored(stores.clone(), name.clone())));
            while let Some((_, stored)) = reads.next().await {
                if let Some(stored) = stored? {
                    visit(stored);
                }
            }
        }
        Ok(())
    }

    /// Returns the sorted names of the managed ledgers that start with `prefix`. Reads only their keys.
    ///
    /// The result includes those whose creation or deletion is unfinished, which [`find`](Self::find) omits.
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn names(&self, prefix: &str) -> Result<Vec<String>, LedgerOpenError> {
        if prefix.len() > MAX_NAME_BYTES {
            return Ok(Vec::new());
        }
        Ok(self.stores().list_names(prefix).await?)
    }

    /// Returns the first `limit` of the [`names`](Self::names) that are not less than `from`.
    ///
    /// Each call lists all names, unless the store [lists in pages](crate::storage::MetadataStore::list_page).
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn names_from(&self, from: &str, limit: usize) -> Result<Vec<String>, LedgerOpenError> {
        let mut names = self.stores().page_of_names("", from, limit).await?;
        names.truncate(limit);
        Ok(names)
    }

    /// Returns the element of [`list`](Self::list) for `name`, if there is one. Reads only that record.
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn find(&self, name: &str) -> Result<Option<StoredLedger>, LedgerOpenError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Ok(None);
        }
        read_stored(self.stores(), name.to_owned()).await
    }
}

async fn read_stored(stores: Stores, name: String) -> Result<Option<StoredLedger>, LedgerOpenError> {
    let record = stores.load_record(&name).await;
    let mut summary = StoredLedger { name, ..StoredLedger::default() };

    match record {
        Ok(None) => return Ok(None),
        // A record without ledgers was never opened successfully.
        Ok(Some((record, _))) if record.is_deleted || record.ledgers.last().is_none() => return Ok(None),
        Ok(Some((record, _))) => {
            for listed in record.ledgers.iter().filter(|listed| listed.entries > 0) {
                summary.closed_at_ms.push(listed.closed_at);
                summary.ledger_ids.push(listed.ledger);
                summary.ledger_bytes.push(listed.bytes);
            }
            summary.has_open_ledger = record.ledgers.last().is_some_and(|last| last.closed_at == 0);
            summary.properties = record.properties;
        }
        // The owner changed the record while its pages were read.
        Err(LedgerOpenError::Contended) => summary.has_open_ledger = true,
        Err(
            error @ (LedgerOpenError::Damaged
            | LedgerOpenError::Version { .. }
            | LedgerOpenError::Storage(StoreError::Damaged(_))),
        ) => summary.error = Some(error),
        Err(error) => return Err(error),
    }
    Ok(Some(summary))
}
