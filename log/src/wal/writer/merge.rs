//! Copying the live entries of sealed segments into one packed segment.
//!
//! A merge takes effect all at once, with the snapshot that first refers to its file. Until then that file is free, so
//! a crash or an error costs nothing. Logs can be truncated meanwhile, which leaves some of the copies unused.

use std::ops::Range;

use folio_sync::Arc;

use super::{FreeFile, sync_error, write_error};
use crate::storage::layer::{StoreFile, random_id};
use crate::storage::{Damage, StoreError};
use crate::wal::fetch::Fetch;
use crate::wal::files::{AnyFile, Files};
use crate::wal::format::segment::{CONTENT_OFFSET, Header, Lineage, Location, ROW_BYTES, Row, Segment};
use crate::wal::format::{file_name, to_u32, to_usize};
use crate::wal::read::LogEntry;
use crate::wal::registry::{Registry, SharedLog};
use crate::wal::spans::Locations;

/// The weight of the entries that one step copies.
pub(super) const STEP_BYTES: u64 = 1 << 20;

/// A span of a source, as it was when the merge began.
struct Piece {
    log: Arc<SharedLog>,
    source: Arc<Segment>,
    indexes: Range<u64>,
    payload_bytes: u64,
    source_row: u64,
    /// The offset of its rows in the target, from the first row of the table.
    table_offset: u64,
}

pub(super) enum MergeError {
    /// The entry of `log` at `index` cannot be read from the segment with this salt.
    Source {
        salt: u64,
        log: Arc<SharedLog>,
        index: u64,
        error: StoreError,
    },
    Other(StoreError),
}

pub(super) struct Merge {
    pub(super) free: FreeFile,
    /// The handle of all writes, because a sync through another one need not report their errors.
    file: Option<AnyFile>,
    pub(super) target: Arc<Segment>,
    /// The salts of the segments to copy, in ascending order.
    pub(super) sources: Vec<u64>,
    /// In the order of their logs and indexes, so that spans which follow each other become one.
    pieces: Vec<Piece>,
    table_start: u64,
    /// The position of the piece that is being copied.
    position: usize,
    /// The entries and the payload bytes of that piece that are copied.
    copied_entries: u64,
    copied_bytes: u64,
    payloads: Output,
    rows: Output,
    is_synced: bool,
}

/// Bytes that are yet to be written at an offset of the target.
struct Output {
    offset: u64,
    bytes: Vec<u8>,
}

impl Output {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    fn flush(&mut self, file: &AnyFile) -> Result<(), StoreError> {
        file.write_at(self.offset, &self.bytes).map_err(write_error("could not write to a file"))?;

        // The final sync then holds up the commits only briefly.
        file.start_writeback(self.offset..self.end());
        self.offset = self.end();
        self.bytes.clear();
        Ok(())
    }
}

impl Merge {
    /// Plans to copy the segments with the salts `sources` to `free`, which must have space for their live bytes.
    pub(super) fn new(registry: &Registry, mut sources: Vec<u64>, free: FreeFile, store_id: u64) -> Self {
        sources.sort_unstable();

        let mut pieces = Vec::new();
        let mut table_bytes = 0;
        for log in registry.all() {
            for span in log.state.lock().contents.spans.iter() {
                if let Locations::Table { offset, .. } = span.locations
                    && sources.binary_search(&span.segment.salt).is_ok()
                {
                    pieces.push(Piece {
                        log: Arc::clone(&log),
                        source: Arc::clone(&span.segment),
                        indexes: span.indexes.clone(),
                        payload_bytes: span.payload_bytes,
                        source_row: offset,
                        table_offset: table_bytes,
                    });
                    table_bytes += span.count() * ROW_BYTES;
                }
            }
        }

        let target = Segment::new(free.number, random_id(), free.size);
        let lineage = Some(Lineage { store_id, predecessor: 0 });
        let header = Header { sequence: 0, salt: target.salt, size: target.size, lineage };
        let table_start = target.size - table_bytes;
        Self {
            free,
            file: None,
            target: Arc::new(target),
            sources,
            pieces,
            table_start,
            position: 0,
            copied_entries: 0,
            copied_bytes: 0,
            payloads: Output { offset: 0, bytes: header.encode() },
            rows: Output { offset: table_start, bytes: Vec::new() },
            is_synced: false,
        }
    }

    /// Returns `true` if all entries are copied and synced.
    pub(super) fn is_finished(&self) -> bool {
        self.is_synced
    }

    /// Copies the next entries, and syncs the target after the last. After an error, the merge must be abandoned.
    pub(super) fn step(&mut self, files: &Files) -> Result<(), MergeError> {
        while self.position < self.pieces.len() && self.buffered_bytes() < STEP_BYTES {
            let entries = self.read_entries(files)?;
            self.buffer(&entries);
        }
        self.write(files).map_err(MergeError::Other)
    }

    fn buffered_bytes(&self) -> u64 {
        (self.payloads.bytes.len() + self.rows.bytes.len()) as u64
    }

    /// Reads the next entries of the current piece.
    fn read_entries(&self, files: &Files) -> Result<Vec<LogEntry>, MergeError> {
        let Piece { log, source, indexes, payload_bytes, source_row, .. } = &self.pieces[self.position];
        let start = indexes.start + self.copied_entries;
        let end = indexes.end.min(start.saturating_add(STEP_BYTES / ROW_BYTES));
        let first_row = source_row + self.copied_entries * ROW_BYTES;

        let unreadable = |error: StoreError| {
            let index = if let StoreError::Damaged(damage) = &error { damage.index() } else { None };
            MergeError::Source {
                salt: source.salt,
                log: Arc::clone(log),
                index: index.unwrap_or(start),
                error,
            }
        };
        let fetch = Fetch::from_table(&log.name, source, first_row, start..end, to_usize(STEP_BYTES));
        let collector = fetch.finish(files).map_err(|error| match error {
            StoreError::TooManyFiles => MergeError::Other(error),
            error => unreadable(error),
        })?;

        // No checksum covers the sums in the rows, from which the size of a truncated span is measured.
        if self.copied_bytes + collector.bytes() as u64 > *payload_bytes {
            let damage = Damage::new(file_name(source.number), "the table understates the size of entries");
            return Err(unreadable(StoreError::Damaged(damage)));
        }
        Ok(collector.entries)
    }

    fn buffer(&mut self, entries: &[LogEntry]) {
        for LogEntry { payload, .. } in entries {
            let offset = self.payloads.end();
            let length = to_u32(payload.len() as u64);
            let location = Location { offset: to_u32(offset), length, checksum: crc32fast::hash(payload) };

            let row = Row { location, bytes_before: to_u32(offset - CONTENT_OFFSET) };
            self.target.encode_row(self.rows.end(), row, &mut self.rows.bytes);
            self.payloads.bytes.extend_from_slice(payload);
            self.copied_bytes += u64::from(length);
        }
        assert!(self.payloads.end() <= self.table_start, "the target has space for the live bytes");

        self.copied_entries += entries.len() as u64;
        let indexes = &self.pieces[self.position].indexes;
        if self.copied_entries == indexes.end - indexes.start {
            self.position += 1;
            self.copied_entries = 0;
            self.copied_bytes = 0;
        }
    }

    fn write(&mut self, files: &Files) -> Result<(), StoreError> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(files.get(self.target.number).map_err(write_error("could not open a file"))?),
        };
        self.payloads.flush(file)?;
        self.rows.flush(file)?;

        if self.position == self.pieces.len() {
            file.sync().map_err(sync_error)?;
            self.is_synced = true;
        }
        Ok(())
    }

    /// Points the logs to the copies of their entries.
    pub(super) fn install(self) {
        for Piece { log, source, indexes, table_offset, .. } in &self.pieces {
            let first_row = self.table_start + table_offset;
            log.state.lock().contents.spans.relocate(source, indexes, &self.target, first_row);
        }
    }
}
