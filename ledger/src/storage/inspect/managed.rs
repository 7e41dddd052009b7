//! What the metadata has of managed ledgers and their cursors, for people and for programs.

use std::fmt;

use crate::position::Position;

/// What the metadata has of a managed ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ManagedReport {
    /// Its name.
    pub name: String,
    /// Its number, which no other ever has.
    pub number: u64,
    /// Its owner's epoch.
    pub epoch: u64,
    /// How many ledgers it has.
    pub ledgers: usize,
    /// How many properties it has.
    pub properties: usize,
    /// Its last entry, if it is terminated.
    pub terminated: Option<Position>,
    /// Whether it is being deleted.
    pub is_deleted: bool,
    /// Whether trimming waits until rescued entries are consumed or released.
    pub holds_rescued: bool,
    /// Its durable cursors, by name.
    pub cursors: Vec<CursorReport>,
}

/// What the metadata has of a durable cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorReport {
    /// Its name.
    pub name: String,
    /// The first entry that it has not deleted.
    pub mark_deleted: Position,
    /// How many entries behind that one it has deleted; none if that cannot be read.
    pub deleted_behind: Option<u64>,
    /// How many properties it has, without those of its mark.
    pub properties: usize,
    /// The epoch of the owner that has written it.
    pub epoch: u64,
}

/// In a line, and one for each cursor.
impl fmt::Display for ManagedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, number, epoch, ledgers, properties, .. } = self;
        write!(
            f,
            "managed ledger {name}: {ledgers} ledgers, {properties} properties, number {number}, epoch {epoch}"
        )?;
        if let Some(end) = self.terminated {
            write!(f, ", terminated at {end}")?;
        }
        if self.holds_rescued {
            f.write_str(", holds rescued entries")?;
        }
        if self.is_deleted {
            f.write_str(", being deleted")?;
        }
        self.cursors.iter().try_for_each(|cursor| write!(f, "\n  {cursor}"))
    }
}

impl fmt::Display for CursorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, mark_deleted, deleted_behind, properties, epoch } = self;
        let behind = deleted_behind.map_or("?".to_owned(), |count| count.to_string());
        write!(
            f,
            "cursor {name}: all before {mark_deleted} deleted, {behind} behind it, {properties} properties, epoch {epoch}"
        )
    }
}
