//! The wakers of the futures that wait for a queue. A future that is dropped leaves nothing behind.

use std::task::Waker;

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

/// Holds a waker from its registration until it is woken or its future is dropped.
type Slot = Arc<Mutex<Option<Waker>>>;

/// The futures that wait for a change of the state that shares this list's lock.
#[derive(Default)]
pub(super) struct WaitList(Vec<Slot>);

impl WaitList {
    /// Takes all waiters, so that they can be woken after the lock is released.
    pub(super) fn take(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Wakes the waiters in order, catching panics. Must not be called under a lock.
    pub(super) fn wake(self) {
        for slot in self.0 {
            let waker = slot.lock().take();
            if let Some(waker) = waker {
                contained(|| waker.wake());
            }
        }
    }

    /// Returns `true` if a future is still waiting.
    pub(super) fn has_waiters(&self) -> bool {
        self.0.iter().any(|slot| slot.lock().is_some())
    }
}

/// One future's place in a [`WaitList`].
#[derive(Debug, Default)]
pub(super) struct Waiter(Option<Slot>);

impl Waiter {
    /// Registers `waker`, and returns the previous one, which the caller must drop outside the list's lock.
    #[must_use]
    pub(super) fn register(&mut self, list: &mut WaitList, waker: Waker) -> Option<Waker> {
        let slot = self.0.get_or_insert_with(Slot::default);
        // A slot that still has a waker is in the list, or is about to be woken.
        let previous = slot.lock().replace(waker);
        if previous.is_none() {
            if list.0.len() == list.0.capacity() {
                list.0.retain(|slot| slot.lock().is_some());
                // Leave at least half of the list free, to amortize the scan.
                list.0.reserve(list.0.len());
            }
            list.0.push(Arc::clone(slot));
        }
        previous
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let waker = self.0.as_ref().and_then(|slot| slot.lock().take());
        drop(waker);
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn dropped_waiters_do_not_grow_the_list() {
        let (mut list, mut live) = (WaitList::default(), Waiter::default());
        assert!(live.register(&mut list, Waker::noop().clone()).is_none());
        for _ in 0..10_000 {
            assert!(Waiter::default().register(&mut list, Waker::noop().clone()).is_none());
        }
        assert!(list.0.capacity() <= 8, "{} slots", list.0.capacity());
        assert!(list.has_waiters());
        drop(live);
        assert!(!list.has_waiters());
    }
}
