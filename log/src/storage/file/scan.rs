//! Scanning one run for a ledger's entries, with read-ahead for sequential readers.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use folio_sync::{Arc, Mutex};

use super::files::read_error;
use super::locations::RunLocation;
use super::pack;
use super::record::{self, ALIGN, DecodeError, HEADER_BYTES, Record};
use super::replay::segment_damage;
use super::segment::{FileKind, Segment, find_record};
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::log::ReadLimits;

/// The size of the first file read. It doubles while reading stays sequential. A larger record is read whole.
const MIN_WINDOW_BYTES: usize = 8 << 10;
const MAX_WINDOW_BYTES: usize = 1 << 20;
/// A record of more than this size has one entry, which is read into its own buffer and not copied.
const LARGE_RECORD_BYTES: usize = HEADER_BYTES + pack::MAX_PACKED_BYTES;
/// The number of sequential readers whose windows are kept between reads.
const MAX_CACHED_WINDOWS: usize = 32;
/// How far ahead of a sequential reader the disk is asked to read.
const MAX_AHEAD_BYTES: u32 = 2 << 20;

/// Buffered bytes of a segment, and the scan position in them.
#[derive(Default)]
pub(super) struct ReadWindow {
    /// The segment offset of `bytes`.
    offset: u32,
    bytes: Vec<u8>,
    /// The start of the next record in `bytes`.
    position: usize,
    /// The segment offset up to which the disk has been asked to read ahead.
    requested_end: u32,
}

impl ReadWindow {
    /// Returns `true` if an earlier read has left this window, so that its reader is sequential.
    pub(super) fn is_resumed(&self) -> bool {
        self.offset > 0
    }

    /// Advances to a record boundary. Skipping past the buffer also resets the read size.
    fn skip_to(&mut self, offset: u32) {
        let position = offset.saturating_sub(self.offset) as usize;
        if position > self.bytes.len() {
            (self.offset, self.position) = (offset, 0);
            self.bytes.clear();
        } else {
            self.position = self.position.max(position);
        }
    }
}

/// A segment's generation, and the entry at which a reader stopped in it.
type ResumePoint = (u64, Position);

/// The windows of recent reads, oldest first.
///
/// A window holds only published records of one generation. Those never change, so it is never stale.
#[derive(Default)]
pub(super) struct ReadAheadCache(Mutex<VecDeque<(ResumePoint, ReadWindow)>>);

impl ReadAheadCache {
    /// Takes the window of the read that stopped at `resume`, or returns an empty one.
    pub(super) fn take(&self, resume: ResumePoint) -> ReadWindow {
        let mut windows = self.0.lock();
        let found = windows.iter().rposition(|(key, _)| *key == resume);
        found.and_then(|index| windows.remove(index)).map_or_default(|(_, window)| window)
    }

    pub(super) fn put(&self, resume: ResumePoint, window: ReadWindow) {
        if window.bytes.capacity() > MAX_WINDOW_BYTES {
            return;
        }
        let mut windows = self.0.lock();
        if windows.len() == MAX_CACHED_WINDOWS {
            windows.pop_front();
        }
        windows.push_back((resume, window));
    }
}

/// The part of a run that one read needs, copied from the index so that no lock is held during I/O.
pub(super) struct RunScan {
    pub(super) segment: Arc<Segment>,
    pub(super) generation: u64,
    /// The entry after the run's last.
    pub(super) end_entry: i64,
    start_offset: u32,
    seek_points: Vec<(i64, u32)>,
    end_offset: u32,
    read_size: ReadSize,
    is_dense: bool,
}

/// Returns `false` if reading ahead in the run would fetch mostly the records of other ledgers.
fn is_dense(RunLocation { run, .. }: &RunLocation) -> bool {
    run.end_offset - run.start_offset() <= run.record_bytes.saturating_mul(4)
}

/// How much of the file one system call reads.
enum ReadSize {
    /// Up to this offset, where the wanted entries end. A sorted segment has a seek point at each record.
    UpTo(usize),
    /// At least this many bytes, and twice as many each time while reading stays sequential.
    Growing(usize),
}

impl ReadSize {
    fn new(location: &RunLocation, batch: &ReadBatch) -> Self {
        let RunLocation { segment, run, .. } = location;

        // Large records do not use the window, which then needs only their headers.
        let entries = usize::try_from(run.next_entry - run.first_entry).unwrap_or(usize::MAX);
        if run.record_bytes as usize / entries.max(1) > LARGE_RECORD_BYTES {
            return Self::Growing(HEADER_BYTES);
        }

        if segment.kind == FileKind::Sorted {
            let wanted = i64::try_from(batch.limits.entries - batch.entries.len()).unwrap_or(i64::MAX);
            let by_entries = run.offset_after(batch.next_entry.saturating_add(wanted - 1)) as usize;
            let by_bytes = (run.offset_after(batch.next_entry) as usize).saturating_add(batch.limits.bytes);
            return Self::UpTo(by_entries.min(by_bytes));
        }

        let bytes_per_point = (run.record_bytes as usize).div_ceil(run.seek_point_count());
        Self::Growing(if is_dense(location) || bytes_per_point == 0 {
            MIN_WINDOW_BYTES
        } else {
            bytes_per_point
        })
    }

    /// Returns the size of the read at `offset`, after a read of `previous` bytes.
    fn at(&self, offset: usize, previous: usize) -> usize {
        let bytes = match *self {
            Self::UpTo(end) if offset < end => end - offset,
            Self::UpTo(_) => MIN_WINDOW_BYTES,
            Self::Growing(min) => min.max(2 * previous),
        };
        bytes.min(MAX_WINDOW_BYTES)
    }
}

impl RunScan {
    pub(super) fn new(location: &RunLocation, batch: &ReadBatch) -> Self {
        let RunLocation { segment, generation, run } = location;
        Self {
            segment: Arc::clone(segment),
            generation: *generation,
            end_entry: run.next_entry,
            start_offset: run.seek_offset(batch.next_entry),
            seek_points: run.seek_points_after(batch.next_entry, batch.limits.entries),
            end_offset: run.end_offset,
            read_size: ReadSize::new(location, batch),
            is_dense: is_dense(location),
        }
    }

    /// Returns what the disk should read while the entries up to the position of `window` are delivered.
    pub(super) fn range_ahead(&self, window: &mut ReadWindow) -> Option<Range<u64>> {
        let start = window.offset + u32::try_from(window.bytes.len()).ok()?;
        if !self.is_dense || window.requested_end.saturating_sub(start) > MAX_AHEAD_BYTES / 2 {
            return None;
        }

        let range =
            start.max(window.requested_end)..start.saturating_add(MAX_AHEAD_BYTES).min(self.end_offset);
        window.requested_end = range.end;
        (!range.is_empty()).then(|| range.start.into()..range.end.into())
    }

    /// Reads entries until the run ends or `batch` is full. `window` is left ready for the next entry.
    pub(super) fn read(
        &self,
        read_at: impl Fn(u64, &mut [u8]) -> io::Result<()>,
        window: &mut ReadWindow,
        batch: &mut ReadBatch,
    ) -> Result<(), StoreError> {
        let fill = |window: &mut ReadWindow, length: usize| {
            window.offset +=
                u32::try_from(std::mem::take(&mut window.position)).expect("segment offsets fit in u32");
            let length = length.min(self.end_offset.saturating_sub(window.offset) as usize);
            window.bytes.reserve_exact(length.saturating_sub(window.bytes.len()));
            window.bytes.resize(length, 0);
            read_at(window.offset.into(), &mut window.bytes).map_err(|error| match error.kind() {
                // Opening a store does not check the lengths of archived segments.
                io::ErrorKind::UnexpectedEof => StoreError::Damaged(segment_damage(
                    &self.segment,
                    window.offset.into(),
                    "unexpected end of file",
                )),
                _ => read_error(&self.segment.name, &error),
            })
        };
        let mut points = self.seek_points.iter().peekable();
        window.skip_to(self.start_offset);
        while batch.next_entry < self.end_entry && !batch.is_full() {
            // Many records of other ledgers may lie before the next entry.
            while let Some(&(_, offset)) = points.next_if(|&&(entry, _)| entry <= batch.next_entry) {
                window.skip_to(offset);
            }
            let record_offset = window.offset as usize + window.position;
            match Record::decode(window.bytes.get(window.position..).unwrap_or_default(), self.generation) {
                Ok((record, size)) => {
                    batch.extend_from_record(&record);
                    // The next read continues in a record that was taken only in part.
                    if !batch.is_full() || batch.next_index_in(&record).is_none() {
                        window.position += size;
                    }
                }
                Err(DecodeError::Incomplete(needed))
                    if record_offset + needed <= self.end_offset as usize =>
                {
                    let header = window.bytes.get(window.position..).unwrap_or_default();
                    let is_large = needed > LARGE_RECORD_BYTES && record::ledger_of(header) == batch.ledger;
                    let next_entry = batch.next_entry;
                    if !(is_large && self.read_large_entry(&read_at, record_offset, needed, batch)) {
                        fill(window, self.read_size.at(record_offset, window.bytes.len()).max(needed))?;
                    } else if batch.next_entry > next_entry {
                        let end = record_offset + needed.next_multiple_of(ALIGN);
                        window.skip_to(u32::try_from(end).expect("segment offsets fit in u32"));
                    }
                }
                // The damaged record may belong to another ledger.
                Err(_) => {
                    fill(window, usize::MAX)?;
                    let found = find_record(&window.bytes, self.generation, 1, |record| {
                        batch.next_index_in(record).is_some()
                    });
                    window.position = found.ok_or_else(|| {
                        let damage = segment_damage(&self.segment, record_offset as u64, "checksum mismatch");
                        StoreError::Damaged(Damage { position: Some(batch.position()), ..damage })
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Adds the entry in the large record of `bytes` at `offset` to `batch`, or ends the batch if it does not fit.
    ///
    /// Returns `false` if the record is anything but the next entry, is damaged or cannot be read. The caller then
    /// reads it through its window, which handles those cases.
    fn read_large_entry(
        &self,
        read_at: impl Fn(u64, &mut [u8]) -> io::Result<()>,
        offset: usize,
        bytes: usize,
        batch: &mut ReadBatch,
    ) -> bool {
        let entry_bytes = bytes - HEADER_BYTES - pack::LENGTH_PREFIX_BYTES;
        if !batch.has_room_for(entry_bytes) {
            batch.reserve(entry_bytes);
            return true;
        }

        let mut buffer = vec![0; bytes];
        if read_at(offset as u64, &mut buffer).is_err() {
            return false;
        }
        let buffer = Bytes::from(buffer);
        let record = Record::decode(&buffer, self.generation).ok().map(|(record, _)| record);
        let record = record.filter(|record| record.entry_count == 1 && batch.next_index_in(record).is_some());
        let Some(entry) = record.and_then(|record| pack::decode_entries(record.payload).next()) else {
            return false;
        };
        batch.push_if_fits(entry.len(), || buffer.slice_ref(entry));
        true
    }
}

/// The entries that one read has collected so far, and the read's limits.
pub(super) struct ReadBatch {
    ledger: i64,
    pub(super) next_entry: i64,
    limits: ReadLimits,
    bytes: usize,
    pub(super) entries: Vec<Bytes>,
}

impl ReadBatch {
    pub(super) fn new(ledger: i64, first: i64, limits: ReadLimits) -> Self {
        Self { ledger, next_entry: first, limits, bytes: 0, entries: Vec::new() }
    }

    /// Returns the position of the next entry to read.
    pub(super) fn position(&self) -> Position {
        Position { ledger: self.ledger, entry: self.next_entry }
    }

    /// Ends the batch before the entry `end`, which is after the next one. Later entries may have been discarded.
    pub(super) fn stop_at(&mut self, end: i64) {
        let remaining = usize::try_from(end - self.next_entry).unwrap_or(usize::MAX);
        self.limits.entries = self.limits.entries.min(self.entries.len().saturating_add(remaining));
    }

    /// Returns the index of the next entry within `record`, or `None` if the record does not contain it.
    fn next_index_in(&self, record: &Record<'_>) -> Option<usize> {
        let entry_ids = record.entry_ids().filter(|_| record.ledger == self.ledger)?;
        entry_ids
            .contains(&self.next_entry)
            .then(|| usize::try_from(self.next_entry - entry_ids.start).ok())?
    }

    fn extend_from_record(&mut self, record: &Record<'_>) {
        let Some(skip) = self.next_index_in(record) else { return };
        for entry in pack::decode_entries(record.payload).skip(skip) {
            if self.is_full() {
                return;
            }
            self.push_if_fits(entry.len(), || Bytes::copy_from_slice(entry));
        }
    }

    /// Adds as many of `entries` as the limits allow. The slice must start at the next entry.
    pub(super) fn extend(&mut self, entries: &[Bytes]) {
        for entry in entries {
            if self.is_full() {
                return;
            }
            self.push_if_fits(entry.len(), || entry.clone());
        }
    }

    /// Adds the next entry unless it would exceed the byte limit. The first entry is always added.
    fn push_if_fits(&mut self, bytes: usize, entry: impl FnOnce() -> Bytes) {
        if self.reserve(bytes) {
            self.entries.push(entry());
            self.next_entry += 1;
        }
    }

    /// Counts an entry of `bytes`, and returns `true` if it may be added. Otherwise the batch is full.
    fn reserve(&mut self, bytes: usize) -> bool {
        let has_room = self.has_room_for(bytes);
        self.bytes = self.bytes.saturating_add(bytes);
        has_room
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        self.entries.is_empty() || self.bytes.saturating_add(bytes) <= self.limits.bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= self.limits.entries || self.bytes > self.limits.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_dense_run_is_requested_ahead_once() {
        const MIB: u32 = 1 << 20;

        let ranges = |is_dense| {
            let scan = RunScan {
                segment: Arc::new(Segment::new(0, 64 << 20)),
                generation: 1,
                end_entry: 100,
                start_offset: 0,
                seek_points: Vec::new(),
                end_offset: 4 * MIB + 8,
                read_size: ReadSize::Growing(HEADER_BYTES),
                is_dense,
            };
            let mut window = ReadWindow::default();
            let ranges = (MIB..scan.end_offset).step_by(64 << 10).filter_map(|offset| {
                window.skip_to(offset);
                scan.range_ahead(&mut window)
            });
            ranges.collect::<Vec<_>>()
        };

        let mib = u64::from(MIB);
        assert_eq!(ranges(true), [mib..3 * mib, 3 * mib..4 * mib, 4 * mib..4 * mib + 8]);
        assert_eq!(ranges(false), []);
    }
}
