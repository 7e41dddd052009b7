//! The bounds on queued tasks, and the line of callers that wait for capacity.
//!
//! # Guarantees
//! * **Bounds.** The capacity in use never exceeds the limits, except that any weight fits while none is in
//!   use, that a permit's task may be heavier than the weight reserved for it, and that a sink may *overdraw* by the
//!   one task for which it was ready before a flush.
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
//! If the bound is small and there is no weigher or delay, the first word is part of the [queue's](crate::queue::word).
//! A producer can then raise the count with its claim.
//!
//! A lane's credit is capacity without a task. To keep that a small share of the bounds, each credit needs a *grant*
//! from a fixed supply. The grant returns when the lane's credit is renewed or reclaimed, however much was spent.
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
//! * Charging, granting and raising the count are Relaxed, because they publish no other data.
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

use folio_sync::atomic::{AtomicU16, AtomicU64, Ordering};
use folio_sync::{Mutex, RejectReason, step};

use super::waiter::Waiter;
use crate::queue::lane::Credit;
use crate::queue::word::{CLOSED, MAX_USED, MOST, USED_SHIFT, WAITING, low};
use crate::stopwatch;

/// Capacity without a task, for lanes or for resting threads, is limited to one part in this many.
const UNUSED_SHARE: u32 = 4;

/// The grants that stand for that share. They are fractions, so that one number covers both tasks and weight.
const ALL_GRANTS: u16 = 1 << 15;

/// The number of entries for which an empty line retains memory.
const RETAINED_ENTRIES: usize = 256;

/// The capacity of a bounded executor. See the [module documentation](self).
#[derive(Clone, Copy)]
pub(super) struct Capacity<'a> {
    bounds: &'a Bounds,
    /// The number of tasks and the flags.
    word: &'a AtomicU64,
    /// The bit offset of the number of tasks.
    shift: u32,
    /// The mask of the number of tasks, after the shift.
    mask: u32,
}

/// The state behind a [`Capacity`].
///
/// Every submission may write to it, so it shares no cache line with other data.
#[repr(C, align(64))]
pub(super) struct Bounds {
    max_tasks: u32,
    /// Set if the queue lends part of its word, which then replaces `own_word`.
    shares_word: bool,
    /// The part of [`ALL_GRANTS`] that no lane holds.
    free_grants: AtomicU16,
    own_word: AtomicU64,
    max_weight: Option<u64>,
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

impl Bounds {
    pub(super) fn new(max_tasks: u32, max_weight: Option<u64>, shares_word: bool) -> Self {
        Self {
            max_tasks,
            max_weight,
            shares_word,
            free_grants: AtomicU16::new(ALL_GRANTS),
            own_word: AtomicU64::new(0),
            weight: AtomicU64::new(0),
            admitted: AtomicU64::new(0),
            line: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn capacity<'a>(&'a self, queue_word: &'a AtomicU64) -> Capacity<'a> {
        if self.shares_word {
            Capacity { bounds: self, word: queue_word, shift: USED_SHIFT, mask: MAX_USED }
        } else {
            Capacity { bounds: self, word: &self.own_word, shift: u32::BITS, mask: MOST }
        }
    }
}

impl Capacity<'_> {
    pub(super) fn max_tasks(self) -> u32 {
        self.bounds.max_tasks
    }

    pub(super) fn limits_weight(self) -> bool {
        self.bounds.max_weight.is_some()
    }

    /// Returns for how many tasks of `weight` lanes or resting threads may hold capacity, and leave enough for others.
    pub(super) fn max_unused(self, weight: u64) -> u32 {
        unused_share(self.bounds.max_tasks, self.bounds.max_weight, weight)
    }

    /// Returns the weight in use.
    pub(super) fn weight(self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.bounds.weight.load(Ordering::Relaxed)
    }

    /// Returns `true` if the line is not empty.
    pub(super) fn has_waiters(self) -> bool {
        // Relaxed: the flag publishes no other data.
        self.word.load(Ordering::Relaxed) & WAITING != 0
    }

    /// Acquires capacity for as many of the tasks with these `weights` as fit, and returns their number.
    ///
    /// Returns 0 if the executor is closed, if others are waiting, or if the first task does not fit.
    #[inline]
    pub(super) fn acquire(self, weights: &[u64]) -> u32 {
        // Relaxed: a stale count is either validated by `count`, or makes this fail without effect.
        let seen = self.word.load(Ordering::Relaxed);
        if seen & (WAITING | CLOSED) == 0 { self.take(seen, weights) } else { 0 }
    }

    /// Acquires capacity for up to `wanted` more tasks of `weight`, unless others are waiting.
    ///
    /// The credit may have weight for more tasks than it counts.
    pub(super) fn acquire_credit(self, wanted: u32, weight: u64) -> Credit {
        // Relaxed: as in `acquire`.
        let seen = self.word.load(Ordering::Relaxed);
        if wanted == 0 || seen & (WAITING | CLOSED) != 0 {
            return Credit::NONE;
        }

        // Credit takes only part of what is free, so that it never fills the queue.
        let free_weight = self.bounds.max_weight.map(|max| max.saturating_sub(self.weight()));
        let wanted = wanted.min(unused_share(self.free(seen), free_weight, weight));
        let Some((tasks, grant)) = self.take_grant(wanted, weight) else { return Credit::NONE };

        let weight =
            self.bounds.max_weight.map_or(0, |_| (weight * u64::from(tasks)).min(Credit::MAX.weight));
        if !self.charge(weight) {
            self.return_grant(grant);
            return Credit::NONE;
        }
        Credit { tasks: self.count(seen, tasks), weight, grant }
    }

    /// Takes the grant for up to `wanted` tasks of `weight`. Returns their number and the grant, unless that is 0.
    fn take_grant(self, wanted: u32, weight: u64) -> Option<(u32, u16)> {
        let per_task = u32::from(ALL_GRANTS).div_ceil(self.max_unused(weight).max(1));
        let mut taken = None;
        let take = |free: u16| {
            let tasks = wanted.min(u32::from(free) / per_task);
            let grant = u16::try_from(tasks * per_task).expect("the grant is at most what is free");
            taken = (tasks > 0).then_some((tasks, grant));
            taken.map(|_| free - grant)
        };

        // Relaxed: the counter publishes no other data.
        self.bounds.free_grants.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        taken
    }

    /// Returns the grant of a credit that has been spent, withdrawn or reclaimed.
    #[inline]
    pub(super) fn return_grant(self, grant: u16) {
        if grant > 0 {
            // Relaxed: the counter publishes no other data.
            self.bounds.free_grants.fetch_add(grant, Ordering::Relaxed);
        }
    }

    /// Acquires capacity for one task without a weight, beyond the bound and ahead of any waiters if necessary.
    ///
    /// Returns `false` if the count would overflow.
    #[cfg(feature = "futures-sink")]
    pub(super) fn overdraw(self) -> bool {
        let add = |word| (self.used(word) < self.mask).then(|| word + self.encode(1));
        // Relaxed: the count publishes no other data.
        step!("capacity.overdraw", self.word.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok())
    }

    /// Acquires capacity regardless of the flags. `seen` is a recent word.
    #[inline]
    fn take(self, mut seen: u64, weights: &[u64]) -> u32 {
        loop {
            let wanted = weights.iter().zip(1..=self.free(seen));
            let Some((_, charged)) = wanted.take_while(|(weight, _)| self.charge(**weight)).last() else {
                return 0;
            };
            let counted = self.count(seen, charged);
            if counted == charged || self.bounds.max_weight.is_none() {
                return counted;
            }
            seen = self.subtract(0, weights[counted as usize..charged as usize].iter().sum());
            if counted > 0 {
                return counted;
            }
        }
    }

    #[inline]
    fn encode(self, tasks: u32) -> u64 {
        u64::from(tasks) << self.shift
    }

    #[inline]
    fn used(self, word: u64) -> u32 {
        low(word >> self.shift) & self.mask
    }

    #[inline]
    fn free(self, word: u64) -> u32 {
        self.bounds.max_tasks.saturating_sub(self.used(word))
    }

    /// Raises the number of tasks by up to `wanted`, and returns by how many.
    #[inline]
    fn count(self, mut seen: u64, wanted: u32) -> u32 {
        while self.free(seen) > 0 {
            let count = wanted.min(self.free(seen));
            let Err(found) = self.try_count(seen, count) else { return count };
            if self.used(found) > self.used(seen) {
                stopwatch::back_off();
            }
            seen = found;
        }
        0
    }

    /// Raises the number of tasks by `count` if the word is still `seen`. Otherwise returns the current word.
    #[inline]
    fn try_count(self, seen: u64, count: u32) -> Result<u64, u64> {
        // Relaxed: the count publishes no other data.
        step!(
            "capacity.count",
            self.word.compare_exchange_weak(
                seen,
                seen + self.encode(count),
                Ordering::Relaxed,
                Ordering::Relaxed
            )
        )
    }

    /// Adds `weight` to the weight in use, or returns `false` if it does not fit.
    #[inline]
    fn charge(self, weight: u64) -> bool {
        let Some(max) = self.bounds.max_weight else { return true };
        let add = |used: u64| used.checked_add(weight).filter(|sum| used == 0 || *sum <= max);
        // Relaxed: the counter publishes no other data.
        step!(
            "capacity.charge",
            self.bounds.weight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
        )
    }

    /// Changes a holder's weight from `reserved` to `weight`, and returns the waiters to wake.
    ///
    /// Returns `None`, and changes nothing, if the weight in use would overflow.
    #[must_use]
    pub(super) fn reweigh(self, reserved: u64, weight: u64) -> Option<Vec<Waiter>> {
        if self.bounds.max_weight.is_none() || weight == reserved {
            return Some(Vec::new());
        }
        if weight < reserved {
            return Some(self.release(0, reserved - weight));
        }

        let add = |used: u64| used.checked_add(weight - reserved);
        // Relaxed: the counter publishes no other data.
        self.bounds.weight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Vec::new())
    }

    /// Returns one task's capacity without admitting waiters.
    ///
    /// The queue must have refused the task. It is then closed or at its hard limit, so the waiters are about to
    /// be dismissed or another release follows.
    pub(super) fn undo(self, weight: u64) {
        self.subtract(1, weight);
    }

    /// Returns a holder's capacity, and returns the waiters to wake.
    #[must_use]
    pub(super) fn release(self, tasks: u32, weight: u64) -> Vec<Waiter> {
        if self.subtract(tasks, weight) & WAITING == 0 {
            return Vec::new();
        }
        self.admit(self.bounds.line.lock().get_or_insert_default())
    }

    /// Lowers the weight and then the count, and returns the previous word.
    fn subtract(self, tasks: u32, weight: u64) -> u64 {
        if self.bounds.max_weight.is_some() && weight > 0 {
            // Relaxed: published by the Release below.
            self.bounds.weight.fetch_sub(weight, Ordering::Relaxed);
        }
        // Release: publishes the lower weight. Pairs with the Acquire in `admit`.
        step!("capacity.subtract", self.word.fetch_sub(self.encode(tasks), Ordering::Release))
    }

    /// Stops all waiting, and returns the waiters to wake.
    #[must_use]
    pub(super) fn close(self) -> Vec<Waiter> {
        // Relaxed: a thread that sets `WAITING` later modifies the same word, so it sees the flag.
        if step!("capacity.close", self.word.fetch_or(CLOSED, Ordering::Relaxed)) & WAITING == 0 {
            return Vec::new();
        }
        self.admit(self.bounds.line.lock().get_or_insert_default())
    }

    /// Adds a waiter to the end of the line. Returns its ID and the waiters to wake, which may include it.
    #[must_use]
    pub(super) fn join(self, weight: u64, waiter: Waiter) -> (u64, Vec<Waiter>) {
        let mut guard = self.bounds.line.lock();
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
    pub(super) fn is_admitted(self, id: u64) -> bool {
        // Acquire: orders the waiter's release after the acquisition. Pairs with the Release in `admit`.
        id < self.bounds.admitted.load(Ordering::Acquire)
    }

    /// Returns whether the waiter `id` was admitted or the executor closed. If neither, wakes `waiter` later.
    pub(super) fn poll(self, id: u64, waiter: Waiter) -> Poll<Result<(), RejectReason>> {
        let mut guard = self.bounds.line.lock();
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
    pub(super) fn leave(self, id: u64, weight: u64) -> (Option<Waiter>, Vec<Waiter>) {
        let mut guard = self.bounds.line.lock();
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
    fn admit(self, line: &mut Line) -> Vec<Waiter> {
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
            self.bounds.admitted.store(last + 1, Ordering::Release);
        }
        woken
    }
}

/// Returns the [share](UNUSED_SHARE) of the tasks of `task_weight` that fit into both `tasks` and `weight`.
fn unused_share(tasks: u32, weight: Option<u64>, task_weight: u64) -> u32 {
    let by_weight = weight.and_then(|weight| u32::try_from(weight.checked_div(task_weight)?).ok());
    tasks.min(by_weight.unwrap_or(u32::MAX)) / UNUSED_SHARE
}
