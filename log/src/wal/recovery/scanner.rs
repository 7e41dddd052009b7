//! Finding and decoding the records of a segment.

use std::io;

use crate::wal::files::AnyFile;
use crate::wal::format::record::{
    ALIGN, END_MARK_BYTES, HEADER_BYTES, HEADERS_BYTES, Header, decode_start, end_mark,
};
use crate::wal::format::segment::Segment;
use crate::wal::format::{to_usize, watermark};
use crate::wal::window::Window;

/// The size of the pieces that a search looks at. They are far smaller than the window, so that few cause a read.
const SEARCH_BYTES: u64 = 4 << 10;

pub(super) struct Scanner {
    window: Window,
    salt: u64,
    size: u64,
}

impl Scanner {
    pub(super) fn new(file: &AnyFile, segment: &Segment) -> Self {
        Self { window: Window::new(file.clone(), segment.size), salt: segment.salt, size: segment.size }
    }

    /// Returns `length` bytes from `offset`, with zeros past the end of the file.
    pub(super) fn bytes(&mut self, offset: u64, length: u64) -> io::Result<&[u8]> {
        self.window.bytes(offset, length)
    }

    /// Returns the header of the record at `offset`, if either copy is intact.
    pub(super) fn header(&mut self, offset: u64) -> io::Result<Option<Header>> {
        let Self { salt, size, .. } = *self;
        let (copies, _) = self.bytes(offset, HEADERS_BYTES)?.as_chunks();
        let header = copies.iter().find_map(|&copy| Header::decode(salt, offset, copy));
        Ok(header.filter(|header| offset + header.record_bytes() <= size))
    }

    /// Returns the header and the summary of the record at `offset`, if a copy of each is intact.
    pub(super) fn summary(&mut self, offset: u64) -> io::Result<Option<(Header, &[u8])>> {
        let Some(header) = self.header(offset)? else { return Ok(None) };
        let copies = self.bytes(offset + HEADERS_BYTES, 2 * header.summary_bytes)?;

        let copies: [_; 2] = copies.split_at(copies.len() / 2).into();
        let summary = copies.into_iter().find(|copy| crc32fast::hash(copy) == header.summary_checksum);
        Ok(summary.map(|summary| (header, summary)))
    }

    /// Returns `true` if a record was begun at `offset`, however damaged it is.
    pub(super) fn has_trace(&mut self, offset: u64) -> io::Result<bool> {
        Ok(self.starts(offset)?.iter().any(Option::is_some))
    }

    /// Returns `true` if a record was begun at `offset` after all earlier ones were synced, however damaged it is.
    pub(super) fn follows_sync(&mut self, offset: u64) -> io::Result<bool> {
        Ok(self.starts(offset)?.contains(&Some(0)))
    }

    /// Decodes the start of both copies of the header at `offset`.
    fn starts(&mut self, offset: u64) -> io::Result<[Option<u32>; 2]> {
        let salt = self.salt;
        let (words, _) = self.bytes(offset, HEADERS_BYTES)?.as_chunks();
        Ok([words[0], words[HEADER_BYTES / 8]].map(|word| decode_start(salt, word)))
    }

    pub(super) fn has_end_mark(&mut self, offset: u64) -> io::Result<bool> {
        let expected = end_mark(self.salt, offset);
        Ok(self.bytes(offset, END_MARK_BYTES)? == expected)
    }

    /// Returns the watermark that is stored at `position`, if it is intact.
    pub(super) fn watermark(&mut self, position: u64) -> io::Result<Option<u64>> {
        let salt = self.salt;
        Ok(watermark::decode(salt, self.bytes(position, watermark::STORED_BYTES)?))
    }

    /// Returns `true` if the unusable record at `offset` is the last one that starts before `limit`.
    ///
    /// The space up to `limit` must have been filled with end marks. A torn write leaves them in place of whatever it
    /// has not stored, whereas damage that hides a further record destroys them.
    pub(super) fn is_last_before(&mut self, offset: u64, limit: u64) -> io::Result<bool> {
        let possible_marks = match self.header(offset)? {
            Some(header) => offset + header.record_bytes()..=offset + header.record_bytes(),
            // The write was torn within its headers, and no record is as short as those.
            None => offset..=offset + HEADERS_BYTES,
        };

        for position in possible_marks.step_by(to_usize(END_MARK_BYTES)) {
            if position >= limit || self.has_end_mark(position)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the first intact header from `offset` on, and its offset.
    pub(super) fn find_from(&mut self, mut offset: u64) -> io::Result<Option<(u64, Header)>> {
        let salt = self.salt;
        while offset < self.size {
            let length = SEARCH_BYTES.min(self.size - offset);
            let (words, _) = self.bytes(offset, length)?.as_chunks();
            let Some(position) = words.iter().position(|&word| decode_start(salt, word).is_some()) else {
                offset += length;
                continue;
            };

            offset += position as u64 * ALIGN;
            if let Some(header) = self.header(offset)? {
                return Ok(Some((offset, header)));
            }
            offset += ALIGN;
        }
        Ok(None)
    }
}
