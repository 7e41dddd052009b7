//! The on-disk format of the records in a segment.
//!
//! | Bytes | Field |
//! |---|---|
//! | 0..4 | CRC-32C of the rest of the header |
//! | 4..8 | CRC-32C of the payload |
//! | 8..16 | segment generation |
//! | 16..24 | ledger ID |
//! | 24..32 | first entry ID, or a value that depends on the kind |
//! | 32..40 | epoch |
//! | 40..44 | offset up to which the segment was synced when the record was written |
//! | 44..46 | kind |
//! | 46..48 | number of entries |
//! | 48..52 | payload length |
//! | 52.. | payload, then zeros that pad the record to a multiple of 8 bytes |
//!
//! All integers are little-endian. A record with a different generation is left over from an earlier use of
//! the segment file. The header has its own checksum, so that the entries of a damaged payload can be
//! identified.

use std::ops::Range;

use super::index::RecordExtent;
use super::pack;

/// The size of a record header.
pub(crate) const HEADER_BYTES: usize = 52;
/// The name and size in bytes of each header field.
#[cfg(test)]
pub(crate) const FIELDS: [(&str, usize); 10] = [
    ("checksum", 4),
    ("checksum of the payload", 4),
    ("generation", 8),
    ("ledger", 8),
    ("entry", 8),
    ("epoch", 8),
    ("synced", 4),
    ("kind", 2),
    ("number of entries", 2),
    ("length", 4),
];
/// The alignment of records in a segment, in bytes.
pub(crate) const ALIGN: usize = 8;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum RecordKind {
    /// Consecutive entries of one ledger.
    Entries = 1,
    /// A ledger was created. The payload is the name of its group.
    Create = 2,
    /// A ledger was recovered, which closes it and fences its group with the record's epoch.
    Recover = 3,
    /// A ledger was closed. The entry field is its last entry, and any stored entries after that are discarded.
    Close = 4,
    /// A ledger was deleted. The entry field is 1 if it leaves a tombstone.
    Delete = 5,
    /// The resident ledger table as of the start of the segment, or the rows of a sorted segment.
    Snapshot = 6,
    /// Proof that all earlier records were synced.
    ///
    /// The entry field is [`MARKER_SHUTDOWN`] or [`MARKER_OPEN`].
    SyncMarker = 7,
    /// A copy of a record of entries, made by compaction or sorting. It replaces the copies in older segments.
    Moved = 8,
    /// The log was paired with its metadata. The epoch field holds the store ID.
    Pair = 9,
    /// An archived ledger or group became resident. The payload is a snapshot of it.
    Load = 10,
    /// A new version of the archive was installed. The epoch field identifies its manifest.
    Checkpoint = 11,
}

/// The entry field of a sync marker that was written when the store was reopened or idle. Records may follow it.
pub(crate) const MARKER_OPEN: i64 = 0;
/// The entry field of the sync marker written at a clean shutdown. Nothing has been written after it.
pub(crate) const MARKER_SHUTDOWN: i64 = 1;

impl RecordKind {
    fn from_raw(raw: u16) -> Option<Self> {
        [
            Self::Entries,
            Self::Create,
            Self::Recover,
            Self::Close,
            Self::Delete,
            Self::Snapshot,
            Self::SyncMarker,
            Self::Moved,
            Self::Pair,
            Self::Load,
            Self::Checkpoint,
        ]
        .into_iter()
        .find(|&kind| kind as u16 == raw)
    }

    pub(crate) fn has_entries(self) -> bool {
        matches!(self, Self::Entries | Self::Moved)
    }
}

/// A record's header fields and its borrowed payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) kind: RecordKind,
    pub(crate) generation: u64,
    pub(crate) ledger: i64,
    pub(crate) entry: i64,
    pub(crate) entry_count: u16,
    pub(crate) epoch: u64,
    pub(crate) synced_offset: u32,
    pub(crate) payload: &'a [u8],
}

/// An error from decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// The input is too short. Contains the minimum length needed to continue.
    Incomplete(usize),
    /// The generation field does not match the segment's generation.
    StaleGeneration,
    /// The header fails its checksum or has an invalid field.
    CorruptHeader,
    /// The payload fails its checksum. Contains the record with an empty payload, and its encoded size.
    CorruptPayload(Record<'static>, usize),
}

impl DecodeError {
    /// Returns the header and encoded size of the record if it holds entries and only its payload is damaged.
    pub(crate) fn lost_record(self) -> Option<(Record<'static>, usize)> {
        match self {
            Self::CorruptPayload(record, size) if record.kind.has_entries() => Some((record, size)),
            _ => None,
        }
    }
}

/// Returns the size of a record with the given payload length, including the header and padding.
pub(crate) const fn encoded_len(payload_len: usize) -> usize {
    (HEADER_BYTES + payload_len).next_multiple_of(ALIGN)
}

/// Returns the size without padding that the unverified header at the start of `bytes` states for its record.
pub(crate) fn stated_len(bytes: &[u8]) -> usize {
    HEADER_BYTES.saturating_add(u32_at(bytes, 48) as usize)
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    bytes.get(offset..offset + 2).and_then(|field| field.try_into().ok()).map_or(0, u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    bytes.get(offset..offset + 4).and_then(|field| field.try_into().ok()).map_or(0, u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    bytes.get(offset..offset + 8).and_then(|field| field.try_into().ok()).map_or(0, u64::from_le_bytes)
}

fn i64_at(bytes: &[u8], offset: usize) -> i64 {
    u64_at(bytes, offset).cast_signed()
}

/// Returns `true` if `bytes` could start with a record of `generation`.
///
/// Unlike [`Record::decode`], this verifies no checksum.
pub(crate) fn matches_generation(bytes: &[u8], generation: u64) -> bool {
    bytes.len() >= HEADER_BYTES && u64_at(bytes, 8) == generation
}

/// Returns the ledger ID in a record's `header`, without verifying it.
pub(crate) fn ledger_of(header: &[u8]) -> i64 {
    i64_at(header, 16)
}

impl<'a> Record<'a> {
    /// Creates a sync marker to be written at `offset`. The segment must be synced up to there.
    pub(crate) const fn sync_marker(generation: u64, offset: u32, entry: i64) -> Self {
        let kind = RecordKind::SyncMarker;
        Self {
            kind,
            generation,
            ledger: 0,
            entry,
            entry_count: 0,
            epoch: 0,
            synced_offset: offset,
            payload: &[],
        }
    }

    /// Creates the record of an encoded snapshot.
    pub(crate) const fn snapshot(generation: u64, payload: &'a [u8]) -> Self {
        Self { kind: RecordKind::Snapshot, payload, ..Self::sync_marker(generation, 0, 0) }
    }

    /// Appends the encoded record to `buffer`.
    pub(crate) fn encode(&self, buffer: &mut Vec<u8>) {
        let end = buffer.len() + encoded_len(self.payload.len());
        buffer.extend_from_slice(&self.encode_header(self.payload.len(), crc32c::crc32c(self.payload)));
        buffer.extend_from_slice(self.payload);
        buffer.resize(end, 0);
    }

    /// Returns the record's header for a payload with this length and checksum.
    pub(crate) fn encode_header(&self, payload_len: usize, payload_checksum: u32) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(payload_len).expect("a payload length fits in u32");
        let mut header = [0; HEADER_BYTES];
        header[4..8].copy_from_slice(&payload_checksum.to_le_bytes());
        header[8..16].copy_from_slice(&self.generation.to_le_bytes());
        header[16..24].copy_from_slice(&self.ledger.to_le_bytes());
        header[24..32].copy_from_slice(&self.entry.to_le_bytes());
        header[32..40].copy_from_slice(&self.epoch.to_le_bytes());
        header[40..44].copy_from_slice(&self.synced_offset.to_le_bytes());
        header[44..46].copy_from_slice(&(self.kind as u16).to_le_bytes());
        header[46..48].copy_from_slice(&self.entry_count.to_le_bytes());
        header[48..].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c(&header[4..]);
        header[..4].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// Decodes the record at the start of `bytes`, and returns it with its encoded size.
    pub(crate) fn decode(bytes: &'a [u8], generation: u64) -> Result<(Self, usize), DecodeError> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(DecodeError::Incomplete(HEADER_BYTES));
        };
        if u64_at(header, 8) != generation {
            return Err(DecodeError::StaleGeneration);
        }
        let (entry_count, length) = (u16_at(header, 46), u32_at(header, 48) as usize);
        let is_valid = crc32c::crc32c(&header[4..]) == u32_at(header, 0)
            && usize::from(entry_count) * pack::LENGTH_PREFIX_BYTES <= length;
        let Some(kind) = RecordKind::from_raw(u16_at(header, 44)).filter(|_| is_valid) else {
            return Err(DecodeError::CorruptHeader);
        };
        let record = Record {
            kind,
            generation,
            ledger: i64_at(header, 16),
            entry: i64_at(header, 24),
            entry_count,
            epoch: u64_at(header, 32),
            synced_offset: u32_at(header, 40),
            payload: &[],
        };
        let payload =
            rest.get(..length).ok_or(DecodeError::Incomplete(HEADER_BYTES.saturating_add(length)))?;
        if crc32c::crc32c(payload) != u32_at(header, 4) {
            return Err(DecodeError::CorruptPayload(record, encoded_len(length)));
        }
        Ok((Self { payload, ..record }, encoded_len(length)))
    }

    /// Returns the IDs of the record's entries, or `None` if it has no entries or the IDs are out of range.
    pub(crate) fn entry_ids(&self) -> Option<Range<i64>> {
        let end = self.entry.checked_add(self.entry_count.into())?;
        (self.kind.has_entries() && self.entry >= 0 && self.entry_count > 0).then_some(self.entry..end)
    }

    /// Describes a record of entries that occupies `offset..end`. Returns `None` for other records.
    pub(crate) fn extent(&self, offset: u32, end: u32) -> Option<RecordExtent> {
        let payload =
            self.payload.len().saturating_sub(usize::from(self.entry_count) * pack::LENGTH_PREFIX_BYTES);
        Some(RecordExtent {
            entries: self.entry_ids()?,
            offset,
            end,
            payload_bytes: payload.try_into().ok()?,
        })
    }
}

/// Asserts, for the fuzz targets, that a decoded record encodes to the same bytes.
///
/// `data` is a generation followed by a record, which is checked both as given and with corrected checksums.
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub fn check_record_round_trip(data: &[u8]) {
    let Some((generation, bytes)) = data.split_first_chunk::<8>() else { return };
    let generation = u64::from_le_bytes(*generation);
    let check = |bytes: &[u8]| {
        let Ok((record, size)) = Record::decode(bytes, generation) else { return };
        let mut encoded = Vec::new();
        record.encode(&mut encoded);
        assert_eq!(encoded.len(), size);
        let end = HEADER_BYTES + record.payload.len();
        assert_eq!(encoded[..end], bytes[..end]);
    };
    check(bytes);
    let mut checksummed = bytes.to_vec();
    mutate_record(&mut checksummed, 0, generation, 0, 0);
    check(&checksummed);
}

/// Overwrites one byte of a record and corrects its checksums, for the fuzz targets.
///
/// The target is the last record of `generation` that starts at or before `max_start`. `offset` is relative
/// to that record.
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub fn mutate_record(bytes: &mut [u8], max_start: usize, generation: u64, offset: usize, value: u8) {
    let starts = (0..=max_start / ALIGN).rev().map(|word| word * ALIGN);
    let Some(start) = starts
        .into_iter()
        .find(|&start| matches_generation(bytes.get(start..).unwrap_or_default(), generation))
    else {
        return;
    };
    let record = &mut bytes[start..];
    // Preserve the generation, or the record would be ignored as stale.
    if let Some(byte) = record.get_mut(offset).filter(|_| !(8..16).contains(&offset)) {
        *byte = value;
    }
    let end = HEADER_BYTES + u32_at(record, 48) as usize;
    if let Some(payload) = record.get(HEADER_BYTES..end) {
        let crc = crc32c::crc32c(payload);
        record[4..8].copy_from_slice(&crc.to_le_bytes());
        let crc = crc32c::crc32c(&record[4..HEADER_BYTES]);
        record[..4].copy_from_slice(&crc.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;

    fn record(payload: &[u8]) -> Record<'_> {
        let kind = RecordKind::Entries;
        Record {
            kind,
            generation: 9,
            ledger: 7,
            entry: 41,
            entry_count: 0,
            epoch: 3,
            synced_offset: 8192,
            payload,
        }
    }

    #[test]
    fn record_round_trips() {
        for length in [0, 1, 7, 8, 9, 100] {
            let payload = vec![0xA5; length];
            let mut bytes = vec![1, 2, 3];
            record(&payload).encode(&mut bytes);
            assert_eq!(bytes.len() - 3, encoded_len(length));
            assert_eq!(Record::decode(&bytes[3..], 9), Ok((record(&payload), encoded_len(length))));
            assert_eq!(Record::decode(&bytes[3..], 8), Err(DecodeError::StaleGeneration));
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let payload = [7; 13];
        let mut bytes = Vec::new();
        record(&payload).encode(&mut bytes);
        for bit in 0..(HEADER_BYTES + payload.len()) * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&flipped, 9).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn header_is_still_available_if_the_payload_is_damaged() {
        let original = Record { entry_count: 2, ..record(&[7; 13]) };
        let mut bytes = Vec::new();
        original.encode(&mut bytes);
        bytes[HEADER_BYTES + 3] ^= 1;
        let error = Record::decode(&bytes, 9).unwrap_err();
        let lost = Record { payload: &[], ..original };
        assert_eq!(error.lost_record(), Some((lost, encoded_len(13))));
        assert_eq!(lost.entry_ids(), Some(41..43));
        bytes[24] ^= 1;
        assert_eq!(Record::decode(&bytes, 9), Err(DecodeError::CorruptHeader));
    }

    #[test]
    fn invalid_entry_ids_and_counts_are_rejected() {
        let entries = |entry, entry_count| Record { entry, entry_count, ..record(&[]) }.entry_ids();
        assert!([entries(1, 0), entries(-1, 1), entries(i64::MAX, 1)].iter().all(Option::is_none));
        let mut bytes = Vec::new();
        Record { entry_count: 4, ..record(&[7; 13]) }.encode(&mut bytes);
        assert_eq!(
            Record::decode(&bytes, 9),
            Err(DecodeError::CorruptHeader),
            "4 entries cannot fit in 13 bytes"
        );
    }

    #[test]
    fn truncated_record_reports_the_bytes_needed() {
        let mut bytes = Vec::new();
        record(&[7; 13]).encode(&mut bytes);
        for length in 0..HEADER_BYTES + 13 {
            let needed = if length < HEADER_BYTES { HEADER_BYTES } else { HEADER_BYTES + 13 };
            assert_eq!(Record::decode(&bytes[..length], 9), Err(DecodeError::Incomplete(needed)));
        }
        assert_eq!(Record::decode(&[0; 64], 0), Err(DecodeError::CorruptHeader), "zeros must not decode");
    }
}
