//! The waits that have a timeout, which loom cannot model.

use std::time::Duration;

use folio_sync::thread;
use folio_sync::time::{Clock, SystemClock};

use super::Inbox;

impl<T> Inbox<T> {
    /// Releases the previous batch's capacity, and parks unless items are queued or the inbox is closed.
    ///
    /// Returns `false` if the inbox is closed and empty. May return before `timeout` without an item.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        state.release_received();
        if state.items.is_empty() && !state.closed && timeout != Some(Duration::ZERO) {
            state.register(thread::current());
            drop(state);
            match timeout {
                Some(timeout) => thread::park_timeout(timeout),
                None => thread::park(),
            }
            state = self.state.lock();
            state.waiter = None;
        }
        !(state.closed && state.items.is_empty())
    }

    /// Adds items that arrive within `timeout` to `batch`.
    ///
    /// Returns early if `is_enough` returns `true` or the inbox is full or closed. Each call of `is_enough`
    /// gets the items of `batch` that it has not seen yet.
    pub(crate) fn linger(
        &self,
        batch: &mut Vec<T>,
        timeout: Duration,
        mut is_enough: impl FnMut(&[T]) -> bool,
    ) {
        let clock = SystemClock::new();
        let deadline = clock.now() + timeout;
        let mut seen = 0;
        while !is_enough(&batch[seen..]) {
            seen = batch.len();
            let now = clock.now();
            let mut state = self.state.lock();
            if state.items.is_empty() {
                if now >= deadline || state.was_full || state.closed || state.count >= self.limits.max_items {
                    return;
                }
                state.register(thread::current());
                drop(state);
                thread::park_timeout(deadline.since(now));
                state = self.state.lock();
                state.waiter = None;
            }
            state.in_progress = (state.count, state.weight);
            batch.append(&mut state.items);
        }
    }
}
