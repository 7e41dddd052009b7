//! Salvaging the sorted segments and the evicted ledgers.
//!
//! Each segment has the rows of the ledgers in it, so the archive's tables are needed only to tell an evicted
//! ledger from a deleted one. Without them, a ledger whose entries are still on disk is *unconfirmed*.

use std::collections::BTreeMap;
use std::io;

use folio_sync::Arc;

use super::SalvageReader;
use crate::storage::error::{Damage, StoreError};
use crate::storage::file::archive::creation_tag;
use crate::storage::file::index::SegmentIndex;
use crate::storage::file::listing::Listing;
use crate::storage::file::record::Record;
use crate::storage::file::record_reader::RecordReader;
use crate::storage::file::replay::{SegmentRole, walk_records};
use crate::storage::file::segment::{DATA_OFFSET, Segment};
use crate::storage::file::snapshot;
use crate::storage::layer::Directory;
use crate::storage::table::{LedgerRow, LedgerTable};

/// The `created_at` of a row that is known only from the ledger's entries.
pub(super) const INFERRED: (u64, u64) = (0, 0);

/// The intact contents of a sorted segment.
#[derive(Default)]
pub(super) struct SortedScan {
    runs: SegmentIndex,
    /// The [`creation_tag`] of each ledger.
    tags: BTreeMap<i64, u32>,
}

impl<D: Directory> SalvageReader<D> {
    /// Returns the intact runs of a sorted segment, and remembers its rows.
    pub(super) fn scan_sorted(&mut self, generation: u64, segment: &Segment) -> io::Result<SortedScan> {
        let file = self.files.get_or_open(segment)?;
        let mut reader = RecordReader::skipping_errors(&*file, segment, generation);
        let mut scan = SortedScan::default();
        let mut rows = LedgerTable::default();

        let visit = |start, end, record: &Record<'_>| {
            if let Some(extent) = record.extent(start, end) {
                if scan.tags.insert(record.ledger, record.synced_offset).is_none() {
                    rows.create("", record.ledger, record.epoch, INFERRED);
                }
                rows.set_next_entry(record.ledger, extent.entries.end);

                // A record whose payload is damaged is visited without it.
                if !record.payload.is_empty() {
                    scan.runs.push(record.ledger, &extent);
                    self.largest_entry_bytes = self.largest_entry_bytes.max(record.payload.len());
                }
            } else if let Some(table) = snapshot::decode(record.payload) {
                rows = table;
            }
        };
        walk_records(
            segment,
            &mut reader,
            DATA_OFFSET as usize,
            SegmentRole::Sealed,
            &mut Vec::new(),
            visit,
        )?;

        self.remember_rows(rows);
        Ok(scan)
    }

    /// Adds the rows of `table` to the evicted ones, keeping the later state of each ledger.
    pub(super) fn remember_rows(&mut self, table: LedgerTable) {
        for (ledger, row) in table.ledgers {
            let later = match self.evicted.remove(&ledger) {
                Some(known) => later_row(known, row),
                None => row,
            };
            self.evicted.insert(ledger, later);
        }
    }

    /// Adds the evicted ledgers to the table, and notes those that may have been deleted instead.
    ///
    /// `has_newest_snapshot` says whether the table stems from the last segment that the store wrote.
    pub(super) fn restore_evicted(&mut self, listing: &Listing, has_newest_snapshot: bool) {
        let mut archived = LedgerTable::default();
        let damage = self.read_archived_rows(listing, &mut archived).err();

        // Only a manifest can show that the newest segments, which are lost, have not started an archive.
        let is_complete = damage.is_none() && (has_newest_snapshot || self.table.checkpoint != 0);
        self.unattributed_damage.extend(damage);
        if is_complete {
            self.evicted.clear();
        }

        self.unconfirmed = self.evicted.keys().copied().collect();
        self.unconfirmed.retain(|&ledger| !archived.overrides(ledger) && !self.table.overrides(ledger));

        self.remember_rows(archived);
        for (ledger, mut row) in std::mem::take(&mut self.evicted) {
            if self.table.tombstones.contains(&ledger) {
                continue;
            }
            if let Some(resident) = self.table.ledgers.get(&ledger) {
                // A resident row is inferred if its `Load` record is damaged.
                if is_complete && resident.created_at != INFERRED {
                    continue;
                }
                row = later_row(row, resident.clone());
                self.table.delete(ledger);
            }
            self.table.insert_missing(ledger, &row);
        }
    }

    /// Reads as many of the archive's rows as possible. Fails unless they complete the resident table.
    fn read_archived_rows(&self, listing: &Listing, rows: &mut LedgerTable) -> Result<(), Damage> {
        // If the last checkpoint record is lost, the manifest of the one before it has been removed.
        let checkpoint = self.table.checkpoint;
        let archive =
            listing.archive(checkpoint).or_else(|damage| listing.archive_after(checkpoint).ok_or(damage))?;

        match archive
            .reader(&self.files)
            .visit_ledgers(0, &mut |ledger, row| rows.insert_missing(ledger, &row))
        {
            Ok(()) => listing.detect_missing_log(self.snapshot_generation).map_or(Ok(()), Err),
            Err(StoreError::Damaged(damage)) => Err(damage),
            Err(_) => Err(Damage::new("the archive's tables", "unreadable contents")),
        }
    }

    /// Indexes the entries of a sorted segment that are live, and that no other segment has provided.
    pub(super) fn index_sorted(&mut self, generation: u64, segment: &Arc<Segment>, scan: SortedScan) {
        let SortedScan { mut runs, tags } = scan;
        runs.0.retain(|ledger, _| match self.table.ledgers.get(ledger) {
            Some(row) if row.created_at == INFERRED => !self.table.tombstones.contains(ledger),
            Some(row) => creation_tag(row) == tags[ledger],
            None => false,
        });

        // The generation of a sorted segment says nothing about its age.
        let runs = self.index.live_runs(&self.table, u64::MAX, runs);
        self.index.add_runs(segment, generation, runs);
    }
}

/// Combines two rows with one ledger ID, which may be states of one ledger or belong to different ledgers.
fn later_row(first: LedgerRow, second: LedgerRow) -> LedgerRow {
    let (older, newer) =
        if first.created_at <= second.created_at { (first, second) } else { (second, first) };
    if older.created_at != newer.created_at && older.created_at != INFERRED {
        return newer;
    }
    LedgerRow {
        next_entry: older.next_entry.max(newer.next_entry),
        closed: older.closed || newer.closed,
        ..newer
    }
}
