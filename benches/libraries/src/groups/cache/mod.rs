//! Benchmarks of `RangeCache` against a locked `VecDeque` and `quick_cache`.
//!
//! Each submodule describes its workload and defines one operation. The `pulsar` group takes its cases from this
//! group, so the workloads that only Pulsar's cache is compared on have no peer here.
//!
//! # Entries
//!
//! By default, the payload is an empty shared buffer, so each entry costs one reference count increment and
//! decrement. Where the caller evicts, the peer stores an `Arc<Entry>` that the writer allocates, and
//! `RangeCache` has two variants:
//!
//! - `Bytes` stored directly in the slot. This is the intended use, since the cache already tracks the
//!   position and the eviction state. Inserts use this variant.
//! - `Arc<Entry>`, as in the peer. Reads use this variant.

mod budget;
mod catch_up;
mod deque;
mod entry;
mod evict_cycle;
mod followers;
mod get;
mod logs;
mod one_log;
mod ours;
mod peer;
mod queue;
mod read;
mod runs;
mod tail;
mod tested;

use self::ours::{InArc, InSlot, OURS};
use self::peer::PEER;
use crate::runner::{Against, Block, Group, Metric, Row, Target};

/// Returns the `cache` group.
pub fn group() -> Group {
    let mut blocks = tail::blocks();
    blocks.extend(catch_up::blocks());
    blocks.extend(evict_cycle::blocks());
    blocks.extend(read::blocks());
    blocks.push(get::block());

    let mut targets: Vec<Target> = blocks.iter().filter_map(ratio_to_peer).collect();
    targets.push(Target::lower(
        "allocations per insert, worst case",
        Row::Worst(OURS.into()),
        Against::Nothing,
        Metric::Allocations,
        0.05,
        0.02,
    ));

    blocks.extend(budget::blocks());
    blocks.extend(one_log::blocks());
    blocks.extend(runs::blocks());
    blocks.extend(followers::blocks());

    targets.extend(budget::targets());
    targets.extend(one_log::targets());
    targets.extend(runs::targets());
    targets.extend(followers::targets());

    Group { name: "cache", blocks, targets }
}

/// Returns a target that reports the CPU time of the block's first case divided by the peer's, if it has a peer.
fn ratio_to_peer(block: &Block) -> Option<Target> {
    let peer = block.cases.iter().find(|case| case.name() == PEER)?;
    let ours = Row::case(&block.name, block.cases[0].name());
    let peer = Row::case(&block.name, peer.name());
    Some(Target::shown(format!("{} vs {PEER}", block.name), ours, peer, Metric::Cpu))
}

/// Single-threaded `RangeCache` workloads for the callgrind kernels.
pub mod bodies {
    use std::hint::black_box;

    use super::entry::{Cut, Run, empty, numbered};
    use super::ours;
    use super::tail::{Setting, Tail};
    use super::tested::{Options, Tested};
    use super::{InArc, InSlot};
    use crate::fixtures::Random;

    /// Inserts at the tail, trimming to 1,000 entries after every 100 inserts.
    pub fn tail(operations: u64) {
        let setting = Setting { cached: 1_000, every: 100, operations };
        let Tail { cache, mut head } = Tail::<InSlot>::open(setting);
        head.run(&cache, operations);
    }

    /// Returns a cache that holds `entries` values of type `Arc<Entry>`.
    fn filled(entries: u64) -> InArc {
        let cache = InArc::open(Options::default());
        let data = empty();
        let mut writer = cache.writer();
        for position in (0..entries).map(numbered) {
            cache.insert(&mut writer, position, InArc::value(position, &data), 0, 1);
        }
        cache
    }

    /// Looks up random entries in a cache of 4,096.
    pub fn get(operations: u64) {
        let cache = filled(4_096);
        let mut random = Random::new(1);
        for _ in 0..operations {
            black_box(cache.get(numbered(random.below(4_096))));
        }
    }

    /// Visits one fully cached range of 100 entries per operation.
    pub fn range_of_100(operations: u64) {
        let cache = filled(4_096);
        let mut random = Random::new(2);
        for _ in 0..operations {
            let run = Run { first: numbered(random.below(3_996)), count: 100 };
            cache.visited(run, |value| {
                black_box(value);
            });
        }
    }

    /// Inserts, removes and drains batches of 100 entries at the tail. One operation is one entry.
    pub fn insert_batch(operations: u64) {
        let cache = InSlot::open(Options::default());
        let data = empty();
        let mut writer = cache.writer();
        for batch in 0..operations / 100 {
            let first = numbered(batch * 100);
            let run = Run { first, count: 100 };
            ours::insert_batch(&mut writer, run.positions().map(|position| (position, data.clone(), 0)));
            cache.remove(&Cut::run(run));
            cache.evict_before(0, 1);
        }
    }
}
