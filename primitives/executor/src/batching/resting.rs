//! Paces the wake-ups of [streaming](super::streaming) threads that wait for capacity.
//!
//! If each batch woke every blocked thread, the first would refill the queue, and the others would block again after
//! one task. A streaming thread that is not the first in the line therefore *rests*. It receives its capacity in
//! order, but sleeps on until a batch empties the queue, the executor closes or its timeout expires.
//!
//! Nobody rests while `batch_ended` is slow, as it is with a sync. Wake-ups then cost less than the batch, and a thread
//! that missed it would have to wait for another.
//!
//! The timeouts make the threads take turns. They also mean that progress depends on nothing else in this module.

#[cfg(all(test, loom))]
mod models;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::atomic::{AtomicBool, AtomicU32, Ordering};
use folio_sync::thread::{self, Thread};

use crate::stopwatch::{Stopwatch, park_timeout};

/// A rest lasts this long for each resting thread, so that the rate of wake-ups does not depend on their number.
const TIME_PER_THREAD: Duration = Duration::from_micros(500);
const MAX_TIME: Duration = Duration::from_millis(10);
/// The time of a `batch_ended` from which it counts as slow.
const SLOW_BATCH_END: Duration = Duration::from_micros(20);

/// The resting threads of one executor.
#[derive(Default)]
pub(super) struct Resting {
    /// The number of threads, written under the lock. Relaxed, because it publishes no other data.
    count: AtomicU32,
    /// Set if the last `batch_ended` that was timed was slow. Relaxed, like the count.
    is_slow: AtomicBool,
    /// Allocated for the first thread, because most executors never have one.
    list: Mutex<Option<Box<List>>>,
}

#[derive(Default)]
struct List {
    threads: VecDeque<Thread>,
    /// The number of threads that have been woken since a thread last found the queue full.
    woken: usize,
}

impl Resting {
    fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns `true` unless the handler is known to take long for each batch.
    pub(super) fn are_batches_quick(&self) -> bool {
        !self.is_slow.load(Ordering::Relaxed)
    }

    /// Calls `end_batch`, and times it if the result can change who rests.
    pub(super) fn time_batch_end(&self, end_batch: impl FnOnce()) {
        if self.count() == 0 && self.are_batches_quick() {
            return end_batch();
        }

        let stopwatch = Stopwatch::start();
        end_batch();
        let is_slow = stopwatch.elapsed().is_some_and(|elapsed| elapsed >= SLOW_BATCH_END);

        self.is_slow.store(is_slow, Ordering::Relaxed);
        if is_slow {
            self.wake_all();
        }
    }

    /// Adds the current thread until the result is dropped, unless about `max_threads` are resting.
    pub(super) fn enter(&self, max_threads: u32) -> Option<Rest<'_>> {
        if self.count() >= max_threads {
            return None;
        }

        self.update(|list| {
            list.threads.push_back(thread::current());
            list.woken = 0;
        });
        Some(Rest(self))
    }

    /// Wakes the thread that has rested longest. Each further call wakes twice as many, until the queue fills again.
    pub(super) fn wake_some(&self) {
        self.wake(|list| list.woken + 1);
    }

    pub(super) fn wake_all(&self) {
        self.wake(|list| list.threads.len());
    }

    fn wake(&self, wanted: impl FnOnce(&List) -> usize) {
        if self.count() == 0 {
            return;
        }

        let threads: Vec<_> = self.update(|list| {
            let count = wanted(list).min(list.threads.len());
            list.woken += count;
            list.threads.drain(..count).collect()
        });
        for thread in threads {
            thread.unpark();
        }
    }

    fn update<R>(&self, change: impl FnOnce(&mut List) -> R) -> R {
        let mut guard = self.list.lock();
        let list = guard.get_or_insert_default();
        let result = change(list);
        self.count.store(u32::try_from(list.threads.len()).unwrap_or(u32::MAX), Ordering::Relaxed);
        result
    }
}

/// The current thread's entry among the resting threads.
pub(super) struct Rest<'a>(&'a Resting);

impl Rest<'_> {
    /// Blocks until the thread is woken or its timeout expires. May return early.
    pub(super) fn sleep(self) {
        park_timeout(MAX_TIME.min(TIME_PER_THREAD * self.0.count()));
    }
}

impl Drop for Rest<'_> {
    fn drop(&mut self) {
        let id = thread::current().id();
        self.0.update(|list| {
            if let Some(index) = list.threads.iter().position(|thread| thread.id() == id) {
                list.threads.remove(index);
            }
        });
    }
}
