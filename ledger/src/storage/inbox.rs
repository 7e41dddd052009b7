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

use std::time::Duration;

use folio_executor::inline;
use folio_sync::thread::{self, Thread, ThreadId};
use folio_sync::time::{Clock, SystemClock};
use folio_sync::{Job, Mutex};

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

    /// Returns what wakes the consumer at the end of this thread's scope, unless an earlier push has arranged that.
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
    pub(crate) fn new(limits: InboxLimits) -> Self {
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
    pub(crate) fn try_push(&self, item: T, weight: usize) -> Result<(), (T, StoreError)> {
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
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }

    /// Rejects further pushes and wakes the consumer. Queued items can still be received.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let waiter = state.waiter.take();
        drop(state);
        if let Some(waiter) = waiter {
            waiter.unpark();
        }
    }

    /// Moves all queued items into `batch`, which must be empty, and releases the previous batch's capacity.
    pub(crate) fn try_recv_all(&self, batch: &mut Vec<T>) {
        let mut state = self.state.lock();
        state.release_received();
        state.in_progress = (state.count, state.weight);
        std::mem::swap(&mut state.items, batch);
    }

    /// Blocks until items are queued, then moves them all into `batch`.
    ///
    /// Returns `false` if the inbox is closed and empty. Only one thread may receive.
    pub(crate) fn recv_all(&self, batch: &mut Vec<T>) -> bool {
        loop {
            self.try_recv_all(batch);
            if !batch.is_empty() {
                return true;
            }
            let mut state = self.state.lock();
            if !state.items.is_empty() {
                continue;
            }
            if state.closed {
                return false;
            }
            state.register(thread::current());
            drop(state);
            thread::park();
            self.state.lock().waiter = None;
        }
    }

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

    /// Returns the consumer if it waits, and keeps pushes from waking it.
    ///
    /// The caller must then unpark it, or [restore](Self::restore_waiter) it.
    pub(crate) fn take_waiter(&self) -> Option<Thread> {
        self.state.lock().waiter.take()
    }

    /// Lets pushes wake `waiter` again, or wakes it now if it has missed a push or the close.
    pub(crate) fn restore_waiter(&self, waiter: Thread) {
        let mut state = self.state.lock();
        if state.items.is_empty() && !state.closed {
            state.register(waiter);
        } else {
            drop(state);
            waiter.unpark();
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use folio_sync::Arc;

    use super::*;

    /// Returns an inbox that defers wake-ups, and its parked consumer, which receives once.
    fn deferring() -> (Arc<Inbox<u8>>, thread::JoinHandle<Vec<u8>>) {
        let inbox = Arc::new(Inbox::new(InboxLimits { max_items: 3, max_weight: 10 }));
        inbox.allow_deferred_wakes();
        let receiving = Arc::clone(&inbox);
        let consumer = thread::spawn(move || {
            let mut received = Vec::new();
            receiving.recv_all(&mut received);
            received
        });
        folio_test_support::wait_until("the consumer waits", || inbox.state.lock().waiter.is_some());
        (inbox, consumer)
    }

    #[test]
    fn a_scope_wakes_the_consumer_at_its_end_even_if_it_has_no_time_left() {
        for has_time_left in [true, false] {
            let (inbox, consumer) = deferring();
            let mut is_first_call = true;
            let has_time = || std::mem::take(&mut is_first_call) || has_time_left;
            inline::scope(has_time, || {
                inbox.try_push(1, 1).unwrap();
                thread::sleep(Duration::from_millis(20));
                inbox.try_push(2, 1).unwrap();
            });
            assert_eq!(consumer.join().unwrap(), [1, 2]);
        }
    }

    #[test]
    fn a_close_or_another_threads_push_does_not_wait_for_the_scope() {
        let actions: [fn(&Inbox<u8>); 3] = [
            Inbox::close,
            |inbox| inbox.try_push(2, 1).unwrap(),
            |inbox| inline::scope(|| true, || inbox.try_push(2, 1).unwrap()),
        ];
        for action in actions {
            let (inbox, consumer) = deferring();
            let body = || {
                inbox.try_push(1, 1).unwrap();
                let other = Arc::clone(&inbox);
                thread::spawn(move || action(&other)).join().unwrap();
                consumer.join().unwrap()
            };
            assert_eq!(inline::scope(|| true, body)[0], 1);
        }
    }

    #[test]
    fn items_in_progress_count_toward_limits_until_the_next_receive() {
        let inbox = Inbox::new(InboxLimits { max_items: 3, max_weight: 10 });
        inbox.try_push(1, 100).unwrap();
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "the weight limit should apply");
        let mut received = Vec::new();
        assert!(inbox.recv_all(&mut received));
        assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "in-progress items should count");
        received.clear();
        inbox.try_recv_all(&mut received);
        assert_eq!(received, []);
        (0..3).for_each(|n| inbox.try_push(n, 1).unwrap());
        assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Busy)), "the item limit should apply");
        inbox.close();
        assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Shut)));
        assert!(inbox.recv_all(&mut received));
        assert_eq!(received, [0, 1, 2]);
        received.clear();
        assert!(!inbox.recv_all(&mut received));
    }

    #[test]
    fn linger_ends_when_the_batch_is_complete_or_cannot_grow() {
        let (limits, timeout) = (InboxLimits { max_items: 3, max_weight: 10 }, Duration::from_secs(100_000));
        let received = |weights: &[usize], enough: usize, close: bool| {
            let inbox = Arc::new(Inbox::new(limits));
            inbox.try_push(1, 1).unwrap();
            let mut received = Vec::new();
            assert!(inbox.recv_all(&mut received));
            let (sender, weights) = (Arc::clone(&inbox), weights.to_vec());
            let producer = thread::spawn(move || {
                let rejected =
                    weights.iter().filter(|&&weight| sender.try_push(weight, weight).is_err()).count();
                if close {
                    sender.close();
                }
                rejected
            });
            let mut sum = 0;
            inbox.linger(&mut received, timeout, |items| {
                sum += items.iter().sum::<usize>();
                sum >= enough
            });
            let rejected = producer.join().unwrap();
            inbox.try_recv_all(&mut Vec::new());
            (received, rejected)
        };
        assert_eq!(received(&[], 1, false), (vec![1], 0), "the initial batch is enough");
        assert_eq!(received(&[4], 5, false), (vec![1, 4], 0), "a later item completes the batch");
        assert_eq!(received(&[2, 2], 100, false), (vec![1, 2, 2], 0), "the item limit is reached");
        assert_eq!(received(&[5, 6], 100, false), (vec![1, 5], 1), "the weight limit is reached");
        assert_eq!(received(&[5], 100, true), (vec![1, 5], 0), "the inbox is closed");
    }

    #[test]
    fn concurrent_items_arrive_once_and_in_per_thread_order() {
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
        let (mut next, mut received) = ([0; 3], Vec::new());
        while inbox.recv_all(&mut received) {
            for (thread, n) in received.drain(..) {
                assert_eq!(next[thread as usize], n);
                next[thread as usize] += 1;
            }
        }
        assert_eq!(next, [2000; 3]);
        closer.join().unwrap();
    }
}
