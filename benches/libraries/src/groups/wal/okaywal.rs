//! An adapter for okaywal.
//!
//! okaywal has a single log. In a workload of several logs, each entry therefore starts with its log's number.
//! Checkpoints are disabled, because they take time and discard the entries, which the other stores retain.

use std::io::{self, Read, Write};
use std::path::Path;

use okaywal::{Configuration, LogPosition, LogVoid, WriteAheadLog};

use super::trial::Wal;
use super::workload::Append;

pub(super) struct OkayWal {
    wal: WriteAheadLog,
    /// The bytes of the log's number that precede each payload.
    prefix_bytes: usize,
}

impl OkayWal {
    fn try_append(&self, append: &Append) -> io::Result<LogPosition> {
        let prefix = &append.log.to_le_bytes()[..self.prefix_bytes];
        let length = u32::try_from(prefix.len() + append.payload.len()).expect("an entry is small");

        let mut entry = self.wal.begin_entry()?;
        let mut chunk = entry.begin_chunk(length)?;
        if !prefix.is_empty() {
            chunk.write_all(prefix)?;
        }
        chunk.write_all(&append.payload)?;
        let record = chunk.finish()?;

        entry.commit()?;
        Ok(record.position)
    }
}

impl Wal for OkayWal {
    type Buffers = ();
    type Position = LogPosition;

    fn open(directory: &Path, logs: usize, file_bytes: u32) -> Self {
        let configuration = Configuration::default_for(directory)
            .preallocate_bytes(file_bytes)
            .checkpoint_after_bytes(u64::MAX);
        let wal = configuration.open(LogVoid).expect("failed to create the log");
        Self { wal, prefix_bytes: if logs > 1 { size_of::<u32>() } else { 0 } }
    }

    fn append(&self, append: &Append, (): &mut ()) -> LogPosition {
        self.try_append(append).expect("the append should succeed")
    }

    fn read(&self, append: &Append, position: LogPosition) -> Vec<u8> {
        let mut chunk = Vec::new();
        let mut reader = self.wal.read_at(position).expect("the entry should exist");
        reader.read_to_end(&mut chunk).expect("the read should succeed");

        let (prefix, payload) = chunk.split_at(self.prefix_bytes);
        assert_eq!(prefix, &append.log.to_le_bytes()[..self.prefix_bytes]);
        payload.to_vec()
    }
}
