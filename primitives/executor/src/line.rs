//! The bounds of a queue, and the line of callers that wait for capacity.
//!
//! # Guarantees
//! * **Bounds.** The capacity in use never exceeds the limits, except that any weight fits while none is in use, that
//!   a permit's task may be heavier than the weight reserved for it, and that a sink may *overdraw* by one task.
//! * **Fairness.** Waiters receive capacity in the order in which they joined, and before any later caller.
//! * **Progress.** The line is locked only to join or leave it, and by a release that finds waiters.
//!
//! # Protocol
//! The queue's word counts the tasks that have capacity. Their weight is in a second word, if it is limited. A caller
//! *charges* its weight, and then raises the count. It *releases* its weight, and then lowers the count. If it cannot
//! raise the count, it releases only the weight.
//!
//! `WAITING` is set while the line is not empty, and changes only under the line's lock. A thread that starts or leaves
//! the line, or finds `WAITING` set when it releases, then *admits* waiters from the front for as long as they fit. It
//! takes capacity for them, and advances `admitted` past their IDs. If the queue is closed, it dismisses them instead.
//!
//! A release and a join both update the queue's word, so either the release sees the flag, or the join sees the
//! released capacity.
//!
//! # Orderings
//! * The weight is Relaxed. The release of the count that follows publishes it to the load of the word in `admit`.
//! * `admitted` is stored with Release and loaded with Acquire, so that a waiter's release follows its admission.
//!
//! # Limits
//! An admitted waiter holds its capacity until it is polled or dropped. The weight of a claim that is about to fail
//! can refuse another caller.

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Mutex, RejectReason, step};

use crate::queue::State;
use crate::queue::word::{CLOSED, WAITING};

/// The number of entries for which a line retains memory although it is much shorter.
pub(crate) const RETAINED_ENTRIES: usize = 256;

/// See the [module documentation](self).
pub(crate) struct Line {
    pub(crate) max_tasks: u32,
    max_weight: Option<u64>,
    /// Stays 0 if the weight is unlimited.
    weight: AtomicU64,
    /// The waiters with lower IDs have been admitted or have left. Written under the lock.
    admitted: AtomicU64,
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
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
    waiter: Option<Waker>,
}

impl Waiters {
    fn get_mut(&mut self, id: u64) -> Option<&mut Option<Waker>> {
        let index = self.entries.binary_search_by_key(&id, |entry| entry.id).ok()?;
        Some(&mut self.entries[index].waiter)
    }
}

impl Line {
    pub(crate) fn new(max_tasks: u32, max_weight: Option<u64>) -> Self {
        Self {
            max_tasks,
            max_weight,
            weight: AtomicU64::new(0),
            admitted: AtomicU64::new(0),
            waiters: Mutex::default(),
        }
    }

    /// Returns the identity of the [frames](crate::frame) in which this line's waiters are woken.
    pub(crate) fn identity(&self) -> *const () {
        std::ptr::from_ref(self).cast()
    }

    #[inline]
    pub(crate) fn limits_weight(&self) -> bool {
        self.max_weight.is_some()
    }

    /// Returns the weight in use.
    pub(crate) fn weight(&self) -> u64 {
        // Relaxed: see the module documentation.
        self.weight.load(Ordering::Relaxed)
    }

    /// Adds `weight` to the weight in use, or returns `false` if it does not fit.
    #[inline]
    pub(crate) fn charge(&self, weight: u64) -> bool {
        self.max_weight.is_none_or(|max| self.charge_up_to(max, weight))
    }

    /// Like [`charge`](Self::charge), but fails only if the weight in use would overflow.
    pub(crate) fn overcharge(&self, weight: u64) -> bool {
        !self.limits_weight() || self.charge_up_to(u64::MAX, weight)
    }

    fn charge_up_to(&self, max: u64, weight: u64) -> bool {
        let add = |used: u64| used.checked_add(weight).filter(|sum| used == 0 || *sum <= max);
        // Relaxed: see the module documentation.
        step!("line.charge", self.weight.try_update(Ordering::Relaxed, Ordering::Relaxed, add)).is_ok()
    }

    /// Returns the capacity of `tasks` tasks and of `weight`. Returns `true` if the caller must then
    /// [admit](Self::admit).
    #[inline]
    #[must_use]
    pub(crate) fn release(&self, state: &State, tasks: u32, weight: u64) -> bool {
        if weight > 0 && self.limits_weight() {
            // Relaxed: see the module documentation.
            self.weight.fetch_sub(weight, Ordering::Relaxed);
        }
        state.release(tasks).has(WAITING)
    }

    /// Adds a waiter to the end of the line. Returns its ID, and `true` if the caller must then [admit](Self::admit).
    pub(crate) fn join(&self, state: &State, weight: u64, waiter: Waker) -> (u64, bool) {
        let mut waiters = self.waiters.lock();
        let id = waiters.next_id;
        waiters.next_id += 1;
        waiters.entries.push_back(Entry { id, weight, waiter: Some(waiter) });

        // Any earlier waiter has set the flag, and is admitted by the next release.
        if waiters.entries.len() > 1 {
            return (id, false);
        }
        let word = state.set(WAITING);
        (id, word.used() < self.max_tasks || word.has(CLOSED))
    }

    /// Returns `true` if the waiter `id`, which must not have left the line, holds capacity.
    #[inline]
    pub(crate) fn is_admitted(&self, id: u64) -> bool {
        // Acquire: orders the waiter's release after its admission. Pairs with the Release in `admit_from`.
        id < self.admitted.load(Ordering::Acquire)
    }

    /// Returns whether the waiter `id` was admitted or dismissed. If neither, replaces it with `waiter`.
    pub(crate) fn poll(&self, id: u64, waiter: Waker) -> Poll<Result<(), RejectReason>> {
        let mut waiters = self.waiters.lock();
        let Some(place) = waiters.get_mut(id) else {
            return Poll::Ready(if self.is_admitted(id) { Ok(()) } else { Err(RejectReason::Closed) });
        };

        let _earlier = place.replace(waiter);
        drop(waiters);
        Poll::Pending
    }

    /// Removes and returns the waiter `id`, if it is still in the line. The caller must then [admit](Self::admit).
    pub(crate) fn leave(&self, id: u64) -> Option<Waker> {
        let mut waiters = self.waiters.lock();
        let waiter = waiters.get_mut(id)?.take();
        waiters.vacant += 1;
        waiter
    }

    /// Admits the waiters that fit, or dismisses all of them if the queue is closed, and moves them to `woken`.
    pub(crate) fn admit(&self, state: &State, woken: &mut Vec<Waker>) {
        let waiters = &mut *self.waiters.lock();
        if waiters.entries.is_empty() {
            return;
        }

        // No new caller takes capacity while `WAITING` is set.
        let word = state.load();
        let free = self.max_tasks.saturating_sub(word.used());
        let mut count = 0;
        let mut last_admitted = None;
        while let Some(entry) = waiters.entries.front() {
            if entry.waiter.is_some() && !word.has(CLOSED) {
                if count == free || !self.charge(entry.weight) {
                    break;
                }
                count += 1;
                last_admitted = Some(entry.id);
            }
            match waiters.entries.pop_front().and_then(|entry| entry.waiter) {
                Some(waiter) => woken.push(waiter),
                None => waiters.vacant -= 1,
            }
        }

        let is_empty = waiters.entries.is_empty();
        if count > 0 || is_empty {
            state.admit(count, is_empty);
        }
        if let Some(id) = last_admitted {
            // Release: pairs with `is_admitted`.
            self.admitted.store(id + 1, Ordering::Release);
        }

        if waiters.vacant * 2 > waiters.entries.len() {
            waiters.entries.retain(|entry| entry.waiter.is_some());
            waiters.vacant = 0;
        }
        if waiters.entries.capacity() > RETAINED_ENTRIES.max(waiters.entries.len() * 4) {
            waiters.entries.shrink_to(RETAINED_ENTRIES.max(waiters.entries.len() * 2));
        }
    }
}
