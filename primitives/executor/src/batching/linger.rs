//! The pause that lets tasks accumulate after a small batch.

use folio_sync::{hint, thread};

/// The maximum number of spin rounds in one pause, which bounds the delay of the delegate's other jobs.
const MAX_ROUNDS: u32 = 8;

/// The number of pauses that are skipped after one that collected only a short burst of tasks.
const SKIPPED_PAUSES: u32 = 15;

/// A short pause after a small batch, which lets more tasks accumulate for the next one.
///
/// After a batch of fewer than `below` tasks, the thread issues a round of `spins` spin-loop hints. It goes on,
/// half a round at a time and for up to eight rounds in all, while at least two tasks arrived per five hints of
/// the last half and fewer than `below` are waiting. If no task arrives at all, it yields `yields` times, in
/// case the producers are waiting for its core. If a few tasks arrive, all in the first half of the first round,
/// the producers are probably waiting for their tasks to run, so the next 15 pauses are skipped. A batch that
/// reached its item or weight limit does not linger, and neither does one that runs [inline](crate::inline).
///
/// The pause comes after the batch's tasks have run, so it does not delay them. Under load, it stops the
/// worker from pulling each task out of its producer's CPU cache as soon as it is written, which costs both
/// threads more than the task itself.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Linger {
    /// Only batches with fewer tasks than this linger. Defaults to 256.
    pub below: u32,
    /// The number of spin-loop hints per round. Defaults to 30.
    pub spins: u32,
    /// The number of times the thread yields if no task arrived while it was spinning. Defaults to 1.
    pub yields: u32,
}

impl Linger {
    /// Disables lingering.
    pub const OFF: Self = Self { below: 0, spins: 0, yields: 0 };

    /// Pauses the thread, unless `skips` is above 0. `skips` counts down from one call to the next.
    ///
    /// `waiting` returns the number of tasks for the next batch, which must not decrease.
    pub(super) fn pause(self, skips: &mut u32, mut waiting: impl FnMut() -> u32) {
        if *skips > 0 {
            *skips -= 1;
            return;
        }
        let initial = waiting();
        let mut spin = |hints| {
            for _ in 0..hints {
                hint::spin_loop();
            }
            waiting()
        };
        let is_fast = |arrivals: u32, hints: u32| u64::from(arrivals) * 5 >= u64::from(hints.max(1)) * 2;
        let half = self.spins.div_ceil(2);
        let halfway = spin(self.spins / 2);
        let mut current = spin(half);
        if is_fast(current - halfway, half) {
            for _ in 2..2 * MAX_ROUNDS {
                if current >= self.below {
                    break;
                }
                let previous = std::mem::replace(&mut current, spin(half));
                if !is_fast(current - previous, half) {
                    break;
                }
            }
        } else if halfway > initial && current == halfway && !is_fast(current - initial, self.spins) {
            // A slow producer keeps submitting, and its batches gain from pauses. One that has reached its
            // limit of tasks in flight stops, and pauses only delay it.
            *skips = SKIPPED_PAUSES;
        }
        // An arrival shows that a producer runs on another core. A yield would then only put this thread
        // behind every other runnable one.
        if current == initial {
            for _ in 0..self.yields {
                thread::yield_now();
            }
        }
    }
}

impl Default for Linger {
    /// Returns rounds of 30 spin-loop hints and at most one yield, after a batch of fewer than 256 tasks.
    ///
    /// Returns [`Linger::OFF`] under loom, where every spin-loop hint is a scheduling point.
    fn default() -> Self {
        if cfg!(loom) { Self::OFF } else { Self { below: 256, spins: 30, yields: 1 } }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use folio_sync::test_util::idled;

    use super::Linger;

    #[test]
    fn pause_adapts_to_the_arrival_rate() {
        for (arrivals_per_round, rounds, yields) in [(0, 1, 1), (10, 1, 0), (12, 8, 0), (128, 2, 0)] {
            let spent = pause(&mut 0, |spins| spins * arrivals_per_round / 30);
            assert_eq!(spent, (30 * rounds, yields), "{arrivals_per_round} arrivals per round");
        }
    }

    #[test]
    fn pause_ends_half_a_round_after_the_last_arrival() {
        assert_eq!(pause(&mut 0, |spins| (spins * 2).min(30)), (30, 0));
        assert_eq!(pause(&mut 0, |spins| (spins * 2).min(60)), (45, 0));
    }

    #[test]
    fn a_short_burst_skips_the_next_15_pauses() {
        let mut skips = 0;
        let paused: Vec<_> = (0..33).filter(|_| pause(&mut skips, |spins| spins.min(8)) != (0, 0)).collect();
        assert_eq!(paused, [0, 16, 32]);
    }

    #[test]
    fn other_arrival_patterns_skip_no_pause() {
        for waiting in [[0, 0, 0], [0, 8, 9], [0, 12, 12]] {
            let mut skips = 0;
            pause(&mut skips, |spins| waiting[spins.min(30) as usize / 15]);
            assert_eq!(skips, 0, "{waiting:?} tasks waiting");
        }
    }

    /// Returns the spins and yields of one pause. `waiting` maps the spins so far to the tasks that wait.
    fn pause(skips: &mut u32, waiting: impl Fn(u32) -> u32) -> (u64, u64) {
        let before = idled();
        let spins = || idled().spins - before.spins;
        Linger::default().pause(skips, || waiting(spins().try_into().expect("a pause is short")));
        (spins(), idled().yields - before.yields)
    }
}
