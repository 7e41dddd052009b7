//! Reading a segment in order, through a buffer.

use std::io;

use super::files::{AnyFile, read_padded};
use super::format::to_usize;

const WINDOW_BYTES: u64 = 64 << 10;

pub(crate) struct Window {
    file: AnyFile,
    /// The size of the segment, past which nothing is read ahead.
    size: u64,
    bytes: Vec<u8>,
    offset: u64,
}

impl Window {
    pub(crate) fn new(file: AnyFile, size: u64) -> Self {
        Self { file, size, bytes: Vec::new(), offset: 0 }
    }

    /// Returns `length` bytes from `offset`, with zeros past the end of the file.
    pub(crate) fn bytes(&mut self, offset: u64, length: u64) -> io::Result<&[u8]> {
        if offset < self.offset || offset + length > self.offset + self.bytes.len() as u64 {
            self.bytes.resize(to_usize(WINDOW_BYTES.min(self.size.saturating_sub(offset)).max(length)), 0);
            self.offset = offset;
            read_padded(&self.file, offset, &mut self.bytes).inspect_err(|_| self.bytes.clear())?;
        }
        Ok(&self.bytes[to_usize(offset - self.offset)..][..to_usize(length)])
    }
}
