//! Holds a managed ledger in a store that is repaired in place.

use folio_log::storage::ask;

use super::factory::LedgerFactory;
use super::record::HELD_PROPERTY;
use crate::error::LedgerOpenError;
use crate::storage::Expected;

impl LedgerFactory {
    /// Exempts all entries of `name` from trimming until they are [released](crate::ManagedLedger::release_rescued).
    ///
    /// This is [`must_hold`](crate::SalvagedLedger::must_hold) for a store that is repaired in place. No process may
    /// have the managed ledger open. `reason` becomes the property `folio.held`, which is otherwise empty. An
    /// existing hold keeps its reason.
    ///
    /// # Errors
    /// Fails if the managed ledger is open in this factory, missing or damaged, or if the metadata store fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, the managed ledger may still be held.
    pub async fn hold(&self, name: &str, reason: &str) -> Result<(), LedgerOpenError> {
        let _reserved = self.register(name)?;
        let stores = self.stores();

        let found = stores.load_record(name).await?.filter(|(record, _)| !record.is_deleted);
        let (mut record, version) = found.ok_or(LedgerOpenError::NotFound)?;
        if record.is_held() {
            return Ok(());
        }

        record.hold();
        record.properties.insert(HELD_PROPERTY.to_owned(), reason.to_owned());
        record.revision += 1;

        let change = record.to_change(name, Expected::Version(version));
        ask(|done| stores.metadata.commit(vec![change], done)).await?;
        Ok(())
    }
}
