//! Finds the keys that have a value on Folio, although Pulsar has deleted them.
//!
//! A compaction leaves no trace of a deletion. If the replicator has skipped one, only the keys of both views show it.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_wire::{Batch, Entry, decompress};

use crate::cli::migrate::Migration;
use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::reader::Reader;

const MAX_BATCH_BYTES: u32 = 256 << 20;

/// Calls `visit` with the key of each message in the last entry of `reader`, and with whether it has a value.
fn visit_keys(
    reader: &Reader,
    Entry { metadata, payload, .. }: &Entry<'_>,
    mut visit: impl FnMut(&[u8], bool),
) -> Result<()> {
    // Pulsar compacts an encrypted batch as one message.
    let Some(messages) = metadata.messages_in_batch.filter(|_| !metadata.is_encrypted()) else {
        let is_plain = metadata.compression == 0 && !metadata.is_encrypted();
        let is_empty = if is_plain { payload.is_empty() } else { metadata.uncompressed_bytes == 0 };
        if let Some(key) = metadata.partition_key {
            visit(key, !metadata.null_value && !is_empty);
        }
        return Ok(());
    };

    let payload =
        decompress(metadata, payload, MAX_BATCH_BYTES).map_err(|error| Error::new(error.to_string()))?;
    for (index, message) in Batch::new(messages, &payload).enumerate() {
        let message = message?;
        if let Some(key) = message.partition_key
            && !message.compacted_out
            && reader.receives(index)
        {
            visit(key, !message.null_value && !message.payload.is_empty());
        }
    }
    Ok(())
}

impl Migration<'_> {
    /// Returns the keys that Pulsar's view lacks, and whose value on Folio is a copy before the position `end` there.
    pub(super) async fn find_deleted_keys(
        &self,
        part: &TopicName,
        end: Position,
    ) -> Result<BTreeSet<Vec<u8>>> {
        // Pulsar is read first, so that a concurrent deletion has time to reach Folio. The key of a tombstone counts
        // too, because the comparison of the entries covers every tombstone that a reader still receives.
        let hasher = RandomState::new();
        let mut on_pulsar = HashSet::new();
        let mut reader = self.open_reader(part, Position::EARLIEST).await?;
        while let Some((_, entry)) = reader.next().await? {
            self.report.count_examined();
            visit_keys(&reader, &Entry::parse(&entry)?, |key, _| {
                on_pulsar.insert(hasher.hash_one(key));
            })?;
        }
        reader.close().await?;

        let mut deleted = BTreeSet::new();
        let mut reader =
            Reader::open_compacted(self.connect_to_folio(part).await?, part, Position::EARLIEST).await?;
        while let Some((position, entry)) = reader.next().await? {
            self.report.count_examined();
            let entry = Entry::parse(&entry)?;
            let is_compared = position < end && entry.metadata.replicated_from == Some(&self.pulsar.cluster);
            visit_keys(&reader, &entry, |key, has_value| {
                if is_compared && has_value && !on_pulsar.contains(&hasher.hash_one(key)) {
                    deleted.insert(key.to_vec());
                } else {
                    deleted.remove(key);
                }
            })?;
        }
        reader.close().await?;
        Ok(deleted)
    }
}
