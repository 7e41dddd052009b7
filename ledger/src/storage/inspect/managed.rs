//! Inspection reports for managed ledgers and their cursors.

use folio_log::storage::Position;

use crate::encoding::Properties;

/// A summary of a managed ledger's stored metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ManagedReport {
    /// The name of the managed ledger.
    pub name: String,
    /// The ID of the managed ledger, which is never reused.
    pub number: u64,
    /// The epoch of the most recent owner.
    pub epoch: u64,
    /// The number of ledgers.
    pub ledgers: usize,
    /// The number of properties.
    pub properties: usize,
    /// Their names and values.
    pub property_values: Properties,
    /// The position of the last entry, if the managed ledger is terminated.
    pub terminated: Option<Position>,
    /// Whether the managed ledger is being deleted.
    pub is_deleted: bool,
    /// Whether trimming waits until rescued entries are consumed or released.
    pub holds_rescued: bool,
    /// The durable cursors, sorted by name.
    pub cursors: Vec<CursorReport>,
}

/// A summary of a durable cursor's stored state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorReport {
    /// The name of the cursor.
    pub name: String,
    /// The position of the first unacknowledged entry. Pulsar's mark-delete position is the entry before it.
    pub mark_deleted: Position,
    /// The number of individually acknowledged entries after `mark_deleted`, or `None` if they are
    /// unreadable.
    pub deleted_behind: Option<u64>,
    /// The number of cursor properties, excluding those attached to the mark-delete position.
    pub properties: usize,
    /// The epoch of the owner that persisted this state.
    pub epoch: u64,
}
