//! Resets a subscription to a position.

use folio_ledger::unstable::CursorCallbacks;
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
        let was_divided = moved.forget_division();
        if moved.restart_progress(position) || had_counts || was_divided {
            moved.cursor.flush_then(Done::new(|flushed: Result<_, _>| done.complete(flushed.map(drop))));
        } else {
            done.complete(result);
        }
    });

    state.cursor.reset_then(position, on_reset);
}

/// [Resets](reset) the subscription to the batch at `position`, and applies `ack_set` to it if it exists.
///
/// With a `divided_size`, clients that wait for omitted messages receive only the rest of the batch.
pub(super) fn reset_into_batch(
    state: &Arc<DispatchState>,
    position: Position,
    ack_set: Vec<u64>,
    divided_size: Option<u32>,
    done: Done<(), CursorError>,
) {
    let moved = Arc::clone(state);
    let acknowledge = move || {
        if let Some(size) = divided_size {
            moved.record_division(position, size, &ack_set)?;
        }
        moved.ack_compacted_indexes(position, &ack_set);
        match moved.cursor.delete_batch_indexes(position, &ack_set) {
            Ok(_) | Err(CursorError::NoSuchEntry(_)) => Ok(()),
            Err(error) => Err(error),
        }
    };
    reset(
        state,
        position,
        Done::new(move |result: Result<(), _>| done.complete(result.and_then(|()| acknowledge()))),
    );
}
