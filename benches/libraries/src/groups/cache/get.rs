//! Benchmarks of single-entry lookups.
//!
//! One thread looks up random entries among one million, so most lookups miss the CPU caches. A lookup clones and
//! drops the value, which is an `Arc<Entry>`.

use std::hint::black_box;

use super::entry::{empty, numbered};
use super::ours::{InArc, OURS_ARC};
use super::peer::{PEER, Peer};
use super::tested::{Options, Tested};
use crate::fixtures::Random;
use crate::runner::{Block, Case, Mark, sample_between};

/// Cached entries in a full trial and in a smoke run.
const CACHED: (u64, u64) = (1_000_000, 20_000);
const GETS: u64 = 400_000;

pub(super) fn block() -> Block {
    Block::new("get", vec![case::<InArc>(OURS_ARC), case::<Peer>(PEER)])
}

fn case<C: Tested>(name: &str) -> Case {
    let mut filled: Option<C> = None;
    let mut random = Random::new(4);
    Case::new(name, move |effort| {
        let cached = effort.pick(CACHED.0, CACHED.1);
        let cache = filled.get_or_insert_with(|| fill(cached));
        let mut look_up = |gets: u64| {
            for _ in 0..gets {
                let found = cache.get(black_box(numbered(random.below(cached))));
                assert!(found.is_some(), "the entry should be cached");
                black_box(found);
            }
        };

        let gets = effort.scale(GETS);
        look_up(gets.div_ceil(8));

        let start = Mark::now();
        look_up(gets);
        sample_between(start, Mark::now(), gets)
    })
}

fn fill<C: Tested>(entries: u64) -> C {
    let cache = C::open(Options::default());
    let mut writer = cache.writer();
    let data = empty();
    for position in (0..entries).map(numbered) {
        cache.insert(&mut writer, position, C::value(position, &data), 0, 1);
    }
    drop(writer);
    cache
}
