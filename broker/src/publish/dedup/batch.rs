//! Recognizes new messages in a batch that states only its first sequence ID, as Go's and C++'s batches do.
//!
//! Such a batch advances its producer name only to that first ID. Advancing to its highest ID would discard batches
//! by key, whose IDs interleave, and would need every batch to be decompressed. A batch is therefore opened only if
//! its first ID is a duplicate. If it has IDs beyond the name's, the name's last batch decides.

use std::fmt;

use folio_wire::{Batch, Entry, decompress};

use crate::snapshot::MAX_BATCH_BYTES;

/// Identifies a batch without a highest sequence ID. It is written as `sequence:count:checksum:time`.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchSummary {
    pub(super) sequence: u64,
    count: u32,
    /// Covers only the payload, so that it also matches if the application sends the same messages again.
    checksum: u32,
    /// 0 once the client that could resend the earlier batches has been replaced.
    pub(super) publish_time_ms: u64,
}

impl BatchSummary {
    /// Returns `None` unless `entry` has several messages and states only one sequence ID.
    pub(super) fn of(entry: &Entry<'_>) -> Option<Self> {
        let metadata = &entry.metadata;
        if metadata.messages() <= 1 || metadata.last_sequence_id() > metadata.sequence_id {
            return None;
        }

        Some(Self {
            sequence: metadata.sequence_id,
            count: metadata.messages(),
            checksum: crc32c::crc32c(entry.payload),
            publish_time_ms: metadata.publish_time_ms,
        })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(':');
        Some(Self {
            sequence: fields.next()?.parse().ok()?,
            count: fields.next()?.parse().ok()?,
            checksum: fields.next()?.parse().ok()?,
            publish_time_ms: fields.next()?.parse().ok()?,
        })
    }

    /// Returns `true` if all messages of this batch, which has `ids`, were published up to the batch `last`.
    ///
    /// `may_be_resent` is `false` if the same producer has published `last`, because clients resend only after
    /// they have reconnected.
    pub(super) fn is_covered_by(self, last: Self, ids: Option<&[u64]>, may_be_resent: bool) -> bool {
        if self.sequence == last.sequence && self.count == last.count && self.checksum == last.checksum {
            return true;
        }

        if let Some(ids) = ids.filter(|ids| ids.contains(&last.sequence)) {
            // The IDs in `last` increase, so they reach at least this far.
            let end = last.sequence.saturating_add(last.count.into());
            return ids.iter().all(|id| *id < end);
        }

        // Batches by key are sent in the order of their first messages. A resent one has its original publish time,
        // whereas one that the application has filled again is newer than `last`.
        may_be_resent && self.sequence < last.sequence && self.publish_time_ms <= last.publish_time_ms
    }
}

impl fmt::Display for BatchSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.sequence, self.count, self.checksum, self.publish_time_ms)
    }
}

/// Returns the sequence IDs of the messages in a batch, or `None` if it is encrypted or cannot be decoded.
pub(super) fn sequence_ids(entry: &Entry<'_>) -> Option<Vec<u64>> {
    let metadata = &entry.metadata;
    if metadata.is_encrypted() {
        return None;
    }

    let plain = decompress(metadata, entry.payload, MAX_BATCH_BYTES).ok()?;
    let messages = Batch::new(metadata.messages(), &plain);
    messages.map(|message| Some(message.ok()?.sequence_id.unwrap_or(metadata.sequence_id))).collect()
}
