//! Ledgers are deleted in the store, and tried again for some time if it fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};

use crate::managed::core::{LedgerCore, WriterRequest};
use crate::managed::state::LedgerState;
use crate::storage::{Done, StoreError};

/// How often a deletion is tried, while the managed ledger is open. What is left then is deleted when it is opened again.
const MAX_ATTEMPTS: u32 = 10;
/// How long after the first try the next one comes; each time it is twice as long.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// How long all those waits are.
pub(super) const TOTAL_BACKOFF: Duration = Duration::from_secs((1 << (MAX_ATTEMPTS - 1)) - 1);

/// Trimming pauses while this many ledgers await deletion, so that their numbers fit in the record.
pub(super) const MAX_GARBAGE: usize = 128;

/// The timers of deletions that are tried again: each keeps the managed ledger, and the stores.
#[derive(Default)]
pub(crate) struct DeletionTracker(Mutex<Option<Box<DeletionState>>>);

#[derive(Default)]
struct DeletionState {
    timers: BTreeMap<u64, TimerId>,
    /// The number of the last one.
    last_retry_id: u64,
    /// Nothing is tried again.
    is_closed: bool,
    /// Ledgers that were deleted since the last [`collect_garbage`].
    deleted: Vec<i64>,
    /// Ledgers whose deletion failed [`MOST_TRIES`] times.
    abandoned: Vec<i64>,
    /// Whether trimming waits for a deletion.
    is_trim_paused: bool,
}

impl DeletionTracker {
    /// Runs `update` under the lock. The state is allocated on first use, to keep idle managed ledgers small.
    fn with<R>(&self, update: impl FnOnce(&mut DeletionState) -> R) -> R {
        update(self.0.lock().get_or_insert_default())
    }

    /// Calls this after some time, unless that is over before.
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
        // Without a timer it is left; a job that is not taken tells nobody, and is dropped with who waits.
        let Ok(timer) = core.timers.once(wait, job) else { return };
        if core
            .deletions
            .with(|waiting| (!waiting.is_closed).then(|| waiting.timers.insert(number, timer)))
            .is_none()
        {
            let _unrun = core.timers.cancel(timer);
        }
    }

    /// Tries nothing again: what is left is deleted by who opens it next.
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

/// Deletes a ledger that the list does not have.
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

/// Deletes a ledger; `then` hears once whether it is gone.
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
            // Another owner, or a store that is shut, is not going to let it be deleted.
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
