//! The format of a durable cursor in the metadata store.
//!
//! # Keys
//! `id` identifies the managed ledger. Numbers in keys are fixed-width hexadecimal.
//!
//! | Key | Value |
//! |---|---|
//! | `cursors/{id}/0000/{name}` | The *head* |
//! | `cursors/{id}/{piece}/{name}` | A *piece*: overflow from the head, numbered from 1 |
//! | `cursors/{id}/fence/{epoch}` | A *fence*, whose presence stops that epoch's owner from writing cursors |
//!
//! The head and its pieces are written atomically, on condition that the owner's epoch has no fence. A new
//! owner writes a fence if its takeover of the cursors meets a conflict, and removes it once it has rewritten
//! all heads.
//!
//! # Head
//! | Encoding | Field |
//! |---|---|
//! | 1 byte | Format version |
//! | varint | Epoch of the owner |
//! | varint | Revision, incremented for each write |
//! | 2 varints | Ledger ID and entry ID of the first unacknowledged entry |
//! | properties | Cursor properties |
//! | properties | Mark properties |
//! | varint | Number of pieces |
//! | remaining bytes | Individual acknowledgements, continued in the pieces |
//!
//! # Individual acknowledgements
//! This section may be empty if there are none. Otherwise it contains:
//!
//! 1. The number of bitmaps, as a varint.
//! 2. For each bitmap, three varints (ledger ID, upper 32 bits of the entry IDs, length in bytes), then a
//!    roaring bitmap in its [portable format](https://github.com/RoaringBitmap/RoaringFormatSpec).
//! 3. The number of partially acknowledged entries, as a varint.
//! 4. For each such entry, three varints (ledger ID, entry ID, number of words), then its ack set as
//!    little-endian 64-bit words. A set bit is an unacknowledged message.
//!
//! See [`crate::encoding`] for varints, strings and properties.

use bytes::Bytes;
use roaring::RoaringBitmap;

use super::acks::{Acks, BatchAck};
use super::error::CursorError;
use crate::encoding::{
    Properties, put_properties, put_varint, read_properties, read_varint, read_varint_i64,
};
use crate::managed::LedgerSpans;
use crate::position::Position;
use crate::storage::{Change, Expected, MAX_KEY_BYTES, MAX_VALUE_BYTES};

/// The format version that this release writes.
pub(crate) const VERSION: u8 = 1;

/// The maximum length of a cursor name, in bytes.
pub const MAX_CURSOR_NAME_BYTES: usize = 400;

/// The maximum total size of a cursor's properties, in bytes.
///
/// Each property counts as the length of its name and value plus 6 bytes. The limit applies separately to the
/// cursor properties and the mark properties.
pub const MAX_PROPERTIES_BYTES: usize = 24 * 1024;

/// Checks `properties` against the size limit, which ensures that both property maps fit into the head.
pub(crate) fn check_properties(properties: &Properties) -> Result<(), CursorError> {
    // Allow 3 bytes for each of the two length prefixes.
    let bytes = properties.iter().map(|(name, value)| name.len() + value.len() + 6).sum();
    if bytes > MAX_PROPERTIES_BYTES { Err(CursorError::TooLarge { bytes }) } else { Ok(()) }
}

/// The length of the part of a key that precedes the cursor name.
const KEY_PREFIX_LEN: usize = "cursors/0123456789abcdef/0000/".len();
const _: () = assert!(KEY_PREFIX_LEN + MAX_CURSOR_NAME_BYTES <= MAX_KEY_BYTES);

/// The highest piece number that a key can represent.
const MAX_PIECES: usize = 0xffff;

/// An exclusive bound on the upper 32 bits of a stored entry ID. No real ledger reaches it.
const HIGH_BITS_LIMIT: u32 = 1 << 20;

/// An upper bound on the size of the varints that precede a bitmap or an ack set.
const MAX_HEADER_BYTES: usize = 32;

/// Returns the prefix of all cursor keys of managed ledger `id`.
pub(crate) fn cursor_key_prefix(id: u64) -> String {
    format!("cursors/{id:016x}/")
}

/// Returns the key of a piece. Piece 0 is the head.
pub(crate) fn cursor_key(id: u64, name: &str, piece: usize) -> String {
    format!("cursors/{id:016x}/{piece:04x}/{name}")
}

/// Returns the key whose presence stops the owner of `epoch` from writing cursors.
pub(crate) fn cursor_fence_key(id: u64, epoch: u64) -> String {
    format!("{}fence/{epoch:016x}", cursor_key_prefix(id))
}

/// Parses the key of a head or piece into the managed ledger ID, the piece number and the cursor name.
pub(crate) fn parse_cursor_key(key: &str) -> Option<(u64, usize, &str)> {
    let (before, name) = key.split_at_checked(KEY_PREFIX_LEN)?;
    let (id, piece) = before.strip_prefix("cursors/")?.strip_suffix('/')?.split_once('/')?;
    Some((u64::from_str_radix(id, 16).ok()?, usize::from_str_radix(piece, 16).ok()?, name))
}

/// The fields of a stored cursor that precede its individual acknowledgements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CursorHead {
    pub(crate) epoch: u64,
    pub(crate) revision: u64,
    /// The ledger ID and entry ID of the first unacknowledged entry.
    pub(crate) first_unacked: (i64, i64),
    pub(crate) properties: Properties,
    pub(crate) mark_properties: Properties,
    pub(crate) pieces: usize,
}

impl CursorHead {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        let (ledger, entry) = self.first_unacked;
        for number in [self.epoch, self.revision, ledger.cast_unsigned(), entry.cast_unsigned()] {
            put_varint(&mut out, number);
        }
        put_properties(&mut out, &self.properties);
        put_properties(&mut out, &self.mark_properties);
        put_varint(&mut out, self.pieces as u64);
        out
    }

    /// Decodes a head, and returns it with the start of the encoded acknowledgements.
    ///
    /// Returns `None` if the value is malformed or has another format version.
    pub(crate) fn decode(value: &[u8]) -> Option<(Self, &[u8])> {
        let (&VERSION, mut rest) = value.split_first()? else { return None };
        let from = &mut rest;
        let head = Self {
            epoch: read_varint(from)?,
            revision: read_varint(from)?,
            first_unacked: (read_varint_i64(from)?, read_varint_i64(from)?),
            properties: read_properties(from)?,
            mark_properties: read_properties(from)?,
            pieces: usize::try_from(read_varint(from)?).ok()?,
        };
        Some((head, rest))
    }

    /// Returns the metadata changes that store this head and `encoded_acks`, and updates `self.pieces`.
    ///
    /// The head comes first. It can exceed the value size limit if the properties are too large. Obsolete
    /// pieces up to number `previous_pieces` are deleted.
    pub(crate) fn build_changes(
        &mut self,
        (id, name): (u64, &str),
        expected: Expected,
        deleted: &Bytes,
        before: usize,
    ) -> Vec<Change> {
        // Measure the head with the longest possible piece count.
        self.pieces = MAX_PIECES;
        let room = MAX_VALUE_BYTES.saturating_sub(self.encode().len());
        let inside = room.min(deleted.len());
        let pieces = deleted[inside..].chunks(MAX_VALUE_BYTES);
        self.pieces = pieces.len();
        let head = [&self.encode(), &deleted[..inside]].concat().into();
        let pieces = pieces.map(|piece| Some(deleted.slice_ref(piece)));
        let gone = (self.pieces..before).map(|_| None);
        let expected = std::iter::once(expected).chain(std::iter::repeat(Expected::Any));
        let values = std::iter::once(Some(head)).chain(pieces).chain(gone);
        let change =
            |(number, (expected, value))| Change { key: cursor_key(id, name, number), expected, value };
        expected.zip(values).enumerate().map(change).collect()
    }
}

/// Encodes the individual and batch acknowledgements, omitting the highest positions to fit `max_bytes`.
///
/// Returns the encoding and the number of entries omitted.
pub(crate) fn encode_acks(acks: Acks, most: usize) -> (Bytes, u64) {
    if acks.individual_count() == 0 && acks.batch_acks().len() == 0 {
        return (Bytes::new(), 0);
    }
    let most = most.min(MAX_PIECES * MAX_VALUE_BYTES);
    let (mut bitmaps, mut out) = (0, Vec::new());
    let (mut count, mut parts) = (0, Vec::new());
    let mut left_out = 0;
    for (mut chunk, partly) in acks.into_chunks() {
        let base = chunk.base;
        let deleted = chunk.acked.flush_to_bitmap();
        deleted.optimize();
        // `ends` records where each batch acknowledgement ends in `batch_section`.
        let begin = parts.len();
        let mut ends = Vec::with_capacity(partly.len());
        for (offset, BatchAck { position, ack_set: left }) in partly {
            put_batch_ack(&mut parts, position, &left);
            ends.push((offset, parts.len()));
        }
        // Once one acknowledgement is omitted, all later ones are omitted too.
        let room = if left_out > 0 { 0 } else { most.saturating_sub(out.len() + begin + MAX_HEADER_BYTES) };
        while !(deleted.is_empty() && ends.is_empty())
            && deleted.serialized_size() + parts.len() - begin > room
        {
            // Cut at the median of the individual or the batch acknowledgements, whichever are more numerous.
            let half = u32::try_from(deleted.len() / 2).ok().filter(|_| deleted.len() >= ends.len() as u64);
            let end = match half.and_then(|half| deleted.select(half)) {
                Some(entry) => base + i64::from(entry),
                None => ends[ends.len() / 2].0,
            };
            if let Ok(entry) = u32::try_from((end - base).max(0)) {
                left_out += deleted.remove_range(entry..);
            }
            let fit = ends.partition_point(|&(offset, _)| offset < end);
            left_out += (ends.len() - fit) as u64;
            ends.truncate(fit);
            parts.truncate(ends.last().map_or(begin, |&(_, end)| end));
        }
        count += ends.len() as u64;
        if deleted.is_empty() {
            continue;
        }
        bitmaps += 1;
        put_bitmap(&mut out, chunk.ledger, chunk.high_bits, deleted);
    }
    (join_sections([(bitmaps, out), (count, parts)]), left_out)
}

fn put_bitmap(out: &mut Vec<u8>, ledger: i64, high: u32, bitmap: &RoaringBitmap) {
    for number in [ledger.cast_unsigned(), high.into(), bitmap.serialized_size() as u64] {
        put_varint(out, number);
    }
    bitmap.serialize_into(out).expect("writing to a vector cannot fail");
}

fn put_batch_ack(out: &mut Vec<u8>, position: Position, left: &[u64]) {
    for number in [position.ledger.cast_unsigned(), position.entry.cast_unsigned(), left.len() as u64] {
        put_varint(out, number);
    }
    out.extend(left.iter().flat_map(|word| word.to_le_bytes()));
}

/// Joins the encoded bitmaps and the encoded partly acknowledged entries, each preceded by their count.
fn join_sections(sections: [(u64, Vec<u8>); 2]) -> Bytes {
    let mut all = Vec::with_capacity(sections[0].1.len() + sections[1].1.len() + MAX_HEADER_BYTES);
    for (count, mut section) in sections {
        put_varint(&mut all, count);
        all.append(&mut section);
    }
    all.into()
}

/// Re-encodes valid acknowledgements with the entry IDs that `renumber` returns. `None` drops an entry.
#[cfg(not(any(loom, shuttle)))]
pub(crate) fn renumber_acks(kept: &[u8], renumber: impl Fn(Position) -> Option<i64>) -> Bytes {
    let mut ledgers = std::collections::BTreeMap::<i64, roaring::RoaringTreemap>::new();
    let (mut bitmaps, mut parts) = ((0, Vec::new()), (0, Vec::new()));
    decode_acks(kept, |deleted| match deleted {
        StoredAck::Entries(ledger, high, entries) => {
            let old =
                entries.iter().map(|low| Position { ledger, entry: i64::from(high) << 32 | i64::from(low) });
            ledgers.entry(ledger).or_default().extend(old.filter_map(&renumber).map(i64::cast_unsigned));
        }
        StoredAck::BatchIndexes(position, left) => {
            if let Some(entry) = renumber(position) {
                parts.0 += 1;
                put_batch_ack(&mut parts.1, Position { entry, ..position }, &left);
            }
        }
    });
    for (ledger, entries) in ledgers {
        for (high, bitmap) in entries.bitmaps() {
            bitmaps.0 += 1;
            put_bitmap(&mut bitmaps.1, ledger, high, bitmap);
        }
    }
    join_sections([bitmaps, parts])
}

/// One decoded item of a cursor's individual acknowledgements.
enum StoredAck {
    /// A ledger ID, the upper 32 bits of the acknowledged entry IDs, and the set of their lower 32 bits.
    Entries(i64, u32, RoaringBitmap),
    /// A partially acknowledged entry and its ack set.
    BatchIndexes(Position, Vec<u64>),
}

/// Applies encoded acknowledgements to `acks`, for the entries that exist before offset `end`.
///
/// Returns `false` if the encoding is malformed.
pub(crate) fn restore_acks(acks: &mut Acks, segments: &LedgerSpans, end: i64, kept: &[u8]) -> bool {
    let restored = decode_acks(kept, |deleted| match deleted {
        StoredAck::Entries(ledger, high, deleted) => {
            // A trimmed ledger precedes the first unacknowledged entry, so its bitmap is not needed.
            if let Some(segment) = segments.by_ledger_id(ledger) {
                acks.restore(segment, end, high, deleted);
            }
        }
        StoredAck::BatchIndexes(position, left) => {
            if let Some(offset) = segments.exact_offset(position).filter(|&offset| offset < end) {
                acks.ack_batch_indexes(offset, &left, segments.span_at(offset));
            }
        }
    });
    restored.is_some()
}

/// Returns the number of fully acknowledged entries in `encoded`, or `None` if it is malformed.
#[cfg(not(any(loom, shuttle)))]
pub(crate) fn count_acks(kept: &[u8]) -> Option<u64> {
    let mut count = 0;
    decode_acks(kept, |deleted| {
        if let StoredAck::Entries(_, _, deleted) = deleted {
            count += deleted.len();
        }
    })?;
    Some(count)
}

fn decode_acks(mut kept: &[u8], mut see: impl FnMut(StoredAck)) -> Option<()> {
    if kept.is_empty() {
        return Some(());
    }
    let from = &mut kept;
    for _ in 0..read_varint(from)? {
        let (ledger, high) = (
            read_varint_i64(from)?,
            u32::try_from(read_varint(from)?).ok().filter(|&high| high < HIGH_BITS_LIMIT)?,
        );
        let bytes = usize::try_from(read_varint(from)?).ok()?;
        let (bitmap, rest) = from.split_at_checked(bytes)?;
        *from = rest;
        see(StoredAck::Entries(ledger, high, RoaringBitmap::deserialize_from(bitmap).ok()?));
    }
    for _ in 0..read_varint(from)? {
        let position = Position { ledger: read_varint_i64(from)?, entry: read_varint_i64(from)? };
        let bytes = usize::try_from(read_varint(from)?).ok()?.checked_mul(8)?;
        let (words, rest) = from.split_at_checked(bytes)?;
        *from = rest;
        let words = words
            .chunks_exact(8)
            .map(|word| u64::from_le_bytes(word.try_into().expect("chunks are 8 bytes")));
        see(StoredAck::BatchIndexes(position, words.collect()));
    }
    kept.is_empty().then_some(())
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
