//! Benchmarks of managed ledgers: concurrent appends, tailing reads and catch-up reads.
//!
//! One operation is one completed append, or one entry delivered to a reader. In-memory cases use
//! `MemoryStorage` and `MemoryMetadata`. Synced cases use `FileStorage` and `RedbMetadata` in a temporary
//! directory. Ledgers roll over at one million entries, and are trimmed once no cursor needs them.

mod append;
mod read;
mod world;

pub(super) use self::world::{Storage, World};
use crate::runner::{Group, Metric, Row, Target};

/// Returns the `ledger` group. It has no gates: these paths are covered by the end-to-end targets.
pub fn group() -> Group {
    let blocks = append::blocks().into_iter().chain([read::tail(), read::catch_up()]).collect();
    let mut targets: Vec<Target> = append::targets();
    targets.extend(read::targets());
    Group { name: "ledger", blocks, targets }
}

/// Returns a target that reports the throughput of `case` divided by that of `of`, without thresholds.
fn beside(block: &str, case: &str, of: &str) -> Target {
    let name = format!("{block}: {case} vs {of}");
    Target::shown(name, Row::case(block, case), Row::case(block, of), Metric::Rate)
}
