//! Reading every intact entry of a damaged log.
//!
//! Unlike recovery, this scans all segments, ignores their indexes, and continues past any damage.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;

use super::files::{Files, read_failed};
use super::index::Runs;
use super::locations::Locations;
use super::options::OpenError;
use super::record::{ALIGN, Kind, Record};
use super::recovery::missing_successor;
use super::replay::{Part, apply, damage, walk};
use super::scan::{Entries, Scan, Window};
use super::segment::{self, DATA, FORMAT, Head, Segment, begins, read_or_zero, slot_of};
use super::{opening, snapshot};
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, Hold, Mode, StoreFile};
use crate::storage::log::ReadLimits;
use crate::storage::table::Table;

/// A log that is open for salvage. Nothing is written to it.
pub(crate) struct Salvage<D: Directory> {
    files: Files<D>,
    index: Locations,
    /// A ledger whose creation record is lost has an empty group name.
    pub(crate) table: Table,
    /// Damage after the last intact snapshot that may hide entries of which the table does not know.
    pub(crate) unidentified: Vec<Damage>,
    /// The size of the largest segment.
    pub(crate) segment_bytes: u32,
    _lock: Option<D::Lock>,
}

impl<D: Directory> Salvage<D> {
    /// Scans the log, calling `progress` with the number of segments done and their total.
    pub(crate) fn open(directory: D, mut progress: impl FnMut(u64, u64)) -> Result<Self, OpenError> {
        let mut log = Self {
            _lock: opening::lock(&directory, Hold::Shared)?,
            files: Files::new(directory, Mode::Read, 16),
            index: Locations::default(),
            table: Table::default(),
            unidentified: Vec::new(),
            segment_bytes: 0,
        };
        let segments = log.find_segments()?;
        let unreadable = std::mem::take(&mut log.unidentified);
        let mut found = Vec::new();
        for (generation, segment) in &segments {
            found.push(log.scan(*generation, segment)?);
            progress(found.len() as u64, segments.len() as u64);
        }
        for ((generation, segment), runs) in segments.iter().zip(found).rev() {
            let runs = log.index.live_parts(&log.table, *generation, runs);
            log.index.add_runs(segment, *generation, runs);
        }
        log.unidentified.extend(unreadable);
        if let Some((generation, newest)) = segments.last() {
            log.unidentified.extend(missing_successor(&log.files, newest, *generation));
        }
        Ok(log)
    }

    /// Returns the used segments and their generations, oldest first.
    fn find_segments(&mut self) -> Result<Vec<(u64, Arc<Segment>)>, OpenError> {
        let mut segments = Vec::new();
        for slot in self.files.directory.list()?.iter().filter_map(|name| slot_of(name)) {
            let file = self.files.get(&Segment::new(slot, 0))?;
            let size = u32::try_from(file.size()?).unwrap_or(u32::MAX);
            let segment = Segment::new(slot, size.into());
            let head = segment::head(&*file).unwrap_or(Head::Damaged);
            let (generation, size) = match head {
                Head::Used { generation, bytes } => (Some(generation), bytes),
                Head::Version(found) => {
                    return Err(OpenError::Format { path: String::new(), found, supported: FORMAT });
                }
                Head::Unused | Head::Damaged => (first_generation(&self.contents(&segment)?), size),
            };
            self.segment_bytes = self.segment_bytes.max(size);
            if segment.bytes < size.into() {
                self.unidentified.push(damage(&segment, segment.bytes, "the file is too short"));
            } else if generation.is_none() && head == Head::Damaged {
                self.unidentified.push(damage(&segment, 0, "no record is intact"));
            }
            segments.extend(generation.map(|generation| (generation, Arc::new(segment))));
        }
        if segments.is_empty() && self.unidentified.is_empty() {
            return Err(OpenError::NotFound { path: String::new() });
        }
        segments.sort_by_key(|&(generation, _)| generation);
        Ok(segments)
    }

    fn contents(&self, segment: &Segment) -> io::Result<Vec<u8>> {
        let length = usize::try_from(segment.bytes).map_err(io::Error::other)?;
        let mut bytes = vec![0; length.next_multiple_of(ALIGN).max(DATA as usize)];
        read_or_zero(&*self.files.get(segment)?, segment, 0, &mut bytes);
        Ok(bytes)
    }

    /// Applies a segment to the table, and returns the runs of its intact entries.
    fn scan(&mut self, generation: u64, segment: &Segment) -> io::Result<Runs> {
        let bytes = self.contents(segment)?;
        let (mut runs, mut damages) = (Runs::default(), Vec::new());
        let end = walk(
            segment,
            &bytes,
            generation,
            DATA as usize,
            Part::Sealed,
            &mut damages,
            |at, end, record| {
                if let Some(extent) = record.extent(at, end) {
                    if self.table.row(record.ledger).is_err() {
                        self.table.create("", record.ledger, record.epoch, (0, 0));
                    }
                    let next = self.table.row(record.ledger).map_or(0, |row| row.next);
                    self.table.appended(record.ledger, next.max(extent.entries.end));
                    // A record whose payload is damaged is visited without it.
                    if !record.payload.is_empty() {
                        runs.push(record.ledger, &extent);
                    }
                } else if record.kind != Kind::Snapshot {
                    apply(&mut self.table, &mut runs, (generation, at), end, record);
                } else if let Some(table) = snapshot::decode(record.payload) {
                    self.table = table;
                    self.unidentified.clear();
                }
            },
        );
        self.unidentified.extend(damages.into_iter().filter(|damage| damage.position.is_none()));
        if begins(&bytes, generation, end).next().is_some() {
            self.unidentified.push(damage(segment, end as u64, "the last write is incomplete or damaged"));
        }
        Ok(runs)
    }

    /// Returns the ranges among a ledger's first `entries` that cannot be read.
    pub(crate) fn lost(&self, ledger: i64, entries: i64) -> Vec<Range<i64>> {
        self.index.gaps(ledger, 0..entries)
    }

    /// Passes the intact entries among a ledger's first `entries` to `sink`, in order and in batches.
    pub(crate) fn read(
        &self,
        ledger: i64,
        entries: i64,
        limits: ReadLimits,
        mut sink: impl FnMut(Vec<Bytes>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for located in self.index.of(ledger) {
            let segment = &located.segment;
            let file = self.files.get(segment).map_err(|error| read_failed(&segment.name, &error))?;
            let read_at = |offset, buffer: &mut [u8]| {
                read_or_zero(&*file, segment, offset, buffer);
                Ok(())
            };
            let (mut next, mut window) = (located.run.first, Window::default());
            while let Ok(left @ 1..) = usize::try_from(located.run.next.min(entries) - next) {
                let mut batch =
                    Entries::new(ledger, next, ReadLimits { entries: limits.entries.min(left), ..limits });
                Scan::new(located, &batch).read(read_at, &mut window, &mut batch)?;
                next = batch.next;
                sink(batch.read)?;
            }
        }
        Ok(())
    }
}

/// Returns the generation of the first intact record, for a segment without a readable header.
fn first_generation(bytes: &[u8]) -> Option<u64> {
    (DATA as usize..bytes.len()).step_by(ALIGN).find_map(|at| {
        // A record's second word is its generation.
        let generation = u64::from_le_bytes(*bytes.get(at + ALIGN..)?.first_chunk()?);
        (generation != 0 && Record::decode(&bytes[at..], generation).is_ok()).then_some(generation)
    })
}
