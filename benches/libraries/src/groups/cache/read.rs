//! Benchmarks of range reads.
//!
//! Each of 16 ledgers has one range, in which the first `hits` of 100 entries are cached. One operation
//! reads the whole range of the next ledger. All values are `Arc<Entry>`.
//!
//! - *Owned*: collects positions and clones into a vector, and drops it.
//! - *Visited*: passes each value to a callback without cloning it. `RwLock<BTreeMap>` holds its lock during
//!   the callback, which a real cache could not allow, so the target compares with its owned read instead.
//!
//! The only peer is `RwLock<BTreeMap>`: a skip list is slower to scan, and a hash map must look up every position.

use std::hint::black_box;

use super::entry::{Run, empty};
use super::tested::{Make, Options, Tested};
use crate::runner::{Case, Mark, sample_between};

pub(super) const VISITED: &str = ", visited";

const LEDGERS: i64 = 16;

/// Entries per range.
const LENGTH: i64 = 100;

/// The number of cached entries in each range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) hits: i64,
}

impl Setting {
    pub(super) const ALL: [Self; 3] = [Self { hits: 100 }, Self { hits: 10 }, Self { hits: 0 }];

    pub(super) fn name(self) -> String {
        let hits = match self.hits {
            0 => "no hits".to_owned(),
            100 => "all hits".to_owned(),
            some => format!("{some} % hits"),
        };
        format!("range of {LENGTH}, {hits}")
    }

    /// Returns the number of ranges read in a full trial.
    fn operations(self) -> u64 {
        match self.hits {
            0 => 200_000,
            100 => 20_000,
            _ => 100_000,
        }
    }

    fn fill<C: Tested>(self) -> C {
        let cache = C::open(Options::default());
        let data = empty();
        for ledger in 0..LEDGERS {
            let mut writer = cache.writer();
            for id in 0..self.hits {
                let position = (ledger, id);
                cache.insert(&mut writer, position, C::value(position, &data), 0, 1);
            }
        }
        cache
    }

    /// Returns a case that cycles through the ranges. `read` must return the number of entries it found.
    fn case<C: Tested>(self, name: String, mut read: impl FnMut(&C, Run) -> u64 + 'static) -> Case {
        let found = self.hits.unsigned_abs();
        let mut cache = None;
        Case::new(name, move |effort| {
            let cache = cache.get_or_insert_with(|| self.fill::<C>());
            let operations = effort.scale(self.operations());
            let mut run = |operations: u64| {
                let ledgers = (0..LEDGERS).cycle();
                for (_, ledger) in (0..operations).zip(ledgers) {
                    let count = read(cache, black_box(Run { first: (ledger, 0), count: LENGTH }));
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
}

/// Builds a case that collects each range into a vector.
impl Make for Setting {
    type Made = Case;

    fn make<C: Tested>(&self, name: &'static str) -> Case {
        self.case(name.to_owned(), |cache: &C, run| black_box(cache.owned(run)).len() as u64)
    }
}
