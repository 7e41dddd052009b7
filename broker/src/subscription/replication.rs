//! What a transport needs to exchange a subscription's acknowledgements with other clusters.

use folio_ledger::{CursorError, Position};

use super::Subscription;
use crate::dispatch::{HoldEvents, SubscriptionReplication};

impl Subscription {
    /// Returns the replication state, or `None` if the subscription has never [joined](Self::join_replication).
    pub fn replication(&self) -> Option<SubscriptionReplication> {
        self.0.state.replication()
    }

    /// Starts maintaining a [replication state](Self::replication) at the first unacknowledged entry.
    ///
    /// Does nothing if there is one. The state is persisted like acknowledgements, or by [`flush`](Self::flush).
    ///
    /// # Errors
    /// Returns a [`CursorError`] if the cursor cannot accept changes, for example during a seek.
    pub fn join_replication(&self) -> Result<(), CursorError> {
        self.0.state.join_replication()
    }

    /// Sets [`is_enabled`](SubscriptionReplication::is_enabled). Enabling also [joins](Self::join_replication).
    ///
    /// # Errors
    /// The same as for [`join_replication`](Self::join_replication).
    pub fn set_replicated(&self, is_enabled: bool) -> Result<(), CursorError> {
        if is_enabled {
            self.join_replication()?;
        }
        self.0.state.update_replication(|state| state.is_enabled = is_enabled)
    }

    /// Stores the transport's own progress in the replication state, if there is one.
    ///
    /// # Errors
    /// The same as for [`set_properties`](Self::set_properties), whose size limit the notes share.
    pub fn set_replication_notes(&self, notes: String) -> Result<(), CursorError> {
        self.0.state.update_replication(|state| state.notes = notes)
    }

    /// Stores the transport's record of which unconsumed entries other clusters may pass.
    ///
    /// It is separate from the notes, so that an operator's request can replace it while those are being updated.
    ///
    /// # Errors
    /// The same as for [`set_replication_notes`](Self::set_replication_notes).
    pub fn set_replication_approval(&self, approval: String) -> Result<(), CursorError> {
        self.0.state.update_replication(|state| state.approval = approval)
    }

    /// Raises the [`start`](SubscriptionReplication::start) to `end`, before entries up to there are discarded.
    ///
    /// # Errors
    /// The same as for [`join_replication`](Self::join_replication).
    pub fn exclude_from_replication(&self, end: Position) -> Result<(), CursorError> {
        self.0.state.exclude_from_replication(end)
    }

    /// Returns [`first_unacked`](Self::first_unacked), or an earlier position that a compacted consumer still needs.
    pub fn first_unconsumed(&self) -> Position {
        self.0.state.first_unconsumed()
    }

    /// Acknowledges entries that were consumed in another cluster, and returns how many were unacknowledged.
    ///
    /// `replay_end` is the [value](SubscriptionReplication::replay_end) with which the caller selected them.
    ///
    /// # Errors
    /// Returns [`CursorError::Resetting`] if a seek has changed that value, and otherwise the errors of
    /// [`ManagedCursor::delete`](folio_ledger::ManagedCursor::delete).
    pub fn acknowledge_replicated(
        &self,
        positions: Vec<Position>,
        replay_end: Position,
    ) -> Result<u64, CursorError> {
        let state = &self.0.state;
        let count = {
            // A seek takes this lock before it resets the cursor, so it either undoes this or prevents it.
            let _unchanged = state.replication_lock.lock();
            if state.replication().is_some_and(|current| current.replay_end != replay_end) {
                return Err(CursorError::Resetting);
            }
            state.skip_with(false, || state.cursor.delete(&positions))?
        };

        // A seek may have undone the acknowledgements by now, and the dispatcher must not release such entries.
        let acked = positions.into_iter().filter(|position| state.cursor.is_deleted(*position)).collect();
        self.0.report(HoldEvents { acked, ..HoldEvents::default() });
        Ok(count)
    }
}
