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
pub mod storage;
pub mod turn;

use crate::runner::Group;

/// The names of all groups, in the order in which they run.
pub const NAMES: [&str; 9] =
    ["handover", "completion", "turn", "cache", "storage", "ledger", "cursors", "broker", "embedded"];

/// Returns the group called `name`, or `None` if there is no such group.
pub fn by_name(name: &str) -> Option<Group> {
    match name {
        "handover" => Some(handover::group()),
        "completion" => Some(completion::group()),
        "turn" => Some(turn::group()),
        "cache" => Some(cache::group()),
        "storage" => Some(storage::group()),
        "ledger" => Some(ledger::group()),
        "cursors" => Some(cursors::group()),
        "broker" => Some(broker::group()),
        "embedded" => Some(embedded::group()),
        _ => None,
    }
}
