//! Benchmarks of disk storage: synced commits, many ledgers in one store, and reads during writes.
//!
//! Throughput targets divide the rate of `FileStorage` by a peer's, so higher is better.
//!
//! # Implementations
//!
//! `FileStorage` runs through the public trait, synced and with default options. The raw loop overwrites a
//! preallocated file and shows the disk's limit. LMDB and fjall store the same entries keyed by ledger
//! ID and entry ID, inserted in key order with each store's bulk method.
//!
//! # Growing and trimmed logs
//!
//! The first block deletes nothing, so `FileStorage` creates segments while it is timed, just as LMDB grows
//! its file and fjall creates files. The gates against LMDB and fjall use this block.
//!
//! In the second block, each trial first deletes the previous trial's entries without timing that, so
//! `FileStorage` reuses segments. The gate against the raw loop uses this block because the raw loop also
//! overwrites existing space. In a growing log, each sync must also persist file system metadata for the
//! newly written blocks.

mod beside;
mod commit;
mod many;
mod ours;
mod peers;
mod raw;

use self::commit::{Setting, case};
use self::ours::Ours;
use self::peers::{Fjall, FjallData, Lmdb};
use self::raw::Raw;
use crate::runner::{Against, Block, Group, Metric, Row, Target};

const OURS: &str = "FileStorage";
const RAW: &str = "raw loop";
const LMDB: &str = "LMDB (heed)";
const FJALL: &str = "fjall";
const FJALL_DATA: &str = "fjall, data synced only";

/// The commit workloads.
const SETTINGS: [Setting; 4] = [
    Setting { name: BLOCK, bytes: 128, entries: 1_000, commits: 300, trimmed: false },
    Setting { name: TRIMMED, bytes: 128, entries: 1_000, commits: 300, trimmed: true },
    Setting {
        name: "1,000 entries of 1 KB a commit",
        bytes: 1_024,
        entries: 1_000,
        commits: 40,
        trimmed: false,
    },
    Setting { name: "one entry of 128 B a commit", bytes: 128, entries: 1, commits: 300, trimmed: false },
];

const BLOCK: &str = "1,000 entries of 128 B a commit";
const TRIMMED: &str = "the same, the trial before deleted";

/// Returns the `storage` group.
pub fn group() -> Group {
    let mut blocks: Vec<Block> = SETTINGS.into_iter().map(block).collect();
    blocks.push(many::block());
    blocks.push(beside::block());
    Group { name: "storage", blocks, targets: targets() }
}

fn block(setting: Setting) -> Block {
    let mut cases = vec![
        case::<Raw>(RAW, setting),
        case::<Ours>(OURS, setting),
        case::<Lmdb>(LMDB, setting),
        case::<Fjall>(FJALL, setting),
    ];
    if setting.name == BLOCK {
        cases.push(case::<FjallData>(FJALL_DATA, setting));
    }
    Block::new(setting.name, cases)
}

fn targets() -> Vec<Target> {
    let judged = [(TRIMMED, RAW, 0.8, 0.95), (BLOCK, LMDB, 1.1, 1.3), (BLOCK, FJALL, 1.8, 2.3)];
    let mut targets: Vec<Target> = judged
        .map(|(block, peer, gate, goal)| {
            let (name, of) = (rate(block, peer), Against::Row(Row::case(block, peer)));
            Target::higher(name, Row::case(block, OURS), of, Metric::Rate, gate, goal)
        })
        .into();
    targets.push(Target::lower(
        p99(BLOCK),
        Row::case(BLOCK, OURS),
        Against::Row(Row::case(BLOCK, LMDB)),
        Metric::P99,
        1.0,
        0.5,
    ));
    let data_only = Row::case(BLOCK, FJALL_DATA);
    targets.push(Target::shown(rate(BLOCK, FJALL_DATA), Row::case(BLOCK, OURS), data_only, Metric::Rate));
    for Setting { name: block, .. } in &SETTINGS {
        let row = |case| Row::case(*block, case);
        for peer in [RAW, LMDB, FJALL] {
            if !judged.iter().any(|(of, with, ..)| of == block && *with == peer) {
                targets.push(Target::shown(rate(block, peer), row(OURS), row(peer), Metric::Rate));
            }
        }
        if *block != BLOCK {
            targets.push(Target::shown(p99(block), row(OURS), row(LMDB), Metric::P99));
        }
    }
    targets.extend(many::targets());
    targets.extend(beside::targets());
    targets
}

fn rate(block: &str, peer: &str) -> String {
    format!("{block}: entries/s vs {peer}")
}

fn p99(block: &str) -> String {
    format!("{block}: commit p99 vs {LMDB}")
}
