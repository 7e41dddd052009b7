//! Records, each of which holds one commit or a snapshot.
//!
//! A record is its [`Header`] twice, its *summary* twice, its payloads, and padding to a multiple of 8 bytes. The
//! second copies tell which log a damaged byte belongs to, wherever it is.
//!
//! A record says how far its segment was synced when it was written. It thus proves that any damage before that offset
//! is no torn write. Unless changes have skipped their sync, that is the offset of the record itself.
//!
//! The rest of the last record's page is filled with [end marks](end_mark), which later records overwrite. Without
//! them, records that a disk has erased would look like free space, or like the missing part of a torn write.
//!
//! The summary of a commit has a [`Section`] for each changed log. Its integers are varints, except the checksums.
//!
//! | Item | Fields |
//! |---|---|
//! | Section | The log's name, the offset of its previous record, the number of operations |
//! | Operation | Its [`Kind`], its index, the number of payloads |
//! | Payload | Its length, its 32-bit checksum |

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use folio_sync::Arc;

use super::{to_u32, to_usize};
use crate::encoding::{put_string, put_varint, read_string, read_varint};
use crate::wal::change::Edit;
use crate::wal::operation::{Digest, Digests, Kind, Operation, Payloads};

pub(crate) const HEADER_BYTES: usize = 24;
/// The size of both copies of the header.
pub(crate) const HEADERS_BYTES: u64 = 2 * HEADER_BYTES as u64;
pub(crate) const ALIGN: u64 = 8;
pub(crate) const END_MARK_BYTES: u64 = 8;

/// Returns the bytes which prove that no record was written at `offset`. They never equal the salt.
pub(crate) fn end_mark(salt: u64, offset: u64) -> [u8; 8] {
    (!salt ^ offset).to_le_bytes()
}

/// Encodes the end marks that fill `offsets`.
pub(crate) fn encode_end_marks(salt: u64, offsets: Range<u64>, out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + to_usize(offsets.end.saturating_sub(offsets.start)), 0);

    let (marks, _) = out[start..].as_chunks_mut();
    for (mark, position) in marks.iter_mut().zip(0..) {
        *mark = end_mark(salt, offsets.start + position * END_MARK_BYTES);
    }
}

/// Returns the [unsynced bytes](Header::unsynced_bytes) before a header that starts with `word`, if any can.
pub(crate) fn decode_start(salt: u64, word: [u8; 8]) -> Option<u32> {
    (u64::from_le_bytes(word) ^ salt).try_into().ok()
}

/// Stored as the segment's salt XOR the first field, the other fields with 32 bits each, and a checksum.
///
/// The checksum covers the salt itself and the other fields, and is stored XOR the offset XOR the first field.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    /// The size of the records just before this one that were not synced when it was written.
    pub(crate) unsynced_bytes: u64,
    pub(crate) summary_bytes: u64,
    pub(crate) payload_bytes: u64,
    pub(crate) summary_checksum: u32,
}

impl Header {
    pub(crate) fn new(summary: &[u8], payload_bytes: u64) -> Self {
        Self {
            unsynced_bytes: 0,
            summary_bytes: summary.len() as u64,
            payload_bytes,
            summary_checksum: crc32fast::hash(summary),
        }
    }

    /// Returns the distance from the start of the record to its payloads.
    pub(crate) fn payload_start(self) -> u64 {
        HEADERS_BYTES + 2 * self.summary_bytes
    }

    pub(crate) fn record_bytes(self) -> u64 {
        (self.payload_start() + self.payload_bytes).next_multiple_of(ALIGN)
    }

    /// Encodes the record at `offset` up to its payloads.
    pub(crate) fn encode(self, salt: u64, offset: u64, summary: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u64_le(salt);
        out.put_u32_le(to_u32(self.summary_bytes));
        out.put_u32_le(to_u32(self.payload_bytes));
        out.put_u32_le(self.summary_checksum);
        out.put_u32_le(crc32fast::hash(&out[start..]) ^ to_u32(offset ^ self.unsynced_bytes));
        (&mut out[start..]).put_u64_le(salt ^ self.unsynced_bytes);
        out.extend_from_within(start..);

        out.put_slice(summary);
        out.put_slice(summary);
    }

    /// Decodes one copy of the header of the record at `offset`, unless it is damaged or stale.
    pub(crate) fn decode(salt: u64, offset: u64, mut copy: [u8; HEADER_BYTES]) -> Option<Self> {
        let start = copy.first_chunk_mut()?;
        let unsynced_bytes = decode_start(salt, *start)?;
        *start = salt.to_le_bytes();

        let mut fields = &copy[8..];
        let header = Self {
            unsynced_bytes: unsynced_bytes.into(),
            summary_bytes: fields.get_u32_le().into(),
            payload_bytes: fields.get_u32_le().into(),
            summary_checksum: fields.get_u32_le(),
        };
        let checksum = crc32fast::hash(&copy[..HEADER_BYTES - 4]) ^ to_u32(offset) ^ unsynced_bytes;
        (fields.get_u32_le() == checksum && header.unsynced_bytes <= offset).then_some(header)
    }
}

/// The operations of one log in a commit.
pub(crate) struct Section {
    pub(crate) name: String,
    /// The offset of the last record or snapshot with this log, or `None` if the log was not stored.
    ///
    /// After unreadable records, this proves whether the log was in any of them. `None` is stored as 0.
    pub(crate) previous: Option<u64>,
    /// Their payloads have digests, but no bytes.
    pub(crate) operations: Vec<Operation>,
}

pub(crate) fn encode_section(name: &str, previous: Option<u64>, edits: &[&Edit], out: &mut Vec<u8>) {
    put_string(out, name);
    put_varint(out, previous.unwrap_or(0));
    put_varint(out, edits.len() as u64);

    for Edit { operation, .. } in edits {
        put_varint(out, operation.kind as u64);
        put_varint(out, operation.index);
        put_varint(out, operation.payloads.count());
        for digest in &operation.payloads.digests {
            put_varint(out, digest.length.into());
            out.put_u32_le(digest.checksum);
        }
    }
}

/// Decodes the summary of a commit. Returns `None` if it is invalid.
pub(crate) fn decode_sections(header: Header, mut summary: &[u8]) -> Option<Vec<Section>> {
    let input = &mut summary;
    let mut sections = Vec::new();
    while !input.is_empty() {
        sections.push(Section {
            name: read_string(input)?,
            previous: Some(read_varint(input)?).filter(|&offset| offset != 0),
            operations: (0..read_varint(input)?).map(|_| decode_operation(input)).collect::<Option<_>>()?,
        });
    }

    let operations = sections.iter().flat_map(|section| &section.operations);
    let payload_bytes: u64 = operations.map(|operation| operation.payloads.total_bytes()).sum();
    (payload_bytes == header.payload_bytes).then_some(sections)
}

fn decode_operation(input: &mut &[u8]) -> Option<Operation> {
    let code = read_varint(input)?;
    let kind = Kind::ALL.into_iter().find(|&kind| kind as u64 == code)?;
    let index = read_varint(input)?;
    let count = read_varint(input)?;
    index.checked_add(count)?;

    let mut digests = Digests::new();
    for _ in 0..count {
        let length = read_varint(input)?.try_into().ok()?;
        digests.push(Digest { length, checksum: input.try_get_u32_le().ok()? });
    }
    Some(Operation { kind, index, payloads: Arc::new(Payloads { bytes: Bytes::new(), digests }) })
}
