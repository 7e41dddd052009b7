//! Lists the stored managed ledgers without opening them.

use folio_sync::Arc;

use super::factory::LedgerFactory;
use super::pairing::readable_record;
use super::stores::Stores;
use super::{parse_record_key, record_key};
use crate::encoding::Properties;
use crate::error::LedgerOpenError;
use crate::future::ask;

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
    /// Whether it has an open ledger: it is in use, or its last owner did not close it.
    pub has_open_ledger: bool,
}

impl LedgerFactory {
    /// Returns a summary of every stored managed ledger, sorted by name, without opening any.
    ///
    /// One whose metadata is damaged or has a newer format is listed with only its name.
    ///
    /// # Errors
    /// Fails if the metadata store fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn list(&self) -> Result<Vec<StoredLedger>, LedgerOpenError> {
        let parts = self.parts();
        let stores = Stores { log: Arc::clone(&parts.log), metadata: Arc::clone(&parts.metadata) };
        let mut listed = Vec::new();
        for (key, _) in ask(|done| stores.metadata.list(&record_key(""), done)).await? {
            let Some(name) = parse_record_key(&key) else { continue };
            let mut summary = StoredLedger { name: name.to_owned(), ..StoredLedger::default() };
            match readable_record(&stores, name).await {
                // A record without ledgers was never opened successfully, or has been deleted meanwhile.
                Ok(Some(record)) if record.is_deleted || record.ledgers.last().is_none() => continue,
                Ok(Some(record)) => {
                    let filled = record.ledgers.iter().filter(|ledger| ledger.entries > 0);
                    summary.closed_at_ms = filled.map(|ledger| ledger.closed_at).collect();
                    summary.has_open_ledger = record.ledgers.last().is_some_and(|last| last.closed_at == 0);
                    summary.properties = record.properties;
                }
                // The owner changed the record while its pages were read.
                Err(LedgerOpenError::Contended) => summary.has_open_ledger = true,
                Ok(None) => {}
                Err(error) => return Err(error),
            }
            listed.push(summary);
        }
        Ok(listed)
    }
}
