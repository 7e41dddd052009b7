//! The benchmark groups, one per module.
//!
//! A *peer* is an alternative implementation that Folio is compared with. A *floor* is a minimal workload
//! that serves as a cost baseline.

pub mod broker;
pub mod cache;
pub mod completion;
pub mod cursors;
pub mod embedded;
pub mod handover;
pub mod ledger;
pub mod pulsar;
pub mod storage;
pub mod turn;
pub mod wal;

use crate::runner::Group;

/// The names of all groups, in the order in which they run.
pub const NAMES: [&str; 11] = [
    "handover",
    "completion",
    "turn",
    "cache",
    "storage",
    "ledger",
    "wal",
    "cursors",
    "broker",
    "embedded",
    "pulsar",
];

/// Returns the group called `name`.
///
/// # Errors
///
/// Returns the reason if there is no such group, or if it needs a program or a feature that has not been built.
pub fn by_name(name: &str) -> Result<Group, String> {
    match name {
        "handover" => Ok(handover::group()),
        "completion" => Ok(completion::group()),
        "turn" => Ok(turn::group()),
        "cache" => Ok(cache::group()),
        "storage" => Ok(storage::group()),
        "ledger" => Ok(ledger::group()),
        "wal" => wal::group(),
        "cursors" => Ok(cursors::group()),
        "broker" => Ok(broker::group()),
        "embedded" => Ok(embedded::group()),
        "pulsar" => pulsar::group(),
        _ => Err(format!("expected one of: {}", NAMES.join(", "))),
    }
}
