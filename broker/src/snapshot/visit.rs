//! Reads a snapshot's entries straight from the log, for a repair.

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerFactory, Position};

use super::Record;
use crate::util::stored::visit_entries;

/// Calls `visit` with each entry of a topic that the `ledgers` of one compacted snapshot retain.
///
/// An entry that spans a damaged block is skipped, or lacks bytes and so fails its checksum.
///
/// # Errors
/// Fails if the log cannot be read.
pub async fn visit_compacted_entries(
    factory: &LedgerFactory,
    ledgers: &[i64],
    mut visit: impl FnMut(&[u8]),
) -> Result<(), StoreError> {
    let mut started = Vec::new();
    for &ledger in ledgers {
        let visit_block = |block: &[u8]| {
            for entry in Record::whole_entries(&Bytes::copy_from_slice(block), &mut started) {
                visit(&entry);
            }
        };
        visit_entries(factory, Position { ledger, entry: 0 }, visit_block).await?;
    }
    Ok(())
}
