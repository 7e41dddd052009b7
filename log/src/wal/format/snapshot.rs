//! The snapshot of all logs, which is the summary of a segment's first record.
//!
//! All integers are varints.
//!
//! | Item | Fields |
//! |---|---|
//! | Snapshot | The store's loss, the number of sealed segments, those from the oldest on, and then logs |
//! | Segment | Its file number, its salt, its size, the key of its table, whether it is suspect |
//! | Log | Its name, its value, its loss, its first index, the number of spans |
//! | Span | Its file number, the number of entries, their bytes, whether those are exact, the offset of its rows |
//! | Loss | 0 for none; or its [`Cause`], a file number and an offset |
//!
//! In formats 2 and 3, the key is not stored, and is the upper half of the salt.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use folio_sync::Arc;

use super::segment::{Header, MAX_SEGMENT_BYTES, ROW_BYTES, Segment};
use crate::encoding::{put_string, put_varint, read_bool, read_string, read_varint};
use crate::wal::contents::Contents;
use crate::wal::loss::{Cause, Loss};
use crate::wal::spans::{Locations, Span};

/// The usual size of a span, or of a log without its name and value.
pub(crate) const ITEM_BYTES: u64 = 20;
/// The usual size of a segment.
pub(crate) const SEGMENT_ITEM_BYTES: u64 = 24;

#[derive(Default)]
pub(crate) struct Snapshot {
    /// Set if the store may have had logs that are not listed.
    pub(crate) loss: Option<Loss>,
    pub(crate) sealed: Vec<UsedSegment>,
    pub(crate) logs: BTreeMap<String, Contents>,
}

/// A segment, and what the writer knows about it.
pub(crate) struct UsedSegment {
    pub(crate) segment: Arc<Segment>,
    /// Whether damage was found in it. Each open then verifies its entries.
    pub(crate) is_suspect: bool,
}

impl UsedSegment {
    pub(crate) fn new(segment: Segment) -> Self {
        Self { segment: Arc::new(segment), is_suspect: false }
    }
}

/// Returns about how many bytes a log takes in a snapshot.
pub(crate) fn estimate_log(name: &str, contents: &Contents) -> u64 {
    if !contents.is_stored() {
        return 0;
    }
    (name.len() + contents.value.len()) as u64 + ITEM_BYTES * (1 + contents.spans.iter().len() as u64)
}

/// Encodes a snapshot up to its logs.
pub(crate) fn encode_start(loss: Option<Loss>, sealed: &[&UsedSegment], out: &mut Vec<u8>) {
    encode_loss(loss, out);
    put_varint(out, sealed.len() as u64);
    for UsedSegment { segment, is_suspect } in sealed {
        let Segment { number, salt, size, table_key, .. } = **segment;
        put_varints(out, [number, salt, size, table_key.into(), u64::from(*is_suspect)]);
    }
}

pub(crate) fn encode_log(name: &str, contents: &Contents, loss: Option<Loss>, out: &mut Vec<u8>) {
    put_string(out, name);
    put_varint(out, contents.value.len() as u64);
    out.extend_from_slice(&contents.value);
    encode_loss(loss, out);

    put_varints(out, [contents.indexes.start, contents.spans.iter().len() as u64]);
    for span in contents.spans.iter() {
        let Locations::Table { offset, is_measured } = span.locations else {
            unreachable!("all segments are sealed before a snapshot");
        };
        put_varints(out, [span.segment.number, span.count(), span.payload_bytes, is_measured.into(), offset]);
    }
}

fn encode_loss(loss: Option<Loss>, out: &mut Vec<u8>) {
    match loss {
        Some(Loss { cause, number, offset }) => put_varints(out, [cause as u64, number, offset]),
        None => put_varint(out, 0),
    }
}

fn put_varints(out: &mut Vec<u8>, values: impl IntoIterator<Item = u64>) {
    for value in values {
        put_varint(out, value);
    }
}

/// Decodes the snapshot of the segment with this `header`. Returns `None` if it is invalid.
pub(crate) fn decode(header: Header, mut summary: &[u8]) -> Option<Snapshot> {
    let input = &mut summary;
    let mut snapshot = Snapshot::default();
    decode_loss(input, &mut snapshot.loss)?;

    for _ in 0..read_varint(input)? {
        let number = read_varint(input)?;
        let salt = read_varint(input)?;
        let size = read_size(input)?;
        let table_key = if header.lineage.is_some() { read_varint(input)? } else { salt >> 32 };

        let segment = Segment::sealed(number, salt, size, table_key.try_into().ok()?);
        snapshot.sealed.push(UsedSegment { is_suspect: read_bool(input)?, ..UsedSegment::new(segment) });
    }

    let segments = snapshot.sealed.iter().map(|used| (used.segment.number, &used.segment)).collect();
    while !input.is_empty() {
        let name = read_string(input)?;
        let mut contents = decode_log(input, &segments)?;
        contents.last_record = Some(header.snapshot_offset());
        snapshot.logs.insert(name, contents);
    }
    Some(snapshot)
}

fn decode_log(input: &mut &[u8], segments: &HashMap<u64, &Arc<Segment>>) -> Option<Contents> {
    let mut contents = Contents::default();
    let value_bytes = read_varint(input)?.try_into().ok()?;
    contents.value = Bytes::copy_from_slice(input.split_off(..value_bytes)?);
    decode_loss(input, &mut contents.loss)?;

    let first = read_varint(input)?;
    let mut end = first;
    for _ in 0..read_varint(input)? {
        let segment = segments.get(&read_varint(input)?)?;
        let count = read_size(input)?;
        let payload_bytes = read_size(input)?;
        let is_measured = read_bool(input)?;
        let offset = read_size(input)?;
        if count == 0 || offset + count * ROW_BYTES > segment.size {
            return None;
        }

        let indexes = end..end.checked_add(count)?;
        end = indexes.end;
        contents.spans.push(Span::new(
            segment,
            indexes,
            payload_bytes,
            Locations::Table { offset, is_measured },
        ));
    }
    contents.indexes = first..end;
    Some(contents)
}

fn decode_loss(input: &mut &[u8], loss: &mut Option<Loss>) -> Option<()> {
    let code = read_varint(input)?;
    if code != 0 {
        let cause = Cause::ALL.into_iter().find(|&cause| cause as u64 == code)?;
        *loss = Some(Loss { cause, number: read_varint(input)?, offset: read_varint(input)? });
    }
    Some(())
}

/// Reads a size, an offset or a count within a segment.
fn read_size(input: &mut &[u8]) -> Option<u64> {
    read_varint(input).filter(|&size| size <= MAX_SEGMENT_BYTES)
}
