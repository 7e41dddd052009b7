//! Benchmarks of tail inserts into a full cache that evicts by itself.
//!
//! One operation clones a shared buffer and inserts it at the next position, with 50,000 entries per ledger.
//! The cache is at its budget, so each insert also pays for evicting and dropping one entry. Both caches
//! store the same `Bytes`, weigh it by its length and have the same budget. `quick_cache` uses its default
//! hasher. `RangeCache` is measured through an inserter and through its own `put`.

use std::hint::black_box;

use bytes::Bytes;
use folio_range_cache::RangeCache;
use quick_cache::Weighter;

use super::entry::{Position, numbered};
use super::peer::PEER;
use crate::runner::{Against, Block, Case, Mark, Metric, Row, Target, sample_between};

const OURS: &str = "RangeCache::with_budget";
const OURS_PLAIN: &str = "RangeCache::put";

/// Operations per full trial.
const OPERATIONS: u64 = 500_000;

/// Block names, with the bytes per entry and the budget.
const SETTINGS: [(&str, usize, u64); 2] = [
    ("budget of 1 MiB, 1 KiB entries", 1 << 10, 1 << 20),
    ("budget of 16 MiB, 128 B entries", 128, 16 << 20),
];

/// A writer of a cache that evicts by weight.
trait Budgeted: 'static {
    fn open(entries: u64, budget: u64) -> Self;

    fn put(&mut self, position: Position, value: Bytes);

    fn weight(&self) -> u64;
}

impl Budgeted for (RangeCache<Bytes>, folio_range_cache::Inserter<Bytes>) {
    fn open(_: u64, budget: u64) -> Self {
        let cache = RangeCache::with_budget(budget);
        let tail = cache.inserter();
        (cache, tail)
    }

    #[inline]
    fn put(&mut self, position: Position, value: Bytes) {
        assert!(self.1.put(position, value).is_ok(), "the cache should make space for every entry");
    }

    fn weight(&self) -> u64 {
        self.0.weight()
    }
}

impl Budgeted for RangeCache<Bytes> {
    fn open(_: u64, budget: u64) -> Self {
        Self::with_budget(budget)
    }

    #[inline]
    fn put(&mut self, position: Position, value: Bytes) {
        assert!(Self::put(self, position, value).is_ok(), "the cache should make space for every entry");
    }

    fn weight(&self) -> u64 {
        Self::weight(self)
    }
}

#[derive(Clone)]
struct ByLength;

impl Weighter<Position, Bytes> for ByLength {
    #[inline]
    fn weight(&self, _: &Position, value: &Bytes) -> u64 {
        value.len() as u64
    }
}

type Quick = quick_cache::sync::Cache<Position, Bytes, ByLength>;

impl Budgeted for Quick {
    fn open(entries: u64, budget: u64) -> Self {
        Self::with_weighter(usize::try_from(entries).expect("the entries fit in memory"), budget, ByLength)
    }

    #[inline]
    fn put(&mut self, position: Position, value: Bytes) {
        self.insert(position, value);
    }

    fn weight(&self) -> u64 {
        Self::weight(self)
    }
}

fn case<C: Budgeted>(name: &str, bytes: usize, budget: u64) -> Case {
    let (data, entries) = (Bytes::from(vec![7; bytes]), budget / bytes as u64);
    let (mut cache, mut total) = (None, 0);
    Case::new(name, move |effort| {
        let cache: &mut C = cache.get_or_insert_with(|| C::open(entries, budget));
        let warm_up = if total == 0 { 2 * entries } else { effort.scale(OPERATIONS / 8) };
        let mut append = |count: u64| {
            for number in total..total + count {
                cache.put(numbered(number), black_box(&data).clone());
            }
            total += count;
        };
        append(warm_up);
        let (operations, start) = (effort.scale(OPERATIONS), Mark::now());
        append(operations);
        let sample = sample_between(start, Mark::now(), operations);
        // The pages of small entries take a part of the budget.
        assert!((budget / 4 * 3..=budget).contains(&cache.weight()), "the cache should be at its budget");
        sample
    })
}

pub(super) fn blocks() -> Vec<Block> {
    let block = |(name, bytes, budget)| {
        let ours = case::<(RangeCache<Bytes>, _)>(OURS, bytes, budget);
        let plain = case::<RangeCache<Bytes>>(OURS_PLAIN, bytes, budget);
        Block::new(name, vec![ours, plain, case::<Quick>(PEER, bytes, budget)])
    };
    SETTINGS.map(block).into()
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for (block, ..) in SETTINGS {
        let target = |name: String, case: &str, gate: f64, goal: f64| {
            let against = Against::Row(Row::case(block, PEER));
            Target::lower(name, Row::case(block, case), against, Metric::Cpu, gate, goal)
        };
        targets.push(target(format!("{block} vs {PEER}"), OURS, 0.5, 0.25));
        targets.push(target(format!("{block}, plain put vs {PEER}"), OURS_PLAIN, 0.7, 0.4));
    }
    targets
}
