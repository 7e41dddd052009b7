//! Writing records to the newest segment.

use std::io;

use super::{sync_error, write_error};
use crate::storage::StoreError;
use crate::storage::layer::StoreFile;
use crate::wal::change::Edit;
use crate::wal::files::AnyFile;
use crate::wal::format::head::{Head, State};
use crate::wal::format::record::{
    ALIGN, END_MARK_BYTES, HEADERS_BYTES, Header, decode_start, encode_end_marks,
};
use crate::wal::format::segment::{self, ROW_BYTES, Segment};
use crate::wal::format::snapshot::UsedSegment;
use crate::wal::format::{PAGE_BYTES, VERSION, page_end, to_usize, watermark};

/// A large record is written in pieces of this size, so that the disk stores one while the next is copied.
const PIECE_BYTES: u64 = 256 << 10;

/// The summary of a batch with millions of entries can make the buffer far larger than later records need.
const MAX_RETAINED_BUFFER_BYTES: usize = 4 << 20;

/// Unsynced records are moved to the disk in pieces of this size, so that their sync has little left to do.
const WRITEBACK_BYTES: u64 = 1 << 20;

/// Zeros are written ahead of records below this size. For larger ones, writing twice costs more than it saves.
const MAX_PREFILLED_RECORD_BYTES: u64 = 32 << 10;
/// The zeros cover this many records like the last, within the two bounds. Their sync can take a few milliseconds.
const PREFILLED_RECORDS: u64 = 64;
const MIN_PREFILL_BYTES: u64 = 256 << 10;
const MAX_PREFILL_BYTES: u64 = 1 << 20;
/// Larger writes of zeros would make Linux cache the file in units that are slower to sync.
static ZEROS: [u8; 32 << 10] = [0; 32 << 10];

pub(crate) struct ActiveSegment {
    pub(crate) used: UsedSegment,
    /// `None` in a store that has no intact segment.
    file: Option<AnyFile>,
    sequence: u64,
    /// Whether the segment has the current format. No record is added to any other.
    is_current_format: bool,
    /// The offset after the last record.
    pub(crate) end: u64,
    /// The offset up to which the records are synced.
    pub(crate) synced: u64,
    /// The offset up to which the writeback of unsynced records has been started.
    writeback_end: u64,
    /// The number of entries in the segment, each of which needs space for its row.
    pub(crate) entry_count: u64,
    /// Set if no record may follow, because the segment is damaged, or because its successor may exist.
    pub(crate) is_retired: bool,
    /// The offset up to which the blocks of the file are known to have been written, in any use of it.
    pub(super) written_end: u64,
    /// Where the watermark is stored, or `None` in a segment of format 2.
    pub(crate) watermark_position: Option<u64>,
    /// The last watermark that this process has written for a record.
    watermark: Option<u64>,
    /// Set while the disk may lack the end marks, or have a refused or torn record in their place.
    pub(crate) needs_end_marks: bool,
    buffer: Vec<u8>,
}

impl ActiveSegment {
    /// Returns a segment that ends after its `snapshot`.
    pub(crate) fn new(segment: Segment, file: AnyFile, header: segment::Header, snapshot: Header) -> Self {
        let end = header.snapshot_offset() + snapshot.record_bytes();
        Self {
            used: UsedSegment::new(segment),
            file: Some(file),
            sequence: header.sequence,
            is_current_format: header.lineage.is_some(),
            end,
            synced: end,
            watermark_position: watermark::position(header.snapshot_offset(), snapshot),
            is_retired: false,
            ..Self::none()
        }
    }

    /// Returns a stand-in without space, for a store that has no intact segment.
    pub(crate) fn none() -> Self {
        Self {
            used: UsedSegment::new(Segment::new(0, 0, 0)),
            file: None,
            sequence: 0,
            is_current_format: false,
            end: 0,
            synced: 0,
            writeback_end: 0,
            entry_count: 0,
            is_retired: true,
            written_end: 0,
            watermark_position: None,
            watermark: None,
            needs_end_marks: false,
            buffer: Vec::new(),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.used.segment.size
    }

    /// Returns the space for further records and their rows.
    pub(super) fn remaining_bytes(&self) -> u64 {
        if self.is_retired { 0 } else { self.size().saturating_sub(self.end + self.entry_count * ROW_BYTES) }
    }

    /// Returns `true` if a record can follow that takes `bytes` with its rows.
    pub(super) fn can_take(&self, bytes: u64) -> bool {
        self.is_current_format && self.remaining_bytes() >= bytes
    }

    pub(super) fn head(&self, state: State) -> Head {
        let Segment { number, salt, .. } = *self.used.segment;
        Head { format: VERSION, number, sequence: self.sequence, salt, synced: self.synced, state }
    }

    pub(crate) fn file(&self) -> &AnyFile {
        self.file.as_ref().expect("a segment with space or entries has a file")
    }

    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.file().sync().map_err(sync_error)?;
        self.synced = self.end;
        Ok(())
    }

    /// Raises the watermark for the next record, if that is the first after a sync and the head's `state` requires it.
    pub(super) fn raise_watermark(&mut self, state: State) -> Result<(), StoreError> {
        let is_in_new_page = self.watermark.is_none_or(|last| self.end >= page_end(last));
        if self.synced == self.end && (is_in_new_page || state == State::Unsynced) {
            self.write_watermark(self.end).map_err(write_error("could not write to a file"))?;
            self.watermark = Some(self.end);
        }
        Ok(())
    }

    /// Writes a record with the payloads of `edits`, without a sync, and returns its offset.
    pub(super) fn append(
        &mut self,
        mut header: Header,
        summary: &[u8],
        edits: &[&Edit],
    ) -> Result<u64, StoreError> {
        header.unsynced_bytes = self.end - self.synced;
        if let Err(error) =
            self.write(header, summary, edits).map_err(write_error("could not write to a file"))
        {
            if error.is_retryable() && self.may_have_next_header() {
                self.needs_end_marks = true;
                match self.ensure_end_marks() {
                    // Until it is undone, the record could survive a crash.
                    Err(undo) if undo.is_retryable() => return Err(StoreError::Dropped),
                    undone => undone?,
                }
            }
            return Err(error);
        }

        let offset = self.end;
        self.end += header.record_bytes();
        self.entry_count += edits.iter().map(|edit| edit.operation.entry_count()).sum::<u64>();
        Ok(offset)
    }

    /// Starts moving the full pages of unsynced records to the disk, once there are enough.
    pub(super) fn start_writeback(&mut self) {
        let start = self.writeback_end.max(self.synced);
        if self.end >= start + WRITEBACK_BYTES {
            self.writeback_end = self.end - self.end % PAGE_BYTES;
            self.file().start_writeback(start..self.writeback_end);
        }
    }

    /// Returns `false` if a failed write has not stored its start, so that nothing needs to be erased.
    fn may_have_next_header(&self) -> bool {
        let mut start = [0; 8];
        self.file().read_at(self.end, &mut start).is_err()
            || decode_start(self.used.segment.salt, start).is_some()
    }

    /// Makes the end marks durable, which erases the start of any refused or torn record.
    pub(super) fn ensure_end_marks(&mut self) -> Result<(), StoreError> {
        if self.needs_end_marks {
            self.mark_end().map_err(write_error("could not mark the end of a file"))?;
            self.sync()?;
            self.needs_end_marks = false;
        }
        Ok(())
    }

    /// Returns `false` if no record can follow, in which case the table may have overwritten the end marks.
    pub(crate) fn has_room_for_record(&self) -> bool {
        self.remaining_bytes() >= HEADERS_BYTES
    }

    /// Writes end marks up to the end of the page, and over both copies of any header.
    fn mark_end(&self) -> io::Result<()> {
        let marks_end = page_end(self.end).max(self.end + HEADERS_BYTES);
        let mut bytes = Vec::new();
        encode_end_marks(self.used.segment.salt, self.end..marks_end, &mut bytes);
        self.file().write_at(self.end, &bytes)
    }

    /// Completes `buffer`, which will be written at `offset`, after the last byte of a record.
    pub(super) fn finish_write(&self, offset: u64, buffer: &mut Vec<u8>) {
        let end = (offset + buffer.len() as u64).next_multiple_of(ALIGN);
        buffer.resize(to_usize(end - offset), 0);

        // The first write to a page fills it with marks. That also saves reading the rest of the page from the disk.
        if end >= offset.next_multiple_of(PAGE_BYTES) {
            encode_end_marks(self.used.segment.salt, end..page_end(end).min(self.size()), buffer);
        }
    }

    /// Sets the watermark to `synced`, unless the segment has format 2.
    pub(super) fn write_watermark(&self, synced: u64) -> io::Result<()> {
        let Some(position) = self.watermark_position else { return Ok(()) };
        self.file().write_at(position, watermark::encode(self.used.segment.salt, synced).as_flattened())
    }

    fn write(&mut self, header: Header, summary: &[u8], edits: &[&Edit]) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut offset = self.end;
        buffer.clear();
        header.encode(self.used.segment.salt, offset, summary, &mut buffer);

        let is_large = header.record_bytes() > PIECE_BYTES;
        for edit in edits {
            let mut rest = &edit.operation.payloads.bytes[..];
            loop {
                let position = offset + buffer.len() as u64;
                let piece_end = (position + 1).next_multiple_of(PIECE_BYTES);
                let length = to_usize(piece_end - position);
                if !is_large || rest.len() <= length {
                    break;
                }

                self.write_piece(offset, &mut buffer, &rest[..length])?;
                rest = &rest[length..];
                offset = piece_end;
            }
            buffer.extend_from_slice(rest);
        }

        self.finish_write(offset, &mut buffer);
        self.file().write_at(offset, &buffer)?;

        if buffer.capacity() <= MAX_RETAINED_BUFFER_BYTES {
            self.buffer = buffer;
        }
        Ok(())
    }

    /// Writes and empties `buffer`, followed by `payload`, and starts moving both to the disk.
    fn write_piece(&self, offset: u64, buffer: &mut Vec<u8>, payload: &[u8]) -> io::Result<()> {
        let mut piece = payload;
        if !buffer.is_empty() {
            buffer.extend_from_slice(payload);
            piece = buffer;
        }

        self.file().write_at(offset, piece)?;
        self.file().start_writeback(offset..offset + piece.len() as u64);
        buffer.clear();
        Ok(())
    }

    /// Writes zeros ahead of the last record, if that is small and has reached new blocks.
    ///
    /// The first write to a preallocated block changes the file's extents, which a sync must also persist. That can
    /// double the time of a small commit. The zeros make one such change serve many commits.
    pub(super) fn prefill(&mut self, record_bytes: u64) {
        let mut offset = (self.end + END_MARK_BYTES).next_multiple_of(PAGE_BYTES);
        if offset <= self.written_end || record_bytes >= MAX_PREFILLED_RECORD_BYTES {
            return;
        }

        let bytes = (PREFILLED_RECORDS * record_bytes).clamp(MIN_PREFILL_BYTES, MAX_PREFILL_BYTES);
        self.written_end = (offset + bytes).next_multiple_of(PAGE_BYTES).min(self.size());
        while offset < self.written_end {
            let end = (offset + 1).next_multiple_of(ZEROS.len() as u64).min(self.written_end);

            // The segment is valid without the zeros.
            if self.file().write_at(offset, &ZEROS[..to_usize(end - offset)]).is_err() {
                return;
            }
            offset = end;
        }
    }
}
