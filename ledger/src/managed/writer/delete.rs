//! Deletes ledgers from the log store, retrying failures with exponential backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};

use crate::managed::core::{LedgerCore, WriterRequest};
use crate::managed::state::LedgerState;
use crate::storage::{Done, StoreError};

/// The maximum number of attempts to delete a ledger. The next open deletes any ledgers that remain.
const MAX_ATTEMPTS: u32 = 10;
/// The delay before the first retry. It doubles with each further retry.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// The sum of all retry delays of one deletion.
pub(super) const TOTAL_BACKOFF: Duration = Duration::from_secs((1 << (MAX_ATTEMPTS - 1)) - 1);

/// Trimming pauses while this many ledgers await deletion, so that their IDs fit in the record.
pub(super) const MAX_GARBAGE: usize = 128;

/// Tracks the outcomes and retry timers of ledger deletions.
///
/// Each timer keeps the managed ledger and its stores alive, so a close must cancel them.
#[derive(Default)]
pub(crate) struct DeletionTracker(Mutex<Option<Box<DeletionState>>>);

#[derive(Default)]
struct DeletionState {
    timers: BTreeMap<u64, TimerId>,
    /// The most recently allocated key of `timers`.
    last_retry_id: u64,
    /// Whether retries are disabled because the managed ledger is closed.
    is_closed: bool,
    /// Ledgers that were deleted since the last [`collect_garbage`].
    deleted: Vec<i64>,
    /// Ledgers whose deletion failed permanently or [`MAX_ATTEMPTS`] times.
    abandoned: Vec<i64>,
    /// Whether trimming waits for a deletion.
    is_trim_paused: bool,
}

impl DeletionTracker {
    /// Runs `update` under the lock. The state is allocated on first use, to keep idle managed ledgers small.
    fn with<R>(&self, update: impl FnOnce(&mut DeletionState) -> R) -> R {
        update(self.0.lock().get_or_insert_default())
    }

    /// Calls `retry` after `delay`, unless the tracker is closed first.
    fn schedule_retry(core: &Arc<LedgerCore>, delay: Duration, retry: impl FnOnce() + Send + 'static) {
        let retry_id = core.deletions.with(|state| {
            state.last_retry_id += 1;
            state.last_retry_id
        });

        let job_core = Arc::clone(core);
        let job = Job::new(move || {
            let _fired = job_core.deletions.with(|state| state.timers.remove(&retry_id));
            retry();
        });

        // If the timer cannot be set, the job is dropped without calling the deletion's callback.
        let Ok(timer) = core.timers.once(delay, job) else { return };
        let is_closed = core.deletions.with(|state| {
            if !state.is_closed {
                state.timers.insert(retry_id, timer);
            }
            state.is_closed
        });
        if is_closed {
            let _cancelled = core.timers.cancel(timer);
        }
    }

    /// Cancels all retries and disables new ones. The next open deletes any ledgers that remain.
    pub(super) fn close(&self, timers: &dyn Timers) {
        let pending = self.with(|state| {
            state.is_closed = true;
            std::mem::take(&mut state.timers)
        });
        for timer in pending.into_values() {
            let _cancelled = timers.cancel(timer);
        }
    }
}

/// Deletes a ledger that is not in the ledger list, and records the outcome for [`collect_garbage`].
pub(crate) fn delete_ledger(core: &Arc<LedgerCore>, epoch: u64, ledger: i64) {
    let callback_core = Arc::clone(core);
    delete_with_retry(core, epoch, ledger, 1, move |result| {
        if result.is_err() {
            return callback_core.deletions.with(|state| state.abandoned.push(ledger));
        }

        let is_trim_paused = callback_core.deletions.with(|state| {
            state.deleted.push(ledger);
            std::mem::take(&mut state.is_trim_paused)
        });
        if is_trim_paused {
            callback_core.send_request(WriterRequest::Trim);
        }
    });
}

/// Removes the deleted ledgers from `garbage`. If it stays full, restarts the abandoned deletions.
pub(super) fn collect_garbage(core: &Arc<LedgerCore>, garbage: &mut BTreeSet<i64>) {
    if garbage.is_empty() {
        return;
    }

    let abandoned = core.deletions.with(|state| {
        for ledger in std::mem::take(&mut state.deleted) {
            garbage.remove(&ledger);
        }
        state.is_trim_paused = garbage.len() >= MAX_GARBAGE;
        if state.is_trim_paused { std::mem::take(&mut state.abandoned) } else { Vec::new() }
    });

    for ledger in abandoned {
        delete_ledger(core, core.epoch, ledger);
    }
}

/// Deletes a ledger and calls `on_complete` with the final result, unless a retry is cancelled.
pub(super) fn delete_ledger_then(
    core: &Arc<LedgerCore>,
    epoch: u64,
    ledger: i64,
    on_complete: impl FnOnce(Result<(), StoreError>) + Send + 'static,
) {
    delete_with_retry(core, epoch, ledger, 1, on_complete);
}

fn delete_with_retry(
    core: &Arc<LedgerCore>,
    epoch: u64,
    ledger: i64,
    attempt: u32,
    on_complete: impl FnOnce(Result<(), StoreError>) + Send + 'static,
) {
    let callback_core = Arc::clone(core);
    let done = Done::new(move |result: Result<(), StoreError>| match result {
        Ok(()) | Err(StoreError::NoSuchLedger(_)) => {
            callback_core.counters.deleted_ledgers.add(1);
            on_complete(Ok(()));
        }
        Err(error) => {
            callback_core.counters.failed_deletions.add(1);

            // Retrying cannot succeed if this owner is fenced, or the store is shut down or read-only.
            let is_permanent =
                matches!(error, StoreError::Fenced { .. } | StoreError::Shut | StoreError::ReadOnly);
            let is_closed = callback_core.state() == LedgerState::Closed;
            if is_permanent || is_closed || attempt >= MAX_ATTEMPTS {
                return on_complete(Err(error));
            }

            let delay = INITIAL_BACKOFF.saturating_mul(1 << (attempt - 1));
            let core = Arc::clone(&callback_core);
            DeletionTracker::schedule_retry(&callback_core, delay, move || {
                delete_with_retry(&core, epoch, ledger, attempt + 1, on_complete);
            });
        }
    });

    contained(|| core.log.delete(ledger, epoch, done));
}
