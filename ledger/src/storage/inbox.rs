//! What waits for a store's thread: many put in, one takes all.
//!
//! # Guarantees
//! Everything that is put in is taken once, in the order in which the lock was had; whoever finds it full or closed gets it back. Putting in never waits for the
//! thread's work. The thread sleeps while there is nothing.
//!
//! # Protocol
//! One lock guards everything. The taker says under the lock that it sleeps, and parks when it has left it; whoever puts in takes that back under the lock, and
//! then unparks. A park that returns for another reason looks again.
//!
//! # Limits
//! A number of items and their weight, those in work included: what was taken counts until the next take.

use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::thread::{self, Thread};
use folio_sync::time::{Clock, SystemClock};

use super::error::StoreError;

/// The most that may wait.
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
    /// How many, and how heavy, with those in work.
    count: usize,
    weight: usize,
    in_progress: (usize, usize),
    waiter: Option<Thread>,
    /// Whether somebody found it full since the last take.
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

    /// Puts in, unless it is closed or full; what is alone is never too heavy.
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

    /// Nothing is put in any more.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let sleeper = state.waiter.take();
        drop(state);
        if let Some(sleeper) = sleeper {
            sleeper.unpark();
        }
    }

    /// Takes all there is into an empty vector; what was taken before is done.
    pub(crate) fn try_recv_all(&self, into: &mut Vec<T>) {
        let mut state = self.state.lock();
        let (count, weight) = state.in_progress;
        state.count -= count;
        state.weight -= weight;
        state.in_progress = (state.count, state.weight);
        state.was_full = false;
        std::mem::swap(&mut state.items, into);
    }

    /// Waits for something and takes all there is; whether there may be more. For one thread.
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

    /// Like [`take`](Self::take), but waits at most `timeout` and may take nothing.
    pub(crate) fn recv_all_timeout(&self, into: &mut Vec<T>, timeout: Duration) -> bool {
        self.try_recv_all(into);
        self.linger(into, timeout, |taken| !taken.is_empty());
        let state = self.state.lock();
        !(into.is_empty() && state.closed && state.items.is_empty())
    }

    /// Takes what comes within this time, too: until it is enough, or nobody else may come. `is_enough` sees all that was taken, each once.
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
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "too heavy together");
        let mut taken = Vec::new();
        assert!(inbox.recv_all(&mut taken));
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "it is in work");
        taken.clear();
        inbox.try_recv_all(&mut taken);
        assert_eq!(taken, []);
        (0..3).for_each(|n| inbox.try_push(n, 1).unwrap());
        assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Busy)), "too many");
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
        assert_eq!(taken(&[], 1, false), (vec![1], 0), "it is enough at once");
        assert_eq!(taken(&[4], 5, false), (vec![1, 4], 0), "it is enough then");
        assert_eq!(taken(&[2, 2], 100, false), (vec![1, 2, 2], 0), "as many as may be");
        assert_eq!(taken(&[5, 6], 100, false), (vec![1, 5], 1), "the next one is too heavy");
        assert_eq!(taken(&[5], 100, true), (vec![1, 5], 0), "nobody comes any more");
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
