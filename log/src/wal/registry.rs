//! The logs of a store, by name.

use std::collections::{BTreeMap, BTreeSet};

use folio_sync::atomic::AtomicBool;
use folio_sync::unwind::for_each_contained;
use folio_sync::{Arc, Mutex};

use super::cache::CachedRun;
use super::contents::Contents;
use super::error::LogError;
use super::follower::Followers;
use super::loss::Loss;
use super::stats::SyncTotals;
use super::unsynced::Unsynced;
use crate::failures::Failures;
use crate::storage::Damage;

/// A log that is stored or in use. Its handles, its queued changes and the registry share it.
pub(crate) struct SharedLog {
    pub(crate) name: Box<str>,
    pub(crate) state: Mutex<LogState>,
    pub(crate) failures: Arc<Failures<LogError>>,
    pub(crate) syncs: SyncTotals,
    /// Whether the next sync counts for this log. Only the writer uses it, so all orderings are Relaxed.
    pub(crate) awaits_sync: AtomicBool,
}

#[derive(Default)]
pub(crate) struct LogState {
    /// Only the writer changes this.
    pub(crate) contents: Contents,
    /// Changed and read only under the queue's lock.
    pub(crate) unsynced: Unsynced,
    pub(crate) cached: CachedRun,
    pub(crate) followers: Followers,
    pub(crate) handles: usize,
    /// The size of the edits that are queued or being written. No edit has a size of 0.
    pub(crate) queued_bytes: usize,
}

impl SharedLog {
    fn new(name: &str, contents: Contents) -> Arc<Self> {
        let state = LogState { unsynced: Unsynced::new(&contents), contents, ..LogState::default() };
        Arc::new(Self {
            name: name.into(),
            state: Mutex::new(state),
            failures: Arc::default(),
            syncs: SyncTotals::default(),
            awaits_sync: AtomicBool::new(false),
        })
    }

    /// Returns `true` if the registry can forget the log, whose locked state is `state`.
    fn is_unused(&self, state: &LogState) -> bool {
        let is_idle = state.handles == 0 && state.queued_bytes == 0;
        is_idle && !state.contents.is_stored() && self.failures.is_empty()
    }

    pub(crate) fn wake_followers(&self) {
        let wakers = self.state.lock().followers.take_wakers();
        for_each_contained(wakers, std::task::Waker::wake);
    }
}

pub(crate) struct Registry {
    logs: Mutex<BTreeMap<Box<str>, Arc<SharedLog>>>,
    /// Set if damage may have taken whole logs, so that an unknown name cannot be trusted to be new.
    pub(crate) loss: Mutex<Option<Loss>>,
    /// The logs that this process has deleted during such a loss, and which are thus known to be new.
    deleted: Mutex<BTreeSet<Box<str>>>,
    pub(crate) syncs: SyncTotals,
}

impl Registry {
    pub(crate) fn new(stored: BTreeMap<String, Contents>, loss: Option<Loss>) -> Self {
        let shared = stored.into_iter().map(|(name, contents)| SharedLog::new(&name, contents));
        Self {
            logs: Mutex::new(shared.map(|log| (log.name.clone(), log)).collect()),
            loss: Mutex::new(loss),
            deleted: Mutex::default(),
            syncs: SyncTotals::default(),
        }
    }

    /// Returns the log with this name, which may be new, and counts a handle of it.
    pub(crate) fn acquire(&self, name: &str) -> Arc<SharedLog> {
        let mut logs = self.logs.lock();
        let log = logs.get(name).cloned().unwrap_or_else(|| {
            let log = SharedLog::new(name, Contents::default());
            logs.insert(log.name.clone(), Arc::clone(&log));
            log
        });

        log.state.lock().handles += 1;
        log
    }

    /// Ends a use of `log` through `release`, and forgets the log if it is then neither stored nor used.
    pub(crate) fn release(&self, log: &SharedLog, release: impl FnOnce(&mut LogState)) {
        let mut state = log.state.lock();
        release(&mut state);
        if !log.is_unused(&state) {
            return;
        }
        drop(state);

        // Another thread may have acquired or replaced the log meanwhile.
        let mut logs = self.logs.lock();
        if logs.get(&log.name).is_some_and(|listed| listed.is_unused(&listed.state.lock())) {
            logs.remove(&log.name);
        }
    }

    /// Returns the loss, if any, that may be the reason why no log with this name is stored.
    pub(crate) fn loss_of_unknown(&self, name: &str) -> Option<Loss> {
        let loss = *self.loss.lock();
        loss.filter(|_| !self.deleted.lock().contains(name))
    }

    /// Returns the store's loss, if any, and the damage of each log that has some.
    pub(crate) fn damages(&self) -> Vec<Damage> {
        let mut damages = Vec::from_iter(self.loss.lock().map(Loss::to_damage));
        for log in self.all() {
            damages.extend(log.state.lock().contents.damage(&log.name));
        }
        damages
    }

    pub(crate) fn note_deletion(&self, name: &str) {
        if self.loss_of_unknown(name).is_some() {
            self.deleted.lock().insert(name.into());
        }
    }

    pub(crate) fn clear_loss(&self) {
        *self.loss.lock() = None;
        self.deleted.lock().clear();
    }

    /// Returns all logs, in the order of their names.
    pub(crate) fn all(&self) -> Vec<Arc<SharedLog>> {
        self.logs.lock().values().cloned().collect()
    }
}
