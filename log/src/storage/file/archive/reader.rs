//! Lookups in one version of the archive. They block while blocks are read from the disk.

use std::ops::ControlFlow::{self, Break, Continue};

use folio_sync::Arc;

use super::merge::MergedCursor;
use super::schema::{self, ArchivedLedger, ArchivedRun, read_id};
use super::table::TableCursor;
use super::{Archive, ArchiveFiles};
use crate::storage::error::{Damage, StoreError};
use crate::storage::file::locations::RunLocation;
use crate::storage::log::LedgerInfo;
use crate::storage::table::{LedgerGroup, LedgerRow};

#[derive(Clone, Copy)]
pub(crate) struct ArchiveReader<'a> {
    pub(super) archive: &'a Archive,
    pub(super) files: &'a dyn ArchiveFiles,
}

/// A scan of the rows seeks past a ledger's runs once it has met this many.
const MAX_SKIPPED_RUNS: usize = 64;

/// Returns the error for items that pass their checksums, but are invalid or contradict each other.
pub(super) fn inconsistent() -> StoreError {
    StoreError::Damaged(Damage::new("the archive's tables", "inconsistent contents"))
}

impl ArchiveReader<'_> {
    pub(crate) fn ledger(self, ledger: i64) -> Result<Option<ArchivedLedger>, StoreError> {
        self.check_manifest()?;
        if ledger.cast_unsigned() >= self.archive.next_ledger {
            return Ok(None);
        }
        self.get(&schema::ledger_key(ledger), ArchivedLedger::decode)
    }

    /// Like [`ledger`](Self::ledger), but ignores a deleted ledger that had the same ID.
    pub(crate) fn ledger_created_at(
        self,
        ledger: i64,
        created_at: (u64, u64),
    ) -> Result<Option<ArchivedLedger>, StoreError> {
        Ok(self.ledger(ledger)?.filter(|archived| archived.row.created_at == created_at))
    }

    pub(crate) fn group(self, group: &str) -> Result<Option<LedgerGroup>, StoreError> {
        self.get(&schema::group_key(group), schema::decode_group)
    }

    /// Returns the names of all groups, in order.
    pub(crate) fn group_names(self) -> Result<Vec<String>, StoreError> {
        self.collect(schema::GROUPS, |name, _| String::from_utf8(name.to_vec()).ok())
    }

    /// Returns the ledgers of a group, in order.
    pub(crate) fn members(self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        let prefix = schema::members_prefix(group);
        self.collect(&prefix, |mut key, value| schema::decode_member(read_id(&mut key)?, value))
    }

    /// Calls `visit` with each ledger whose ID is at least `first`, in order.
    pub(crate) fn visit_ledgers(
        self,
        first: i64,
        visit: &mut dyn FnMut(i64, LedgerRow),
    ) -> Result<(), StoreError> {
        if first > 0 && first.cast_unsigned() >= self.archive.next_ledger {
            return self.check_manifest();
        }

        let mut next = Some(first.max(0));
        while let Some(start) = next.take() {
            let mut skipped_runs = 0;
            self.scan(schema::LEDGERS, &schema::ledger_key(start), |mut key, value| {
                let ledger = read_id(&mut key)?;
                // The longer keys are those of runs.
                if key.is_empty() {
                    visit(ledger, ArchivedLedger::decode(value)?.row);
                    skipped_runs = 0;
                } else if skipped_runs < MAX_SKIPPED_RUNS {
                    skipped_runs += 1;
                } else {
                    next = ledger.checked_add(1);
                    return Some(Break(()));
                }
                Some(Continue(()))
            })?;
        }
        Ok(())
    }

    /// Returns the run that holds `entry`, if there is one.
    pub(crate) fn locate(self, ledger: i64, entry: i64) -> Result<Option<RunLocation>, StoreError> {
        let mut found = None;
        let start = schema::run_key(ledger, entry.saturating_add(1));
        self.scan(&schema::ledger_key(ledger), &start, |_, value| {
            found = Some(self.location(ArchivedRun::decode(value)?)?);
            Some(Break(()))
        })?;
        Ok(found.filter(|location| location.run.first_entry <= entry))
    }

    /// Returns the locations of a ledger's runs, in entry order.
    pub(crate) fn locations(self, ledger: i64) -> Result<Vec<RunLocation>, StoreError> {
        self.runs(ledger)?.into_iter().map(|run| self.location(run).ok_or_else(inconsistent)).collect()
    }

    /// Checks every block of every table, and both copies of the manifest.
    pub(crate) fn verify(self) -> Result<(), StoreError> {
        self.scan(&[], &[], |_, _| Some(Continue(())))?;
        match self.archive.manifest_file().filter(|_| self.archive.has_damaged_copy) {
            Some(file) => Err(StoreError::Damaged(Damage::new(&file.name, "corrupt contents (one copy)"))),
            None => Ok(()),
        }
    }

    fn check_manifest(self) -> Result<(), StoreError> {
        self.archive.unreadable.clone().map_or(Ok(()), |damage| Err(StoreError::Damaged(damage)))
    }

    pub(super) fn runs(self, ledger: i64) -> Result<Vec<ArchivedRun>, StoreError> {
        let mut runs = Vec::new();
        self.scan(&schema::ledger_key(ledger), &schema::run_key(ledger, 0), |_, value| {
            runs.push(ArchivedRun::decode(value)?);
            Some(Continue(()))
        })?;
        Ok(runs)
    }

    /// Returns the ledger and the end of each run in a segment.
    pub(super) fn contents(self, segment: u64) -> Result<Vec<(i64, i64)>, StoreError> {
        let prefix = schema::contents_prefix(segment);
        self.collect(&prefix, |mut key, _| Some((read_id(&mut key)?, read_id(&mut key)?)))
    }

    pub(super) fn location(self, ArchivedRun { segment, run }: ArchivedRun) -> Option<RunLocation> {
        let segment = self.archive.segments.get(&segment)?;
        Some(RunLocation { segment: Arc::clone(&segment.file), generation: segment.generation, run })
    }

    /// Returns the decoded value of a key, from the newest table that has an item for it.
    pub(super) fn get<T>(self, key: &[u8], decode: fn(&[u8]) -> Option<T>) -> Result<Option<T>, StoreError> {
        for table in &self.archive.tables {
            let cursor = TableCursor::seek(self, table, key)?;
            if cursor.key() == Some(key) {
                return cursor.value().map(|value| decode(value).ok_or_else(inconsistent)).transpose();
            }
        }
        Ok(None)
    }

    /// Decodes every item with a prefix. `decode` gets the rest of the key, and the value.
    pub(super) fn collect<T>(
        self,
        prefix: &[u8],
        decode: fn(&[u8], &[u8]) -> Option<T>,
    ) -> Result<Vec<T>, StoreError> {
        let mut items = Vec::new();
        self.scan(prefix, prefix, |key, value| {
            items.push(decode(key, value)?);
            Some(Continue(()))
        })?;
        Ok(items)
    }

    /// Visits the items with a prefix, from the key `start`.
    ///
    /// `visit` gets the rest of the key, and the value. It returns `None` if they are invalid.
    fn scan(
        self,
        prefix: &[u8],
        start: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Option<ControlFlow<()>>,
    ) -> Result<(), StoreError> {
        self.check_manifest()?;
        let mut cursor = MergedCursor::seek(self, &self.archive.tables, start)?;
        while let Some((key, value)) = cursor.item()
            && let Some(rest) = key.strip_prefix(prefix)
        {
            if let Some(value) = value
                && visit(rest, value).ok_or_else(inconsistent)?.is_break()
            {
                break;
            }
            cursor.advance()?;
        }
        Ok(())
    }
}
