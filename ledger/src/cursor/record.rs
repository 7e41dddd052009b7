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
//! A reader merges repeated bitmaps and ack sets, and ignores those before the first unacknowledged entry. The
//! [journal](super::journal) relies on that. See [`crate::encoding`] for varints, strings and properties.

use bytes::Bytes;
use folio_log::storage::Position;
use roaring::RoaringBitmap;

use super::acks::{Acks, BatchAck};
use super::error::CursorError;
use crate::encoding::{
    Properties, put_properties, put_varint, read_properties, read_varint, read_varint_i64,
};
use crate::managed::LedgerSpans;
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

/// The property of an internal cursor, which can advance without delivering entries to a consumer.
///
/// After a repair, such a cursor does not release the rescued entries that it passes. The application chooses the
/// value.
#[doc(hidden)]
pub const INTERNAL_CURSOR_PROPERTY: &str = "folio.kind";

/// The name reserved for a cursor that stores the state of deduplication.
///
/// A repair treats this cursor as internal even without [`INTERNAL_CURSOR_PROPERTY`], which older stores lack.
#[doc(hidden)]
pub const DEDUPLICATION_CURSOR: &str = "folio.deduplication";

/// Returns `true` for the properties of an [internal cursor](INTERNAL_CURSOR_PROPERTY).
pub(crate) fn is_internal_cursor(properties: &Properties) -> bool {
    properties.contains_key(INTERNAL_CURSOR_PROPERTY)
}

/// Returns `true` if a cursor belongs to a consumer, and does not only track a broker's state.
pub(crate) fn is_consumer(name: &str, properties: &Properties) -> bool {
    name != DEDUPLICATION_CURSOR && !is_internal_cursor(properties)
}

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

pub(crate) const CURSOR_PREFIX: &str = "cursors/";

/// Returns the prefix of all cursor keys of managed ledger `id`.
pub(crate) fn cursor_key_prefix(id: u64) -> String {
    format!("{CURSOR_PREFIX}{id:016x}/")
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
    let (prefix, name) = key.split_at_checked(KEY_PREFIX_LEN)?;
    let (id, piece) = prefix.strip_prefix(CURSOR_PREFIX)?.strip_suffix('/')?.split_once('/')?;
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
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        let (ledger, entry) = self.first_unacked;
        for value in [self.epoch, self.revision, ledger.cast_unsigned(), entry.cast_unsigned()] {
            put_varint(&mut out, value);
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
        let input = &mut rest;
        let head = Self {
            epoch: read_varint(input)?,
            revision: read_varint(input)?,
            first_unacked: (read_varint_i64(input)?, read_varint_i64(input)?),
            properties: read_properties(input)?,
            mark_properties: read_properties(input)?,
            pieces: usize::try_from(read_varint(input)?).ok()?,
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
        encoded_acks: &Bytes,
        previous_pieces: usize,
    ) -> Vec<Change> {
        // Measure the head with the longest possible piece count.
        self.pieces = MAX_PIECES;
        let capacity = MAX_VALUE_BYTES.saturating_sub(self.encode().len());
        let inline_len = capacity.min(encoded_acks.len());
        let pieces = encoded_acks[inline_len..].chunks(MAX_VALUE_BYTES);
        self.pieces = pieces.len();

        let head = [&self.encode(), &encoded_acks[..inline_len]].concat().into();
        let pieces = pieces.map(|piece| Some(encoded_acks.slice_ref(piece)));
        let deletions = (self.pieces..previous_pieces).map(|_| None);
        let expected = std::iter::once(expected).chain(std::iter::repeat(Expected::Any));
        let values = std::iter::once(Some(head)).chain(pieces).chain(deletions);
        let change =
            |(piece, (expected, value))| Change { key: cursor_key(id, name, piece), expected, value };
        expected.zip(values).enumerate().map(change).collect()
    }
}

/// Encodes the individual and batch acknowledgements, omitting the highest positions to fit `max_bytes`.
///
/// Returns the encoding and the number of entries omitted.
pub(crate) fn encode_acks(acks: Acks, max_bytes: usize) -> (Bytes, u64) {
    if acks.individual_count() == 0 && acks.batch_acks().len() == 0 {
        return (Bytes::new(), 0);
    }

    let max_bytes = max_bytes.min(MAX_PIECES * MAX_VALUE_BYTES);
    let mut bitmaps = 0;
    let mut out = Vec::new();
    let mut count = 0;
    let mut batch_section = Vec::new();
    let mut omitted = 0;
    for (mut chunk, batch_acks) in acks.into_chunks() {
        let base = chunk.base;
        let bitmap = chunk.acked.flush_to_bitmap();
        bitmap.optimize();

        // `ends` records where each batch acknowledgement ends in `batch_section`.
        let begin = batch_section.len();
        let mut ends = Vec::with_capacity(batch_acks.len());
        for (offset, BatchAck { position, ack_set }) in batch_acks {
            put_batch_ack(&mut batch_section, position, &ack_set);
            ends.push((offset, batch_section.len()));
        }

        // Once one acknowledgement is omitted, all later ones are omitted too.
        let capacity =
            if omitted > 0 { 0 } else { max_bytes.saturating_sub(out.len() + begin + MAX_HEADER_BYTES) };
        while !(bitmap.is_empty() && ends.is_empty())
            && bitmap.serialized_size() + batch_section.len() - begin > capacity
        {
            // Cut at the median of the individual or the batch acknowledgements, whichever are more numerous.
            let half = u32::try_from(bitmap.len() / 2).ok().filter(|_| bitmap.len() >= ends.len() as u64);
            let end = match half.and_then(|half| bitmap.select(half)) {
                Some(entry) => base + i64::from(entry),
                None => ends[ends.len() / 2].0,
            };

            if let Ok(entry) = u32::try_from((end - base).max(0)) {
                omitted += bitmap.remove_range(entry..);
            }
            let fit = ends.partition_point(|&(offset, _)| offset < end);
            omitted += (ends.len() - fit) as u64;
            ends.truncate(fit);
            batch_section.truncate(ends.last().map_or(begin, |&(_, end)| end));
        }

        count += ends.len() as u64;
        if bitmap.is_empty() {
            continue;
        }
        bitmaps += 1;
        put_bitmap(&mut out, chunk.ledger, chunk.high_bits, bitmap);
    }

    (join_sections([(bitmaps, out), (count, batch_section)]), omitted)
}

pub(super) fn put_bitmap(out: &mut Vec<u8>, ledger: i64, high_bits: u32, bitmap: &RoaringBitmap) {
    for value in [ledger.cast_unsigned(), high_bits.into(), bitmap.serialized_size() as u64] {
        put_varint(out, value);
    }
    bitmap.serialize_into(out).expect("writing to a vector cannot fail");
}

pub(super) fn put_batch_ack(out: &mut Vec<u8>, position: Position, ack_set: &[u64]) {
    for value in [position.ledger.cast_unsigned(), position.entry.cast_unsigned(), ack_set.len() as u64] {
        put_varint(out, value);
    }
    out.extend(ack_set.iter().flat_map(|word| word.to_le_bytes()));
}

/// Joins the encoded bitmaps and the encoded partly acknowledged entries, each preceded by their count.
fn join_sections(sections: [(u64, Vec<u8>); 2]) -> Bytes {
    let mut joined = Vec::with_capacity(sections[0].1.len() + sections[1].1.len() + MAX_HEADER_BYTES);
    for (count, mut section) in sections {
        put_varint(&mut joined, count);
        joined.append(&mut section);
    }
    joined.into()
}

/// Re-encodes valid acknowledgements with the entry IDs that `renumber` returns. `None` drops an entry.
#[cfg(not(any(loom, shuttle)))]
pub(crate) fn renumber_acks(encoded: &[u8], renumber: impl Fn(Position) -> Option<i64>) -> Bytes {
    let mut ledgers = std::collections::BTreeMap::<i64, roaring::RoaringTreemap>::new();
    let mut bitmaps = (0, Vec::new());
    let mut batch_section = (0, Vec::new());
    decode_acks(encoded, |ack| match ack {
        StoredAck::Entries(ledger, high_bits, entries) => {
            let old = entries
                .iter()
                .map(|low| Position { ledger, entry: i64::from(high_bits) << 32 | i64::from(low) });
            ledgers.entry(ledger).or_default().extend(old.filter_map(&renumber).map(i64::cast_unsigned));
        }
        StoredAck::BatchIndexes(position, ack_set) => {
            if let Some(entry) = renumber(position) {
                batch_section.0 += 1;
                put_batch_ack(&mut batch_section.1, Position { entry, ..position }, &ack_set);
            }
        }
    });

    for (ledger, entries) in ledgers {
        for (high_bits, bitmap) in entries.bitmaps() {
            bitmaps.0 += 1;
            put_bitmap(&mut bitmaps.1, ledger, high_bits, bitmap);
        }
    }
    join_sections([bitmaps, batch_section])
}

/// One decoded item of a cursor's individual acknowledgements.
pub(super) enum StoredAck {
    /// A ledger ID, the upper 32 bits of the acknowledged entry IDs, and the set of their lower 32 bits.
    Entries(i64, u32, RoaringBitmap),
    /// A partially acknowledged entry and its ack set.
    BatchIndexes(Position, Vec<u64>),
}

/// Applies encoded acknowledgements to `acks`, for the entries that exist before offset `end`.
///
/// Returns `false` if the encoding is malformed.
pub(crate) fn restore_acks(acks: &mut Acks, spans: &LedgerSpans, end: i64, encoded: &[u8]) -> bool {
    let restored = decode_acks(encoded, |ack| match ack {
        StoredAck::Entries(ledger, high_bits, bitmap) => {
            // A trimmed ledger precedes the first unacknowledged entry, so its bitmap is not needed.
            if let Some(span) = spans.by_ledger_id(ledger) {
                acks.restore(span, end, high_bits, bitmap);
            }
        }
        StoredAck::BatchIndexes(position, ack_set) => {
            if let Some(offset) = spans.exact_offset(position).filter(|&offset| offset < end) {
                acks.ack_batch_indexes(offset, &ack_set, spans.span_at(offset));
            }
        }
    });
    restored.is_some()
}

/// Returns the number of fully acknowledged entries in `encoded`, or `None` if it is malformed.
#[cfg(not(any(loom, shuttle)))]
pub(crate) fn count_acks(encoded: &[u8]) -> Option<u64> {
    let mut count = 0;
    decode_acks(encoded, |ack| {
        if let StoredAck::Entries(_, _, bitmap) = ack {
            count += bitmap.len();
        }
    })?;
    Some(count)
}

pub(super) fn decode_acks(mut encoded: &[u8], mut visit: impl FnMut(StoredAck)) -> Option<()> {
    if encoded.is_empty() {
        return Some(());
    }

    let input = &mut encoded;
    for _ in 0..read_varint(input)? {
        let ledger = read_varint_i64(input)?;
        let high_bits =
            u32::try_from(read_varint(input)?).ok().filter(|&high_bits| high_bits < HIGH_BITS_LIMIT)?;
        let bytes = usize::try_from(read_varint(input)?).ok()?;
        let (bitmap, rest) = input.split_at_checked(bytes)?;
        *input = rest;
        visit(StoredAck::Entries(ledger, high_bits, RoaringBitmap::deserialize_from(bitmap).ok()?));
    }

    for _ in 0..read_varint(input)? {
        let position = Position { ledger: read_varint_i64(input)?, entry: read_varint_i64(input)? };
        let bytes = usize::try_from(read_varint(input)?).ok()?.checked_mul(8)?;
        let (words, rest) = input.split_at_checked(bytes)?;
        *input = rest;
        let words = words.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        visit(StoredAck::BatchIndexes(position, words.collect()));
    }

    encoded.is_empty().then_some(())
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
