//! A durable cursor as it is written.

use bytes::Bytes;

use super::ack_state::{AckStateInner, PersistPhase};
use super::acks::Acks;
use super::record::{CursorHead, encode_acks};
use crate::position::Position;
use crate::storage::{Change, Expected};

/// What a durable cursor has, taken under its lock; it is encoded without.
pub(crate) struct UnencodedSnapshot {
    name: String,
    head: CursorHead,
    acks: Acks,
    /// Up to which number there may be pieces.
    previous_pieces: usize,
    is_reset: bool,
}

/// What is written of a durable cursor.
pub(crate) struct CursorSnapshot {
    pub(crate) name: String,
    /// The offset of the first entry that is not deleted.
    pub(crate) first_unacked: i64,
    pub(crate) head: CursorHead,
    encoded_acks: Bytes,
    previous_pieces: usize,
    /// Deleted entries that there was no room for.
    pub(crate) unpersisted_acks: u64,
    /// It is what the cursor is reset to.
    pub(crate) is_reset: bool,
}

impl AckStateInner {
    /// What is to be written now, by the owner of this epoch: what comes later is another change. None if it has no name.
    pub(crate) fn begin_persist(&mut self, epoch: u64) -> Option<UnencodedSnapshot> {
        let keeping = self.persist.as_deref_mut()?;
        keeping.phase = PersistPhase::Writing;
        keeping.is_dirty = false;
        keeping.in_flight_waiters.append(&mut keeping.next_write_waiters);
        keeping.revision += 1;
        let head = CursorHead {
            epoch,
            revision: keeping.revision,
            properties: (*self.properties).clone(),
            mark_properties: (*self.mark_properties).clone(),
            ..CursorHead::default()
        };
        let (is_reset, before) = (keeping.pending_reset.is_some(), keeping.pieces);
        let acks =
            keeping.pending_reset.as_ref().map_or_else(|| self.acks.clone(), |reset| Acks::new(reset.target));
        Some(UnencodedSnapshot { name: keeping.name.clone(), head, acks, previous_pieces: before, is_reset })
    }
}

impl UnencodedSnapshot {
    /// The offset of the first entry that is not deleted.
    pub(crate) fn first_unacked(&self) -> i64 {
        self.acks.first_unacked()
    }

    /// The same with the position of the first entry that is not deleted, and at most so many bytes of what is deleted behind it.
    pub(crate) fn encode(self, first_left: Position, most: usize) -> CursorSnapshot {
        let Self { name, mut head, acks, previous_pieces: before, is_reset } = self;
        // A ledger may have gone since it was taken.
        head.first_unacked = (first_left.ledger, first_left.entry.max(0));
        let first_left = acks.first_unacked();
        let (deleted, left_out) = encode_acks(acks, most);
        CursorSnapshot {
            name,
            first_unacked: first_left,
            head,
            encoded_acks: deleted,
            previous_pieces: before,
            unpersisted_acks: left_out,
            is_reset,
        }
    }
}

impl CursorSnapshot {
    /// The changes that write it, the head's first.
    pub(crate) fn build_changes(&mut self, id: u64, expected: Expected) -> Vec<Change> {
        self.head.build_changes((id, &self.name), expected, &self.encoded_acks, self.previous_pieces)
    }
}
