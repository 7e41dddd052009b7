//! Snapshots of a durable cursor, for writing to the metadata store.

use bytes::Bytes;
use folio_log::storage::Position;

use super::ack_state::{AckStateInner, PersistPhase};
use super::acks::Acks;
use super::journal::Journaled;
use super::record::{CursorHead, encode_acks};
use crate::storage::{Change, Expected};

/// A copy of a durable cursor's state, taken under its lock so that it can be encoded outside the lock.
pub(crate) struct UnencodedSnapshot {
    name: String,
    head: CursorHead,
    acks: Acks,
    /// The highest piece number that may exist in the metadata store.
    previous_pieces: usize,
    is_reset: bool,
}

/// A durable cursor's state, encoded and ready to write.
pub(crate) struct CursorSnapshot {
    pub(crate) name: String,
    /// The offset of the first unacknowledged entry.
    pub(crate) first_unacked: i64,
    pub(crate) head: CursorHead,
    encoded_acks: Bytes,
    pub(crate) journaled: Option<Box<Journaled>>,
    previous_pieces: usize,
    /// The number of acknowledgements omitted because of the size limit.
    pub(crate) unpersisted_acks: u64,
    /// Whether the snapshot holds the target state of a pending reset.
    pub(crate) is_reset: bool,
}

impl AckStateInner {
    /// Enters the `Writing` phase and returns the state to write under `epoch`.
    ///
    /// Later changes belong to the next write. Returns `None` for a non-durable cursor.
    pub(crate) fn begin_persist(&mut self, epoch: u64) -> Option<UnencodedSnapshot> {
        let persist = self.persist.as_deref_mut()?;
        persist.phase = PersistPhase::Writing;
        persist.is_dirty = false;
        persist.in_flight_waiters.append(&mut persist.next_write_waiters);
        persist.revision += 1;

        let head = CursorHead {
            epoch,
            revision: persist.revision,
            properties: (*self.properties).clone(),
            mark_properties: (*self.mark_properties).clone(),
            ..CursorHead::default()
        };

        let is_reset = persist.pending_reset.is_some();
        let previous_pieces = persist.pieces;
        let acks = match &persist.pending_reset {
            Some(reset) => Acks::new(reset.target),
            None => self.acks.clone(),
        };
        Some(UnencodedSnapshot { name: persist.name.clone(), head, acks, previous_pieces, is_reset })
    }
}

impl UnencodedSnapshot {
    /// Returns the offset of the first unacknowledged entry.
    pub(crate) fn first_unacked(&self) -> i64 {
        self.acks.first_unacked()
    }

    /// Encodes the snapshot, limiting the individual acknowledgements to `max_bytes`.
    ///
    /// `position` is the position of the first unacknowledged entry.
    pub(crate) fn encode(self, position: Position, max_bytes: usize) -> CursorSnapshot {
        let Self { name, mut head, acks, previous_pieces, is_reset } = self;
        // The entry ID is negative if the entry's ledger was removed after the snapshot was taken.
        head.first_unacked = (position.ledger, position.entry.max(0));

        let first_unacked = acks.first_unacked();
        let (encoded_acks, unpersisted_acks) = encode_acks(acks, max_bytes);
        CursorSnapshot {
            name,
            first_unacked,
            head,
            encoded_acks,
            journaled: None,
            previous_pieces,
            unpersisted_acks,
            is_reset,
        }
    }
}

impl CursorSnapshot {
    /// Makes the write omit what `stored`, the layout of the previous write, already has.
    pub(crate) fn use_journal(&mut self, stored: Option<Box<Journaled>>) {
        // A reset has no individual acknowledgements, and so drops the base.
        self.journaled = Journaled::next(stored, &self.encoded_acks);
    }

    /// Returns the metadata changes that store the snapshot, starting with the head.
    pub(crate) fn build_changes(&mut self, id: u64, expected: Expected) -> Vec<Change> {
        let cursor = (id, &*self.name);
        match &self.journaled {
            Some(journaled) => {
                journaled.build_changes(&mut self.head, cursor, expected, self.previous_pieces)
            }
            None => self.head.build_changes(cursor, expected, &self.encoded_acks, self.previous_pieces),
        }
    }
}
