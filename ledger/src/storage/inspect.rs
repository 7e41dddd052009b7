//! Reports on the contents and integrity of a store.

mod json;
mod managed;
mod text;

use std::io;

use folio_log::unstable::{CheckedLog, LogFindings};

pub use self::managed::{CursorReport, ManagedReport};
use super::layer::Directory;
use super::redb::MetadataReport;
use super::{Cut, Damage, LedgerReport, METADATA_FILE, OpenError};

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

impl Inspection {
    /// Checks the log in `directory`. The returned inspection lists no ledgers.
    pub(crate) fn check_log<D: Directory>(directory: D) -> Result<(CheckedLog<D>, Self), OpenError> {
        let (log, LogFindings { segments, records, cut, damages, store_id }) = CheckedLog::open(directory)?;
        Ok((log, Self { segments, records, cut, damages, store_id, ..Self::default() }))
    }

    /// Returns `true` if nothing is damaged and the metadata matches the log.
    pub fn is_sound(&self) -> bool {
        self.all_damages().next().is_none() && self.mismatches.is_empty()
    }

    /// Returns the damage found in both the log and the metadata.
    pub(crate) fn all_damages(&self) -> impl Iterator<Item = &Damage> {
        self.damages.iter().chain(self.metadata.iter().flat_map(|metadata| &metadata.damages))
    }
}

/// Checks every record of the log in `directory` and returns a report. Does not check the metadata.
///
/// # Errors
/// Fails if the directory is not a store, is open elsewhere, has an unsupported format, or cannot be read.
pub fn inspect_log<D: Directory>(directory: D) -> Result<Inspection, OpenError> {
    let (log, mut inspection) = Inspection::check_log(directory)?;
    log.visit_ledgers(&mut |ledger| {
        inspection.ledgers.push(ledger);
        Ok(())
    })?;
    Ok(inspection)
}

/// The two lists of an inspection that grow with the store, which may be read from it while they are written out.
pub(crate) trait Contents {
    fn visit_ledgers(&self, visit: &mut dyn FnMut(LedgerReport) -> io::Result<()>) -> io::Result<()>;
    fn visit_managed(&self, visit: &mut dyn FnMut(ManagedReport) -> io::Result<()>) -> io::Result<()>;
}

impl Contents for Inspection {
    fn visit_ledgers(&self, visit: &mut dyn FnMut(LedgerReport) -> io::Result<()>) -> io::Result<()> {
        self.ledgers.iter().cloned().try_for_each(visit)
    }

    fn visit_managed(&self, visit: &mut dyn FnMut(ManagedReport) -> io::Result<()>) -> io::Result<()> {
        self.managed.iter().cloned().try_for_each(visit)
    }
}

/// Returns the text that `write` produces from an inspection in memory.
fn rendered(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
    let mut text = Vec::new();
    write(&mut text).expect("an inspection in memory is written without I/O");
    String::from_utf8(text).expect("an inspection is written as UTF-8")
}
