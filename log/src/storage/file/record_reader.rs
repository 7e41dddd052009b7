//! Reading the records of a whole segment through a window, so that memory does not depend on the segment's size.

use std::io;

use super::record::{ALIGN, DecodeError, HEADER_BYTES, Record, stated_len};
use super::segment::{DATA_OFFSET, Segment, candidate_offsets, read_or_zero};
use crate::storage::layer::StoreFile;

/// The size of a read. A larger record is read whole.
pub(super) const WINDOW_BYTES: usize = 1 << 20;

type ReadAt<'a> = dyn Fn(u64, &mut [u8]) -> io::Result<()> + 'a;

pub(super) struct RecordReader<'a> {
    read_at: Box<ReadAt<'a>>,
    generation: u64,
    /// The size of the segment.
    length: usize,
    /// The segment offset of `window`.
    start: usize,
    window: Vec<u8>,
}

impl<'a> RecordReader<'a> {
    /// Returns a reader for the first `length` bytes of `file`.
    pub(super) fn new(file: &'a impl StoreFile, generation: u64, length: u32) -> Self {
        let read_at = Box::new(|offset, buffer: &mut [u8]| file.read_at(offset, buffer));
        Self { read_at, generation, length: length as usize, start: 0, window: Vec::new() }
    }

    /// Returns a reader that finds zeros in place of the blocks that the disk cannot read.
    pub(super) fn skipping_errors(file: &'a impl StoreFile, segment: &'a Segment, generation: u64) -> Self {
        let read_at = Box::new(|offset, buffer: &mut [u8]| {
            read_or_zero(file, segment, offset, buffer);
            Ok(())
        });

        // A file that is cut within the padding of a record still has that record.
        let length = u32::try_from(segment.size.next_multiple_of(ALIGN as u64)).unwrap_or(u32::MAX);
        Self { read_at, ..Self::new(file, generation, length.max(DATA_OFFSET)) }
    }

    /// Returns at least `count` bytes from `offset` on, or all that the segment has.
    pub(super) fn bytes(&mut self, offset: usize, count: usize) -> io::Result<&[u8]> {
        let available = self.length.saturating_sub(offset);
        if available == 0 {
            return Ok(&[]);
        }

        if offset < self.start || offset + count.min(available) > self.start + self.window.len() {
            let length = count.max(WINDOW_BYTES).min(available);
            if length > self.window.capacity() {
                // Growing the window would briefly hold the old one too.
                self.window = Vec::new();
            }
            self.window.resize(length, 0);

            self.start = offset;
            (self.read_at)(offset as u64, &mut self.window).inspect_err(|_| self.window.clear())?;
        }
        Ok(&self.window[offset - self.start..])
    }

    /// Returns the record at `offset` and its encoded size.
    pub(super) fn decode(&mut self, offset: usize) -> io::Result<Result<(Record<'_>, usize), DecodeError>> {
        let generation = self.generation;
        let buffered = self.bytes(offset, HEADER_BYTES)?;

        // Only a verified header may cause a large read.
        let mut count = HEADER_BYTES;
        if stated_len(buffered) > buffered.len()
            && let Err(DecodeError::Incomplete(needed)) = Record::decode(buffered, generation)
            && offset.saturating_add(needed) <= self.length
        {
            count = needed.next_multiple_of(ALIGN);
        }
        Ok(Record::decode(self.bytes(offset, count)?, generation))
    }

    /// Returns the first offset at or after `from` at which a record may start, intact or not.
    pub(super) fn find_candidate(&mut self, from: usize) -> io::Result<Option<usize>> {
        /// A record is recognised by its second word.
        const PREFIX_BYTES: usize = 2 * ALIGN;

        let generation = self.generation;
        let mut from = from.next_multiple_of(ALIGN);
        while from + PREFIX_BYTES <= self.length {
            let bytes = self.bytes(from, PREFIX_BYTES)?;
            if let Some(found) = candidate_offsets(bytes, generation, 0).next() {
                return Ok(Some(from + found));
            }

            // The window's last word may be the first of a record.
            from += (bytes.len() / ALIGN - 1) * ALIGN;
        }
        Ok(None)
    }

    /// Returns the offset of the first intact record at or after `from` that satisfies `predicate`.
    pub(super) fn find(
        &mut self,
        mut from: usize,
        predicate: impl Fn(&Record<'_>) -> bool,
    ) -> io::Result<Option<usize>> {
        while let Some(offset) = self.find_candidate(from)? {
            if self.decode(offset)?.is_ok_and(|(record, _)| predicate(&record)) {
                return Ok(Some(offset));
            }
            from = offset + ALIGN;
        }
        Ok(None)
    }

    /// Returns `true` if a later record proves that the byte at `offset` was synced.
    pub(super) fn was_synced(&mut self, offset: usize) -> io::Result<bool> {
        Ok(self.find(offset, |record| record.synced_offset as usize > offset)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::layer::{Directory, Mode, SimDirectory};

    const GENERATION: u64 = 7;

    #[test]
    fn record_of_any_size_is_found_on_either_side_of_the_end_of_a_window() {
        for payload in [vec![1; 3], vec![1; WINDOW_BYTES + 3]] {
            for offset in (WINDOW_BYTES - 64..=WINDOW_BYTES + ALIGN).step_by(ALIGN) {
                let mut bytes = vec![0; offset];
                Record::snapshot(GENERATION, &payload).encode(&mut bytes);
                let end = bytes.len();
                bytes.resize(end + 2 * WINDOW_BYTES, 0);

                let directory = SimDirectory::new();
                let length = u32::try_from(bytes.len()).unwrap();
                directory.put("segment", bytes);
                let file = directory.open("segment", Mode::Read).unwrap();
                let mut reader = RecordReader::new(&file, GENERATION, length);

                assert_eq!(reader.find(0, |record| record.payload == payload).unwrap(), Some(offset));
                assert_eq!(reader.find_candidate(end).unwrap(), None);
                assert!(reader.window.capacity() <= WINDOW_BYTES.max(end - offset));
            }
        }
    }
}
