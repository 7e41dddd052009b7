//! Resets a subscription to a position.

use folio_ledger::{CursorError, Done, Position};
use folio_sync::Arc;

use crate::dispatch::DispatchState;

/// Resets the cursor and the progress of compacted consumers, and completes `done` once both are persisted.
pub(super) fn reset(state: &Arc<DispatchState>, position: Position, done: Done<(), CursorError>) {
    if let Err(error) = state.before_seek(position) {
        return done.complete(Err(error));
    }

    let moved = Arc::clone(state);
    let on_reset = Done::new(move |result: Result<(), _>| {
        moved.date_advance();
        if result.is_err() {
            return done.complete(result);
        }

        moved.after_seek();
        let had_counts = moved.clear_redelivery_counts();
        if moved.restart_progress(position) || had_counts {
            moved.cursor.flush(Done::new(|flushed: Result<_, _>| done.complete(flushed.map(drop))));
        } else {
            done.complete(result);
        }
    });

    state.cursor.reset(position, on_reset);
}
