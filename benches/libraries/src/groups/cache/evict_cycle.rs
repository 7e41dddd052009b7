//! Benchmarks of repeatedly filling a cache and evicting it by weight.
//!
//! A cycle inserts a batch of preallocated one-byte entries through a new writer, then evicts their total
//! weight, which must empty the queue. In the *requeued* variant, every entry expects one read, so it is
//! requeued once before it is evicted.
//!
//! In both variants, the [floor](floor::cycle) allocates and drops the same number of entries.

use super::entry::{Position, one_byte};
use super::floor;
use super::tested::{Make, Options, Tested};
use crate::runner::{Case, Mark, sample_between};

/// The batch size, and whether each entry is requeued once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) batch: u64,
    pub(super) requeue: bool,
}

impl Setting {
    pub(super) const ALL: [Self; 4] = [
        Self { batch: 100, requeue: false },
        Self { batch: 100, requeue: true },
        Self { batch: 1_000, requeue: false },
        Self { batch: 1_000, requeue: true },
    ];

    pub(super) fn name(self) -> String {
        format!("insert and evict {}{}", self.batch, if self.requeue { ", requeued once" } else { "" })
    }

    /// Returns the floor case for this batch size.
    pub(super) fn floor(self, name: &str) -> Case {
        floor::cycle(name, self.batch, ENTRIES)
    }

    /// Returns the gate and the goal for the ratio of `RangeCache` to the floor.
    pub(super) fn bounds(self) -> (f64, f64) {
        if self.requeue { (2.2, 1.8) } else { (1.2, 1.0) }
    }
}

/// Entries inserted in a full trial.
const ENTRIES: u64 = 200_000;

/// Builds a case that fills and evicts the cache. One operation is one entry.
impl Make for Setting {
    type Made = Case;

    fn make<C: Tested>(&self, name: &'static str) -> Case {
        let setting = *self;
        let mut opened = None;
        Case::new(name, move |effort| {
            let cycle = opened.get_or_insert_with(|| Cycle::<C>::open(setting));
            let cycles = effort.scale(ENTRIES).div_ceil(setting.batch);
            (0..cycles.div_ceil(8)).for_each(|_| cycle.run());
            let start = Mark::now();
            (0..cycles).for_each(|_| cycle.run());
            sample_between(start, Mark::now(), cycles * setting.batch)
        })
    }
}

struct Cycle<C: Tested> {
    cache: C,
    entries: Vec<(Position, C::Value)>,
    expected: u32,
}

impl<C: Tested> Cycle<C> {
    fn open(setting: Setting) -> Self {
        let data = one_byte();
        let entry = |id| ((0, id), C::value((0, id), &data));
        Self {
            cache: C::open(Options { max_requeues: 1 }),
            entries: (0..setting.batch.cast_signed()).map(entry).collect(),
            expected: setting.requeue.into(),
        }
    }

    fn run(&self) {
        let mut writer = self.cache.writer();
        for (position, value) in &self.entries {
            self.cache.insert(&mut writer, *position, value.clone(), self.expected, 1);
        }
        drop(writer);
        let count = self.entries.len() as u64;
        let evicted = self.cache.evict_weight(count, 2);
        assert_eq!(evicted, count, "every entry is evicted");
        assert!(self.cache.is_drained(), "the removal queue should be empty");
    }
}

#[cfg(test)]
mod tests {
    use super::super::peers::every_peer;
    use super::*;
    use crate::runner::Effort;

    #[test]
    fn cycle_runs_for_every_peer_and_the_floor() {
        for setting in Setting::ALL {
            for mut case in every_peer(&setting) {
                case.trial(Effort::Smoke);
            }
            setting.floor("floor").trial(Effort::Smoke);
        }
    }
}
