//! Dates the advances of a subscription's cursor by sampling it, so that acknowledgements need not read the clock.

use folio_ledger::{ManagedCursor, Position};

use super::DispatchState;
use crate::util::time::unix_millis;

/// The last sample of a cursor.
pub(super) struct CursorSample {
    first_unacked: Position,
    had_backlog: bool,
    /// When a sample last showed an advance, in milliseconds since the Unix epoch, or 0.
    advanced_at_ms: u64,
}

impl CursorSample {
    pub(super) fn of(cursor: &ManagedCursor) -> Self {
        let first_unacked = cursor.first_unacked();
        Self { first_unacked, had_backlog: cursor.contains(first_unacked), advanced_at_ms: 0 }
    }
}

impl DispatchState {
    /// Samples the cursor, and returns when it was last found to have advanced.
    pub(crate) fn date_advance(&self) -> u64 {
        let now_ms = unix_millis(&*self.clock);
        let mut previous = self.cursor_sample.lock();
        let current = CursorSample::of(&self.cursor);

        // A rollover moves a cursor without a backlog to the start of the next ledger, but past no entry.
        let has_advanced = current.first_unacked > previous.first_unacked
            && (current.first_unacked.entry > 0
                || previous.had_backlog
                || self.cursor.contains(previous.first_unacked));

        let advanced_at_ms = if has_advanced { now_ms } else { previous.advanced_at_ms };
        *previous = CursorSample { advanced_at_ms, ..current };
        advanced_at_ms
    }
}
