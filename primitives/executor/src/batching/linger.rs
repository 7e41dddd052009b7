//! The pause that lets tasks accumulate after a small batch.

use std::time::Duration;

use folio_sync::{hint, thread};

use crate::stopwatch;

/// The longest pause for each task of the batch before it.
///
/// While batches are small, a producer on a distant core waits for a cache line for each task. The pause must cover
/// about that time, or the batches would never grow, which would keep the producer slow.
const MAX_NANOS_PER_TASK: u32 = 200;
/// The longest pause.
const MAX_NANOS: u32 = 10_000;
/// How much a pause grows after a batch that was too small.
const STEP_NANOS: u32 = 200;

/// A short pause after a small batch, which lets more tasks accumulate for the next one.
///
/// After a batch of fewer than `below` tasks, the thread spins until another task arrives, for up to `spins` hints.
/// If none does, it yields `yields` times, in case the producers are waiting for its core. Otherwise it pauses, without
/// reading the queue. The pause grows while batches stay small, and shrinks when they do not. It lasts at most 10 µs,
/// and 200 ns for each task after the batch's first, so a lone caller that awaits each reply causes none. A batch that
/// reached its item or weight limit does not linger, and neither does one that runs [inline](crate::inline).
///
/// The pause comes after the batch's tasks have run, so it delays only a flush. Under load, it stops the
/// worker from pulling each task out of its producer's CPU cache as soon as it is written, which costs both
/// threads more than the task itself.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Linger {
    /// Only batches with fewer tasks than this linger. Defaults to 256.
    pub below: u32,
    /// The number of spin-loop hints for which the thread waits for a task. Defaults to 30.
    pub spins: u32,
    /// The number of times the thread yields if no task arrived while it was spinning. Defaults to 1.
    pub yields: u32,
}

impl Linger {
    /// Disables lingering.
    pub const OFF: Self = Self { below: 0, spins: 0, yields: 0 };

    /// Returns the length of the pause after a batch of `items` tasks, given that of the `previous` pause.
    ///
    /// It aims for batches of just under `below` or `max_items` tasks.
    #[inline]
    pub(super) fn next_nanos(self, previous: u32, items: u32, max_items: u32) -> u32 {
        let limit = self.below.min(max_items);
        let is_small = items < limit - limit / 8;
        let nanos = if is_small { previous.saturating_add(STEP_NANOS) } else { previous / 4 * 3 };
        nanos.min(MAX_NANOS_PER_TASK.saturating_mul(items.saturating_sub(1))).min(MAX_NANOS)
    }

    /// Waits for a task to arrive, and then pauses for `nanos`.
    pub(super) fn pause(self, nanos: u32, has_arrivals: impl Fn() -> bool) {
        // An arrival shows that a producer runs on another core. A yield would then only put this thread
        // behind every other runnable one.
        if self.spin_until(has_arrivals) {
            stopwatch::spin(Duration::from_nanos(nanos.into()));
        } else {
            for _ in 0..self.yields {
                thread::yield_now();
            }
        }
    }

    fn spin_until(self, is_done: impl Fn() -> bool) -> bool {
        for _ in 0..self.spins {
            if is_done() {
                return true;
            }
            hint::spin_loop();
        }
        is_done()
    }
}

impl Default for Linger {
    /// Returns 30 spin-loop hints and at most one yield, after a batch of fewer than 256 tasks.
    ///
    /// Returns [`Linger::OFF`] under loom, where every spin-loop hint is a scheduling point.
    fn default() -> Self {
        if cfg!(loom) { Self::OFF } else { Self { below: 256, spins: 30, yields: 1 } }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use folio_sync::test_util::idled;

    use super::{Linger, MAX_NANOS};

    /// Returns the sizes of consecutive batches, if 32 tasks arrive outside each pause.
    fn batches(nanos_per_task: u32, max_items: u32) -> impl Iterator<Item = u32> {
        let mut nanos = 0;
        std::iter::repeat_with(move || {
            let items = 32 + nanos / nanos_per_task;
            nanos = Linger::default().next_nanos(nanos, items, max_items);
            items
        })
    }

    #[test]
    fn batches_of_a_fast_producer_settle_near_the_limit() {
        for nanos_per_task in [10, 20, 40] {
            for (max_items, sizes) in [(1024, 170..256), (128, 85..135)] {
                for items in batches(nanos_per_task, max_items).skip(100).take(100) {
                    assert!(sizes.contains(&items), "{items} tasks at {nanos_per_task} ns each");
                }
            }
        }
    }

    /// Like a producer on a distant core, this one is fast only while the worker leaves its cache lines alone.
    #[test]
    fn batches_grow_although_their_producer_is_slow_while_they_are_small() {
        let mut items = 4;
        let mut nanos = 0;
        for _ in 0..100 {
            nanos = Linger::default().next_nanos(nanos, items, 1024);
            let nanos_per_task = if items < 32 { 200 } else { 30 };
            items = 4 + nanos / nanos_per_task;
        }
        assert!(items >= 170, "the batches have {items} tasks");
    }

    #[test]
    fn pause_has_an_absolute_limit() {
        let pause = (0..1_000).fold(0, |nanos, _| Linger::default().next_nanos(nanos, 200, 1024));
        assert_eq!(pause, MAX_NANOS);
    }

    #[test]
    fn pause_shrinks_after_a_large_batch() {
        assert_eq!(Linger::default().next_nanos(4_000, 300, 1024), 3_000);
    }

    #[test]
    fn batch_of_one_task_ends_all_pauses() {
        assert_eq!(Linger::default().next_nanos(10_000, 1, 1024), 0);
    }

    #[test]
    fn arrival_ends_the_wait_without_a_yield() {
        let before = idled();
        Linger::default().pause(0, || idled().spins == before.spins + 5);
        assert_eq!((idled().spins - before.spins, idled().yields - before.yields), (5, 0));
    }
}
