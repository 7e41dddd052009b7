//! Reads and rewrites the values of a cluster's catalogue, which may be too damaged to load.

use bytes::Bytes;
use folio_broker::ledger::storage::{Change, Expected, MetadataStore, StoreError};
use folio_broker::ledger::{ask, wait};
use serde_json::Value;

use super::{FORMAT, HEAD, Head, RECORDS};
use crate::catalog::SalvagedValues;
use crate::util::concurrently;

/// The undecoded records of a catalogue that is repaired in place. No broker may be running. All methods block.
pub struct RawCatalog {
    records: SalvagedValues,
    /// Whether the head would keep the catalogue from loading.
    needs_new_head: bool,
}

impl RawCatalog {
    /// Reads the catalogue. Fails if it has a later format, in which valid records could look damaged.
    pub fn read(store: &dyn MetadataStore) -> Result<Self, StoreError> {
        let keys = wait(ask(|done| store.list(RECORDS, done)))?;
        let reads = keys.into_iter().map(|(key, _)| async move {
            let stored = ask(|done| store.get(&key, done)).await?;
            Ok::<_, StoreError>((key, stored.map(|stored| stored.value)))
        });
        let records = SalvagedValues::from_iter(wait(concurrently(reads.collect()))?);

        let needs_new_head = match wait(ask(|done| store.get(HEAD, done)))? {
            Some(stored) => !is_head_intact(&stored.value)?,
            None => !records.is_empty(),
        };
        Ok(Self { records, needs_new_head })
    }

    /// Returns the value of each record, by its metadata key.
    pub fn records(&self) -> &SalvagedValues {
        &self.records
    }

    /// Replaces or deletes each record that differs in `repaired`, and replaces a damaged or missing head.
    pub fn write(self, store: &dyn MetadataStore, repaired: &SalvagedValues) -> Result<(), StoreError> {
        // One commit for each key stays within etcd's limits. After an interruption, the remaining damage still keeps
        // the brokers from starting.
        let overwrite = |key, value| {
            let change = Change { key, expected: Expected::Any, value };
            wait(ask(|done| store.commit(vec![change], done)))
        };

        for (key, stored) in self.records {
            let value = repaired.get(&key).cloned().flatten();
            if value != stored {
                // The report is not printed if a later step fails, and a repetition cannot find this loss again.
                tracing::warn!(key, "discarding the settings of a damaged record");
                overwrite(key, value)?;
            }
        }

        if self.needs_new_head {
            // Only running brokers need the list of changes, so nothing is lost.
            tracing::warn!(key = HEAD, "replacing the damaged or missing head of the catalogue");
            overwrite(HEAD.to_owned(), Some(new_head()))?;
        }
        Ok(())
    }
}

/// Returns a head on which a cluster with any records can start.
pub(in crate::catalog) fn new_head() -> Bytes {
    let head = Head { format: FORMAT, sequence: 1, ..Head::default() };
    serde_json::json!(head).to_string().into()
}

pub(in crate::catalog) fn is_head_intact(stored: &[u8]) -> Result<bool, StoreError> {
    // A later format may have other fields, so the number is read on its own.
    let fields: Value = serde_json::from_slice(stored).unwrap_or_default();
    if let Some(format) = fields["format"].as_u64().filter(|format| *format > u64::from(FORMAT)) {
        return Err(StoreError::ReadFailed(format!("{HEAD} has format {format}; upgrade Folio")));
    }

    Ok(serde_json::from_slice::<Head>(stored).is_ok_and(|head| head.format == FORMAT && head.sequence > 0))
}
