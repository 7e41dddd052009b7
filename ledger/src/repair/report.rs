//! The result and the errors of a repair.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use folio_log::storage::Position;

use crate::storage::{OpenError, StoreError};

/// What [`repair`](crate::repair()) copied and what it could not. `Display` prints it for people.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RepairReport {
    /// The number of entries copied.
    pub entries: u64,
    /// The total payload size of the copied entries, in bytes.
    pub bytes: u64,
    /// The lost entries: the name of the managed ledger, and a range of positions in one ledger of the
    /// source.
    ///
    /// The later entries of that ledger are renumbered to close the gap, and cursors are adjusted to match,
    /// unless the managed ledger is [filled](Self::filled).
    pub lost_entries: Vec<(String, RangeInclusive<Position>)>,
    /// Descriptions of lost metadata, and of damage whose contents could not be identified.
    pub other_losses: Vec<String>,
    /// The managed ledgers whose entries are held until they are consumed or
    /// [released](crate::ManagedLedger::release_rescued).
    pub rescued: Vec<String>,
    /// Those of them, in order, that are [held](crate::SalvagedLedger::must_hold) even if they are consumed.
    pub held: Vec<String>,
    /// The managed ledgers that had no usable record, in order. They have no properties.
    pub rebuilt: Vec<String>,
    /// The managed ledgers, in order, that have a filler for lost entries, and so keep their positions.
    pub filled: Vec<String>,
    /// Whether the outdated metadata was used before the repair, so that one position may have named two entries.
    pub has_diverged: bool,
}

impl RepairReport {
    /// Returns `true` if neither entries nor metadata were lost.
    pub fn is_lossless(&self) -> bool {
        self.lost_entries.is_empty() && self.other_losses.is_empty()
    }
}

impl fmt::Display for RepairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut total = 0;
        for (name, range) in &self.lost_entries {
            total += range.end().entry - range.start().entry + 1;
            match range.clone().into_inner() {
                (first, last) if first == last => writeln!(f, "LOST: entry {first} of {name:?}")?,
                (first, last) => writeln!(f, "LOST: entries {first} to {last} of {name:?}")?,
            }
        }
        for loss in &self.other_losses {
            writeln!(f, "LOST: {loss}")?;
        }
        for name in &self.rescued {
            let until = match self.held.binary_search(name) {
                Ok(_) => ", even consumed ones, until they are",
                Err(_) => " until they are consumed, or",
            };
            writeln!(f, "rescued: {name:?} keeps all its entries{until} released with `folio release`")?;
        }
        write!(f, "copied {} entries ({} bytes); ", self.entries, self.bytes)?;
        match total {
            _ if self.is_lossless() => f.write_str("nothing was lost"),
            0 => f.write_str("no entry is known to be lost"),
            _ if self.lost_entries.iter().all(|(name, _)| self.filled.binary_search(name).is_ok()) => {
                write!(f, "lost {total}; the other entries keep their IDs")
            }
            _ => write!(f, "lost {total}; any later entries of the same ledgers were renumbered"),
        }
    }
}

/// Why [`repair`](crate::repair()) did not finish. The source is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The source could not be read, or the destination could not be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The destination is not empty.
    #[error("{0} is not empty; repair needs a new or empty directory")]
    NotEmpty(PathBuf),
    /// The destination is inside the source.
    #[error("{0} is inside the store to repair; choose a directory outside it")]
    InsideSource(PathBuf),
    /// Copying failed. The incomplete destination is refused by a factory, and must be removed before a
    /// retry.
    #[error("copying failed: {0}; remove the incomplete copy before retrying")]
    Copy(StoreError),
}

impl From<StoreError> for RepairError {
    fn from(error: StoreError) -> Self {
        Self::Copy(error)
    }
}
