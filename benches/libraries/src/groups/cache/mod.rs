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

use self::ours::OURS;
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
