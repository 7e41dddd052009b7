//! Acknowledges single entries on an operator's request, without a consumer.

use folio_ledger::{CursorError, Position};

use super::Subscription;
use crate::dispatch::{ACKED, ENTRIES};

impl Subscription {
    /// Acknowledges the entries at `positions`, even if they were already delivered.
    ///
    /// Returns the number of newly acknowledged entries. They are persisted like other acknowledgements.
    ///
    /// # Errors
    /// Returns a [`CursorError`] and acknowledges nothing if a position is not a stored entry, or if the cursor cannot
    /// accept acknowledgements, for example during a seek.
    pub fn skip_entries(&self, positions: &[Position]) -> Result<u64, CursorError> {
        let state = &self.0.state;
        // Chosen first, so that a seek which undoes the acknowledgements also closes it. `push_acks` checks for that.
        let consumer = state.membership.lock().consumers.first().cloned();
        let count = state.skip_with(false, || state.cursor.delete(positions))?;

        if let Some(consumer) = consumer.filter(|consumer| consumer.is_shared) {
            state.push_acks(&consumer, positions, None);
        }
        self.0.demand(ACKED | ENTRIES);
        Ok(count)
    }

    /// Returns `true` if all messages of the entry at `position` are acknowledged, or the entry was trimmed.
    pub fn is_entry_acknowledged(&self, position: Position) -> bool {
        self.0.state.cursor.is_deleted(position)
    }
}
