//! Tracks the failed writes of one log, managed ledger or producer until their callers have the errors.
//!
//! # Guarantees
//! A failure ends when its own future returns the error. If that future is dropped, it ends with a [`Resume`] that
//! has begun after the write. Until then, it fails the close and each flush that has begun after the write, and a
//! failed append also refuses new appends. A refusal is a failure like any other.
//!
//! A write that succeeds costs one load. Memory holds one error for each future that exists, and at most two for the
//! dropped futures between any two resumes in progress.
//!
//! # Protocol
//! Each write notes the [`Epoch`] in which it starts. A flush, a resume and the failure of an accepted append each
//! begin a new epoch, and so apply to the writes of all earlier ones. The owner must record all appends that fail
//! together before it delivers an error, and must end a flush or a resume only after the earlier writes have completed.
//!
//! # Orderings
//! One mutex guards the state. All operations on `summary` are Relaxed: it publishes no data, it is only changed by
//! read-modify-writes, and a caller that is ordered after a change by any other means observes it.
//!
//! # Limits
//! Callers can keep refusing each other, if at each moment one of them holds a refusal that it has not polled. Nothing
//! distinguishes them from one caller with several appends in flight, whose later appends must fail.

use std::collections::{BTreeMap, BTreeSet};

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex, thread};

/// The bit of [`Failures::summary`] that is set while appends are refused.
const BLOCKED: u64 = 1;

/// Orders a write relative to flushes, resumes and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(u64);

/// What a failure does until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Refuses new appends, and fails flushes and the close.
    BlocksAppends,
    /// Fails only flushes and the close.
    FailsFlushes,
}

/// The failures of one log, managed ledger or producer.
#[derive(Debug)]
pub struct Failures<E> {
    /// Twice the current epoch, plus [`BLOCKED`].
    summary: AtomicU64,
    /// Allocated on first use, to keep idle logs small.
    state: Mutex<Option<Box<State<E>>>>,
}

#[derive(Debug)]
struct State<E> {
    errors: BTreeMap<Key, E>,
    last_id: u64,
    /// The errors whose futures were dropped. Each also stands for the later ones that the same resume ends.
    dropped: BTreeSet<Key>,
    /// The epochs that the resumes in progress have begun.
    resumes: BTreeSet<Epoch>,
    /// The newest failure of an accepted append, and the epoch that it has begun.
    cause: Option<(Epoch, E)>,
}

/// Identifies a failure. Those that block appends sort first, from the oldest to the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    effect: Effect,
    started: Epoch,
    id: u64,
}

impl<E> Default for Failures<E> {
    fn default() -> Self {
        Self { summary: AtomicU64::new(0), state: Mutex::new(None) }
    }
}

impl<E> Failures<E> {
    /// Returns the epoch of a write that starts now.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        // Relaxed: see the module's documentation.
        Epoch(self.summary.load(Ordering::Relaxed) >> 1)
    }

    /// Begins an epoch, which is after that of every write that has started.
    pub fn begin_epoch(&self) -> Epoch {
        // Relaxed: see the module's documentation.
        Epoch((self.summary.fetch_add(2, Ordering::Relaxed) >> 1) + 1)
    }

    /// Begins a resume of the writes that have started.
    pub fn begin_resume(this: &Arc<Self>) -> Resume<E> {
        let end = this.update(|state| {
            let end = this.begin_epoch();
            state.resumes.insert(end);
            end
        });
        Resume { failures: Arc::clone(this), end }
    }

    /// Returns `true` if every failure has ended.
    pub fn is_empty(&self) -> bool {
        self.state.lock().as_ref().is_none_or(|state| state.errors.is_empty())
    }

    fn update<R>(&self, change: impl FnOnce(&mut State<E>) -> R) -> R {
        let mut guard = self.state.lock();
        let state = guard.get_or_insert_with(|| Box::new(State::new()));
        let result = change(state);

        if state.blocking_error().is_some() {
            // Relaxed: see the module's documentation.
            self.summary.fetch_or(BLOCKED, Ordering::Relaxed);
        } else {
            // Relaxed: see the module's documentation.
            self.summary.fetch_and(!BLOCKED, Ordering::Relaxed);
        }
        result
    }
}

impl<E: Clone> Failures<E> {
    /// Returns the epoch of an append that starts now.
    ///
    /// # Errors
    /// Returns the error of the oldest failure that blocks appends.
    #[inline]
    pub fn admit(&self) -> Result<Epoch, E> {
        // Relaxed: see the module's documentation.
        let summary = self.summary.load(Ordering::Relaxed);
        if summary & BLOCKED == 0 { Ok(Epoch(summary >> 1)) } else { self.admit_after_failure() }
    }

    #[cold]
    fn admit_after_failure(&self) -> Result<Epoch, E> {
        let state = self.state.lock();
        match state.as_ref().and_then(|state| state.blocking_error()) {
            Some(error) => Err(error.clone()),
            None => Ok(self.epoch()),
        }
    }

    /// Records the failure of a write. The receipt must go to the write's future.
    pub fn record(this: &Arc<Self>, error: &E, started: Epoch, effect: Effect) -> Receipt<E> {
        let key = this.update(|state| {
            state.last_id += 1;
            let key = Key { effect, started, id: state.last_id };
            state.errors.insert(key, error.clone());
            key
        });
        Receipt { failures: Arc::clone(this), key: Some(key) }
    }

    /// Makes `error` the [cause](Self::cause_since) of the appends that have started and are yet to be queued.
    pub fn fail_started(&self, error: &E) {
        self.update(|state| state.cause = Some((self.begin_epoch(), error.clone())));
    }

    /// Returns the error of an accepted append that has failed since the epoch `started`, if there is one.
    pub fn cause_since(&self, started: Epoch) -> Option<E> {
        if self.epoch() == started {
            return None;
        }
        let state = self.state.lock();
        let (epoch, error) = state.as_ref()?.cause.as_ref()?;
        (started < *epoch).then(|| error.clone())
    }

    /// Checks the writes before the epoch `end`, which a flush has begun.
    ///
    /// # Errors
    /// Returns the error of a failure that has not ended.
    pub fn check_before(&self, end: Epoch) -> Result<(), E> {
        let state = self.state.lock();
        let first = state.iter().flat_map(|state| &state.errors).find(|(key, _)| key.started < end);
        first.map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    /// Checks all writes, for a close.
    ///
    /// # Errors
    /// Returns the error of a failure that has not ended.
    pub fn check_all(&self) -> Result<(), E> {
        self.check_before(Epoch(u64::MAX))
    }
}

impl<E> State<E> {
    fn new() -> Self {
        Self {
            errors: BTreeMap::new(),
            last_id: 0,
            dropped: BTreeSet::new(),
            resumes: BTreeSet::new(),
            cause: None,
        }
    }

    fn blocking_error(&self) -> Option<&E> {
        let (key, error) = self.errors.first_key_value()?;
        (key.effect == Effect::BlocksAppends).then_some(error)
    }

    /// Notes that the future of a failure was dropped. Of two that would end together, retains only the earlier.
    fn note_dropped(&mut self, key: Key) {
        let class = |key: &Key| (key.effect, self.resumes.range(..=key.started).next_back());
        let similar = self.dropped.iter().copied().find(|other| class(other) == class(&key));

        self.dropped.insert(key);
        if let Some(later) = similar.map(|other| other.max(key)) {
            self.dropped.remove(&later);
            self.errors.remove(&later);
        }
    }
}

/// Accompanies an error to its caller. If it is dropped without being received, the failure stays.
#[derive(Debug)]
pub struct Receipt<E> {
    failures: Arc<Failures<E>>,
    /// `None` once the error is received.
    key: Option<Key>,
}

impl<E> Receipt<E> {
    /// Ends the failure, because its future returns the error.
    pub(crate) fn receive(mut self) {
        let Some(key) = self.key.take() else { return };
        let waits_for_others = self.failures.update(|state| {
            state.errors.remove(&key);
            let is_fresh_refusal = key.effect == Effect::BlocksAppends && key.id == state.last_id;
            is_fresh_refusal && state.errors.len() > state.dropped.len()
        });

        // A thread that is preempted while it holds a refusal blocks all others. If more threads retry than there are
        // cores, that would always be true of one, unless they give way here, where they hold none.
        if waits_for_others {
            thread::yield_now();
        }
    }
}

impl<E> Drop for Receipt<E> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.failures.update(|state| state.note_dropped(key));
        }
    }
}

/// A request to end the failures of earlier writes whose futures were dropped. Dropping it ends none.
#[derive(Debug)]
pub struct Resume<E> {
    failures: Arc<Failures<E>>,
    end: Epoch,
}

impl<E> Resume<E> {
    /// Ends the failures. The earlier writes must have completed, and their promises must be dropped.
    pub fn finish(self) {
        self.failures.update(|state| {
            for key in state.dropped.extract_if(.., |key| key.started < self.end) {
                state.errors.remove(&key);
            }
        });
    }
}

impl<E> Drop for Resume<E> {
    fn drop(&mut self) {
        self.failures.update(|state| state.resumes.remove(&self.end));
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
