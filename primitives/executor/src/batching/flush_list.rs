//! The flushes that wait for an executor's tasks.
//!
//! A flush waits until the queue has passed the ticket that was next at its start. For a channel, it then also waits
//! until the batches that have been received by that time are dropped.

use folio_sync::Mutex;

use super::callbacks::{CallbackId, Callbacks};
use crate::queue::Queue;
use crate::queue::word::{FLUSH, reached};

/// A callback that completes a flush.
pub(super) type Done = Box<dyn FnOnce() + Send>;

/// The batches that a channel's consumer holds. The methods are called under the lock of [`Flushes`].
pub(super) trait HeldBatches: Send {
    /// Registers `done` to run once all of the current batches have been dropped. Returns it if there are none.
    fn wait(&self, id: CallbackId, done: Done) -> Result<(), Done>;

    /// Removes and returns the callback `id`, unless it has been taken to be called.
    fn cancel(&self, id: CallbackId) -> Option<Done>;
}

/// When a channel's task counts as finished. For a handler, the two are the same.
#[derive(Clone, Copy)]
pub(super) enum Until {
    /// It has been received or rejected.
    Dequeued,
    /// Its batch has also been dropped.
    Dropped,
}

/// A callback to run once all tasks before `ticket` have finished.
struct Waiting {
    ticket: u32,
    until: Until,
    done: Done,
}

/// The pending flushes of one executor.
///
/// The queue's `FLUSH` flag is set whenever a flush waits for tasks, and changes only under this lock. Tickets are read
/// under the lock too, so the list is in ticket order.
#[derive(Default)]
pub(super) struct Flushes(Mutex<State>);

#[derive(Default)]
struct State {
    list: Callbacks<Waiting>,
    /// `None` for a handler, whose tasks have finished when they leave the queue.
    ///
    /// The outer box makes this one word. A second would add 128 bytes of padding to every executor.
    #[allow(clippy::redundant_allocation, reason = "a thin pointer")]
    batches: Option<Box<Box<dyn HeldBatches>>>,
}

impl State {
    /// Makes a flush whose tasks have left the queue wait for their batches. Returns it if it is complete.
    fn wait_for_batches(&self, id: CallbackId, until: Until, done: Done) -> Result<(), Done> {
        match (&self.batches, until) {
            (Some(batches), Until::Dropped) => batches.wait(id, done),
            _ => Err(done),
        }
    }
}

impl Flushes {
    /// Returns the flushes of a channel, which also wait for `batches`.
    pub(super) fn of_channel(batches: impl HeldBatches + 'static) -> Self {
        let batches: Box<dyn HeldBatches> = Box::new(batches);
        Self(Mutex::new(State { list: Callbacks::default(), batches: Some(Box::new(batches)) }))
    }

    /// Registers `done` to run once all currently pending tasks have finished.
    ///
    /// If they have, returns `done` in the error, for the caller to run.
    pub(super) fn add<T, const N: usize>(
        &self,
        queue: &Queue<T, N>,
        until: Until,
        done: Done,
    ) -> Result<CallbackId, Done> {
        let mut state = self.0.lock();
        let word = queue.set(FLUSH);
        if word.pending() > 0 {
            return Ok(state.list.push(Waiting { ticket: word.ticket(), until, done }));
        }

        if state.list.is_empty() {
            queue.clear_flush();
        }
        let id = state.list.new_id();
        state.wait_for_batches(id, until, done).map(|()| id)
    }

    /// Removes and returns the callback `id`, unless it has been taken to be called.
    ///
    /// `FLUSH` stays set. If the flush waits for tasks, a turn has yet to end, and will clear the flag.
    pub(super) fn cancel(&self, id: CallbackId) -> Option<Done> {
        let mut state = self.0.lock();
        match state.list.remove(id) {
            Some(waiting) => Some(waiting.done),
            None => state.batches.as_ref()?.cancel(id),
        }
    }

    /// Removes and returns the callbacks whose tasks have finished.
    ///
    /// Called after a turn ends with `FLUSH` set.
    pub(super) fn take_done<T, const N: usize>(&self, queue: &Queue<T, N>) -> Vec<Done> {
        let mut state = self.0.lock();
        let done = queue.word().done();
        let mut ready = Vec::new();
        while let Some((id, waiting)) = state.list.pop_if(|waiting| reached(done, waiting.ticket)) {
            if let Err(done) = state.wait_for_batches(id, waiting.until, waiting.done) {
                ready.push(done);
            }
        }

        if state.list.is_empty() {
            queue.clear_flush();
        }
        drop(state);
        ready
    }
}
