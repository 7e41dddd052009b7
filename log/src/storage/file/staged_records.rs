//! The encoded records of the next write. Large entries stay in their own buffers, which saves copying them.

use std::io::IoSlice;

use bytes::Bytes;
use folio_sync::unwind::drop_all;

use super::pack::{self, LENGTH_PREFIX_BYTES};
use super::record::{self, HEADER_BYTES, Record};

/// The size from which a slice of its own costs less than a copy of the entry.
const MIN_SHARED_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct StagedRecords {
    /// Everything but the shared entries.
    copied: Vec<u8>,
    /// The large entries, each with the offset in `copied` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    /// The size of the records that no cursor is expected to read from the store.
    pub(super) uncached_bytes: usize,
}

impl StagedRecords {
    pub(super) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.copied.is_empty()
    }

    pub(super) fn push(&mut self, record: &Record<'_>) {
        record.encode(&mut self.copied);
    }

    /// Adds `record` with `entries` as its payload, and returns the total length of the entries.
    pub(super) fn push_entries(&mut self, record: &Record<'_>, entries: &[Bytes]) -> usize {
        let header_start = self.copied.len();
        self.copied.extend_from_slice(&[0; HEADER_BYTES]);
        let payload_start = self.len();

        // The checksum takes consecutive small entries in one call, which is faster than one call for each.
        let mut checksum = 0;
        let mut summed_end = self.copied.len();
        for entry in entries {
            if entry.len() < MIN_SHARED_BYTES {
                pack::push_entry(&mut self.copied, entry);
                continue;
            }

            pack::push_length(&mut self.copied, entry);
            checksum = crc32c::crc32c_append(checksum, &self.copied[summed_end..]);
            checksum = crc32c::crc32c_append(checksum, entry);
            summed_end = self.copied.len();
            self.shared.push((summed_end, entry.clone()));
            self.shared_bytes += entry.len();
        }
        checksum = crc32c::crc32c_append(checksum, &self.copied[summed_end..]);

        let payload_len = self.len() - payload_start;
        self.copied[header_start..][..HEADER_BYTES]
            .copy_from_slice(&record.encode_header(payload_len, checksum));
        let padding = record::encoded_len(payload_len) - HEADER_BYTES - payload_len;
        self.copied.resize(self.copied.len() + padding, 0);
        payload_len - entries.len() * LENGTH_PREFIX_BYTES
    }

    /// Returns all records if they are in one slice.
    pub(super) fn contiguous(&self) -> Option<&[u8]> {
        self.shared.is_empty().then_some(&self.copied)
    }

    /// Returns the slices that make up the records, in order.
    pub(super) fn slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        let mut start = 0;
        let pairs = self.shared.iter().flat_map(move |(end, entry)| {
            let before = &self.copied[start..*end];
            start = *end;
            [before, entry]
        });

        let last_start = self.shared.last().map_or(0, |(end, _)| *end);
        pairs.chain([&self.copied[last_start..]]).map(IoSlice::new)
    }

    pub(super) fn clear(&mut self) {
        self.copied.clear();
        self.shared_bytes = 0;
        self.uncached_bytes = 0;
        drop_all(self.shared.drain(..));
    }
}
