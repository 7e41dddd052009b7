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
    fn schedule_retry(core: &Arc<LedgerCore>, wait: Duration, again: impl FnOnce() + Send + 'static) {
        let number = core.deletions.with(|waiting| {
            waiting.last_retry_id += 1;
            waiting.last_retry_id
        });
        let of = Arc::clone(core);
        let job = Job::new(move || {
            let _fired = of.deletions.with(|waiting| waiting.timers.remove(&number));
            again();
        });
        // If the timer cannot be set, the job is dropped without calling the deletion's callback.
        let Ok(timer) = core.timers.once(wait, job) else { return };
        if core
            .deletions
            .with(|waiting| (!waiting.is_closed).then(|| waiting.timers.insert(number, timer)))
            .is_none()
        {
            let _unrun = core.timers.cancel(timer);
        }
    }

    /// Cancels all retries and disables new ones. The next open deletes any ledgers that remain.
    pub(super) fn close(&self, timers: &dyn Timers) {
        let left = self.with(|waiting| {
            waiting.is_closed = true;
            std::mem::take(&mut waiting.timers)
        });
        for timer in left.into_values() {
            let _unrun = timers.cancel(timer);
        }
    }
}

/// Deletes a ledger that is not in the ledger list, and records the outcome for [`collect_garbage`].
pub(crate) fn delete_ledger(core: &Arc<LedgerCore>, epoch: u64, ledger: i64) {
    let owner = Arc::clone(core);
    delete_with_retry(core, epoch, ledger, 1, move |deleted| {
        if deleted.is_err() {
            return owner.deletions.with(|waiting| waiting.abandoned.push(ledger));
        }
        let is_trim_paused = owner.deletions.with(|waiting| {
            waiting.deleted.push(ledger);
            std::mem::take(&mut waiting.is_trim_paused)
        });
        if is_trim_paused {
            owner.send_request(WriterRequest::Trim);
        }
    });
}

/// Removes the deleted ledgers from `garbage`. If it stays full, restarts the abandoned deletions.
pub(super) fn collect_garbage(core: &Arc<LedgerCore>, garbage: &mut BTreeSet<i64>) {
    if garbage.is_empty() {
        return;
    }
    let again = core.deletions.with(|waiting| {
        for ledger in std::mem::take(&mut waiting.deleted) {
            garbage.remove(&ledger);
        }
        waiting.is_trim_paused = garbage.len() >= MAX_GARBAGE;
        if waiting.is_trim_paused { std::mem::take(&mut waiting.abandoned) } else { Vec::new() }
    });
    for ledger in again {
        delete_ledger(core, core.epoch, ledger);
    }
}

/// Deletes a ledger and calls `on_complete` with the final result, unless a retry is cancelled.
pub(super) fn delete_ledger_then(
    core: &Arc<LedgerCore>,
    epoch: u64,
    ledger: i64,
    then: impl FnOnce(Result<(), StoreError>) + Send + 'static,
) {
    delete_with_retry(core, epoch, ledger, 1, then);
}

fn delete_with_retry(
    core: &Arc<LedgerCore>,
    epoch: u64,
    ledger: i64,
    tries: u32,
    then: impl FnOnce(Result<(), StoreError>) + Send + 'static,
) {
    let again = Arc::clone(core);
    let done = Done::new(move |deleted: Result<(), StoreError>| match deleted {
        Ok(()) | Err(StoreError::NoSuchLedger(_)) => {
            again.counters.deleted_ledgers.add(1);
            then(Ok(()));
        }
        Err(error) => {
            again.counters.failed_deletions.add(1);
            // Retrying cannot succeed if this owner is fenced, or the store is shut down or read-only.
            let is_final =
                matches!(error, StoreError::Fenced { .. } | StoreError::Shut | StoreError::ReadOnly);
            let is_closed = again.state() == LedgerState::Closed;
            if is_final || is_closed || tries >= MAX_ATTEMPTS {
                return then(Err(error));
            }
            let wait = INITIAL_BACKOFF.saturating_mul(1 << (tries - 1));
            let core = Arc::clone(&again);
            DeletionTracker::schedule_retry(&again, wait, move || {
                delete_with_retry(&core, epoch, ledger, tries + 1, then)
            });
        }
    });
    contained(|| core.log.delete(ledger, epoch, done));
}
