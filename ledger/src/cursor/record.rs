//! What the metadata store keeps of a cursor.
//!
//! | value | key |
//! |---|---|
//! | the *head* | `cursors/`, the number of the managed ledger, `/0000/`, the cursor's name |
//! | *pieces* of what does not fit into it | the same with their numbers from 1 on |
//! | a *fence*, which says nothing | `cursors/`, the number of the managed ledger, `/fence/`, the epoch of an owner that writes no cursor any more |
//!
//! Head and pieces are written at once, or none, and only while there is no fence of their owner. The next one puts that there when it is disturbed, and takes it away when all heads are its own. The head:
//!
//! | bytes | what |
//! |---|---|
//! | 1 | the format's version |
//! | number | the owner's epoch |
//! | number | how many changes were written before this one |
//! | 2 numbers | the position of the first entry that is not deleted |
//! | properties | the cursor's, then those of its mark |
//! | number | how many pieces there are |
//! | the rest | the begin of what is deleted behind the mark; the pieces go on with it |
//!
//! What is deleted behind the mark:
//!
//! | bytes | what |
//! |---|---|
//! | number | how many bitmaps there are |
//! | 3 numbers, bytes each | the ledger, which 2³² entries of it, how many bytes; a roaring bitmap in its [portable format](https://github.com/RoaringBitmap/RoaringFormatSpec) |
//! | number | how many entries are deleted in part |
//! | 3 numbers, 8 bytes a word each | the ledger, the entry, how many words; a bit for each message that is left |
//!
//! Numbers, texts and properties are as in the record of a managed ledger.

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

/// The version that is written.
pub(crate) const VERSION: u8 = 1;

/// How long the name of a cursor may be.
pub const MAX_CURSOR_NAME_BYTES: usize = 400;

/// How many bytes the names and values of a cursor's properties may have, and as many those of its mark.
pub const MAX_PROPERTIES_BYTES: usize = 24 * 1024;

/// Whether so many properties can be kept, with as many again and all that is beside them in the head.
pub(crate) fn check_properties(properties: &Properties) -> Result<(), CursorError> {
    // The numbers before each text count, too.
    let bytes = properties.iter().map(|(name, value)| name.len() + value.len() + 6).sum();
    if bytes > MAX_PROPERTIES_BYTES { Err(CursorError::TooLarge { bytes }) } else { Ok(()) }
}

/// What is before the name in a key.
const KEY_PREFIX_LEN: usize = "cursors/0123456789abcdef/0000/".len();
const _: () = assert!(KEY_PREFIX_LEN + MAX_CURSOR_NAME_BYTES <= MAX_KEY_BYTES);

/// The most pieces that there are numbers for.
const MAX_PIECES: usize = 0xffff;

/// No ledger has so many times 2³² entries.
const HIGH_BITS_LIMIT: u32 = 1 << 20;

/// How much the numbers beside a bitmap, or beside the messages of an entry, may take.
const MAX_HEADER_BYTES: usize = 32;

/// What the keys of all cursors of a managed ledger begin with.
pub(crate) fn cursor_key_prefix(id: u64) -> String {
    format!("cursors/{id:016x}/")
}

/// The key of a piece, the head being number 0.
pub(crate) fn cursor_key(id: u64, name: &str, piece: usize) -> String {
    format!("cursors/{id:016x}/{piece:04x}/{name}")
}

/// The key whose value keeps the owner of an epoch from writing cursors.
pub(crate) fn cursor_fence_key(id: u64, epoch: u64) -> String {
    format!("{}fence/{epoch:016x}", cursor_key_prefix(id))
}

/// The number of the managed ledger, the number of the piece, and the name that a key is of.
pub(crate) fn parse_cursor_key(key: &str) -> Option<(u64, usize, &str)> {
    let (before, name) = key.split_at_checked(KEY_PREFIX_LEN)?;
    let (id, piece) = before.strip_prefix("cursors/")?.strip_suffix('/')?.split_once('/')?;
    Some((u64::from_str_radix(id, 16).ok()?, usize::from_str_radix(piece, 16).ok()?, name))
}

/// The first value of a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CursorHead {
    pub(crate) epoch: u64,
    pub(crate) revision: u64,
    /// The ledger, and the entry, of the first entry that is not deleted.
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

    /// The head, and the begin of what is deleted behind the mark.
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

    /// The values of a cursor, of which `deleted` is what is deleted behind its mark; those of the pieces up to number `before` that are not needed any more go.
    ///
    /// The head stands first. It may be too large, if the properties are.
    pub(crate) fn build_changes(
        &mut self,
        (id, name): (u64, &str),
        expected: Expected,
        deleted: &Bytes,
        before: usize,
    ) -> Vec<Change> {
        // As large as it can be, whatever the number of pieces is.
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

/// What is deleted behind a mark, in at most so many bytes; and how many entries that are deleted, or a part of them, did not fit in: those that are farthest from the mark.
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
        // Where each of them ends in `parts`.
        let begin = parts.len();
        let mut ends = Vec::with_capacity(partly.len());
        for (offset, BatchAck { position, ack_set: left }) in partly {
            put_batch_ack(&mut parts, position, &left);
            ends.push((offset, parts.len()));
        }
        // What is behind the first that was left out is left out, too.
        let room = if left_out > 0 { 0 } else { most.saturating_sub(out.len() + begin + MAX_HEADER_BYTES) };
        while !(deleted.is_empty() && ends.is_empty())
            && deleted.serialized_size() + parts.len() - begin > room
        {
            // From the middle of those on that there are more of.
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

/// Re-encodes valid acknowledgements with the entry numbers that `renumber` returns. `None` drops an entry.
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

/// What is deleted behind a mark, as it is kept.
enum StoredAck {
    /// Entries of this ledger, of which 2³² entries of it.
    Entries(i64, u32, RoaringBitmap),
    /// A part of an entry: a bit for each message that is left.
    BatchIndexes(Position, Vec<u64>),
}

/// Deletes behind the mark what was kept as deleted, of the entries that there are, up to `end`; false if it cannot be read.
pub(crate) fn restore_acks(acks: &mut Acks, segments: &LedgerSpans, end: i64, kept: &[u8]) -> bool {
    let restored = decode_acks(kept, |deleted| match deleted {
        StoredAck::Entries(ledger, high, deleted) => {
            // What was deleted of a ledger that is gone is before the mark.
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

/// How many entries were kept as deleted behind the mark; none if that cannot be read.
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
        let words =
            words.chunks_exact(8).map(|word| u64::from_le_bytes(word.try_into().expect("it has 8 bytes")));
        see(StoredAck::BatchIndexes(position, words.collect()));
    }
    kept.is_empty().then_some(())
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
