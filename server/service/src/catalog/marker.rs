//! Leaves the name of each record of a single server in its log, as an empty managed ledger.
//!
//! The server reads nothing from a marker. If the metadata is lost, the markers tell `folio repair` which
//! records there were. Each change also gives the marker a new ledger, which exposes an outdated copy of the
//! metadata. Earlier releases stored the record in the marker's properties: see [`migrate`](super::migrate).

use folio_broker::ledger::{LedgerFactory, ManagedLedger, Properties};

use super::Key;
use crate::refusal::Refusal;

/// The start of each marker's name. No topic's name has it.
pub(super) const PREFIX: &str = "folio://";

pub(super) fn name(key: &Key) -> String {
    format!("{PREFIX}{}", key.path())
}

/// Returns the record that the managed ledger `name` marks, if any.
pub(super) fn key(name: &str) -> Option<Key> {
    Key::from_path(name.strip_prefix(PREFIX)?)
}

/// Opens or creates the marker of a record. Call this before changing the record, so that it always has one.
pub(super) async fn open(factory: &LedgerFactory, key: &Key) -> Result<ManagedLedger, Refusal> {
    let marker = factory.ledger(&name(key)).await?;
    // The migration has skipped this incomplete record. Now that it is complete, the next one would apply it.
    if !marker.properties().is_empty()
        && let Err(error) = marker.set_properties(Properties::new()).await
    {
        close(marker, true).await;
        return Err(Refusal::temporary(error));
    }
    Ok(marker)
}

/// Closes a marker, or deletes it if it has no record. A failure does not undo the record's change.
pub(super) async fn close(marker: ManagedLedger, has_record: bool) {
    if has_record || marker.delete().await.is_err() {
        let _closed = marker.close().await;
    }
}
