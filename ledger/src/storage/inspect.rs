//! Looking at a store as a whole: what is there, and whether it is sound.

mod json;
mod managed;

use std::fmt;

pub use self::managed::{CursorReport, ManagedReport};
use super::error::Damage;
use super::file::{Cut, FileOptions, FileStorage, LedgerScan, OpenError, OpenReport};
use super::layer::Directory;
use super::log::LedgerInfo;
use super::redb::MetadataReport;

/// The file with the metadata, in a directory that has both: by another name [`inspect`](crate::inspect()) does not find it, and no log is made beside it.
pub const METADATA_FILE: &str = "metadata.redb";

/// What a store has, and what of it is damaged.
///
/// Displayed for people; [`to_json`](Self::to_json) is for programs.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Inspection {
    /// All ledgers, by number.
    pub ledgers: Vec<LedgerReport>,
    /// How many segments hold entries, the newest one among them.
    pub segments: usize,
    /// How many records were checked.
    pub records: u64,
    /// Something was being written as the store ended.
    pub cut: Option<Cut>,
    /// What is damaged, with ledger and entry where that is known; of entries that follow each other and are missing, the first.
    pub damages: Vec<Damage>,
    /// What the metadata has, if it is in the same directory.
    pub metadata: Option<MetadataReport>,
    /// The managed ledgers in the metadata, by name.
    pub managed: Vec<ManagedReport>,
    /// Keys in the metadata of what belongs to nothing that can be read: cursors without their managed ledger, and pieces without their cursor.
    pub strays: Vec<String>,
    /// The id that the log shares with its metadata, once the two are paired.
    pub store_id: Option<u64>,
    /// Ledgers that hold entries but are unknown to the metadata. They are kept, and `repair` makes them readable.
    pub unlisted: Vec<i64>,
    /// Descriptions of the ways in which the log and the metadata disagree.
    pub mismatches: Vec<String>,
}

/// What a ledger has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerReport {
    /// Its group.
    pub group: String,
    /// Its number, its epoch, its last entry, and whether it is closed.
    pub info: LedgerInfo,
    /// How many entries are sound.
    pub entries: u64,
    /// How many bytes of payload these have.
    pub bytes: u64,
}

impl Inspection {
    /// Returns `true` if nothing is damaged and the metadata matches the log.
    pub fn is_sound(&self) -> bool {
        self.all_damages().next().is_none() && self.mismatches.is_empty()
    }

    /// All damages, those of the metadata, too.
    fn all_damages(&self) -> impl Iterator<Item = &Damage> {
        self.damages.iter().chain(self.metadata.iter().flat_map(|metadata| &metadata.damages))
    }
}

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ledger in &self.ledgers {
            let LedgerInfo { ledger: number, epoch, last, closed } = ledger.info;
            let state = if closed { "closed" } else { "open" };
            let (group, entries, bytes) = (&ledger.group, ledger.entries, ledger.bytes);
            writeln!(
                f,
                "ledger {number} of {group}: 0..={last}, {entries} sound entries, {bytes} bytes, epoch {epoch}, {state}"
            )?;
        }
        writeln!(f, "{} ledgers, {} segments, {} records", self.ledgers.len(), self.segments, self.records)?;
        if let Some(metadata) = &self.metadata {
            writeln!(f, "{} values of metadata, {} bytes", metadata.values, metadata.bytes)?;
        } else {
            writeln!(f, "no {METADATA_FILE}: only the log was checked")?;
        }
        for managed in &self.managed {
            writeln!(f, "{managed}")?;
        }
        for key in &self.strays {
            writeln!(f, "{key} belongs to nothing that can be read")?;
        }
        for ledger in &self.unlisted {
            writeln!(
                f,
                "ledger {ledger} holds entries but is not listed in the metadata; `folio repair` makes it readable"
            )?;
        }
        if let Some(cut) = &self.cut {
            writeln!(
                f,
                "the end of {} from {} on was being written and does not count, with {} whole records",
                cut.file, cut.offset, cut.records
            )?;
        }
        for damage in self.all_damages() {
            writeln!(f, "DAMAGED: {damage}")?;
        }
        for mismatch in &self.mismatches {
            writeln!(f, "DAMAGED: {mismatch}")?;
        }
        f.write_str(if self.is_sound() { "sound" } else { "DAMAGED" })
    }
}

/// Looks at all that is in the log of a directory of any kind.
///
/// # Errors
/// When it is open elsewhere, no store, or of another format; when the system says so.
pub fn inspect_log<D: Directory>(directory: D) -> Result<Inspection, OpenError> {
    let options = FileOptions { read_only: true, ..FileOptions::default() };
    let (store, report) = FileStorage::open(directory, options)?;
    let OpenReport { cut, damages: others, segments, .. } = report;
    let mut records = store.check_records()?;
    let ledgers = std::mem::take(&mut records.ledgers).into_values();
    let ledgers = ledgers.map(|LedgerScan { group, info, entries, bytes, .. }| LedgerReport {
        group,
        info,
        entries,
        bytes,
    });
    let (ledgers, count, store_id) = (ledgers.collect(), records.intact_records, records.store_id);
    let mut damages: Vec<_> = records.into_damages().collect();
    // Most was found by the records, too.
    let is_known = |other: &Damage| {
        damages.iter().any(|damage| {
            let is_here = damage.file == other.file && damage.offset == other.offset;
            is_here || other.position.is_some() && damage.position == other.position
        })
    };
    let more: Vec<_> = others.into_iter().filter(|other| !is_known(other)).collect();
    damages.extend(more);
    Ok(Inspection { ledgers, segments, records: count, cut, damages, store_id, ..Inspection::default() })
}
