//! Restores the sequence IDs of a snapshot that cannot be decoded, from the retained entries.

use std::collections::BTreeMap;

use folio_ledger::{Entry, ManagedLedger, Position, Properties};
use folio_sync::{Arc, Mutex};

use super::scan;
use super::table::DETAIL_SUFFIX;
use crate::error::TopicError;
use crate::publish::PendingPublish;
use crate::publish::chunk::Chunk;
use crate::util::stamp::Stamp;

/// Returns the producer name and the next sequence ID, if `entry` completes a message of a local producer.
fn next_sequence_id(entry: &[u8]) -> Option<(&str, u64)> {
    let metadata = folio_wire::Entry::parse_trusted(entry).ok()?.metadata;
    let is_numbered = metadata.marker_type.is_none()
        && Stamp::of(&metadata).is_none()
        && Chunk::of(&metadata, entry).is_none_or(Chunk::is_last);
    is_numbered.then(|| (metadata.producer_name, metadata.last_sequence_id().saturating_add(1)))
}

/// Replaces the damaged sequence IDs in `shards`. A name whose entries have all been trimmed starts again.
pub(super) async fn restore(
    ledger: &ManagedLedger<PendingPublish>,
    shards: &mut [Arc<Properties>],
) -> Result<(), TopicError> {
    let mut damaged = BTreeMap::new();
    for (name, value) in shards.iter().flat_map(|shard| shard.iter()) {
        // A damaged detail only lets the latest chunks or batches be stored twice.
        if value.parse::<u64>().is_err() && !name.ends_with(DETAIL_SUFFIX) {
            tracing::warn!(
                topic = ledger.name(),
                producer = name,
                "cannot decode a sequence ID; searching the log for it"
            );
            damaged.insert(name.clone(), 0);
        }
    }
    if damaged.is_empty() {
        return Ok(());
    }

    let restored = Arc::new(Mutex::new(damaged));
    let scan_restored = Arc::clone(&restored);
    let visit = move |entry: &Entry| {
        // The last ID, not the highest: a name that has expired may have started again from 0.
        if let Some((name, next)) = next_sequence_id(&entry.payload)
            && let Some(restored) = scan_restored.lock().get_mut(name)
        {
            *restored = next;
        }
        true
    };
    scan(&ledger.cursor(Position::EARLIEST, || ()), visit).await?;

    let restored = restored.lock();
    for shard in shards {
        let mut properties = Properties::clone(shard);
        for (name, value) in &mut properties {
            if let Some(next) = restored.get(name) {
                *value = next.to_string();
            }
        }
        *shard = Arc::new(properties);
    }
    Ok(())
}
