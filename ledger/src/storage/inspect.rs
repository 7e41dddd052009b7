//! Reports on the contents and integrity of a store.

mod json;
mod managed;
mod text;

pub use self::managed::{CursorReport, ManagedReport};
use super::error::Damage;
use super::file::{Cut, FileOptions, FileStorage, LedgerScan, OpenError, OpenReport};
use super::layer::Directory;
use super::log::LedgerInfo;
use super::redb::MetadataReport;

/// The required name of the metadata file when it shares a directory with the log.
///
/// With any other name, [`inspect`](crate::inspect()) does not find the file, and a log cannot be created in
/// that directory.
pub const METADATA_FILE: &str = "metadata.redb";

/// A report of a store's contents and of any damage found.
///
/// `Display` gives human-readable output, and [`to_json`](Self::to_json) gives machine-readable output.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Inspection {
    /// All ledgers, sorted by ID.
    pub ledgers: Vec<LedgerReport>,
    /// The number of segments that hold entries, including the newest segment.
    pub segments: usize,
    /// The number of log records that passed their checksum.
    pub records: u64,
    /// The incomplete write at the end of the log, if there is one.
    pub cut: Option<Cut>,
    /// The damage found in the log. A run of missing entries is reported once, at its first entry.
    pub damages: Vec<Damage>,
    /// The result of checking the metadata, if it is in the same directory.
    pub metadata: Option<MetadataReport>,
    /// The managed ledgers in the metadata, sorted by name.
    pub managed: Vec<ManagedReport>,
    /// Orphaned metadata keys, such as a cursor or cursor chunk whose parent is missing or unreadable.
    pub strays: Vec<String>,
    /// The ID that the log shares with its metadata, once the two are paired.
    pub store_id: Option<u64>,
    /// Ledgers that hold entries but are unknown to the metadata.
    ///
    /// They are retained, and `repair` makes them readable.
    pub unlisted: Vec<i64>,
    /// Descriptions of the ways in which the log and the metadata disagree.
    pub mismatches: Vec<String>,
}

/// A summary of one ledger in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerReport {
    /// The name of the ledger's group.
    pub group: String,
    /// The ledger's ID, epoch, last entry ID and closed state.
    pub info: LedgerInfo,
    /// The number of intact entries.
    pub entries: u64,
    /// The total payload size of the intact entries, in bytes.
    pub bytes: u64,
}

impl Inspection {
    /// Returns `true` if nothing is damaged and the metadata matches the log.
    pub fn is_sound(&self) -> bool {
        self.all_damages().next().is_none() && self.mismatches.is_empty()
    }

    /// Returns the damage found in both the log and the metadata.
    fn all_damages(&self) -> impl Iterator<Item = &Damage> {
        self.damages.iter().chain(self.metadata.iter().flat_map(|metadata| &metadata.damages))
    }
}

/// Checks every record of the log in `directory` and returns a report. Does not check the metadata.
///
/// # Errors
/// Fails if the directory is not a store, is open elsewhere, has an unsupported format, or cannot be read.
pub fn inspect_log<D: Directory>(directory: D) -> Result<Inspection, OpenError> {
    let options = FileOptions { read_only: true, ..FileOptions::default() };
    let (store, report) = FileStorage::open(directory, options)?;
    let OpenReport { cut, damages: open_damages, segments, .. } = report;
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
    // The record scan finds most of the damage that opening reported, so skip duplicates.
    let is_known = |other: &Damage| {
        damages.iter().any(|damage| {
            let same_location = damage.file == other.file && damage.offset == other.offset;
            same_location || other.position.is_some() && damage.position == other.position
        })
    };
    let additional: Vec<_> = open_damages.into_iter().filter(|other| !is_known(other)).collect();
    damages.extend(additional);
    Ok(Inspection { ledgers, segments, records: count, cut, damages, store_id, ..Inspection::default() })
}
