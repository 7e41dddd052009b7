//! The reports of opening and of salvaging a store.

use std::fmt;
use std::ops::Range;

use crate::storage::{Cut, Damage};

/// What was found when a [`LogStore`](crate::LogStore) was opened.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Recovery {
    /// Whether this open has created the store.
    pub is_new: bool,
    /// The incomplete write that was removed from the end of the store, if there was one.
    ///
    /// Normally a crash has interrupted that write, and none of its changes had been synced. However, damage to the
    /// last write before a power loss can look the same. A Raft node can guard against that by not voting until it
    /// has caught up with a leader.
    ///
    /// The write is erased only after the open, so a process that ends at once can report the same cut again.
    pub cut: Option<Cut>,
    /// The names of the logs in the removed write. Empty if that part of the write is unreadable too.
    pub cut_logs: Vec<String>,
    /// Whether the store's last user did not close it, because it crashed or the store failed.
    pub was_interrupted: bool,
    /// Whether that user had made changes [without a sync](crate::Log::without_sync), the last of which may be lost.
    ///
    /// Only a power loss or a failed sync loses them, but the store cannot tell those from a killed process. A change
    /// that is lost without a trace causes no [`cut`](Self::cut).
    pub may_lack_unsynced_changes: bool,
    /// The damage of each log that must be [salvaged](crate::LogStore::salvage) or deleted before it can be opened.
    ///
    /// An item without a [log](Damage::log) means that whole logs may be missing.
    pub damages: Vec<Damage>,
}

/// What a [salvage](crate::LogStore::salvage) has given up.
#[derive(Clone, Debug, Default)]
#[must_use = "confirmed entries may be missing, and values may be stale"]
#[non_exhaustive]
pub struct Salvage {
    /// The logs that were damaged, in the order of their names.
    pub logs: Vec<SalvagedLog>,
    /// Whether the damage may have taken whole logs, whose names are unknown. They now open as new logs.
    pub may_lack_logs: bool,
}

/// A log that was cut at its damage. Confirmed entries after its [`indexes`](Self::indexes) may be missing.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SalvagedLog {
    /// The log's name.
    pub name: String,
    /// The indexes of the remaining entries.
    pub indexes: Range<u64>,
    /// Whether changes other than appends may be lost: the value may be stale, and truncated entries may be back.
    pub may_be_stale: bool,
    /// The damage that was found.
    pub damage: Damage,
}

impl Salvage {
    /// Returns `true` if no damage was found, and nothing was changed.
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty() && !self.may_lack_logs
    }
}

impl fmt::Display for Salvage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines: Vec<_> = self.logs.iter().map(ToString::to_string).collect();
        if self.may_lack_logs {
            lines.push("whole logs may be missing".to_owned());
        }
        if self.is_empty() { f.write_str("no log is damaged") } else { f.write_str(&lines.join("\n")) }
    }
}

impl fmt::Display for SalvagedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; entries from {} on may be missing", self.damage, self.indexes.end)?;
        if self.may_be_stale {
            f.write_str(", and the value may be stale")?;
        }
        Ok(())
    }
}
