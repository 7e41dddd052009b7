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
    may_repeat: bool,
}

impl Acknowledgement {
    /// Refers to the entry at `position`. Of a batch, it refers to the messages that no other transaction holds.
    pub fn new(position: Position) -> Self {
        Self { position, indexes: None, is_cumulative: false, may_repeat: false }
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

    /// Means one new message of a batch, although the ack set may repeat the consumer's earlier acknowledgements.
    ///
    /// The repeated ones neither conflict nor are held, even if their own transaction has been aborted.
    pub fn may_repeat(self) -> Self {
        Self { may_repeat: true, ..self }
    }
}

impl Holds {
    /// Adds the messages of `ack` to `own`, which is the hold of `id`.
    pub(super) fn claim(
        &self,
        cursor: &ManagedCursor,
        (id, own): (u64, &mut Hold),
        ack: &Acknowledgement,
    ) -> Result<(), TransactionError> {
        let position = ack.position;
        if own.covers(position) && !ack.is_cumulative || own.before.is_some_and(|before| position < before) {
            return Ok(());
        }
        if cursor.is_deleted(position) {
            return Err(TransactionError::Acknowledged(position));
        }
        if !cursor.contains(position) {
            return Err(AckError::Cursor(CursorError::NoSuchEntry(position)).into());
        }
        let others = || self.by_id.iter().filter(move |(other, _)| **other != id);
        let is_in_the_way = |hold: &Hold| {
            hold.covers(position)
                || ack.is_cumulative
                    && (hold.before.is_some() || hold.bounds().is_some_and(|(first, _)| first < position))
        };
        if let Some((other, _)) = others().find(|(_, hold)| is_in_the_way(hold)) {
            return Err(TransactionError::Held(position, *other));
        }

        let held: Vec<_> =
            others().filter_map(|(id, hold)| Some((*id, hold.batches.get(&position)?))).collect();
        let known = held.first().map(|(_, indexes)| *indexes).or(self.released.get(&position));
        let rest = || known.map(|known| (known.batch_size, mask::first(known.batch_size)));
        match ack.indexes.clone().or_else(|| rest().filter(|_| !ack.is_cumulative || !held.is_empty())) {
            Some((batch_size, selected)) => {
                let owned = own.batches.get(&position).map(|own| own.mask.clone()).unwrap_or_default();
                let new = self.new_indexes(cursor, ack, selected, (&owned, &held))?;
                own.batches.insert(position, Indexes { batch_size, mask: mask::union(&owned, &new) });
                own.before = ack.is_cumulative.then_some(position).or(own.before);
            }
            None if ack.is_cumulative => own.before = Some(position.next()),
            None => own.add_entry(position),
        }
        if let Some(before) = own.before {
            own.batches.retain(|position, _| *position >= before);
        }
        Ok(())
    }

    /// Returns those of the `selected` indexes that a transaction adds to the ones that it has `owned` so far.
    fn new_indexes(
        &self,
        cursor: &ManagedCursor,
        ack: &Acknowledgement,
        mut selected: Vec<u64>,
        (owned, held): (&[u64], &[(u64, &Indexes)]),
    ) -> Result<Vec<u64>, TransactionError> {
        let position = ack.position;
        let repeats = !ack.is_cumulative && (ack.may_repeat || ack.indexes.is_none());
        mask::subtract(&mut selected, owned);
        let (mut conflict, mut count) = (None, mask::count(&selected));
        let is_repeat = count == 0 && !owned.is_empty();
        if let Some(unacked) = cursor.ack_set(position) {
            mask::intersect(&mut selected, &unacked);
        }
        if std::mem::replace(&mut count, mask::count(&selected)) > count && !repeats && !ack.is_cumulative {
            return Err(TransactionError::Acknowledged(position));
        }
        for (other, indexes) in held {
            mask::subtract(&mut selected, &indexes.mask);
            if std::mem::replace(&mut count, mask::count(&selected)) > count {
                conflict = Some(TransactionError::Held(position, *other));
            }
        }
        if let Some(released) = self.released.get(&position).filter(|_| repeats && count > 1) {
            mask::subtract(&mut selected, &released.mask);
        }
        match conflict {
            Some(conflict) if !repeats || mask::count(&selected) == 0 => Err(conflict),
            _ if mask::count(&selected) > 0 || is_repeat => Ok(selected),
            // Earlier indexes are acknowledged, and the others are the transaction's own.
            _ if ack.is_cumulative && !owned.is_empty() => Ok(selected),
            // Each index is from an aborted transaction, so the consumer has received them all again.
            _ if count > 1 && ack.indexes.is_none() => Ok(self.released[&position].mask.clone()),
            _ => Err(TransactionError::Acknowledged(position)),
        }
    }
}
