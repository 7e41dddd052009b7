//! Fetching entries from segments, and verifying their checksums.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;

use super::files::{Files, read_padded};
use super::format::segment::{Location, ROW_BYTES, Segment};
use super::format::{file_name, to_usize};
use super::read::{Collector, LogEntry};
use super::spans::{Locations, Span, Spans};
use crate::storage::layer::{StoreFile, is_too_many_files};
use crate::storage::{Damage, StoreError};

/// The maximum number of rows in one read of a table.
const MAX_ROWS: u64 = 1024;
/// The size up to which neighbouring entries share a read and its buffer.
const MAX_CHUNK_BYTES: u64 = 112 << 10;
/// The maximum distance between two entries that share a read.
const MAX_GAP_BYTES: u64 = 512;
/// The number of reads after which a fetch leaves the rest to an I/O thread, so that other tasks can run.
const MAX_CACHED_READS: usize = 128;
/// The same limit in bytes.
const MAX_CACHED_BYTES: usize = 2 << 20;

/// How a fetch reads its files.
#[derive(Clone, Copy)]
enum Access {
    Blocking,
    /// Only from the page cache, and at most [`MAX_CACHED_BYTES`]. Any other read fails with `WouldBlock`.
    Cached,
}

/// The entries that a fetch still needs from one span.
struct Piece {
    segment: Arc<Segment>,
    indexes: Range<u64>,
    /// The locations of the first entries, as far as they are known.
    locations: VecDeque<Location>,
    /// The offset of the row of the first entry whose location is unknown.
    next_row: u64,
}

/// A read from the disk. It retains its segments, so it sees one state of the log whatever happens meanwhile.
pub(crate) struct Fetch {
    name: Box<str>,
    pieces: VecDeque<Piece>,
    pub(crate) collector: Collector,
}

impl Fetch {
    /// Plans to read the entries in `range` until their payloads would exceed `max_bytes`.
    pub(crate) fn new(name: &str, spans: &Spans, range: &Range<u64>, max_bytes: usize) -> Self {
        let mut pieces = VecDeque::new();

        // This is a lower bound, because the lengths of sealed entries are on the disk.
        let mut planned_bytes = 0;
        for span in spans.starting_at(range.start) {
            let indexes = span.indexes.start.max(range.start)..span.indexes.end.min(range.end);
            if indexes.is_empty() || planned_bytes > max_bytes as u64 {
                break;
            }
            pieces.push_back(Piece::new(span, indexes, &mut planned_bytes, max_bytes as u64));
        }
        Self { name: name.into(), pieces, collector: Collector::new(max_bytes) }
    }

    /// Plans to read entries like [`new`](Self::new), from the rows of a sealed segment that start at `first_row`.
    pub(crate) fn from_table(
        name: &str,
        segment: &Arc<Segment>,
        first_row: u64,
        indexes: Range<u64>,
        max_bytes: usize,
    ) -> Self {
        let piece =
            Piece { segment: Arc::clone(segment), indexes, locations: VecDeque::new(), next_row: first_row };
        Self { name: name.into(), pieces: [piece].into(), collector: Collector::new(max_bytes) }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.pieces.is_empty() || self.collector.is_full()
    }

    /// Reads as far as that takes little time, and needs no access to the disk.
    pub(crate) fn read_cached(&mut self, files: &Files) {
        for _ in 0..MAX_CACHED_READS {
            // A blocking read meets any error again, and reports it.
            if self.is_finished()
                || self.collector.bytes() >= MAX_CACHED_BYTES
                || self.step(files, Access::Cached).is_err()
            {
                return;
            }
        }
    }

    /// Reads the remaining entries, and returns all.
    pub(crate) fn finish(mut self, files: &Files) -> Result<Collector, StoreError> {
        while !self.is_finished() {
            self.step(files, Access::Blocking)?;
        }
        Ok(self.collector)
    }

    /// Reads the remaining entries without retaining them, and returns the first error.
    pub(crate) fn verify(mut self, files: &Files) -> Result<(), StoreError> {
        while !self.is_finished() {
            self.step(files, Access::Blocking)?;
            self.collector.entries.clear();
        }
        Ok(())
    }

    /// Reads the next entries that are close together. After an error, the fetch is at the entry that has failed.
    fn step(&mut self, files: &Files, access: Access) -> Result<(), StoreError> {
        let piece = self.pieces.front_mut().expect("an unfinished fetch has a piece");
        let (what, offset) = match piece.read_chunk(files, access, &mut self.collector) {
            Ok(None) => {
                if piece.indexes.is_empty() {
                    self.pieces.pop_front();
                }
                return Ok(());
            }
            Ok(Some(damaged)) => ("checksum mismatch", damaged.offset.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => ("missing file", 0),
            Err(error) if is_too_many_files(&error) => return Err(StoreError::TooManyFiles),
            Err(error) => {
                let context =
                    format!("could not read entry {} of the log {:?}", piece.indexes.start, self.name);
                return Err(StoreError::read_failed(&context, &error));
            }
        };

        let damage = Damage { offset, ..Damage::new(file_name(piece.segment.number), what) };
        Err(StoreError::Damaged(damage.in_log(&self.name, Some(piece.indexes.start))))
    }
}

impl Piece {
    /// Adds the bytes that the piece is known to have to `planned_bytes`, and ends it once they exceed `max_bytes`.
    fn new(span: &Span, mut indexes: Range<u64>, planned_bytes: &mut u64, max_bytes: u64) -> Self {
        let skipped = indexes.start - span.indexes.start;
        let mut locations = VecDeque::new();
        let mut next_row = 0;

        match &span.locations {
            Locations::Memory(all) => {
                for location in all.range(to_usize(skipped)..to_usize(indexes.end - span.indexes.start)) {
                    locations.push_back(*location);
                    *planned_bytes += u64::from(location.length);
                    if *planned_bytes > max_bytes {
                        break;
                    }
                }
                indexes.end = indexes.start + locations.len() as u64;
            }
            Locations::Table { offset, is_measured } => {
                next_row = offset + skipped * ROW_BYTES;
                if *is_measured && indexes == span.indexes {
                    *planned_bytes += span.payload_bytes;
                }
            }
        }
        Self { segment: Arc::clone(&span.segment), indexes, locations, next_row }
    }

    /// Collects the entries of one read. Stops at a damaged entry, and returns its location.
    fn read_chunk(
        &mut self,
        files: &Files,
        access: Access,
        collector: &mut Collector,
    ) -> io::Result<Option<Location>> {
        if self.locations.is_empty() {
            self.read_rows(files, access)?;
        }

        let first = self.locations[0];
        if first.end() > self.segment.size {
            return Ok(Some(first));
        }
        if !collector.has_room_for(first.length as usize) {
            return Ok(None);
        }

        let start = u64::from(first.offset);
        let count = self.neighbours(collector.remaining_bytes());
        let chunk = Bytes::from(read(files, access, &self.segment, start..self.locations[count - 1].end())?);

        collector.entries.reserve(count);
        for _ in 0..count {
            let location = self.locations[0];
            let payload =
                chunk.slice((location.offset - first.offset) as usize..to_usize(location.end() - start));
            if crc32fast::hash(&payload) != location.checksum {
                return Ok(Some(location));
            }

            collector.push(LogEntry { index: self.indexes.start, payload });
            self.locations.pop_front();
            self.indexes.start += 1;
        }
        Ok(None)
    }

    /// Returns how many of the next entries one read should cover: the first, and others within `max_bytes`.
    fn neighbours(&self, max_bytes: usize) -> usize {
        let first = self.locations[0];
        let max_end = (u64::from(first.offset) + MAX_CHUNK_BYTES).min(self.segment.size);
        let mut end = first.end();
        let mut bytes = u64::from(first.length);

        let following = self.locations.range(1..).take_while(|location| {
            let is_close = (end..=end + MAX_GAP_BYTES).contains(&location.offset.into());
            end = location.end();
            bytes += u64::from(location.length);
            is_close && end <= max_end && bytes <= max_bytes as u64
        });
        1 + following.count()
    }

    fn read_rows(&mut self, files: &Files, access: Access) -> io::Result<()> {
        let count = (self.indexes.end - self.indexes.start).min(MAX_ROWS);
        let rows = read(files, access, &self.segment, self.next_row..self.next_row + count * ROW_BYTES)?;

        self.locations.reserve(to_usize(count));
        for row in rows.chunks(to_usize(ROW_BYTES)) {
            self.locations.push_back(self.segment.decode_row(self.next_row, row).location);
            self.next_row += ROW_BYTES;
        }
        Ok(())
    }
}

/// Returns the payload bytes of `count` entries whose rows start at `offset`. Damage can falsify the result.
pub(crate) fn measure(files: &Files, segment: &Segment, offset: u64, count: u64) -> io::Result<u64> {
    let read_row = |offset| {
        read(files, Access::Blocking, segment, offset..offset + ROW_BYTES)
            .map(|row| segment.decode_row(offset, &row))
    };
    let first = read_row(offset)?;
    let last = read_row(offset + (count - 1) * ROW_BYTES)?;
    Ok(u64::from(last.bytes_before.wrapping_sub(first.bytes_before)) + u64::from(last.location.length))
}

fn read(files: &Files, access: Access, segment: &Segment, range: Range<u64>) -> io::Result<Vec<u8>> {
    let length = to_usize(range.end - range.start);
    if matches!(access, Access::Cached) && length > MAX_CACHED_BYTES {
        return Err(io::ErrorKind::WouldBlock.into());
    }

    let mut buffer = vec![0; length];
    match access {
        Access::Blocking => read_padded(&files.get(segment.number)?, range.start, &mut buffer)?,
        Access::Cached => {
            let file = files.get_if_open(segment.number);
            if !file.is_some_and(|file| file.read_cached_at(range.start, &mut buffer)) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
    }
    Ok(buffer)
}
