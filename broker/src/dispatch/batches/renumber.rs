//! Rewrites the batches of a snapshot for clients that [wait for omitted messages](ConsumerState::awaits_omitted).
//!
//! By default, such a client acknowledges a batch only when the application has acknowledged every index. That never
//! happens if compaction has removed one. So a durable consumer receives a *dense* copy, which has only the remaining
//! messages, numbered from 0.
//!
//! If the client is configured to send ack sets, it may have several copies of a batch that number it differently,
//! and an ack set does not say which copy it is for. An ack set that could be misread is therefore not applied. After
//! any ack set, the subscription sends *tagged* copies: each has the original indexes, and one more that is
//! omitted. The bit of that index is set in each of the copy's ack sets, and in those of no other copy.
//!
//! If no copy meets the client's limits, it receives the stored batch. The ack sets of that batch are applied only if
//! no dense copy of it can exist.

use folio_ledger::Position;

use super::rewrite::{self, NoCopy};
use super::{ClientId, Outgoing, Selection, batch_size};
use crate::dispatch::{ConsumerState, DispatchState, subscription_event};
use crate::util::mask;

/// How the last copy of a batch has numbered its messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// No copy of the batch is rewritten.
    #[default]
    Original,
    /// The batch has lost messages, and the numbering of the client's copy is not known.
    Undecided,
    /// The batch has lost messages, but no copy has met its client's limits, so none has been dense.
    Stored,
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
            Self::Original | Self::Undecided | Self::Stored => size,
            Self::Dense { given, .. } => mask::count(given),
            Self::Tagged => size + 1,
        }
    }

    /// Converts a client's `ack_set` to the original indexes. Returns `None` if it may be for another copy.
    pub(crate) fn restore(&self, ack_set: &[u64], size: u32) -> Option<Vec<u64>> {
        match self {
            Self::Original | Self::Stored => Some(ack_set.to_vec()),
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
}

impl DispatchState {
    /// Replaces each batch from the snapshot that has lost messages with a dense or a tagged copy.
    #[cold]
    pub(super) fn renumber(&self, consumer: &ConsumerState, outgoing: &mut Outgoing<'_>) {
        let client = ClientId::of(consumer);
        for (message, ack_set) in outgoing.messages.iter_mut().zip(&mut outgoing.ack_sets) {
            let given = Selection::from_delivery(ack_set.clone());
            let may_have_been_dense = self.may_have_been_dense(message.position);
            let numbering = self.choose_numbering(message.position, client, &given);
            let copy = match &numbering {
                Numbering::Original | Numbering::Undecided | Numbering::Stored => continue,
                Numbering::Dense { given, .. } => rewrite::dense(&message.payload, given, consumer.limits()),
                Numbering::Tagged => rewrite::tagged(&message.payload, consumer.limits()),
            };

            let copy = match copy {
                Ok(copy) => copy,
                Err(cause) => {
                    self.record_stored_copy(message.position, cause, may_have_been_dense);
                    continue;
                }
            };
            if numbering == Numbering::Tagged {
                *ack_set = given.to_mask(batch_size(&message.payload));
            } else {
                ack_set.clear();
                outgoing.needs_flush |= self.record_dense_copy(message.position);
            }
            message.payload = copy;
        }
    }

    /// Records that the batch at `position` is delivered as it is stored, because of `cause`.
    fn record_stored_copy(&self, position: Position, cause: NoCopy, may_have_been_dense: bool) {
        let numbering = match cause {
            NoCopy::Opaque => Numbering::Original,
            NoCopy::TooLarge if may_have_been_dense => Numbering::Undecided,
            NoCopy::TooLarge => Numbering::Stored,
        };
        if numbering == Numbering::Undecided {
            subscription_event!(
                warn,
                self,
                %position,
                "no copy of a compacted batch fits its consumer, so its batch index acknowledgements are refused; \
                 raise `maxMessageSize`, or acknowledge cumulatively"
            );
        }
        self.set_numbering(position, numbering);
    }
}
