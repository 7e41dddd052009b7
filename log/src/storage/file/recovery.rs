//! Recovery: rebuilding the ledger table and the index from a store's files, and finding the end of the log.

use std::collections::HashSet;
use std::io;

use folio_sync::Arc;

use super::archive::Archive;
use super::files::SegmentFiles;
use super::index::{self, SegmentIndex};
use super::listing::{Listing, SegmentScan, UsedSegment, adopted_slots};
use super::locations::{LocationIndex, RunLocation};
use super::mixing;
use super::options::{Cut, OpenError, OpenReport};
use super::record::{DecodeError, HEADER_BYTES, MARKER_SHUTDOWN, Record, RecordKind, matches_generation};
use super::record_reader::RecordReader;
use super::replay::{SegmentRole, apply_record, segment_damage, walk_records};
use super::roll::ActiveSegment;
use super::segment::{DATA_OFFSET, FileKind, Segment};
use super::snapshot;
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, Mode, StoreFile, lock_mark};
use crate::storage::table::{LedgerRow, LedgerTable};

/// The state recovered from a store's segments.
pub(super) struct RecoveredLog<F> {
    pub(super) table: LedgerTable,
    pub(super) index: LocationIndex,
    pub(super) archive: Archive,
    /// The sorted segments, tables and manifests in the directory, of any version of the archive.
    pub(super) archive_files: Vec<Segment>,
    /// The newest segment, positioned at the end of the log. `None` if no segment has a valid snapshot.
    pub(super) active: Option<ActiveSegment<F>>,
    pub(super) tail: UnsyncedTail,
    /// The segments that can be reused or removed, with their generations.
    pub(super) free_segments: Vec<(u64, Arc<Segment>)>,
    /// The slots whose files exist but were never used.
    pub(super) unused_slots: Vec<u32>,
    /// The slot after the highest one that has a file.
    pub(super) next_slot: u32,
    /// The highest generation in any segment header.
    pub(super) last_generation: u64,
    /// Damaged records in sealed segments. They are reported only if they explain a gap in a live ledger.
    sealed_damage: Vec<Damage>,
    pub(super) report: OpenReport,
}

/// The last part of the log, which no record proves to have been synced.
#[derive(Default)]
pub(super) struct UnsyncedTail {
    pub(super) start_offset: u32,
    /// The offset of the shutdown marker, if the log ends with one.
    pub(super) shutdown_marker: Option<u32>,
    /// Whether the newest segment has a damaged record that a later record proves to have been synced.
    pub(super) has_damage: bool,
}

/// Reads a store's files and returns the recovered state. Damage is listed in its report and is not an error.
pub(super) fn recover_log<D: Directory>(files: &SegmentFiles<D>) -> Result<RecoveredLog<D::File>, OpenError> {
    let mut listing = Listing::read(&files.directory)?;
    listing.read_manifests(files)?;

    // Skipping the adopted segments keeps the time to open a store independent of its size.
    let skipped = listing.slots_adopted_by_all();
    let scan = listing.scan_segments(files, &skipped)?;
    if scan.used.is_empty() && scan.damages.is_empty() && listing.archive_files().next().is_none() {
        if listing.is_backup {
            return Err(OpenError::Backup { path: String::new() });
        }
        if files.mode == Mode::Read {
            return Err(OpenError::NotFound { path: String::new() });
        }
        if let Some(file) = listing.foreign_file {
            return Err(OpenError::NotAStore { path: String::new(), file });
        }
        if lock_mark::is_marked(&files.directory)? {
            return Err(OpenError::FilesMissing { path: String::new() });
        }
    }

    let log = RecoveredLog::recover(files, &listing, scan)?;

    // An empty log must not pass for a backup that was moved into its directory.
    if listing.is_backup && log.table.store_id.is_none() && log.report.ledgers == 0 {
        return Err(OpenError::Backup { path: String::new() });
    }
    if skipped.is_subset(&adopted_slots(&log.archive)) {
        return Ok(log);
    }

    // None of the manifests is in effect, so any of the skipped segments may be needed.
    drop(log);
    Ok(RecoveredLog::recover(files, &listing, listing.scan_segments(files, &HashSet::new())?)?)
}

/// Returns the store ID of the log in `directory`, or `None` if there is no readable, paired log.
///
/// Takes no lock.
#[doc(hidden)]
pub fn peek_store_id(directory: impl Directory) -> Option<u64> {
    let files = SegmentFiles::new(directory, Mode::Read, 1);
    let scan = Listing::read(&files.directory).ok()?.scan_segments(&files, &HashSet::new()).ok()?;
    let UsedSegment { segment, generation, size } = scan.used.into_iter().next()?;
    let file = files.get_or_open(&segment).ok()?;
    // Reads one record at a time, because each new store is checked here, and its segment is nearly empty.
    let (mut bytes, mut offset, mut store_id) = (Vec::new(), DATA_OFFSET as usize, None);
    while store_id.is_none() {
        match Record::decode(&bytes, generation) {
            Ok((record, length)) => {
                store_id = match record.kind {
                    RecordKind::Snapshot => snapshot::decode(record.payload)?.store_id,
                    RecordKind::Pair => Some(record.epoch),
                    _ => None,
                };
                offset += length;
                bytes.clear();
            }
            Err(DecodeError::Incomplete(needed)) if offset.saturating_add(needed) <= size as usize => {
                bytes.resize(needed, 0);
                file.read_at(offset as u64, &mut bytes).ok()?;
            }
            Err(_) => return None,
        }
    }
    store_id
}

impl<F: StoreFile> RecoveredLog<F> {
    fn recover<D: Directory<File = F>>(
        files: &SegmentFiles<D>,
        listing: &Listing,
        scan: SegmentScan,
    ) -> io::Result<Self> {
        let mut log = Self {
            table: LedgerTable::default(),
            index: LocationIndex::default(),
            archive: Archive::default(),
            archive_files: listing.archive_files().collect(),
            active: None,
            tail: UnsyncedTail::default(),
            free_segments: Vec::new(),
            unused_slots: scan.unused_slots,
            next_slot: listing.slots(FileKind::Log).next_back().map_or(0, |last| last + 1),
            last_generation: scan.used.first().map_or(0, |used| used.generation),
            sealed_damage: Vec::new(),
            report: OpenReport { damages: scan.damages, ..OpenReport::default() },
        };
        let mut segments = scan.used.iter();
        // Replay the newest segment that has a snapshot. Any newer one is damaged or was still being
        // activated.
        for used in segments.by_ref() {
            if let Some(runs) = log.replay_newest(files, used)? {
                log.index_segment(files, used, runs)?;
                if log.report.damages.is_empty() {
                    log.report.damages.extend(detect_missing_successor(
                        files,
                        &used.segment,
                        used.generation,
                    ));
                }
                break;
            }
        }

        log.open_archive(listing);
        let adopted = adopted_slots(&log.archive);
        log.unused_slots.retain(|slot| !adopted.contains(slot));
        for used in segments.filter(|used| !adopted.contains(&used.segment.slot)) {
            if used.generation <= log.archive.last_generation {
                log.free_segments.push((used.generation, Arc::clone(&used.segment)));
                continue;
            }
            let runs = log.load_sealed(files, used)?;
            log.index_segment(files, used, runs)?;
        }
        log.report_gaps(files)?;
        log.report.ledgers = log.table.ledgers.len() + usize::try_from(log.table.evicted).unwrap_or(0);
        log.report.segments = log.index.segments.len() + log.archive.segments.len();
        Ok(log)
    }

    /// Selects the version of the archive that the newest segment refers to, and checks that its files exist.
    fn open_archive(&mut self, listing: &Listing) {
        let damages = &mut self.report.damages;
        if damages.is_empty() {
            damages.extend(
                listing.detect_missing_log(self.active.as_ref().map_or(0, |active| active.generation)),
            );
        }

        match listing.archive(self.table.checkpoint) {
            Ok(archive) => self.archive = archive,
            Err(damage) => {
                self.archive.unreadable = Some(damage.clone());
                damages.push(damage);
            }
        }
        damages.extend(listing.missing_files(&self.archive));
    }

    /// Replays a segment as the newest, makes it the active segment, and returns its runs.
    ///
    /// Returns `None` if it has no valid snapshot. The segment is then reported as damaged if a later record
    /// proves that the snapshot was synced, and is freed otherwise.
    fn replay_newest<D: Directory<File = F>>(
        &mut self,
        files: &SegmentFiles<D>,
        used: &UsedSegment,
    ) -> io::Result<Option<SegmentIndex>> {
        let UsedSegment { segment, generation, size } = used;
        let file = files.get_or_open(segment)?;
        let mut reader = RecordReader::new(&*file, *generation, *size);
        let first = reader.decode(DATA_OFFSET as usize)?;
        let snapshot = first.ok().filter(|(record, _)| record.kind == RecordKind::Snapshot);
        let Some((table, snapshot_len)) = snapshot
            .and_then(|(record, snapshot_len)| Some((snapshot::decode(record.payload)?, snapshot_len)))
        else {
            if reader.was_synced(DATA_OFFSET as usize)? {
                self.report.damages.push(segment_damage(
                    segment,
                    DATA_OFFSET.into(),
                    "corrupt ledger table snapshot",
                ));
            } else {
                self.free_segments.push((*generation, Arc::clone(segment)));
            }
            return Ok(None);
        };
        self.table = table;
        let mut runs = SegmentIndex::default();
        let table = &mut self.table;
        let damages = &mut self.report.damages;
        let prior_damage_count = damages.len();
        let (mut synced_offset, mut shutdown_marker) = (DATA_OFFSET, None);
        let from = DATA_OFFSET as usize + snapshot_len;
        let end =
            walk_records(segment, &mut reader, from, SegmentRole::Newest, damages, |start, end, record| {
                synced_offset = synced_offset.max(record.synced_offset);
                shutdown_marker = (record.kind == RecordKind::SyncMarker && record.entry == MARKER_SHUTDOWN)
                    .then_some(start);
                apply_record(table, &mut runs, (*generation, start), end, record);
            })?;
        let write_offset = u32::try_from(end).expect("segment offsets fit in u32");
        // Report the truncation even if none of the discarded records is intact.
        if reader.find_candidate(end)?.is_some() {
            let records = count_intact_records(&mut reader, end)?;
            self.report.cut = Some(Cut::new(segment.name.clone(), write_offset.into(), records));
        }
        self.report.scanned += 1;
        drop(reader);

        let has_damage = self.report.damages.len() > prior_damage_count;
        self.tail = UnsyncedTail { start_offset: synced_offset, shutdown_marker, has_damage };
        self.active = Some(ActiveSegment {
            segment: Arc::clone(segment),
            file,
            generation: *generation,
            size: *size,
            write_offset,
            synced_offset: DATA_OFFSET,
        });
        Ok(Some(runs))
    }

    /// Returns the runs of a sealed segment, and reports it if it does not fit the newer ones.
    fn load_sealed<D: Directory<File = F>>(
        &mut self,
        files: &SegmentFiles<D>,
        used: &UsedSegment,
    ) -> io::Result<SegmentIndex> {
        let (contradicts_index, runs) = match load_index(files, used) {
            Some((runs, end)) => {
                (mixing::is_older_than_index(files, used, &runs), upgrade_index(files, used, runs, end)?)
            }
            None => (mixing::has_foreign_index(files, used), self.scan_sealed(files, used)?),
        };

        // Other damage can explain a contradiction, and one report of a mix is enough.
        if self.report.damages.is_empty()
            && (contradicts_index || mixing::is_foreign(files, used, &runs, &self.table, &self.index))
        {
            let what = "files of different stores or copies are mixed, as seen";
            self.report.damages.push(segment_damage(&used.segment, 0, what));
        }
        Ok(runs)
    }

    /// Scans a sealed segment that has no usable index file, and returns its runs.
    fn scan_sealed<D: Directory<File = F>>(
        &mut self,
        files: &SegmentFiles<D>,
        used: &UsedSegment,
    ) -> io::Result<SegmentIndex> {
        let UsedSegment { segment, generation, size } = used;
        let file = files.get_or_open(segment)?;
        let mut reader = RecordReader::new(&*file, *generation, *size);
        let mut runs = SegmentIndex::default();
        let (from, sealed_damage) = (DATA_OFFSET as usize, &mut self.sealed_damage);
        walk_records(
            segment,
            &mut reader,
            from,
            SegmentRole::Sealed,
            sealed_damage,
            |start, end, record| match record.kind {
                RecordKind::Entries | RecordKind::Moved => {
                    if let Some(extent) = record.extent(start, end) {
                        runs.push(record.ledger, &extent);
                    }
                }
                RecordKind::Create | RecordKind::Delete => runs.remove_ledger(record.ledger),
                RecordKind::Recover
                | RecordKind::Close
                | RecordKind::Snapshot
                | RecordKind::SyncMarker
                | RecordKind::Pair
                | RecordKind::Load
                | RecordKind::Checkpoint => {}
            },
        )?;
        self.report.scanned += 1;
        Ok(runs)
    }

    /// Adds a segment's live entries to the index. Must be called from the newest segment to the oldest.
    fn index_segment<D: Directory<File = F>>(
        &mut self,
        files: &SegmentFiles<D>,
        used: &UsedSegment,
        runs: SegmentIndex,
    ) -> io::Result<()> {
        let UsedSegment { segment, generation, .. } = used;
        // Ignore damage to the entries of deleted ledgers, including those whose ID was reused.
        self.report.damages.retain(|damage| {
            let Some(position) = damage.position.filter(|_| damage.file == segment.name) else { return true };
            let row = self.table.ledgers.get(&position.ledger);
            row.is_some_and(|row| row.created_at < (*generation, damage.offset))
        });
        let mut runs = self.index.live_runs(&self.table, *generation, runs);
        fill_run_sizes(files, used, &mut runs)?;
        self.index.add_runs(segment, *generation, runs);
        let is_active = self.active.as_ref().is_some_and(|active| active.generation == *generation);
        if !is_active && !self.index.segments.contains_key(generation) {
            self.free_segments.push((*generation, Arc::clone(segment)));
        }
        Ok(())
    }

    /// Returns a resident ledger's archived runs, or `None` if its totals show that no entry is missing.
    fn archived_runs_to_check<D: Directory<File = F>>(
        &self,
        files: &SegmentFiles<D>,
        ledger: i64,
        row: &LedgerRow,
    ) -> Result<Option<Vec<RunLocation>>, StoreError> {
        let gaps = self.index.gaps(ledger, 0..row.next_entry);
        if gaps.is_empty() {
            return Ok(None);
        }

        let archive = self.archive.reader(files);
        match archive.ledger_created_at(ledger, row.created_at)? {
            None => Ok(Some(Vec::new())),
            Some(archived) if archived.entries == gaps.iter().map(|gap| gap.end - gap.start).sum::<i64>() => {
                Ok(None)
            }
            Some(_) => archive.locations(ledger).map(Some),
        }
    }

    /// Reports damage for each range of a resident ledger's entries that is neither indexed nor archived.
    fn report_gaps<D: Directory<File = F>>(&mut self, files: &SegmentFiles<D>) -> io::Result<()> {
        for (&ledger, row) in &self.table.ledgers {
            let archived = match self.archived_runs_to_check(files, ledger, row) {
                Ok(Some(archived)) => archived,
                Ok(None) => continue,
                Err(StoreError::Damaged(damage)) => {
                    if !self.report.damages.contains(&damage) {
                        self.report.damages.push(damage);
                    }
                    break;
                }
                Err(error) => return Err(io::Error::other(error)),
            };
            let mut locations: Vec<_> = self.index.ledger_runs(ledger).chain(&archived).collect();
            locations.sort_by_key(|location| location.run.first_entry);

            let mut expected = 0;
            let mut before = (String::new(), 0);
            let bounds = locations.into_iter().map(|location| {
                (
                    location.run.first_entry,
                    location.run.next_entry,
                    &location.segment.name,
                    location.run.end_offset,
                )
            });
            let no_file = String::new();
            for (first_entry, next_entry, name, end) in
                bounds.chain([(row.next_entry, row.next_entry, &no_file, 0)])
            {
                if expected < first_entry.min(row.next_entry) {
                    let position = Some(Position { ledger, entry: expected });
                    report_missing_entries(
                        &mut self.report.damages,
                        &mut self.sealed_damage,
                        position,
                        &before,
                        name,
                    );
                }
                expected = next_entry;
                before = (name.clone(), end);
            }
        }
        Ok(())
    }
}

/// Returns the number of intact records at or after `from`, skipping any damage between them.
fn count_intact_records(reader: &mut RecordReader<'_>, mut from: usize) -> io::Result<u64> {
    let mut count = 0;
    while let Some(offset) = reader.find(from, |_| true)? {
        count += 1;
        from = offset + reader.decode(offset)?.map_or(HEADER_BYTES, |(_, size)| size);
    }
    Ok(count)
}

/// Reports a gap that starts at `position`.
///
/// `before` is the file and end offset of the preceding run, and `after` is the file of the following run.
/// The gap is attributed to an unidentified damaged record in either file, if there is one.
fn report_missing_entries(
    damages: &mut Vec<Damage>,
    sealed_damage: &mut Vec<Damage>,
    position: Option<Position>,
    before: &(String, u32),
    after: &String,
) {
    let is_adjacent =
        |damage: &Damage| damage.position.is_none() && (damage.file == before.0 || damage.file == *after);
    if let Some(damage) = damages.iter_mut().find(|damage| is_adjacent(damage)) {
        damage.position = position;
        return;
    }
    if let Some(index) = sealed_damage.iter().position(is_adjacent) {
        damages.push(Damage { position, ..sealed_damage.remove(index) });
        return;
    }
    let (file, offset) = before.clone();
    let (offset, what) = (offset.into(), "entries are missing before the record");
    damages.push(Damage { position, key: None, file, offset, what });
}

/// Returns damage if the newest segment that was found is not the newest that was written.
pub(super) fn detect_missing_successor<D: Directory>(
    files: &SegmentFiles<D>,
    newest: &Segment,
    generation: u64,
) -> Option<Damage> {
    let is_sealed = index::proves_successor(&files.read_index(newest.slot)?, generation);
    is_sealed.then(|| segment_damage(newest, newest.size, "a newer segment is missing: the log ends"))
}

/// Loads a sealed segment's index file, and returns its runs and end offset.
///
/// Returns `None` if the file is missing or invalid, or if the segment has a record after that offset.
fn load_index<D: Directory>(files: &SegmentFiles<D>, used: &UsedSegment) -> Option<(SegmentIndex, u32)> {
    let bytes = files.read_index(used.segment.slot)?;
    let (runs, end) = index::decode(&bytes, used.generation)?;
    if end as usize + HEADER_BYTES <= used.size as usize {
        let mut header = [0; HEADER_BYTES];
        files.get_or_open(&used.segment).ok()?.read_at(end.into(), &mut header).ok()?;
        if matches_generation(&header, used.generation) {
            return None;
        }
    }
    Some((runs, end))
}

/// Adds the sizes to an index of format 3 and saves it, so that its segment is read only once.
fn upgrade_index<D: Directory>(
    files: &SegmentFiles<D>,
    used: &UsedSegment,
    mut runs: SegmentIndex,
    end: u32,
) -> io::Result<SegmentIndex> {
    if fill_run_sizes(files, used, &mut runs)? && files.mode != Mode::Read {
        let all = runs.0.iter().flat_map(|(&ledger, runs)| runs.iter().map(move |run| (ledger, run)));
        files.write_index(used.segment.slot, &index::encode(used.generation, end, &all.collect::<Vec<_>>()));
    }
    Ok(runs)
}

/// Reads a segment to compute the sizes of its runs if any is unknown. Returns whether it did.
fn fill_run_sizes<D: Directory>(
    files: &SegmentFiles<D>,
    used: &UsedSegment,
    runs: &mut SegmentIndex,
) -> io::Result<bool> {
    if runs.0.values().flatten().all(|run| run.record_bytes > 0) {
        return Ok(false);
    }
    for run in runs.0.values_mut().flatten() {
        (run.record_bytes, run.payload_bytes) = (0, 0);
    }

    let UsedSegment { segment, generation, .. } = used;
    let file = files.get_or_open(segment)?;
    let mut reader = RecordReader::skipping_errors(&*file, segment, *generation);
    // Damage is reported when the entries are read, as for any indexed segment.
    walk_records(
        segment,
        &mut reader,
        DATA_OFFSET as usize,
        SegmentRole::Sealed,
        &mut Vec::new(),
        |start, end, record| {
            let mut runs = runs.0.get_mut(&record.ledger).into_iter().flatten();
            if let Some(extent) = record.extent(start, end)
                && let Some(run) = runs.find(|run| run.contains(record.entry, start))
            {
                run.add_size(&extent);
            }
        },
    )?;
    Ok(true)
}
