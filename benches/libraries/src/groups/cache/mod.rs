//! Benchmarks of the CPU time and memory use of `RangeCache`.
//!
//! The workloads cover tail inserts, catch-up inserts, lookups, range reads and eviction. Each submodule
//! describes its workload and defines one operation.
//!
//! # Entries
//!
//! By default, the payload is an empty shared buffer, so each entry costs one reference count increment and
//! decrement. The floor and the peers store an `Arc<Entry>` that the writer allocates. `RangeCache` has two
//! variants:
//!
//! - `Bytes` stored directly in the slot. This is the intended use, since the cache already tracks the
//!   position and the eviction state. Insert targets use this variant.
//! - `Arc<Entry>`, as in the peers. Read targets use this variant.
//!
//! # Peers
//!
//! Each peer combines a concurrent map with a removal queue. All peers use the same queue implementation.
//! A cache that evicts by itself is compared with `quick_cache` and with a locked `VecDeque` instead.

mod budget;
mod catch_up;
mod deque;
mod entry;
mod evict_cycle;
mod floor;
mod followers;
mod get;
mod logs;
mod many_logs;
mod maps;
mod memory;
mod one_log;
mod ours;
mod peers;
mod queue;
mod read;
mod runs;
mod tail;
mod tested;

use std::sync::Arc;

use bytes::Bytes;

use self::entry::Entry;
use self::ours::{OURS, OURS_ARC, Ours};
use self::peers::{DASH_MAP, LOCKED, PEERS, SKIP_MAP, Tree, every_peer};
use self::tested::Make;
use crate::runner::{Against, Better, Block, Group, Metric, Row, Target};

const FLOOR: &str = "floor: allocate and plain ring";

/// `RangeCache` with payloads stored directly in its slots.
type InSlot = Ours<Bytes>;

/// `RangeCache` with the same value type as the peers.
type InArc = Ours<Arc<Entry>>;

/// Operations per full trial: for `RangeCache` and the floor, and for the peers.
const TAIL: u64 = 1_000_000;
const TAIL_OF_PEERS: u64 = 100_000;

/// Tail blocks that include peers: name and cached entries.
const TAILS: [(&str, u64); 2] = [("tail, 1k cached", 1_000), ("tail, 100k cached", 100_000)];

/// The baseline block for [`OTHER_TAILS`], repeated so that it runs next to them.
const AGAIN: &str = "tail, 1k cached, once more";

/// Tail blocks without peers: name, cached entries, inserts per trim, gate and goal.
const OTHER_TAILS: [(&str, u64, u64, f64, f64); 4] = [
    ("tail, 1 cached", 1, 100, 1.3, 1.1),
    ("tail, 10 cached", 10, 100, 1.3, 1.1),
    ("tail, 63 cached", 63, 100, 1.3, 1.1),
    ("tail, trimmed at every insert", 1, 1, 4.0, 2.0),
];

const TWO_READERS: &str = "tail, marked by two readers";
const TAIL_ALONE: &str = "catch-up: tail alone";

/// Returns the `cache` group.
pub fn group() -> Group {
    let mut blocks: Vec<Block> = TAILS.map(tail_block).into();
    blocks.extend(tails_of_ours());
    blocks.extend(catch_ups());
    blocks.extend(evict_cycle::Setting::ALL.map(|setting| {
        let mut cases = vec![setting.floor(FLOOR), setting.make::<InSlot>(OURS)];
        cases.extend(every_peer(&setting));
        Block::new(setting.name(), cases)
    }));
    blocks.extend(read::Setting::ALL.map(|setting| {
        let mut cases = vec![setting.make::<InArc>(OURS_ARC), setting.make::<Tree>(LOCKED)];
        if setting.hits == 100 {
            cases.push(setting.visited::<InArc>(OURS_ARC));
        }
        Block::new(setting.name(), cases)
    }));
    blocks.extend(get::blocks::<InArc>(OURS_ARC));
    blocks.extend(budget::blocks());
    blocks.extend(one_log::blocks());
    blocks.extend(many_logs::blocks());
    blocks.extend(runs::blocks());
    blocks.extend(followers::blocks());
    blocks.push(memory::block());
    Group { name: "cache", blocks, targets: targets() }
}

fn tail_block((name, cached): (&str, u64)) -> Block {
    let of = |operations| tail::Setting { cached, every: 100, operations };
    let mut cases = vec![floor::case(FLOOR, cached, TAIL), of(TAIL).make::<InSlot>(OURS)];
    cases.extend(every_peer(&of(TAIL_OF_PEERS)));
    Block::new(name, cases)
}

fn tails_of_ours() -> Vec<Block> {
    let of = |cached, every| tail::Setting { cached, every, operations: TAIL };
    let mut blocks = vec![Block::new(AGAIN, vec![of(1_000, 100).make::<InSlot>(OURS)])];
    blocks.extend(
        OTHER_TAILS
            .map(|(name, cached, every, ..)| Block::new(name, vec![of(cached, every).make::<InSlot>(OURS)])),
    );
    blocks.push(Block::new(TWO_READERS, vec![tail::read_by_two::<InSlot>(OURS, of(1_000, 100))]));
    blocks
}

fn catch_ups() -> Vec<Block> {
    let (tail, run) = catch_up::pair::<InSlot>(OURS);
    let (mut tails, mut runs) = catch_up::of_peers();
    tails.insert(0, tail);
    runs.insert(0, run);
    vec![
        Block::new(TAIL_ALONE, vec![catch_up::tail_alone::<InSlot>(OURS)]),
        Block::new(catch_up::TAIL, tails),
        Block::new(catch_up::RUN, runs),
    ]
}

/// Returns a target on the CPU time of `row` divided by that of `other`. Both are `(block, case)` names.
fn of_row(what: &str, row: (&str, &str), other: (&str, &str), gate: f64, goal: f64) -> Target {
    let against = Against::Row(Row::case(other.0, other.1));
    Target::lower(what, Row::case(row.0, row.1), against, Metric::Cpu, gate, goal)
}

/// Returns a target that reports the CPU time of `case` divided by that of the fastest peer in `block`.
fn of_best_peer(block: &str, case: &str) -> Target {
    let (name, peers) = (format!("{block} vs the fastest map"), PEERS.map(|peer| Row::case(block, peer)));
    Target {
        name,
        row: Row::case(block, case),
        against: Against::BestOf(peers.into()),
        metric: Metric::Cpu,
        better: Better::Lower,
        gate: None,
        goal: None,
    }
}

fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for (block, ..) in TAILS {
        for (peer, gate, goal) in [(FLOOR, 1.2, 0.9), (SKIP_MAP, 0.12, 0.07), (LOCKED, 0.40, 0.25)] {
            let name = format!("{block} vs {}", if peer == FLOOR { "the floor" } else { peer });
            targets.push(of_row(&name, (block, OURS), (block, peer), gate, goal));
        }
    }
    for (block, _, _, gate, goal) in OTHER_TAILS {
        targets.push(of_row(&format!("{block} vs 1k cached"), (block, OURS), (AGAIN, OURS), gate, goal));
    }
    targets.push(of_row(
        &format!("{TWO_READERS} vs 1k cached"),
        (TWO_READERS, OURS),
        (AGAIN, OURS),
        1.5,
        1.2,
    ));
    targets.push(Target::lower(
        "allocations per insert, worst case",
        Row::Worst(OURS.into()),
        Against::Nothing,
        Metric::Allocations,
        0.05,
        0.02,
    ));
    targets.extend([
        of_row(
            "catch-up: concurrent tail vs tail alone",
            (catch_up::TAIL, OURS),
            (TAIL_ALONE, OURS),
            1.5,
            1.25,
        ),
        of_row(
            &format!("catch-up: run of 100 vs {SKIP_MAP}"),
            (catch_up::RUN, OURS),
            (catch_up::RUN, SKIP_MAP),
            0.08,
            0.04,
        ),
    ]);
    targets.extend(evict_cycle::Setting::ALL.map(|setting| {
        let (block, (gate, goal)) = (setting.name(), setting.bounds());
        of_row(&format!("{block} vs the floor"), (&block, OURS), (&block, FLOOR), gate, goal)
    }));
    targets.extend(reads());
    targets.extend(gets());
    let inserts = TAILS.map(|(block, _)| block).into_iter().chain([catch_up::TAIL, catch_up::RUN]);
    targets.extend(inserts.map(|block| of_best_peer(block, OURS)));
    targets.extend(evict_cycle::Setting::ALL.map(|setting| of_best_peer(&setting.name(), OURS)));
    targets.push(of_best_peer(get::BLOCK, OURS_ARC));
    targets.extend(budget::targets());
    targets.extend(one_log::targets());
    targets.extend(many_logs::targets());
    targets.extend(runs::targets());
    targets.extend(followers::targets());
    targets.extend(memory::targets());
    targets
}

fn reads() -> Vec<Target> {
    let visited = format!("{OURS_ARC}{}", read::VISITED);
    [
        (100, OURS_ARC, "owned", 1.0, 0.75),
        (100, &visited, "visited", 0.25, 0.15),
        (10, OURS_ARC, "owned", 1.0, 0.5),
        (0, OURS_ARC, "owned", 1.5, 1.0),
    ]
    .map(|(hits, case, how, gate, goal)| {
        let block = read::Setting { hits }.name();
        of_row(&format!("{block}, {how} vs {LOCKED}"), (&block, case), (&block, LOCKED), gate, goal)
    })
    .into()
}

fn gets() -> Vec<Target> {
    let name = |threads| get::threads_name(OURS_ARC, threads);
    let mut targets = vec![of_row(
        &format!("get vs {DASH_MAP}"),
        (get::BLOCK, OURS_ARC),
        (get::BLOCK, DASH_MAP),
        0.6,
        0.35,
    )];
    targets.extend([4, 16].map(|threads| {
        let what = format!("get, pages differing, {threads} threads vs 1 thread");
        of_row(&what, (get::THREADS, &name(threads)), (get::THREADS, &name(1)), 2.0, 1.5)
    }));
    targets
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
