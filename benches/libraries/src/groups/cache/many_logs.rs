//! Benchmarks of tail inserts into a full cache that evicts by itself and holds many logs.
//!
//! Each log has its own inserter. One operation clones a shared buffer and appends it to the next log in
//! turn. The baseline runs the same code with one log.

use std::hint::black_box;

use bytes::Bytes;
use folio_cache::{Inserter, RangeCache};

use crate::runner::{Against, Block, Case, Mark, Metric, Row, Target, sample_between};

const ONE: &str = "1 log";
const MANY: &str = "1,000 logs";

const BUDGET: u64 = 16 << 20;

/// Operations per full trial.
const OPERATIONS: u64 = 500_000;

/// Block names, with the bytes per entry. Each of 1,000 logs has 16 or 131 entries' share of the budget.
const SETTINGS: [(&str, usize); 2] =
    [("logs in 16 MiB, 1 KiB entries", 1 << 10), ("logs in 16 MiB, 128 B entries", 128)];

/// A cache and the writers of its logs.
struct Logs {
    cache: RangeCache<Bytes>,
    tails: Vec<Inserter<Bytes>>,
    /// The log that gets the next entry.
    log: usize,
    /// The ID of that entry.
    entry: i64,
}

impl Logs {
    /// Creates `logs` logs, and appends twice the budget to them.
    fn filled(logs: usize, data: &Bytes) -> Self {
        let cache = RangeCache::with_budget(BUDGET);
        let tails = (0..logs).map(|_| cache.inserter()).collect();
        let mut filled = Self { cache, tails, log: 0, entry: 0 };
        filled.append(2 * BUDGET / data.len() as u64, data);
        filled
    }

    fn append(&mut self, count: u64, data: &Bytes) {
        for _ in 0..count {
            let position = ((self.log as u64).cast_signed(), self.entry);
            let inserted = self.tails[self.log].put(position, black_box(data).clone());
            assert!(inserted.is_ok(), "the cache should make space for every entry");

            self.log += 1;
            if self.log == self.tails.len() {
                self.log = 0;
                self.entry += 1;
            }
        }
    }
}

fn case(name: &str, logs: usize, bytes: usize) -> Case {
    let data = Bytes::from(vec![7; bytes]);
    let mut state = None;
    Case::new(name, move |effort| {
        let state = state.get_or_insert_with(|| Logs::filled(logs, &data));
        state.append(effort.scale(OPERATIONS / 8), &data);

        let operations = effort.scale(OPERATIONS);
        let start = Mark::now();
        state.append(operations, &data);
        let sample = sample_between(start, Mark::now(), operations);

        // The pages of small entries take a part of the budget.
        let weight = state.cache.weight();
        assert!((BUDGET / 4 * 3..=BUDGET).contains(&weight), "the cache should be at its budget");
        sample
    })
}

pub(super) fn blocks() -> Vec<Block> {
    let block = |(name, bytes)| Block::new(name, vec![case(ONE, 1, bytes), case(MANY, 1_000, bytes)]);
    SETTINGS.map(block).into()
}

pub(super) fn targets() -> Vec<Target> {
    let target = |(block, _): (&str, usize)| {
        let against = Against::Row(Row::case(block, ONE));
        Target::lower(
            format!("{block}: {MANY} vs {ONE}"),
            Row::case(block, MANY),
            against,
            Metric::Cpu,
            1.5,
            1.1,
        )
    };
    SETTINGS.map(target).into()
}
