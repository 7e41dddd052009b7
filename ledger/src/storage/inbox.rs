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
//! # Limits
//! Both the number of items and their total weight are bounded. Received items are in progress, and count
//! towards the limits, until the next receive.

use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::thread::{self, Thread};
use folio_sync::time::{Clock, SystemClock};

use super::error::StoreError;

/// The capacity of an [`Inbox`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct InboxLimits {
    pub(crate) max_items: usize,
    pub(crate) max_weight: usize,
}

#[derive(Debug)]
pub(crate) struct Inbox<T> {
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
    /// Whether a push was rejected as `Busy` since the last receive.
    was_full: bool,
    closed: bool,
}

impl<T> Inbox<T> {
    pub(crate) fn new(bounds: InboxLimits) -> Self {
        let state = State {
            items: Vec::new(),
            count: 0,
            weight: 0,
            in_progress: (0, 0),
            waiter: None,
            was_full: false,
            closed: false,
        };
        Self { limits: bounds, state: Mutex::new(state) }
    }

    /// Enqueues `item`, or returns it with an error if the inbox is closed or full.
    ///
    /// The weight limit does not apply when no other item is queued or in progress.
    pub(crate) fn try_push(&self, item: T, weight: usize) -> Result<(), (T, StoreError)> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((item, StoreError::Shut));
        }
        let heavy = state.weight.saturating_add(weight) > self.limits.max_weight && state.count > 0;
        let put = if heavy || state.count >= self.limits.max_items {
            state.was_full = true;
            Err((item, StoreError::Busy))
        } else {
            state.items.push(item);
            state.count += 1;
            state.weight = state.weight.saturating_add(weight);
            Ok(())
        };
        let sleeper = state.waiter.take();
        drop(state);
        if let Some(sleeper) = sleeper {
            sleeper.unpark();
        }
        put
    }

    /// Rejects further pushes and wakes the consumer. Queued items can still be received.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let sleeper = state.waiter.take();
        drop(state);
        if let Some(sleeper) = sleeper {
            sleeper.unpark();
        }
    }

    /// Moves all queued items into `batch`, which must be empty, and releases the previous batch's capacity.
    pub(crate) fn try_recv_all(&self, into: &mut Vec<T>) {
        let mut state = self.state.lock();
        let (count, weight) = state.in_progress;
        state.count -= count;
        state.weight -= weight;
        state.in_progress = (state.count, state.weight);
        state.was_full = false;
        std::mem::swap(&mut state.items, into);
    }

    /// Blocks until items are queued, then moves them all into `batch`.
    ///
    /// Returns `false` if the inbox is closed and empty. Only one thread may receive.
    pub(crate) fn recv_all(&self, into: &mut Vec<T>) -> bool {
        loop {
            self.try_recv_all(into);
            if !into.is_empty() {
                return true;
            }
            let mut state = self.state.lock();
            if !state.items.is_empty() {
                continue;
            }
            if state.closed {
                return false;
            }
            state.waiter = Some(thread::current());
            drop(state);
            thread::park();
            self.state.lock().waiter = None;
        }
    }

    /// Like [`recv_all`](Self::recv_all), but waits at most `timeout` and may leave `batch` empty.
    pub(crate) fn recv_all_timeout(&self, into: &mut Vec<T>, timeout: Duration) -> bool {
        self.try_recv_all(into);
        self.linger(into, timeout, |taken| !taken.is_empty());
        let state = self.state.lock();
        !(into.is_empty() && state.closed && state.items.is_empty())
    }

    /// Adds items that arrive within `timeout` to `batch`.
    ///
    /// Returns early if `is_enough` returns `true` or the inbox is full or closed. Each call of `is_enough`
    /// gets the items of `batch` that it has not seen yet.
    pub(crate) fn linger(&self, into: &mut Vec<T>, most: Duration, mut is_enough: impl FnMut(&[T]) -> bool) {
        let clock = SystemClock::new();
        let end = clock.now() + most;
        let mut seen = 0;
        while !is_enough(&into[seen..]) {
            seen = into.len();
            let now = clock.now();
            let mut state = self.state.lock();
            if state.items.is_empty() {
                if now >= end || state.was_full || state.closed || state.count >= self.limits.max_items {
                    return;
                }
                state.waiter = Some(thread::current());
                drop(state);
                thread::park_timeout(end.since(now));
                state = self.state.lock();
                state.waiter = None;
            }
            state.in_progress = (state.count, state.weight);
            into.append(&mut state.items);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use folio_sync::Arc;

    use super::*;

    #[test]
    fn what_is_in_work_counts_until_the_next_take() {
        let inbox = Inbox::new(InboxLimits { max_items: 3, max_weight: 10 });
        inbox.try_push(1, 100).unwrap();
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "the weight limit should apply");
        let mut taken = Vec::new();
        assert!(inbox.recv_all(&mut taken));
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "in-progress items should count");
        taken.clear();
        inbox.try_recv_all(&mut taken);
        assert_eq!(taken, []);
        (0..3).for_each(|n| inbox.try_push(n, 1).unwrap());
        assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Busy)), "the item limit should apply");
        inbox.close();
        assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Shut)));
        assert!(inbox.recv_all(&mut taken));
        assert_eq!(taken, [0, 1, 2]);
        taken.clear();
        assert!(!inbox.recv_all(&mut taken));
    }

    #[test]
    fn who_waits_for_company_waits_no_longer_than_somebody_may_come() {
        let (bounds, long) = (InboxLimits { max_items: 3, max_weight: 10 }, Duration::from_secs(100_000));
        let taken = |put: &[usize], enough: usize, close: bool| {
            let inbox = Arc::new(Inbox::new(bounds));
            inbox.try_push(1, 1).unwrap();
            let mut taken = Vec::new();
            assert!(inbox.recv_all(&mut taken));
            let (theirs, put) = (Arc::clone(&inbox), put.to_vec());
            let other = thread::spawn(move || {
                let refused = put.iter().filter(|&&weight| theirs.try_push(weight, weight).is_err()).count();
                if close {
                    theirs.close();
                }
                refused
            });
            let mut sum = 0;
            inbox.linger(&mut taken, long, |more| {
                sum += more.iter().sum::<usize>();
                sum >= enough
            });
            let refused = other.join().unwrap();
            inbox.try_recv_all(&mut Vec::new());
            (taken, refused)
        };
        assert_eq!(taken(&[], 1, false), (vec![1], 0), "the initial batch is enough");
        assert_eq!(taken(&[4], 5, false), (vec![1, 4], 0), "a later item completes the batch");
        assert_eq!(taken(&[2, 2], 100, false), (vec![1, 2, 2], 0), "the item limit is reached");
        assert_eq!(taken(&[5, 6], 100, false), (vec![1, 5], 1), "the weight limit is reached");
        assert_eq!(taken(&[5], 100, true), (vec![1, 5], 0), "the inbox is closed");
    }

    #[test]
    fn everything_of_many_threads_is_taken_once_in_each_threads_order() {
        let inbox = Arc::new(Inbox::new(InboxLimits { max_items: usize::MAX, max_weight: usize::MAX }));
        let threads: Vec<_> = (0..3_u32)
            .map(|thread| {
                let inbox = Arc::clone(&inbox);
                thread::spawn(move || (0..2000_u32).for_each(|n| inbox.try_push((thread, n), 1).unwrap()))
            })
            .collect();
        let closer = Arc::clone(&inbox);
        let closer = thread::spawn(move || {
            for thread in threads {
                thread.join().unwrap();
            }
            closer.close();
        });
        let (mut next, mut taken) = ([0; 3], Vec::new());
        while inbox.recv_all(&mut taken) {
            for (thread, n) in taken.drain(..) {
                assert_eq!(next[thread as usize], n);
                next[thread as usize] += 1;
            }
        }
        assert_eq!(next, [2000; 3]);
        closer.join().unwrap();
    }
}
