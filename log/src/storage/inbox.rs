//! A bounded multi-producer, single-consumer request queue for a store's thread.
//!
//! # Guarantees
//! Each accepted item is received exactly once, in the order in which producers acquired the lock. A push to
//! a full or closed queue returns the item. Producers never wait for the consumer to process items. The
//! consumer parks while the queue is empty.
//!
//! # Protocol
//! One mutex guards all state. The consumer registers as the waiter under the lock, and parks after releasing
//! it. A producer takes the waiter under the lock and then unparks it. The consumer rechecks the queue after
//! every wakeup, so spurious wakeups are harmless.
//!
//! If the inbox [allows it](Inbox::allow_deferred_wakes), a producer in an [`inline::scope`] unparks the consumer only
//! when the scope ends, so that the consumer receives all the items of that scope together. The waiter stays
//! registered, so no other thread's push or close depends on that scope.
//!
//! Another thread can take the waiter in order to receive in its place. It must then wake or restore the waiter, and
//! keep the consumer from receiving meanwhile.
//!
//! # Limits
//! Both the number of items and their total weight are bounded. Received items are in progress, and count
//! towards the limits, until the next receive or wait.

#[cfg(all(test, loom))]
mod models;
#[cfg(all(test, not(loom)))]
mod tests;
#[cfg(not(loom))]
mod timed;

use folio_sync::thread::{self, Thread, ThreadId};
use folio_sync::{Job, Mutex};

use super::error::StoreError;
use super::inline;

/// The capacity of an [`Inbox`].
#[derive(Clone, Copy, Debug)]
pub struct InboxLimits {
    pub max_items: usize,
    pub max_weight: usize,
}

#[derive(Debug)]
pub struct Inbox<T> {
    limits: InboxLimits,
    state: Mutex<State<T>>,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// `count` and `weight` cover both queued and in-progress items.
    count: usize,
    weight: usize,
    in_progress: (usize, usize),
    waiter: Option<Thread>,
    may_defer_wakes: bool,
    /// The last thread whose scope has arranged to unpark `waiter`.
    deferring: Option<ThreadId>,
    /// Whether a push was rejected as `Busy` since the last receive.
    was_full: bool,
    closed: bool,
}

impl<T> State<T> {
    fn register(&mut self, waiter: Thread) {
        self.waiter = Some(waiter);
        self.deferring = None;
    }

    /// Returns a guard that wakes the consumer, unless an earlier push of this thread's scope has taken one.
    fn defer_wake(&mut self) -> Option<Unpark> {
        let waiter = self.waiter.clone()?;
        let current = thread::current().id();
        (self.deferring.replace(current) != Some(current)).then(|| Unpark(waiter))
    }

    /// Stops counting the items that are in progress.
    fn release_received(&mut self) {
        let (count, weight) = std::mem::take(&mut self.in_progress);
        self.count -= count;
        self.weight -= weight;
        self.was_full = false;
    }
}

/// Unparks a thread when dropped, so that a job which is never run wakes it too.
struct Unpark(Thread);

impl Drop for Unpark {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl<T> Inbox<T> {
    pub fn new(limits: InboxLimits) -> Self {
        let state = State {
            items: Vec::new(),
            count: 0,
            weight: 0,
            in_progress: (0, 0),
            waiter: None,
            may_defer_wakes: false,
            deferring: None,
            was_full: false,
            closed: false,
        };
        Self { limits, state: Mutex::new(state) }
    }

    /// Lets scopes defer the consumer's wake-up. Their jobs must then never wait for the consumer.
    pub(crate) fn allow_deferred_wakes(&self) {
        self.state.lock().may_defer_wakes = true;
    }

    /// Enqueues `item`, or returns it with an error if the inbox is closed or full.
    ///
    /// The weight limit does not apply when no other item is queued or in progress.
    pub fn try_push(&self, item: T, weight: usize) -> Result<(), (T, StoreError)> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((item, StoreError::Shut));
        }
        let exceeds_weight = state.weight.saturating_add(weight) > self.limits.max_weight && state.count > 0;
        let result = if exceeds_weight || state.count >= self.limits.max_items {
            state.was_full = true;
            Err((item, StoreError::Busy))
        } else {
            state.items.push(item);
            state.count += 1;
            state.weight = state.weight.saturating_add(weight);
            Ok(())
        };

        if state.may_defer_wakes && inline::is_active() {
            let wake = state.defer_wake();
            drop(state);
            if let Some(wake) = wake {
                inline::defer(Job::new(move || drop(wake)));
            }
            return result;
        }

        let waiter = state.waiter.take();
        drop(state);
        if let Some(waiter) = waiter {
            waiter.unpark();
        }
        result
    }

    /// Returns `true` if no item waits to be received.
    #[cfg(not(loom))]
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }

    /// Rejects further pushes and wakes the consumer. Queued items can still be received.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let waiter = state.waiter.take();
        drop(state);
        if let Some(waiter) = waiter {
            waiter.unpark();
        }
    }

    /// Moves all queued items into `batch`, which must be empty, and releases the previous batch's capacity.
    pub fn try_recv_all(&self, batch: &mut Vec<T>) {
        let mut state = self.state.lock();
        state.release_received();
        state.in_progress = (state.count, state.weight);
        std::mem::swap(&mut state.items, batch);
    }

    /// Blocks until items are queued, then moves them all into `batch`.
    ///
    /// Returns `false` if the inbox is closed and empty. Only one thread may receive.
    pub fn recv_all(&self, batch: &mut Vec<T>) -> bool {
        loop {
            self.try_recv_all(batch);
            if !batch.is_empty() {
                return true;
            }
            if !self.wait_with(Some(thread::park)) {
                return false;
            }
        }
    }

    /// Releases the previous batch's capacity, and calls `park` unless items are queued or the inbox is closed.
    ///
    /// Returns `false` if the inbox is closed and empty. May return `true` without an item.
    fn wait_with(&self, park: Option<impl FnOnce()>) -> bool {
        let mut state = self.state.lock();
        state.release_received();
        if let Some(park) = park
            && state.items.is_empty()
            && !state.closed
        {
            state.register(thread::current());
            drop(state);
            park();
            state = self.state.lock();
            state.waiter = None;
        }
        !(state.closed && state.items.is_empty())
    }
}
