//! Decides which messages a transactional acknowledgement adds to a hold, or why it conflicts.

use folio_ledger::{CursorError, ManagedCursor, Position};

use super::Holds;
use super::hold::{Hold, Indexes};
use crate::error::{AckError, TransactionError};
use crate::util::mask;

/// The messages that an acknowledgement [in a transaction](crate::Topic::acknowledge_in) refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Acknowledgement {
    position: Position,
    /// The batch size, and the selected indexes as set bits.
    indexes: Option<(u32, Vec<u64>)>,
    pub(crate) is_cumulative: bool,
}

impl Acknowledgement {
    /// Refers to all messages of the entry at `position`.
    pub fn new(position: Position) -> Self {
        Self { position, indexes: None, is_cumulative: false }
    }

    /// Refers only to those of the entry's `batch_size` messages whose bits are cleared in
    /// [`ack_set`](crate::ConsumerHandle::acknowledge_batch_indexes).
    pub fn batch_indexes(self, ack_set: &[u64], batch_size: u32) -> Self {
        let mut selected = mask::first(batch_size);
        mask::subtract(&mut selected, ack_set);
        Self { indexes: Some((batch_size, selected)), ..self }
    }

    /// Also refers to all earlier entries. Shared and `Key_Shared` subscriptions refuse this.
    pub fn cumulative(self) -> Self {
        Self { is_cumulative: true, ..self }
    }
}

impl Holds {
    /// Adds the messages of `ack` to `own`, which is the hold of `id`.
    ///
    /// An individual acknowledgement conflicts even with the transaction's own hold: a consumer can have two copies of
    /// a redelivered message, and only one may be processed.
    pub(super) fn claim(
        &self,
        cursor: &ManagedCursor,
        (id, own): (u64, &mut Hold),
        ack: &Acknowledgement,
    ) -> Result<(), TransactionError> {
        let position = ack.position;
        if ack.is_cumulative && own.before.is_some_and(|before| position < before) {
            return Ok(());
        }
        if cursor.is_deleted(position) {
            return Err(TransactionError::Acknowledged(position));
        }
        if !cursor.contains(position) {
            return Err(AckError::Cursor(CursorError::NoSuchEntry(position)).into());
        }
        let selected = ack.indexes.as_ref().map(|(_, selected)| selected);
        let overlaps = |hold: &Hold| {
            let shares = |held: &Indexes| selected.is_none_or(|selected| mask::overlap(selected, &held.mask));
            hold.covers(position) || hold.batches.get(&position).is_some_and(shares)
        };
        let precedes =
            |hold: &Hold| hold.before.is_some() || hold.bounds().is_some_and(|(first, _)| first < position);
        let mut others = self.by_id.iter().filter(|(other, _)| **other != id);
        if let Some((other, _)) =
            others.find(|(_, hold)| overlaps(hold) || ack.is_cumulative && precedes(hold))
        {
            return Err(TransactionError::Held(position, *other));
        }
        if !ack.is_cumulative && overlaps(own) {
            return Err(TransactionError::Held(position, id));
        }

        match (ack.indexes.clone(), cursor.ack_set(position)) {
            (Some((batch_size, mut selected)), unacked) => {
                let count = mask::count(&selected);
                if let Some(unacked) = unacked {
                    mask::intersect(&mut selected, &unacked);
                }
                if mask::count(&selected) < if ack.is_cumulative { 1 } else { count.max(1) } {
                    return Err(TransactionError::Acknowledged(position));
                }
                let held = own.batches.entry(position).or_default();
                *held = Indexes { batch_size, mask: mask::union(&held.mask, &selected) };
                own.before = ack.is_cumulative.then_some(position).or(own.before);
            }
            (None, _) if ack.is_cumulative => own.before = Some(position.next()),
            (None, Some(_)) => return Err(TransactionError::Acknowledged(position)),
            (None, None) => own.add_entry(position),
        }
        if let Some(before) = own.before {
            own.batches.retain(|position, _| *position >= before);
        }
        Ok(())
    }
}
