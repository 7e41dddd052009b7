//! Storage reads with retry.

use folio_sync::Arc;
use folio_sync::unwind::contained;

use crate::Position;
use crate::pending::{ReadDone, ReadStorage, StorageFailure, Stored};

/// The maximum number of attempts at a storage read that fails with [`StorageFailure::Closed`].
pub(super) const TRIES: u32 = 2;

/// Reads from storage and passes the result to `answered`.
///
/// Retries on [`StorageFailure::Closed`], making at most `tries` attempts in total. A panic in storage is
/// caught, and fails the read if it drops the completion.
pub(super) fn ask<V: Send + 'static>(
    storage: &Arc<dyn ReadStorage<V>>,
    position: Position,
    count: u32,
    tries: u32,
    answered: impl FnOnce(Result<Stored<V>, StorageFailure>) + Send + 'static,
) {
    let retry_storage = Arc::clone(storage);
    let done = ReadDone::new(move |answer| match answer {
        Err(StorageFailure::Closed) if tries > 1 => {
            ask_boxed(&retry_storage, position, count, tries - 1, Box::new(answered));
        }
        answer => answered(answer),
    });

    contained(|| storage.read(position.0, position.1, count, done));
}

/// Calls [`ask`] with a boxed callback, so that all retries share one instantiation.
fn ask_boxed<V: Send + 'static>(
    storage: &Arc<dyn ReadStorage<V>>,
    position: Position,
    count: u32,
    tries: u32,
    answered: Box<dyn FnOnce(Result<Stored<V>, StorageFailure>) + Send>,
) {
    ask(storage, position, count, tries, answered);
}
