//! Benchmarks of range reads.
//!
//! Each of 16 ledgers has one range, in which the first `hits` of 100 entries are cached. One operation
//! reads the whole range of the next ledger. All values are `Arc<Entry>`.
//!
//! - *Owned*: collects positions and clones into a vector, and drops it.
//! - *Visited*: passes each value to a callback without cloning it.
//!
//! `quick_cache` cannot scan a range, so only the `pulsar` group has a peer for these cases.

use std::hint::black_box;

use super::entry::{Run, empty};
use super::ours::{InArc, OURS_ARC};
use super::tested::{Options, Tested};
use crate::runner::{Block, Case};

const LEDGERS: i64 = 16;

/// Entries per range.
const LENGTH: i64 = 100;

/// Block names, with the cached entries per range and the ranges read in a full trial.
const SETTINGS: [(&str, i64, u64); 3] = [
    ("range of 100, all hits", 100, 20_000),
    ("range of 100, 10 % hits", 10, 100_000),
    ("range of 100, no hits", 0, 200_000),
];

pub(super) fn blocks() -> [Block; 3] {
    SETTINGS.map(|(name, hits, operations)| {
        let mut cases = vec![case(OURS_ARC, hits, operations, owned)];
        if hits == LENGTH {
            cases.push(case(&format!("{OURS_ARC}, visited"), hits, operations, visited));
        }
        Block::new(name, cases)
    })
}

fn owned(cache: &InArc, run: Run) -> u64 {
    black_box(cache.owned(run)).len() as u64
}

fn visited(cache: &InArc, run: Run) -> u64 {
    let mut count = 0;
    cache.visited(run, |value| {
        black_box(value);
        count += 1;
    });
    count
}

/// Returns a case that cycles through the ranges. `read` must return the number of entries it found.
fn case(name: &str, hits: i64, operations: u64, read: impl Fn(&InArc, Run) -> u64 + 'static) -> Case {
    let mut cache = None;
    Case::looped(name, operations, move |operations| {
        let cache = cache.get_or_insert_with(|| fill(hits));
        for (_, ledger) in (0..operations).zip((0..LEDGERS).cycle()) {
            let count = read(cache, black_box(Run { first: (ledger, 0), count: LENGTH }));
            assert_eq!(count, hits.unsigned_abs(), "every entry is found once");
        }
    })
}

fn fill(hits: i64) -> InArc {
    let cache = InArc::open(Options::default());
    let data = empty();
    for ledger in 0..LEDGERS {
        let mut writer = cache.writer();
        for id in 0..hits {
            let position = (ledger, id);
            cache.insert(&mut writer, position, InArc::value(position, &data), 0, 1);
        }
    }
    cache
}
