//! Reading every intact entry of a damaged log.
//!
//! Unlike recovery, this scans all segments, ignores their indexes, and continues past any damage.

mod archived;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;

use super::files::{SegmentFiles, read_error};
use super::index::SegmentIndex;
use super::listing::Listing;
use super::locations::LocationIndex;
use super::options::OpenError;
use super::record::{ALIGN, Record, RecordKind};
use super::record_reader::RecordReader;
use super::recovery::detect_missing_successor;
use super::replay::{SegmentRole, apply_record, segment_damage, walk_records};
use super::scan::{ReadBatch, ReadWindow, RunScan};
use super::segment::{self, DATA_OFFSET, FORMAT_VERSION, FileKind, Segment, SegmentHeader, read_or_zero};
use super::snapshot;
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, Hold, Mode, StoreFile, opening};
use crate::storage::log::ReadLimits;
use crate::storage::table::{LedgerRow, LedgerTable};

/// A log that is open for salvage. Nothing is written to it.
pub struct SalvageReader<D: Directory> {
    files: SegmentFiles<D>,
    index: LocationIndex,
    /// A ledger whose creation record is lost has an empty group name.
    pub table: LedgerTable,
    /// The ledgers in the table that may have been deleted, because the archive could not confirm them.
    pub unconfirmed: BTreeSet<i64>,
    /// The last known rows of the ledgers that may have been evicted from the table.
    evicted: BTreeMap<i64, LedgerRow>,
    /// The generation of the segment from whose snapshot the table stems, or 0.
    snapshot_generation: u64,
    /// Damage after the last intact snapshot, which may hide entries that are missing from the table.
    pub unattributed_damage: Vec<Damage>,
    /// The size of the largest segment.
    pub segment_bytes: u32,
    /// An upper bound on the size of the intact entries: the largest payload of their records.
    pub largest_entry_bytes: usize,
    _lock: Option<D::Lock>,
}

impl<D: Directory> fmt::Debug for SalvageReader<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SalvageReader").finish_non_exhaustive()
    }
}

impl<D: Directory> SalvageReader<D> {
    /// Scans the log, calling `progress` with the number of segments done and their total.
    pub fn open(directory: D, mut progress: impl FnMut(u64, u64)) -> Result<Self, OpenError> {
        let mut log = Self {
            _lock: opening::lock_directory(&directory, Hold::Shared)?,
            files: SegmentFiles::new(directory, Mode::Read, 16),
            index: LocationIndex::default(),
            table: LedgerTable::default(),
            unconfirmed: BTreeSet::new(),
            evicted: BTreeMap::new(),
            snapshot_generation: 0,
            unattributed_damage: Vec::new(),
            segment_bytes: 0,
            largest_entry_bytes: 0,
        };
        let mut listing = Listing::read(&log.files.directory)?;
        // An unreadable manifest is reported like a missing one.
        drop(listing.read_manifests(&log.files));

        // A sorted segment may be unfinished. The rows show whether it has lost any entries.
        let sorted = log.find_segments(&listing, FileKind::Sorted)?;
        log.unattributed_damage.clear();
        let segments = log.find_segments(&listing, FileKind::Log)?;
        if segments.is_empty() && sorted.is_empty() && log.unattributed_damage.is_empty() {
            let path = String::new();
            return Err(if listing.is_backup {
                OpenError::Backup { path }
            } else {
                OpenError::NotFound { path }
            });
        }

        let unreadable = std::mem::take(&mut log.unattributed_damage);
        let total = (sorted.len() + segments.len()) as u64;
        let mut found_sorted = Vec::new();
        for (generation, segment) in &sorted {
            found_sorted.push(log.scan_sorted(*generation, segment)?);
            progress(found_sorted.len() as u64, total);
        }
        let mut found = Vec::new();
        for (generation, segment) in &segments {
            found.push(log.replay_segment(*generation, segment)?);
            progress((sorted.len() + found.len()) as u64, total);
        }

        let newest = segments.last();
        let missing_successor =
            newest.and_then(|(generation, file)| detect_missing_successor(&log.files, file, *generation));
        let has_newest_snapshot = missing_successor.is_none()
            && unreadable.is_empty()
            && newest.is_some_and(|&(generation, _)| generation == log.snapshot_generation);
        log.restore_evicted(&listing, has_newest_snapshot);

        for ((generation, segment), runs) in segments.iter().zip(found).rev() {
            let runs = log.index.live_runs(&log.table, *generation, runs);
            log.index.add_runs(segment, *generation, runs);
        }
        for ((generation, segment), scan) in sorted.iter().zip(found_sorted) {
            log.index_sorted(*generation, segment, scan);
        }

        log.unattributed_damage.extend(unreadable);
        log.unattributed_damage.extend(missing_successor);
        Ok(log)
    }

    /// Returns the used segments of one kind, and their generations, in that order.
    fn find_segments(
        &mut self,
        listing: &Listing,
        kind: FileKind,
    ) -> Result<Vec<(u64, Arc<Segment>)>, OpenError> {
        let mut segments = Vec::new();
        for slot in listing.slots(kind) {
            let file = self.files.get_or_open(&Segment::with_kind(kind, slot, 0))?;
            let size = u32::try_from(file.size()?).unwrap_or(u32::MAX);
            let segment = Segment::with_kind(kind, slot, size.into());
            let header = segment::read_header(&*file).unwrap_or(SegmentHeader::Damaged);
            let (generation, size) = match header {
                SegmentHeader::Used { generation, size } => (Some(generation), size),
                SegmentHeader::UnsupportedVersion(found) => {
                    return Err(OpenError::Format { path: String::new(), found, supported: FORMAT_VERSION });
                }
                SegmentHeader::Unused | SegmentHeader::Damaged => {
                    (first_generation(&self.read_segment(&segment)?), size)
                }
            };
            if kind == FileKind::Log {
                self.segment_bytes = self.segment_bytes.max(size);
            }
            if segment.size < size.into() {
                self.unattributed_damage.push(segment_damage(
                    &segment,
                    segment.size,
                    "unexpected end of file",
                ));
            } else if generation.is_none() && header == SegmentHeader::Damaged {
                self.unattributed_damage.push(segment_damage(
                    &segment,
                    0,
                    "corrupt segment header and no intact records",
                ));
            }
            segments.extend(generation.map(|generation| (generation, Arc::new(segment))));
        }
        segments.sort_by_key(|&(generation, _)| generation);
        Ok(segments)
    }

    fn read_segment(&self, segment: &Segment) -> io::Result<Vec<u8>> {
        let length = usize::try_from(segment.size).map_err(io::Error::other)?;
        let mut bytes = vec![0; length.next_multiple_of(ALIGN).max(DATA_OFFSET as usize)];
        read_or_zero(&*self.files.get_or_open(segment)?, segment, 0, &mut bytes);
        Ok(bytes)
    }

    /// Applies a segment to the table, and returns the runs of its intact entries.
    fn replay_segment(&mut self, generation: u64, segment: &Segment) -> io::Result<SegmentIndex> {
        let file = self.files.get_or_open(segment)?;
        let mut reader = RecordReader::skipping_errors(&*file, segment, generation);
        let (mut runs, mut damages) = (SegmentIndex::default(), Vec::new());
        let end = walk_records(
            segment,
            &mut reader,
            DATA_OFFSET as usize,
            SegmentRole::Sealed,
            &mut damages,
            |start, end, record| {
                if let Some(extent) = record.extent(start, end) {
                    if self.table.row(record.ledger).is_err() {
                        self.table.create("", record.ledger, record.epoch, archived::INFERRED);
                    }
                    let next = self.table.row(record.ledger).map_or(0, |row| row.next_entry);
                    self.table.set_next_entry(record.ledger, next.max(extent.entries.end));
                    // A record whose payload is damaged is visited without it.
                    if !record.payload.is_empty() {
                        runs.push(record.ledger, &extent);
                        self.largest_entry_bytes = self.largest_entry_bytes.max(record.payload.len());
                    }
                } else if record.kind != RecordKind::Snapshot {
                    let is_older = |row: &LedgerRow| row.created_at < (generation, start.into());
                    if record.kind == RecordKind::Delete
                        && self.evicted.get(&record.ledger).is_some_and(is_older)
                    {
                        self.evicted.remove(&record.ledger);
                    }
                    apply_record(&mut self.table, &mut runs, (generation, start), end, record);
                } else if let Some(table) = snapshot::decode(record.payload) {
                    let previous = std::mem::replace(&mut self.table, table);
                    self.snapshot_generation = generation;
                    if self.table.checkpoint != 0 {
                        self.remember_rows(previous);
                    }
                    self.unattributed_damage.clear();
                }
            },
        )?;
        self.unattributed_damage.extend(damages.into_iter().filter(|damage| damage.position.is_none()));
        if reader.find_candidate(end)?.is_some() {
            self.unattributed_damage.push(segment_damage(
                segment,
                end as u64,
                "truncation or corruption of the last write",
            ));
        }
        Ok(runs)
    }

    pub fn has_intact_entries(&self, ledger: i64) -> bool {
        self.index.has_runs(ledger)
    }

    /// Returns the ranges among a ledger's first `entries` that cannot be read.
    pub fn lost_ranges(&self, ledger: i64, entries: i64) -> Vec<Range<i64>> {
        self.index.gaps(ledger, 0..entries)
    }

    /// Passes the intact entries among a ledger's first `entries` to `sink`, in order and in batches.
    ///
    /// `sink` also receives the ID of the first entry of each batch.
    pub fn read(
        &self,
        ledger: i64,
        entries: i64,
        limits: ReadLimits,
        mut sink: impl FnMut(i64, Vec<Bytes>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for location in self.index.ledger_runs(ledger) {
            let segment = &location.segment;
            let file = self.files.get_or_open(segment).map_err(|error| read_error(&segment.name, &error))?;
            let read_at = |offset, buffer: &mut [u8]| {
                read_or_zero(&*file, segment, offset, buffer);
                Ok(())
            };
            let (mut next, mut window) = (location.run.first_entry, ReadWindow::default());
            while let Ok(remaining @ 1..) = usize::try_from(location.run.next_entry.min(entries) - next) {
                let mut batch = ReadBatch::new(
                    ledger,
                    next,
                    ReadLimits { entries: limits.entries.min(remaining), ..limits },
                );
                RunScan::new(location, &batch).read(read_at, &mut window, &mut batch)?;
                sink(std::mem::replace(&mut next, batch.next_entry), batch.entries)?;
            }
        }
        Ok(())
    }
}

/// Returns the generation of the first intact record, for a segment without a readable header.
fn first_generation(bytes: &[u8]) -> Option<u64> {
    segment::generation_fields(bytes, DATA_OFFSET as usize).find_map(|(offset, generation)| {
        (generation != 0 && Record::decode(&bytes[offset..], generation).is_ok()).then_some(generation)
    })
}
