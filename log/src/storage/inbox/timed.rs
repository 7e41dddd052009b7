//! The waits that have a timeout, which loom cannot model.

use std::time::Duration;

use folio_sync::thread;
use folio_sync::time::{Clock, SystemClock};

use super::Inbox;

impl<T> Inbox<T> {
    /// [Waits](Self::wait_with) for at most `timeout`, if there is one.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        match timeout {
            None => self.wait_with(Some(thread::park)),
            Some(timeout) => self.wait_with((!timeout.is_zero()).then_some(|| thread::park_timeout(timeout))),
        }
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
