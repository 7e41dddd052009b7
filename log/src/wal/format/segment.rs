//! Segments: the preallocated, reusable files that all logs write to.
//!
//! A segment has two copies of its [`Header`], a record with a snapshot, and the records of its commits. When the
//! next segment starts, it is *sealed*: a table with a row for each live entry is written to its end.
//!
//! Compaction writes *packed* segments, which have only the header, payloads and the table.
//!
//! A row has four 32-bit fields: the entry's offset, its length, its masked checksum, and the sum of the lengths in
//! all earlier rows. The mask depends on the [table's key](Segment::table_key) and on the row's offset, so a zeroed,
//! stale or misplaced row fails the entry's checksum.

use std::io;

use bytes::{Buf, BufMut};
use folio_sync::atomic::{AtomicU64, Ordering};

use super::{MAGIC, PAGE_BYTES, decode_fields, encode_fields, to_u32};
use crate::storage::layer::random_id;
use crate::wal::files::{AnyFile, read_padded};

const HEADER_BYTES: usize = 56;
/// The size of a header without a lineage.
const OLD_HEADER_BYTES: usize = 40;
/// The offset of the snapshot in a new segment, or of the payloads in a packed one.
pub(crate) const CONTENT_OFFSET: u64 = 2 * HEADER_BYTES as u64;
pub(crate) const ROW_BYTES: u64 = 16;
pub(crate) const MIN_SEGMENT_BYTES: u64 = 32 << 10;
pub(crate) const MAX_SEGMENT_BYTES: u64 = (1 << 32) - PAGE_BYTES;

/// The start of a segment: the magic number, these fields and their checksum, with 64 bits each.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    /// Counts the segments of the store, and is 0 in a packed one. Files are reused, so their numbers have no order.
    pub(crate) sequence: u64,
    /// A random number that tells this segment's records from earlier contents of the file, and from payloads.
    pub(crate) salt: u64,
    pub(crate) size: u64,
    /// `None` in formats 2 and 3.
    pub(crate) lineage: Option<Lineage>,
}

/// What ties a segment to the other files of its store.
#[derive(Clone, Copy)]
pub(crate) struct Lineage {
    /// A random number, which copies of the store share.
    pub(crate) store_id: u64,
    /// The salt of the segment that the head named when this one was started, or 0.
    pub(crate) predecessor: u64,
}

impl Header {
    pub(crate) fn encode(self) -> Vec<u8> {
        let Lineage { store_id, predecessor } = self.lineage.expect("only the current format is written");
        encode_fields(&[MAGIC, self.sequence, self.salt, self.size, store_id, predecessor]).repeat(2)
    }

    /// Returns the first intact copy of the file's header, if any.
    pub(crate) fn read(file: &AnyFile) -> io::Result<Option<Self>> {
        let mut bytes = [0; 2 * HEADER_BYTES];
        read_padded(file, 0, &mut bytes)?;

        let current = bytes.chunks(HEADER_BYTES).find_map(|copy| match decode_fields(copy)? {
            [MAGIC, sequence, salt, size @ ..=MAX_SEGMENT_BYTES, store_id, predecessor] => {
                Some(Self { sequence, salt, size, lineage: Some(Lineage { store_id, predecessor }) })
            }
            _ => None,
        });
        let decode_old = |copy| match decode_fields(copy)? {
            [MAGIC, sequence, salt, size @ ..=MAX_SEGMENT_BYTES] => {
                Some(Self { sequence, salt, size, lineage: None })
            }
            _ => None,
        };
        Ok(current.or_else(|| bytes.chunks(OLD_HEADER_BYTES).find_map(decode_old)))
    }

    pub(crate) fn snapshot_offset(self) -> u64 {
        if self.lineage.is_some() { CONTENT_OFFSET } else { 2 * OLD_HEADER_BYTES as u64 }
    }
}

/// Returns the size of a packed segment with entries of this weight.
pub(crate) fn packed_size(live_bytes: u64) -> u64 {
    (CONTENT_OFFSET + live_bytes).next_multiple_of(PAGE_BYTES)
}

/// The location and the checksum of an entry in its segment.
#[derive(Clone, Copy)]
pub(crate) struct Location {
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) checksum: u32,
}

impl Location {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }
}

/// A row of a sealed segment's table.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(crate) location: Location,
    pub(crate) bytes_before: u32,
}

/// One use of a file. The file is not reused while a span or a read refers to its segment.
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) salt: u64,
    pub(crate) size: u64,
    /// A random number that is stored only in later snapshots.
    ///
    /// Two copies of a store can fill the same segment with different entries, but seal it with different keys.
    pub(crate) table_key: u32,
    /// The weight of the spans in this segment. Only the writer uses it, so all orderings are Relaxed.
    live_bytes: AtomicU64,
}

impl Segment {
    /// Returns a segment whose table is yet to be written.
    pub(crate) fn new(number: u64, salt: u64, size: u64) -> Self {
        Self::sealed(number, salt, size, to_u32(random_id() >> 32))
    }

    pub(crate) fn sealed(number: u64, salt: u64, size: u64, table_key: u32) -> Self {
        Self { number, salt, size, table_key, live_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    /// Records that the weight of one span has changed from `before` to `after`.
    pub(crate) fn reweigh(&self, before: u64, after: u64) {
        self.live_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Encodes a row that will be stored at `offset`.
    pub(crate) fn encode_row(&self, offset: u64, row: Row, out: &mut Vec<u8>) {
        out.put_u32_le(row.location.offset);
        out.put_u32_le(row.location.length);
        out.put_u32_le(row.location.checksum ^ self.row_mask(offset));
        out.put_u32_le(row.bytes_before);
    }

    /// Decodes the row that was read from `offset`.
    pub(crate) fn decode_row(&self, offset: u64, mut bytes: &[u8]) -> Row {
        let location = Location {
            offset: bytes.get_u32_le(),
            length: bytes.get_u32_le(),
            checksum: bytes.get_u32_le() ^ self.row_mask(offset),
        };
        Row { location, bytes_before: bytes.get_u32_le() }
    }

    /// Never returns 0, because a row of zeros would then describe an intact, empty entry.
    fn row_mask(&self, offset: u64) -> u32 {
        (self.table_key ^ to_u32(offset)) | 1
    }
}
