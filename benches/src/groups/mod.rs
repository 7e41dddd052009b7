//! All benchmark groups: those of the libraries, and those that need the broker, a database or Java.

pub mod broker;
pub mod embedded;
pub mod pulsar;
pub mod storage;

pub use folio_benches_libraries::groups::{cache, completion, cursors, handover, ledger, turn, wal};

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
