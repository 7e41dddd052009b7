//! The log that a user would write without a library: one growing file, with one write and one sync per append.
//!
//! A record has its payload's length and CRC-32, a byte for its kind, and the payload. The file is never trimmed
//! and has no index, so only its writes are timed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::ops::Range;
use std::path::Path;

use super::store::{HardState, Store};

#[derive(Clone, Copy)]
enum Kind {
    Entry,
    HardState,
}

pub(super) struct PlainFile {
    file: File,
    /// The records of one append, reused to avoid allocations.
    buffer: Vec<u8>,
}

impl PlainFile {
    fn buffer_record(&mut self, kind: Kind, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("a payload is small");
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(&crc32fast::hash(payload).to_le_bytes());
        self.buffer.push(kind as u8);
        self.buffer.extend_from_slice(payload);
    }

    /// Reads the whole file, and passes the payload of each record of the `wanted` kind to `visit`.
    fn replay(&self, wanted: Kind, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        let mut reader = BufReader::new(&self.file);
        reader.rewind()?;

        let mut payload = Vec::new();
        while !reader.fill_buf()?.is_empty() {
            let length = u32::from_le_bytes(read_array(&mut reader)?);
            let checksum = u32::from_le_bytes(read_array(&mut reader)?);
            let [kind] = read_array(&mut reader)?;

            payload.resize(length as usize, 0);
            reader.read_exact(&mut payload)?;
            assert_eq!(crc32fast::hash(&payload), checksum, "a record is damaged");
            if kind == wanted as u8 {
                visit(&payload);
            }
        }
        Ok(())
    }
}

impl Store for PlainFile {
    fn open(directory: &Path) -> Self {
        let file = File::options().create(true).read(true).append(true).open(directory.join("log"));
        Self { file: file.expect("failed to open the file"), buffer: Vec::new() }
    }

    fn append(&mut self, payloads: impl Iterator<Item = Vec<u8>>, hard_state: Option<HardState>) {
        self.buffer.clear();
        for payload in payloads {
            self.buffer_record(Kind::Entry, &payload);
        }
        if let Some(hard_state) = hard_state {
            self.buffer_record(Kind::HardState, &hard_state);
        }

        self.file.write_all(&self.buffer).expect("the write should succeed");
        self.file.sync_data().expect("the sync should succeed");
    }

    /// Retains the entries, because removing the start of the file would mean rewriting the rest.
    fn trim(&mut self, _index: u64) {}

    fn read(&self, indexes: Range<u64>, mut visit: impl FnMut(&[u8])) {
        let mut index = 0;
        let replayed = self.replay(Kind::Entry, |payload| {
            if indexes.contains(&index) {
                visit(payload);
            }
            index += 1;
        });
        replayed.expect("the read should succeed");
    }

    /// Uses one read, because each read replays the whole file.
    fn scan(&self, indexes: Range<u64>, visit: impl FnMut(&[u8])) {
        self.read(indexes, visit);
    }

    fn hard_state(&self) -> Option<HardState> {
        let mut latest = None;
        self.replay(Kind::HardState, |payload| latest = payload.try_into().ok())
            .expect("the read should succeed");
        latest
    }
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}
