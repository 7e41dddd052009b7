//! Tracks the failed changes of one log or managed ledger until their callers have received the errors.
//!
//! # Guarantees
//! A failed append starts a *generation*, to which the appends that fail because of it belong too. A new append is
//! refused while its caller may be unaware of a generation:
//!
//! - until some caller has received an error of that generation, and all of its errors are recorded, or
//! - if its thread has started one of those appends, until one of that thread's errors is received.
//!
//! The first rule covers a task that moves to another thread. The second keeps other callers from lifting the
//! refusal between two calls of one thread. A refusal is itself an error of the newest generation, so an error that
//! nobody takes costs each other caller at most one append.
//!
//! # Orderings
//! One mutex guards the state. `summary` is a copy for the appends that have nothing to check, and is Relaxed: it
//! publishes no data, and a caller that is ordered after an update by any other means observes it.

use std::collections::{BTreeMap, HashMap};
use std::thread::ThreadId;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex};

/// The bit of [`Failures::summary`] that is set while any append may have to be refused.
const MAY_REFUSE: u64 = 1;

/// Returns the ID of the current thread, without the reference counting of a thread handle.
#[allow(clippy::disallowed_methods, reason = "the ID is only compared, so models need not simulate it")]
pub(crate) fn current_thread() -> ThreadId {
    std::thread_local! {
        static ID: ThreadId = std::thread::current().id();
    }
    ID.with(|id| *id)
}

/// The failures of one log or managed ledger.
#[derive(Debug)]
pub struct Failures<E> {
    /// Twice the newest generation, plus [`MAY_REFUSE`].
    summary: AtomicU64,
    /// Allocated by the first failure, to keep idle logs small.
    state: Mutex<Option<Box<State<E>>>>,
}

/// A failed append that makes others fail.
#[derive(Clone, Debug)]
pub struct Cause<E> {
    /// The generation that the append has started.
    pub generation: u64,
    /// The append's error.
    pub error: E,
}

#[derive(Debug)]
struct State<E> {
    newest: Option<Cause<E>>,
    /// The newest generation of which any caller has received an error.
    received: u64,
    /// The newest generation that may have appends whose errors are not recorded yet.
    unsettled: Option<u64>,
    threads: HashMap<ThreadId, ThreadProgress>,
    /// The number of errors that have been recorded, which is the ID of the last one.
    last_id: u64,
    /// The errors that wait in their futures, by ID.
    held: BTreeMap<u64, E>,
    dropped: Option<Dropped<E>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ThreadProgress {
    /// The newest generation with an append that the thread has started.
    failed: u64,
    /// The newest generation that the thread is aware of.
    received: u64,
    /// The ID of the thread's newest error, while its future exists.
    held_id: Option<u64>,
}

/// Stands for all errors whose futures were dropped.
#[derive(Debug)]
struct Dropped<E> {
    first_id: u64,
    first_error: E,
    last_id: u64,
}

impl<E> Default for Failures<E> {
    fn default() -> Self {
        Self { summary: AtomicU64::new(0), state: Mutex::new(None) }
    }
}

impl<E> Failures<E> {
    /// Returns the newest generation, or 0 if no append has failed.
    #[inline]
    pub fn generation(&self) -> u64 {
        // Relaxed: see the module's documentation.
        self.summary.load(Ordering::Relaxed) >> 1
    }

    /// Returns the newest generation, or `None` if an append must ask for [admission](Self::admit).
    #[inline]
    pub fn generation_if_clear(&self) -> Option<u64> {
        // Relaxed: see the module's documentation.
        let summary = self.summary.load(Ordering::Relaxed);
        (summary & MAY_REFUSE == 0).then_some(summary >> 1)
    }

    /// Notes that the errors of all generations up to `generation` are recorded.
    pub fn settle(&self, generation: u64) {
        if self.generation_if_clear().is_none() {
            self.update(|state| state.unsettled.take_if(|unsettled| *unsettled <= generation));
        }
    }

    /// Refuses the current thread's appends until it has received an error of `generation`.
    pub fn stop_current_thread(&self, generation: u64) {
        self.update(|state| state.note_failed(current_thread(), generation));
    }

    /// Admits all appends again. Errors that were not received stay unreported.
    pub fn resume(&self) {
        if self.generation_if_clear().is_none() {
            self.update(|state| state.resume(state.generation(), |_| true));
        }
    }

    /// Returns `true` if there is an error that no caller has received.
    pub fn has_unreported(&self) -> bool {
        self.state.lock().as_ref().is_some_and(|state| state.first_unreported().is_some())
    }

    fn update<R>(&self, change: impl FnOnce(&mut State<E>) -> R) -> R {
        let mut guard = self.state.lock();
        let state = guard.get_or_insert_with(|| Box::new(State::new()));
        let result = change(state);

        if !state.refuses_all() {
            state.threads.retain(|_, thread| thread.failed > thread.received);
        }
        let may_refuse = state.refuses_all() || !state.threads.is_empty();

        // Relaxed: see the module's documentation.
        self.summary.store(state.generation() << 1 | u64::from(may_refuse), Ordering::Relaxed);
        result
    }
}

impl<E: Clone> Failures<E> {
    /// Admits an append of the current thread, and returns the newest generation.
    ///
    /// # Errors
    /// Returns the newest failure if the append must be refused.
    pub fn admit(&self) -> Result<u64, Cause<E>> {
        if let Some(generation) = self.generation_if_clear() {
            return Ok(generation);
        }

        let state = self.state.lock();
        let Some(state) = state.as_ref() else { return Ok(0) };
        match &state.newest {
            Some(cause) if state.refuses(current_thread()) => Err(cause.clone()),
            _ => Ok(state.generation()),
        }
    }

    /// Starts a generation. The caller must record all of its errors before it delivers any.
    pub fn begin(&self, error: &E) -> Cause<E> {
        self.update(|state| state.begin(error))
    }

    /// Starts a generation whose errors are recorded one by one, until it is [settled](Self::settle).
    pub fn begin_unsettled(&self, error: &E) -> Cause<E> {
        self.update(|state| {
            let cause = state.begin(error);
            state.unsettled = Some(cause.generation);
            cause
        })
    }

    /// Returns the generation of an append that is refused with `error` on its caller's thread.
    pub fn generation_of_refusal(&self, error: &E) -> u64 {
        self.admit().map_or_else(|cause| cause.generation, |_| self.begin(error).generation)
    }

    /// Records the error of a change that `thread` has started. One that stops no appends has no `generation`.
    pub fn record(this: &Arc<Self>, error: &E, generation: Option<u64>, thread: ThreadId) -> Receipt<E> {
        let generation = generation.unwrap_or(0);
        let id = this.update(|state| {
            state.last_id += 1;
            state.note_failed(thread, generation);
            state.threads.entry(thread).or_default().held_id = Some(state.last_id);
            state.held.insert(state.last_id, error.clone());
            state.last_id
        });
        Receipt { failures: Arc::clone(this), id, generation, thread: Some(thread) }
    }

    /// Returns the first error that no caller has received, and a receipt for all such errors.
    pub fn unreported(this: &Arc<Self>) -> Option<(E, Receipt<E>)> {
        let state = this.state.lock();
        let state = state.as_ref()?;
        let error = state.first_unreported()?.clone();

        let failures = Arc::clone(this);
        Some((error, Receipt { failures, id: state.last_id, generation: state.generation(), thread: None }))
    }
}

impl<E> State<E> {
    fn new() -> Self {
        Self {
            newest: None,
            received: 0,
            unsettled: None,
            threads: HashMap::new(),
            last_id: 0,
            held: BTreeMap::new(),
            dropped: None,
        }
    }

    fn generation(&self) -> u64 {
        self.newest.as_ref().map_or(0, |cause| cause.generation)
    }

    fn begin(&mut self, error: &E) -> Cause<E>
    where
        E: Clone,
    {
        let cause = Cause { generation: self.generation() + 1, error: error.clone() };
        self.newest.insert(cause).clone()
    }

    /// Returns `true` if only the threads that are aware of the newest generation may append.
    fn refuses_all(&self) -> bool {
        self.received < self.generation() || self.unsettled.is_some()
    }

    fn refuses(&self, thread: ThreadId) -> bool {
        let ThreadProgress { failed, received, .. } = self.threads.get(&thread).copied().unwrap_or_default();
        received < failed || (received < self.generation() && self.refuses_all())
    }

    fn note_failed(&mut self, thread: ThreadId, generation: u64) {
        let progress = self.threads.entry(thread).or_default();
        progress.failed = progress.failed.max(generation);
    }

    fn note_received(&mut self, thread: ThreadId, generation: u64) {
        self.received = self.received.max(generation);
        let progress = self.threads.entry(thread).or_default();
        progress.received = progress.received.max(generation);
    }

    /// Makes the current thread, and those that `is_resumed` accepts, aware of the generations up to `generation`.
    fn resume(&mut self, generation: u64, is_resumed: impl Fn(&ThreadProgress) -> bool) {
        self.note_received(current_thread(), generation);
        for progress in self.threads.values_mut().filter(|progress| is_resumed(progress)) {
            progress.received = progress.received.max(generation);
        }
    }

    fn first_unreported(&self) -> Option<&E> {
        let held = self.held.first_key_value();
        let dropped = self.dropped.as_ref().map(|dropped| (&dropped.first_id, &dropped.first_error));
        held.into_iter().chain(dropped).min_by_key(|(id, _)| **id).map(|(_, error)| error)
    }

    fn note_dropped(&mut self, id: u64) {
        let Some(error) = self.held.remove(&id) else { return };
        let last_id = self.dropped.as_ref().map_or(id, |dropped| dropped.last_id.max(id));

        let (first_id, first_error) = match self.dropped.take() {
            Some(earlier) if earlier.first_id < id => (earlier.first_id, earlier.first_error),
            _ => (id, error),
        };
        self.dropped = Some(Dropped { first_id, first_error, last_id });
    }
}

/// Accompanies an error to its caller. If it is dropped without being received, the error stays unreported.
#[derive(Debug)]
pub struct Receipt<E> {
    failures: Arc<Failures<E>>,
    id: u64,
    generation: u64,
    /// The thread that has started the change, or `None` for a flush, which reports all errors up to `id`.
    thread: Option<ThreadId>,
}

impl<E> Receipt<E> {
    /// Notes that the current thread has received the error.
    pub fn receive(self) {
        self.failures.update(|state| {
            if let Some(thread) = self.thread {
                state.held.remove(&self.id);
                state.note_received(thread, self.generation);
                state.note_received(current_thread(), self.generation);
            } else {
                state.held = state.held.split_off(&(self.id + 1));
                state.dropped.take_if(|dropped| dropped.last_id <= self.id);

                // A thread that still has its future expects the error from that, not from another thread's flush.
                state.resume(self.generation, |progress| progress.held_id.is_none());
            }
        });
    }
}

impl<E> Drop for Receipt<E> {
    fn drop(&mut self) {
        let Some(thread) = self.thread else { return };
        self.failures.update(|state| {
            if let Some(progress) = state.threads.get_mut(&thread) {
                progress.held_id.take_if(|id| *id == self.id);
            }
            state.note_dropped(self.id);
        });
    }
}
