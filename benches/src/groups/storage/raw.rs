//! The raw loop: a minimal log that shows the disk's limit for synced writes.
//!
//! The file is zero-filled and synced before the first trial. A commit writes one buffer of length-prefixed
//! entries after the previous one and calls `fdatasync`. Writes wrap around at the end, so the file never
//! grows. There are no checksums and no index: reads scan the length prefixes.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::commit::Log;
use crate::fixtures::Folder;
use crate::runner::Effort;

/// The size of an entry's length prefix, in bytes.
const LENGTH: usize = 4;

/// Bytes per write when zero-filling the file.
const ZEROS: usize = 1 << 20;

pub(super) struct Raw {
    file: File,
    bytes: u64,
    offset: u64,
    buffer: Vec<u8>,
    /// The start offset of the current ledger in the file.
    begin: u64,
    /// Whether writes have wrapped around the file since the current ledger started.
    wrapped: bool,
    /// The ID and offset of the last entry read, from which sequential reads resume scanning.
    last: (i64, u64),
    _folder: Folder,
}

impl Log for Raw {
    fn open(effort: Effort) -> Self {
        let folder = Folder::create();
        let bytes = effort.pick(64, 4) << 20;
        let path = folder.path().join("log");
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)
            .expect("failed to create the log file");
        for part in 0..bytes / ZEROS as u64 {
            file.write_all_at(&vec![0; ZEROS], part * ZEROS as u64).expect("failed to write the log file");
        }
        file.sync_all().expect("failed to sync the log file");
        Self {
            file,
            bytes,
            offset: 0,
            buffer: Vec::new(),
            begin: 0,
            wrapped: false,
            last: (0, 0),
            _folder: folder,
        }
    }

    fn begin(&mut self, _ledger: i64, _trimmed: bool) {
        self.begin = self.offset;
        self.wrapped = false;
        self.last = (0, self.begin);
    }

    fn commit(&mut self, _first: i64, entries: &mut Vec<Bytes>) {
        self.buffer.clear();
        for entry in &*entries {
            let length = u32::try_from(entry.len()).expect("the entry length should fit in u32");
            self.buffer.extend_from_slice(&length.to_le_bytes());
            self.buffer.extend_from_slice(entry);
        }
        if self.offset + self.buffer.len() as u64 > self.bytes {
            self.offset = 0;
            self.wrapped = true;
        }
        self.file.write_all_at(&self.buffer, self.offset).expect("failed to write the log file");
        self.file.sync_data().expect("failed to sync the log file");
        self.offset += self.buffer.len() as u64;
    }

    fn read(&mut self, entry: i64) -> Option<Vec<u8>> {
        if self.wrapped {
            return None;
        }
        let (mut next, mut at) = if self.last.0 <= entry { self.last } else { (0, self.begin) };
        while next < entry {
            at += LENGTH as u64 + u64::from(self.length(at));
            next += 1;
        }
        self.last = (next, at);
        let mut read = vec![0; self.length(at) as usize];
        self.file.read_exact_at(&mut read, at + LENGTH as u64).expect("failed to read the log file");
        Some(read)
    }
}

impl Raw {
    fn length(&self, at: u64) -> u32 {
        let mut length = [0; LENGTH];
        self.file.read_exact_at(&mut length, at).expect("failed to read the log file");
        u32::from_le_bytes(length)
    }
}
