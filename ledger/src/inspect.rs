//! Checks a store's log, its metadata, and that the two agree.

mod cross_check;
mod metadata;

use std::collections::HashSet;
use std::fmt;
use std::io::{self, Write};
use std::path::Path;

use folio_log::storage::Position;
use folio_log::unstable::CheckedLog;

use self::cross_check::cross_check;
use self::metadata::CheckedMetadata;
use crate::catalog::{Catalog, StoredCursor};
use crate::cursor::{count_acks, cursor_key};
use crate::error::Mismatch;
use crate::managed::LedgerRecord;
use crate::storage::backup::extent;
use crate::storage::layer::RealDirectory;
use crate::storage::{
    BackupMarks, Contents, CursorReport, Inspection, LedgerReport, ManagedReport, OpenError,
};

/// Checks every record of the log and every metadata value in a directory, and compares the two.
///
/// Harmless traces of a crash are not reported: an incomplete index, or one torn copy of the newest segment's
/// header. The store must not be open. Nothing is written. A backup, or an unused copy of one, must also have all that
/// was backed up.
///
/// If the metadata is kept elsewhere, use [`inspect_log`](crate::storage::inspect_log) and
/// [`RedbMetadata::check`](crate::storage::RedbMetadata::check) instead.
///
/// # Errors
/// Fails if the directory is not a store, is open elsewhere, has a newer format, or cannot be read.
pub fn inspect(path: impl AsRef<Path>) -> Result<Inspection, OpenError> {
    let path = path.as_ref();
    CheckedStore::open(path)?
        .into_inspection()
        .map_err(|error| OpenError::from(error).with_path(path.display()))
}

/// An [inspection](inspect) whose lists of ledgers and managed ledgers stay on disk until they are visited.
pub struct CheckedStore {
    /// The inspection without those two lists.
    pub findings: Inspection,
    log: CheckedLog<RealDirectory>,
    metadata: Option<CheckedMetadata>,
}

impl CheckedStore {
    /// Checks the store in the directory `path`, and keeps writers out of it until the result is dropped.
    ///
    /// # Errors
    /// Fails like [`inspect`].
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let (log, mut findings) = Inspection::check_log(RealDirectory::new(path))?;
        let mut differences = extent::differences(path, &BackupMarks::read(path)?, findings.cut.as_ref())?;
        differences.retain(|difference| findings.damages.iter().all(|damage| damage.file != difference.file));
        findings.damages.extend(differences);

        let Some((metadata, mut report)) = CheckedMetadata::open(path)? else {
            findings.mismatches.extend(findings.store_id.map(|_| Mismatch::MissingMetadata.to_string()));
            return Ok(Self { findings, log, metadata: None });
        };

        let with_path = |error| OpenError::from(error).with_path(path.display());
        let visited = metadata.visit_parts(&mut |part| {
            report.damages.extend_from_slice(&part.report.damages);
            findings.strays.extend(stray_keys(part));
            Ok(())
        });
        visited.map_err(with_path)?;

        // Damaged metadata would show up again as mismatches with the wrong cause.
        if findings.metadata.insert(report).damages.is_empty() {
            cross_check(&log, &metadata, &mut findings).map_err(with_path)?;
        }
        Ok(Self { findings, log, metadata: Some(metadata) })
    }

    /// Returns what `select` makes of each managed ledger, in the order of their names.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn select_managed<T>(
        &self,
        mut select: impl FnMut(ManagedReport) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut selected = Vec::new();
        self.visit_managed(&mut |managed| {
            selected.extend(select(managed));
            Ok(())
        })?;
        Ok(selected)
    }

    /// Writes the whole inspection as text, without a final newline.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if `out` fails.
    pub fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.findings.write_text(self, out)
    }

    /// Writes the whole inspection as JSON, without a final newline.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if `out` fails.
    pub fn write_json(&self, out: &mut dyn Write) -> io::Result<()> {
        self.findings.write_json(self, out)
    }

    fn into_inspection(self) -> io::Result<Inspection> {
        let mut ledgers = Vec::new();
        self.visit_ledgers(&mut |ledger| {
            ledgers.push(ledger);
            Ok(())
        })?;

        let managed = self.select_managed(Some)?;
        Ok(Inspection { ledgers, managed, ..self.findings })
    }
}

impl Contents for CheckedStore {
    fn visit_ledgers(&self, visit: &mut dyn FnMut(LedgerReport) -> io::Result<()>) -> io::Result<()> {
        self.log.visit_ledgers(visit)
    }

    fn visit_managed(&self, visit: &mut dyn FnMut(ManagedReport) -> io::Result<()>) -> io::Result<()> {
        let Some(metadata) = &self.metadata else { return Ok(()) };
        metadata.visit_parts(&mut |part| {
            part.records.iter().try_for_each(|(name, record)| {
                visit(managed_report(
                    name.clone(),
                    record,
                    part.cursors.get(&record.id).map_or(&[], Vec::as_slice),
                ))
            })
        })
    }
}

impl fmt::Debug for CheckedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckedStore").field("findings", &self.findings).finish_non_exhaustive()
    }
}

/// Returns the keys of the cursor pieces without a cursor, and of the cursors without a record.
fn stray_keys(part: &Catalog) -> Vec<String> {
    let ids: HashSet<_> = part.records.values().map(|record| record.id).collect();

    let mut keys = part.orphan_keys.clone();
    for (&id, cursors) in part.cursors.iter().filter(|(id, _)| !ids.contains(id)) {
        keys.extend(cursors.iter().map(|cursor| cursor_key(id, &cursor.name, 0)));
    }
    keys
}

fn managed_report(name: String, record: &LedgerRecord, cursors: &[StoredCursor]) -> ManagedReport {
    let cursor = |StoredCursor { name, head, acks }: &StoredCursor| CursorReport {
        name: name.clone(),
        mark_deleted: Position { ledger: head.first_unacked.0, entry: head.first_unacked.1 },
        deleted_behind: acks.as_deref().and_then(count_acks),
        properties: head.properties.len(),
        epoch: head.epoch,
    };
    ManagedReport {
        name,
        number: record.id,
        epoch: record.epoch,
        ledgers: record.ledgers.iter().count(),
        properties: record.properties.len(),
        property_values: record.properties.clone(),
        terminated: record.terminated,
        is_deleted: record.is_deleted,
        holds_rescued: record.rescued.is_some(),
        cursors: cursors.iter().map(cursor).collect(),
    }
}
