//! The bounds on queued tasks, and the line of callers that wait for capacity.
//!
//! # Guarantees
//! * **Bounds.** The capacity in use never exceeds the limits, except that any weight fits while none is in
//!   use, and that a permit's task may be heavier than the weight reserved for it.
//! * **Fairness.** Waiters receive capacity in the order in which they joined the line. An acquisition that
//!   starts while the line is not empty fails.
//! * **Progress.** Acquiring and undoing are lock-free. The other operations lock the line only if it is not
//!   empty, or to join or leave it.
//!
//! # Protocol
//! One word holds the number of tasks that have capacity, and the flags `WAITING` and `CLOSED`. Their weight is in
//! a second word. A caller that finds the count below its limit *charges* its weight and then raises the count,
//! which makes it a *holder*. A holder *releases* its weight and then its count. A holder that reserved
//! capacity before it had its task *reweighs*: it adds the missing weight regardless of the limit, or releases
//! the surplus.
//!
//! `WAITING` is set while the line is not empty, and changes only under the line's lock. A thread that joins or
//! leaves the line, or finds `WAITING` set when it releases, *admits* waiters from the front for as long as they
//! fit: it acquires capacity for them and advances `admitted` past their IDs.
//!
//! If the count reaches its limit between the two steps, the caller *refunds* its weight. That weight may have
//! blocked a waiter, but admitting it would take the lock. The caller reads the count again instead. If it is
//! still at the limit, a holder has yet to release. Otherwise the caller starts over, and either becomes a holder
//! or meets weight that has yet to be released or refunded. A release therefore follows every refund.
//!
//! # Orderings
//! * Release and refund (`fetch_sub`, Release) pair with admit (load, Acquire), so that a thread that admits on
//!   the basis of a count also sees the weight that was subtracted before. A caller that starts over needs no
//!   Acquire: any weight that it sees is subtracted after its own refund.
//! * Charging and raising the count are Relaxed, because they publish no other data.
//! * `admitted` is stored with Release and loaded with Acquire, so that a waiter's release follows the
//!   acquisition that was made for it.
//! * Changing either flag is Relaxed. Of two threads that modify the word, the later one sees the other's change.
//!
//! # Limits
//! An admitted waiter holds its capacity until it is polled or dropped. Until it is refunded, a weight
//! can refuse another caller, or keep a waiter in the line until the next release.

#[cfg(all(test, loom))]
mod models;

use std::collections::VecDeque;
use std::task::Poll;

use folio_sync::atomic::{AtomicU32, AtomicU64, Ordering};
use folio_sync::hint::Backoff;
use folio_sync::{Mutex, RejectReason, step};

use super::waiter::Waiter;
use crate::queue::word::MOST;

/// The line is not empty.
const WAITING: u32 = 1 << 31;
/// The executor is closed, and nobody may wait.
const CLOSED: u32 = 1 << 30;

/// The number of entries for which an empty line retains memory.
const RETAINED_ENTRIES: usize = 256;

/// The capacity of a bounded executor. See the [module documentation](self).
///
/// Every submission writes to it, so it shares no cache line with other data.
#[repr(align(64))]
pub(super) struct Capacity {
    max_tasks: u32,
    max_weight: Option<u64>,
    /// The number of tasks and the flags.
    word: AtomicU32,
    /// Stays 0 if the weight is unlimited.
    weight: AtomicU64,
    /// The waiters with lower IDs have been admitted or have left. Written under the line's lock.
    admitted: AtomicU64,
    /// Allocated for the first waiter, which keeps this struct within one cache line.
    line: Mutex<Option<Box<Line>>>,
}

#[derive(Default)]
struct Line {
    /// Sorted by ID.
    entries: VecDeque<Entry>,
    /// The number of entries without a waiter.
    vacant: usize,
    next_id: u64,
}

struct Entry {
    id: u64,
    weight: u64,
    /// `None` once the waiter has left. Removing each entry at once would take linear time.
    waiter: Option<Waiter>,
}

impl Line {
    fn waiter(&mut self, id: u64) -> Option<&mut Option<Waiter>> {
        let index = self.entries.binary_search_by_key(&id, |entry| entry.id).ok()?;
        Some(&mut self.entries[index].waiter)
    }
}

impl Capacity {
    pub(super) fn new(max_tasks: u32, max_weight: Option<u64>) -> Self {
        Self {
            max_tasks,
            max_weight,
            word: AtomicU32::new(0),
            weight: AtomicU64::new(0),
            admitted: AtomicU64::new(0),
            line: Mutex::default(),
        }
    }

    pub(super) fn max_tasks(&self) -> u32 {
        self.max_tasks
    }

    /// Returns the weight in use.
    pub(super) fn weight(&self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.weight.load(Ordering::Relaxed)
    }

    /// Returns `true` if the line is not empty.
    pub(super) fn has_waiters(&self) -> bool {
        // Relaxed: the flag publishes no other data.
        self.word.load(Ordering::Relaxed) & WAITING != 0
    }

    /// Acquires capacity for as many of the tasks with these `weights` as fit, and returns their number.
    ///
    /// Returns 0 if the executor is closed, if others are waiting, or if the first task does not fit.
    #[inline]
    pub(super) fn acquire(&self, weights: &[u64]) -> u32 {
        // Relaxed: a stale count is either validated by `count`, or makes this fail without effect.
        let seen = self.word.load(Ordering::Relaxed);
        if seen & (WAITING | CLOSED) == 0 { self.take(seen, weights) } else { 0 }
    }

    /// Makes one attempt to acquire capacity for a task. The weight must be unlimited.
    #[inline]
    pub(super) fn try_acquire_unweighed(&self) -> bool {
        // Relaxed: as in `acquire`.
        let seen = self.word.load(Ordering::Relaxed);
        // Either flag makes the word exceed any limit.
        seen < self.max_tasks && self.try_count(seen, 1).is_ok()
    }

    /// Acquires capacity regardless of the flags. `seen` is a recent word.
    #[inline]
    fn take(&self, mut seen: u32, weights: &[u64]) -> u32 {
        loop {
            let wanted = weights.iter().zip(1..=self.free(seen));
            let Some((_, charged)) = wanted.take_while(|(weight, _)| self.charge(**weight)).last() else {
                return 0;
            };
            let counted = self.count(seen, charged);
            if counted == charged || self.max_weight.is_none() {
                return counted;
            }
            seen = self.subtract(0, weights[counted as usize..charged as usize].iter().sum());
            if counted > 0 {
                return counted;
            }
        }
    }

    fn free(&self, word: u32) -> u32 {
        self.max_tasks - (word & MOST)
    }

    /// Raises the number of tasks by up to `wanted`, and returns by how many.
    #[inline]
    fn count(&self, mut seen: u32, wanted: u32) -> u32 {
        let mut backoff = Backoff::new();
        while self.free(seen) > 0 {
            let count = wanted.min(self.free(seen));
            match self.try_count(seen, count) {
                Ok(_) => return count,
                Err(found) => seen = found,
            }
            backoff.wait();
        }
        0
    }

    /// Raises the number of tasks by `count` if the word is still `seen`. Otherwise returns the current word.
    #[inline]
    fn try_count(&self, seen: u32, count: u32) -> Result<u32, u32> {
        // Relaxed: the count publishes no other data.
        step!(
            "capacity.count",
            self.word.compare_exchange_weak(seen, seen + count, Ordering::Relaxed, Ordering::Relaxed)
        )
    }

    /// Adds `weight` to the weight in use, or returns `false` if it does not fit.
    #[inline]
    fn charge(&self, weight: u64) -> bool {
        let Some(max) = self.max_weight else { return true };
        let add = |used: u64| used.checked_add(weight).filter(|sum| used == 0 || *sum <= max);
        // Relaxed: the counter publishes no other data.
        step!("capacity.charge", self.weight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok())
    }

    /// Changes a holder's weight from `reserved` to `weight`, and returns the waiters to wake.
    ///
    /// Returns `None`, and changes nothing, if the weight in use would overflow.
    #[must_use]
    pub(super) fn reweigh(&self, reserved: u64, weight: u64) -> Option<Vec<Waiter>> {
        if self.max_weight.is_none() || weight == reserved {
            return Some(Vec::new());
        }
        if weight < reserved {
            return Some(self.release(0, reserved - weight));
        }

        let add = |used: u64| used.checked_add(weight - reserved);
        // Relaxed: the counter publishes no other data.
        self.weight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Vec::new())
    }

    /// Returns one task's capacity without admitting waiters.
    ///
    /// The queue must have refused the task. It is then closed or at its hard limit, so the waiters are about to
    /// be dismissed or another release follows.
    pub(super) fn undo(&self, weight: u64) {
        self.subtract(1, weight);
    }

    /// Returns a holder's capacity, and returns the waiters to wake.
    #[must_use]
    pub(super) fn release(&self, tasks: u32, weight: u64) -> Vec<Waiter> {
        if self.subtract(tasks, weight) & WAITING == 0 {
            return Vec::new();
        }
        self.admit(self.line.lock().get_or_insert_default())
    }

    /// Lowers the weight and then the count, and returns the previous word.
    fn subtract(&self, tasks: u32, weight: u64) -> u32 {
        if self.max_weight.is_some() && weight > 0 {
            // Relaxed: published by the Release below.
            self.weight.fetch_sub(weight, Ordering::Relaxed);
        }
        // Release: publishes the lower weight. Pairs with the Acquire in `admit`.
        step!("capacity.subtract", self.word.fetch_sub(tasks, Ordering::Release))
    }

    /// Stops all waiting, and returns the waiters to wake.
    #[must_use]
    pub(super) fn close(&self) -> Vec<Waiter> {
        // Relaxed: a thread that sets `WAITING` later modifies the same word, so it sees the flag.
        if step!("capacity.close", self.word.fetch_or(CLOSED, Ordering::Relaxed)) & WAITING == 0 {
            return Vec::new();
        }
        self.admit(self.line.lock().get_or_insert_default())
    }

    /// Adds a waiter to the end of the line. Returns its ID and the waiters to wake, which may include it.
    #[must_use]
    pub(super) fn join(&self, weight: u64, waiter: Waiter) -> (u64, Vec<Waiter>) {
        let mut guard = self.line.lock();
        let line = guard.get_or_insert_default();
        let id = line.next_id;
        line.next_id += 1;
        line.entries.push_back(Entry { id, weight, waiter: Some(waiter) });
        if line.entries.len() == 1 {
            // Relaxed: a release either follows this and sees the flag, or precedes it and is seen by `admit`.
            step!("capacity.join", self.word.fetch_or(WAITING, Ordering::Relaxed));
        }
        (id, self.admit(line))
    }

    /// Returns `true` if the waiter `id`, which must not have left the line, holds capacity.
    pub(super) fn is_admitted(&self, id: u64) -> bool {
        // Acquire: orders the waiter's release after the acquisition. Pairs with the Release in `admit`.
        id < self.admitted.load(Ordering::Acquire)
    }

    /// Returns whether the waiter `id` was admitted or the executor closed. If neither, wakes `waiter` later.
    pub(super) fn poll(&self, id: u64, waiter: Waiter) -> Poll<Result<(), RejectReason>> {
        let mut guard = self.line.lock();
        let line = guard.get_or_insert_default();
        let Some(place) = line.waiter(id) else {
            return Poll::Ready(if self.is_admitted(id) { Ok(()) } else { Err(RejectReason::Closed) });
        };
        let previous = place.replace(waiter);
        drop(guard);
        drop(previous);
        Poll::Pending
    }

    /// Removes the waiter `id` or releases its capacity. Returns it, if it was waiting, and the waiters to wake.
    #[must_use]
    pub(super) fn leave(&self, id: u64, weight: u64) -> (Option<Waiter>, Vec<Waiter>) {
        let mut guard = self.line.lock();
        let line = guard.get_or_insert_default();
        let left = line.waiter(id).and_then(Option::take);
        if left.is_some() {
            line.vacant += 1;
            if line.vacant * 2 > line.entries.len() {
                line.entries.retain(|entry| entry.waiter.is_some());
                line.entries.shrink_to(RETAINED_ENTRIES.max(line.entries.len() * 2));
                line.vacant = 0;
            }
        } else if self.is_admitted(id) {
            self.subtract(1, weight);
        }
        (left, self.admit(line))
    }

    /// Admits the waiters that fit, or dismisses all of them if the executor is closed. Returns them.
    fn admit(&self, line: &mut Line) -> Vec<Waiter> {
        let (mut woken, mut last) = (Vec::new(), None);
        while let Some(entry) = line.entries.front() {
            // Acquire: makes the weight that was released with the count visible. Pairs with `subtract`.
            let word = step!("capacity.admit", self.word.load(Ordering::Acquire));
            if entry.waiter.is_none() {
                line.vacant -= 1;
            } else if word & CLOSED == 0 {
                if self.take(word, &[entry.weight]) == 0 {
                    break;
                }
                last = Some(entry.id);
            }
            woken.extend(line.entries.pop_front().and_then(|entry| entry.waiter));
        }
        if line.entries.is_empty() {
            line.entries.shrink_to(RETAINED_ENTRIES);
            // Relaxed: the flag changes only under the lock.
            self.word.fetch_and(!WAITING, Ordering::Relaxed);
        }
        if let Some(last) = last {
            // Release: publishes the acquisition. Pairs with the Acquire in `is_admitted`.
            self.admitted.store(last + 1, Ordering::Release);
        }
        woken
    }
}
