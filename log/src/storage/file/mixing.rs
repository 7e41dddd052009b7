//! Detecting a directory that has the files of two stores, or of two copies of one.
//!
//! Copying a store over another leaves the files whose names the copy lacks. Segments do not name their predecessors,
//! so recovery would take all of them for one log. Each check here looks for something that no store writes, even if
//! it crashes. A file that cannot be read proves nothing, and its damage is reported when its entries are read.

use std::collections::HashSet;

use super::files::SegmentFiles;
use super::index::{self, EntryRun, SegmentIndex};
use super::listing::UsedSegment;
use super::locations::{LocationIndex, RunLocation};
use super::record::{ALIGN, HEADER_BYTES, MARKER_SHUTDOWN, RecordKind, matches_generation, stated_len};
use super::record_reader::RecordReader;
use super::segment::{DATA_OFFSET, can_follow};
use super::snapshot;
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::table::LedgerTable;

/// Returns `true` if a sealed segment with `runs` cannot belong to the log of `table`.
///
/// `newer` must index the newer segments, and no others.
pub(super) fn is_foreign<D: Directory>(
    files: &SegmentFiles<D>,
    used: &UsedSegment,
    runs: &SegmentIndex,
    table: &LedgerTable,
    newer: &LocationIndex,
) -> bool {
    let store_ids = table.store_id.and_then(|expected| Some((expected, read_store_id(files, used)?)));
    store_ids.is_some_and(|(expected, found)| expected != found)
        || has_entries_appended_again(files, used, runs, table, newer)
}

/// Returns `true` if a sealed segment has replaced one that was as new or newer, whose index remains.
///
/// A copy has no index of its active segment with which to overwrite that one.
pub(super) fn has_foreign_index<D: Directory>(files: &SegmentFiles<D>, used: &UsedSegment) -> bool {
    let indexed = files.read_index(used.segment.slot).and_then(|bytes| index::generation_of(&bytes));
    indexed.is_some_and(|indexed| indexed != used.generation && !can_follow(indexed, used.generation))
}

/// Returns `true` if a segment ends with a shutdown, although its index has later `runs`. It is then an older copy.
pub(super) fn is_older_than_index<D: Directory>(
    files: &SegmentFiles<D>,
    used: &UsedSegment,
    runs: &SegmentIndex,
) -> bool {
    let Some(last) = runs.0.values().flatten().map(|run| run.seek_offset(run.next_entry)).max() else {
        return false;
    };
    let Ok(file) = files.get_or_open(&used.segment) else { return false };

    let mut header = [0; HEADER_BYTES];
    if file.read_at(last.into(), &mut header).is_err() || matches_generation(&header, used.generation) {
        return false;
    }

    // Without the marker, the record may merely be damaged.
    let mut reader = RecordReader::new(&*file, used.generation, last);
    let mut ends_with_shutdown = false;
    let mut offset = DATA_OFFSET as usize;
    while let Ok(Ok((record, size))) = reader.decode(offset) {
        ends_with_shutdown = record.kind == RecordKind::SyncMarker && record.entry == MARKER_SHUTDOWN;
        offset += size;
    }
    ends_with_shutdown
}

/// Returns the store ID in a segment's snapshot.
fn read_store_id<D: Directory>(files: &SegmentFiles<D>, used: &UsedSegment) -> Option<u64> {
    let file = files.get_or_open(&used.segment).ok()?;
    let mut header = [0; HEADER_BYTES];
    file.read_at(DATA_OFFSET.into(), &mut header).ok()?;

    // Ending the reader with the snapshot keeps it from reading a whole window.
    let length = u32::try_from(stated_len(&header).next_multiple_of(ALIGN)).ok()?;
    let mut reader =
        RecordReader::new(&*file, used.generation, length.saturating_add(DATA_OFFSET).min(used.size));
    let (record, _) = reader.decode(DATA_OFFSET as usize).ok()?.ok()?;
    snapshot::decode(record.payload)?.store_id
}

/// Returns `true` if a newer segment has an append of an entry that `runs` already have. Only a move repeats entries.
fn has_entries_appended_again<D: Directory>(
    files: &SegmentFiles<D>,
    used: &UsedSegment,
    runs: &SegmentIndex,
    table: &LedgerTable,
    newer: &LocationIndex,
) -> bool {
    // One record of each newer segment is read, because compaction can have moved thousands of ledgers.
    let mut checked = HashSet::new();
    for (&ledger, runs) in &runs.0 {
        let Some(row) = table.ledgers.get(&ledger) else { continue };

        // Older runs belong to a deleted ledger with the same ID.
        let is_current = |run: &&EntryRun| (used.generation, run.start_offset().into()) > row.created_at;
        for run in runs.iter().filter(is_current) {
            let Some(repeated) = newer.run_at_or_after(ledger, run.first_entry) else { continue };
            let entry = run.first_entry.max(repeated.run.first_entry);
            if entry < run.next_entry
                && checked.insert(repeated.generation)
                && read_kind(files, repeated, ledger, entry) == Some(RecordKind::Entries)
            {
                return true;
            }
        }
    }
    false
}

/// Returns the kind of the record that holds an entry of the run at `location`.
fn read_kind<D: Directory>(
    files: &SegmentFiles<D>,
    location: &RunLocation,
    ledger: i64,
    entry: i64,
) -> Option<RecordKind> {
    let file = files.get_or_open(&location.segment).ok()?;
    let mut reader = RecordReader::new(&*file, location.generation, location.run.offset_after(entry));

    let mut offset = location.run.seek_offset(entry) as usize;
    loop {
        let (record, size) = reader.decode(offset).ok()?.ok()?;
        if record.ledger == ledger && record.entry_ids().is_some_and(|ids| ids.contains(&entry)) {
            return Some(record.kind);
        }
        offset += size;
    }
}
