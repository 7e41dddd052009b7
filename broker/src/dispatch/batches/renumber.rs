//! Rewrites the batches of a snapshot for clients that [wait for omitted messages](crate::BatchAcks::AwaitOmitted).
//!
//! By default, such a client acknowledges a batch only when the application has acknowledged every index. That never
//! happens if compaction has removed one. So a durable consumer receives a *dense* copy, which has only the remaining
//! messages, numbered from 0.
//!
//! If the client is configured to send ack sets, it may have several copies of a batch that number it differently,
//! and an ack set does not say which copy it is for. An ack set that could be misread is therefore not applied. After
//! any ack set, the batch is redelivered as a *tagged* copy: it has the original indexes, and one more that is
//! omitted. The bit of that index is set in each of the copy's ack sets, and in those of no other copy.

use bytes::Bytes;
use folio_wire::{Batch, BatchMessage, Entry, decompress};

use super::{ClientId, Outgoing, Selection, batch_size};
use crate::dispatch::{ConsumerState, DispatchState};
use crate::util::mask;

/// The largest uncompressed size of a compressed batch that is rewritten. The copy is not compressed, and must not
/// exceed the client's frame limit.
const MAX_EXPANDED_BYTES: u32 = 1 << 20;

/// How the last copy of a batch has numbered its messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// No copy of the batch is rewritten.
    #[default]
    Original,
    /// The batch has lost messages, and no copy of it is known yet.
    Undecided,
    Dense {
        given: Vec<u64>,
        /// Whether no earlier copy can have had other indexes.
        is_unambiguous: bool,
    },
    Tagged,
}

impl Numbering {
    /// Returns the size of the copy of a batch with `size` messages.
    pub(crate) fn copy_size(&self, size: u32) -> u32 {
        match self {
            Self::Original | Self::Undecided => size,
            Self::Dense { given, .. } => mask::count(given),
            Self::Tagged => size + 1,
        }
    }

    /// Converts a client's `ack_set` to the original indexes. Returns `None` if it may be for another copy.
    pub(crate) fn restore(&self, ack_set: &[u64], size: u32) -> Option<Vec<u64>> {
        match self {
            Self::Original => Some(ack_set.to_vec()),
            Self::Dense { given, is_unambiguous: true } => {
                let mut restored = mask::first(size);
                let indexes = (0..size).filter(|index| mask::contains(given, *index));
                for (dense_index, index) in (0..).zip(indexes) {
                    if !mask::contains(ack_set, dense_index) {
                        mask::remove(&mut restored, index);
                    }
                }
                Some(restored)
            }
            Self::Tagged if mask::contains(ack_set, size) => {
                Some(Selection::Only(ack_set.to_vec()).to_mask(size))
            }
            Self::Undecided | Self::Dense { .. } | Self::Tagged => None,
        }
    }

    /// Returns the copy of the encoded batch, or `None` if the batch cannot be decoded within the size limit.
    fn rewrite(&self, encoded: &[u8]) -> Option<Bytes> {
        let Entry { mut metadata, payload, .. } = Entry::parse_trusted(encoded).ok()?;
        let size = metadata.messages_in_batch?;
        let plain = decompress(&metadata, payload, MAX_EXPANDED_BYTES).ok()?;

        let mut copy = Vec::new();
        if let Self::Dense { given, .. } = self {
            for (index, message) in (0..size).zip(Batch::new(size, &plain)) {
                let mut message = message.ok()?;
                if mask::contains(given, index) {
                    // Without its own sequence ID, a message's would follow from its index.
                    message.sequence_id.get_or_insert(metadata.sequence_id.saturating_add(index.into()));
                    message.encode_into(&mut copy).ok()?;
                }
            }
        } else {
            let mut tag = BatchMessage::new(&[]);
            tag.compacted_out = true;
            copy.extend_from_slice(&plain);
            tag.encode_into(&mut copy).ok()?;
        }

        metadata.messages_in_batch = Some(self.copy_size(size));
        metadata.compression = 0;
        metadata.uncompressed_bytes = copy.len().try_into().ok()?;
        Entry::new(metadata, &copy).encode().ok().map(Bytes::from)
    }
}

impl DispatchState {
    /// Replaces each batch from the snapshot that has lost messages with a dense or a tagged copy.
    #[cold]
    pub(super) fn renumber(&self, consumer: &ConsumerState, outgoing: &mut Outgoing<'_>) {
        let client = ClientId::of(consumer);
        for (message, ack_set) in outgoing.messages.iter_mut().zip(&mut outgoing.ack_sets) {
            let given = Selection::from_delivery(ack_set.clone());
            let numbering = self.choose_numbering(message.position, client, &given);
            if numbering == Numbering::Original {
                continue;
            }

            let Some(copy) = numbering.rewrite(&message.payload) else {
                self.keep_original_numbering(message.position);
                continue;
            };
            if numbering == Numbering::Tagged {
                *ack_set = given.to_mask(batch_size(&message.payload));
            } else {
                ack_set.clear();
            }
            message.payload = copy;
        }
    }
}
