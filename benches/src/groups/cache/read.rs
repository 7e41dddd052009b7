//! Benchmarks of range reads.
//!
//! Each of 16 ledgers has one range, in which the first `hits` of every 100 entries are cached. One operation
//! reads the whole range of the next ledger. All values are `Arc<Entry>`.
//!
//! - *Owned*: collects positions and clones into a vector, and drops it.
//! - *Visited*: passes each value to a callback without cloning it. `RwLock<BTreeMap>` holds its lock during
//!   the callback, which a real cache could not allow, so the target compares with its owned read instead.
//! - *Copied*: does an owned read, then clones the hits into a vector with one slot per requested entry, as
//!   in a read response. Both vectors are dropped.

use std::hint::black_box;

use super::entry::{Run, empty};
use super::peers::{LOCKED, SKIP_MAP, Skip, Tree, documented, every_peer};
use super::tested::{Make, Options, Tested};
use crate::runner::{Block, Case, Mark, Metric, sample_between};

pub(super) const VISITED: &str = ", visited";
const COPIED: &str = ", copied";

const LEDGERS: i64 = 16;

/// The peers' reference CPU times for a fully cached range of 100, in nanoseconds.
const DOCUMENTED: [f64; 7] = [3310.0, 1083.0, 5568.0, 2524.0, 6913.0, 6417.0, 24_885.0];

/// The range length, and the percentage of entries that are cached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) batch: i64,
    pub(super) hits: i64,
}

impl Setting {
    pub(super) const ALL: [Self; 6] = [
        Self { batch: 100, hits: 100 },
        Self { batch: 100, hits: 10 },
        Self { batch: 100, hits: 0 },
        Self { batch: 1_000, hits: 100 },
        Self { batch: 1_000, hits: 10 },
        Self { batch: 1_000, hits: 0 },
    ];

    pub(super) fn name(self) -> String {
        let hits = match self.hits {
            0 => "no hits".to_owned(),
            100 => "all hits".to_owned(),
            some => format!("{some} % hits"),
        };
        format!("range of {}, {hits}", self.batch)
    }

    /// Returns the number of ranges read in a full trial.
    fn operations(self) -> u64 {
        let hundreds = self.batch.unsigned_abs() / 100;
        match self.hits {
            0 => 200_000,
            100 => 20_000 / hundreds,
            _ => 100_000 / hundreds,
        }
    }

    fn fill<C: Tested>(self) -> C {
        let cache = C::open(Options::default());
        let data = empty();
        for ledger in 0..LEDGERS {
            let mut writer = cache.writer();
            for id in (0..self.batch).filter(|id| id % 100 < self.hits) {
                let position = (ledger, id);
                cache.insert(&mut writer, position, C::value(position, &data), 0, 1);
            }
        }
        cache
    }

    /// Returns a case that cycles through the ranges. `read` must return the number of entries it found.
    fn case<C: Tested>(self, name: String, mut read: impl FnMut(&C, Run) -> u64 + 'static) -> Case {
        let found = self.batch.unsigned_abs() * self.hits.unsigned_abs() / 100;
        let mut cache = None;
        Case::new(name, move |effort| {
            let cache = cache.get_or_insert_with(|| self.fill::<C>());
            let operations = effort.scale(self.operations());
            let mut run = |operations: u64| {
                let ledgers = (0..LEDGERS).cycle();
                for (_, ledger) in (0..operations).zip(ledgers) {
                    let count = read(cache, black_box(Run { first: (ledger, 0), count: self.batch }));
                    assert_eq!(count, found, "every entry is found once");
                }
            };
            run(operations.div_ceil(8));
            let start = Mark::now();
            run(operations);
            sample_between(start, Mark::now(), operations)
        })
    }

    pub(super) fn visited<C: Tested>(self, name: &str) -> Case {
        self.case(format!("{name}{VISITED}"), |cache: &C, run| {
            let mut count = 0;
            cache.visited(run, |value| {
                black_box(value);
                count += 1;
            });
            count
        })
    }

    /// Returns a case that copies the hits into a vector with one slot per requested entry.
    pub(super) fn copied<C: Tested>(self, name: &str) -> Case {
        self.case(format!("{name}{COPIED}"), |cache: &C, run| {
            let mut list: Vec<Option<C::Value>> = Vec::new();
            list.resize_with(usize::try_from(run.count).unwrap_or(0), || None);
            let found = cache.owned(run);
            for (position, value) in &found {
                list[usize::try_from(position.1 - run.first.1).unwrap_or(0)] = Some(value.clone());
            }
            drop(black_box(list));
            found.len() as u64
        })
    }

    /// Returns a block of `ours` followed by the peers' cases.
    pub(super) fn block(self, ours: Vec<Case>) -> Block {
        let mut cases = ours;
        match (self.batch, self.hits) {
            (_, 100) => {
                let figures = if self.batch == 100 { DOCUMENTED } else { [f64::NAN; 7] };
                cases.extend(documented(every_peer(&self), figures));
            }
            (batch, hits) => {
                // Skip unordered maps: probing every position of a sparse range is not a realistic use.
                let (skip, tree) = match (batch, hits) {
                    (100, 0) => (Some(35.0), Some(21.0)),
                    (100, _) => (Some(333.0), Some(136.0)),
                    _ => (None, None),
                };
                let add = |case: Case, figure: Option<f64>| match figure {
                    Some(figure) => case.documented(Metric::Cpu, figure),
                    None => case,
                };
                cases.push(add(self.make::<Skip>(SKIP_MAP), skip));
                cases.push(add(self.make::<Tree>(LOCKED), tree));
            }
        }
        cases.push(self.visited::<Tree>(LOCKED));
        cases.push(self.copied::<Tree>(LOCKED));
        Block::new(self.name(), cases)
    }
}

/// Builds a case that collects each range into a vector.
impl Make for Setting {
    type Made = Case;

    fn make<C: Tested>(&self, name: &'static str) -> Case {
        self.case(name.to_owned(), |cache: &C, run| black_box(cache.owned(run)).len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Effort;

    #[test]
    fn every_peer_finds_every_range() {
        for setting in Setting::ALL {
            for case in &mut setting.block(Vec::new()).cases {
                case.trial(Effort::Smoke);
            }
        }
    }
}
