//! Moves the records of metadata format 2 from the properties of their [markers](super::marker) to keys.
//!
//! One commit stores all keys, removes the properties and raises the format, so after a crash a store is either
//! unchanged or migrated. Properties are thus always newer than a key of the same record, and replace it.

#[cfg(test)]
mod tests;

use folio_broker::ledger::storage::Change;
use folio_broker::ledger::{LedgerFactory, LedgerOpenError, Properties, StoredLedger};
use serde_json::Value;

use super::{FieldCheck, Key, Record, marker, shared};
use crate::error::Error;

impl Record {
    /// Decodes a record of format 2, which has one property for each field.
    pub(super) fn from_properties(properties: Properties) -> Self {
        let parse = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
        Self(properties.into_iter().map(|(field, text)| (field, parse(text))).collect())
    }
}

/// Migrates the records, if there are any. Changes nothing if one is damaged.
pub(super) async fn migrate(factory: &LedgerFactory, is_valid: FieldCheck) -> Result<(), Error> {
    let mut ledgers = Vec::new();
    factory.visit_stored(marker::PREFIX, |ledger| ledgers.push(ledger)).await.map_err(Error::Catalog)?;
    for name in factory.names(marker::PREFIX).await.map_err(Error::Catalog)? {
        let is_listed = ledgers.binary_search_by(|ledger| ledger.name.cmp(&name)).is_ok();
        // Applying it could bring back a TTL or a permission that the operator has since removed.
        if !is_listed && marker::key(&name).is_some() {
            tracing::warn!(
                name,
                "ignoring an incomplete record; if the `folio repair` of an earlier release wrote it, another \
                 repair restores it"
            );
        }
    }
    let (mut names, mut changes) = (Vec::new(), Vec::new());
    for ledger in ledgers {
        if let Some((key, record)) = read_record(ledger, is_valid)? {
            names.push(marker::name(&key));
            changes.push(shared::write_record(&key, &record));
        }
    }
    if !names.is_empty() {
        changes.push(Change::raise_format());
        factory.move_properties(&names, changes).await.map_err(Error::Catalog)?;
        tracing::info!(records = names.len(), "migrated the catalogue to metadata format 3");
    }
    Ok(())
}

/// Returns the record in the properties of `ledger`, if any. A damaged schema or snapshot fails alone.
fn read_record(ledger: StoredLedger, is_valid: FieldCheck) -> Result<Option<(Key, Record)>, Error> {
    let StoredLedger { name, properties, error, .. } = ledger;
    let Some(key) = marker::key(&name) else { return Ok(None) };
    let record = Record::from_properties(properties);
    let cause = match error {
        Some(error @ LedgerOpenError::Version { .. }) => return Err(Error::Catalog(error)),
        Some(LedgerOpenError::Storage(error)) => error.to_string(),
        Some(_) => "it cannot be decoded".to_owned(),
        None => match record.validate(&key, is_valid) {
            Ok(()) => return Ok((!record.0.is_empty()).then_some((key, record))),
            Err(cause) => cause,
        },
    };
    Err(Error::DamagedRecord { name, cause })
}
