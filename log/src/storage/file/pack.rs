//! Packing several entries into one record, so that they share a header and a payload checksum.
//!
//! The payload is a sequence of entries, each prefixed with its 4-byte length. Reading one entry requires
//! reading and verifying the whole record, so the size of a record is capped.

use bytes::Bytes;

use super::record::{self, Record, RecordKind};
use super::staged_records::StagedRecords;
use crate::storage::log::Append;
use crate::storage::table::ENTRY_OVERHEAD;

/// The size of the length prefix of each entry.
pub(crate) const LENGTH_PREFIX_BYTES: usize = 4;
/// The maximum payload size of a record. A larger entry gets a record of its own.
pub(super) const MAX_PACKED_BYTES: usize = 32 * 1024;

/// Splits the entries of an append into one slice per record.
fn split_into_records(mut entries: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = entries.iter().take_while(|entry| {
            let is_first = bytes == 0;
            bytes += LENGTH_PREFIX_BYTES + entry.len();
            is_first || bytes <= MAX_PACKED_BYTES
        });
        let (record_entries, rest) = entries.split_at(fits.count());
        entries = rest;
        (!record_entries.is_empty()).then_some(record_entries)
    })
}

// Ensures that an append's encoded size never exceeds its weight, even with one record per entry.
const _: () = assert!(record::encoded_len(LENGTH_PREFIX_BYTES) + record::ALIGN - 1 <= ENTRY_OVERHEAD);

/// One record of a batch: its number of entries, its size, and the size of the entries' payloads.
pub(crate) type RecordSizes = (u16, u32, u32);

/// Encodes an append as records at the end of `buffer`, and adds the sizes of each to `record_sizes`.
pub(super) fn encode(
    append: &Append,
    generation: u64,
    synced_offset: u32,
    buffer: &mut StagedRecords,
    record_sizes: &mut Vec<RecordSizes>,
) {
    let &Append { ledger, epoch, first: entry, .. } = append;
    let kind = RecordKind::Entries;
    let mut record =
        Record { kind, generation, ledger, entry, entry_count: 0, epoch, synced_offset, payload: &[] };
    for record_entries in split_into_records(&append.entries) {
        let start = buffer.len();
        record.entry_count = u16::try_from(record_entries.len()).expect("a record's entry count fits in u16");
        let payload = buffer.push_entries(&record, record_entries);
        record.entry += i64::from(record.entry_count);
        record_sizes.push((
            record.entry_count,
            u32::try_from(buffer.len() - start).expect("segment offsets fit in u32"),
            u32::try_from(payload).expect("a payload length fits in u32"),
        ));
    }
}

/// Appends an entry to a record's payload.
pub(crate) fn push_entry(payload: &mut Vec<u8>, entry: &[u8]) {
    push_length(payload, entry);
    payload.extend_from_slice(entry);
}

/// Appends the prefix of an entry to a record's payload.
pub(super) fn push_length(payload: &mut Vec<u8>, entry: &[u8]) {
    let length = u32::try_from(entry.len()).expect("an entry length fits in u32");
    payload.extend_from_slice(&length.to_le_bytes());
}

/// Returns the entries in a record's payload, stopping at the first truncated one.
pub(crate) fn decode_entries(mut payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = payload.split_first_chunk::<LENGTH_PREFIX_BYTES>()?;
        let (entry, rest) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
        payload = rest;
        Some(entry)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;

    #[test]
    fn batch_round_trips_in_records_of_bounded_size() {
        let batch: Vec<Bytes> =
            [0, 5, 20_000, 0, 20_000, 7, 50_000, 1, 1].map(|length| vec![7; length].into()).into();
        let mut staged = StagedRecords::default();
        let mut record_sizes = Vec::new();
        let append = Append { ledger: 3, epoch: 4, first: 10, entries: batch.clone() };
        encode(&append, 9, 8192, &mut staged, &mut record_sizes);
        assert!(staged.slices().any(|slice| slice.as_ptr() == batch[2].as_ptr()), "a large entry was copied");

        let bytes: Vec<_> = staged.slices().flat_map(|slice| slice.to_vec()).collect();
        let (mut offset, mut next, mut decoded) = (0, 10, Vec::<Bytes>::new());
        for (count, size, _) in record_sizes {
            let (record, decoded_size) = Record::decode(&bytes[offset..], 9).unwrap();
            assert_eq!((record.ledger, record.epoch, record.synced_offset), (3, 4, 8192));
            let end = next + i64::from(count);
            assert_eq!(record.entry_ids(), Some(next..end));
            assert!(record.payload.len() <= MAX_PACKED_BYTES || count == 1);
            assert_eq!(decoded_size, size as usize);
            decoded.extend(decode_entries(record.payload).map(Bytes::copy_from_slice));
            (offset, next) = (offset + decoded_size, end);
        }
        assert_eq!((offset, decoded), (bytes.len(), batch));
    }

    #[test]
    fn decoding_stops_at_a_truncated_entry() {
        assert_eq!(decode_entries(&[1, 0, 0, 0, 9, 2, 0, 0, 0, 9]).collect::<Vec<_>>(), [[9]]);
    }
}
