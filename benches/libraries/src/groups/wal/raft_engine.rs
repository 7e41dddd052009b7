//! An adapter for raft-engine, without compression and with a prefilled file.
//!
//! Each stream is a region. Writers that share a log in the other stores thus have a region each, because
//! raft-engine panics if concurrent appends to one region finish out of order, and a lock around them would
//! prevent its group commit. This spares it the work of giving their entries one order.

use std::path::Path;

use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};

use super::trial::Wal;
use super::workload::{Append, number_of};

pub(super) struct RaftEngine(Engine);

/// The entry format: a protobuf message that has only the payload.
pub(super) struct Format;

impl MessageExt for Format {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        raft_index(number_of(&entry.value))
    }
}

#[derive(Default)]
pub(super) struct Buffers {
    entry: BytesValue,
    batch: LogBatch,
}

impl Wal for RaftEngine {
    type Buffers = Buffers;
    type Position = u64;

    fn open(directory: &Path, _logs: usize, file_bytes: u32) -> Self {
        let file_size = ReadableSize(file_bytes.into());
        let config = Config {
            target_file_size: file_size,
            enable_log_recycle: true,
            prefill_for_recycle: true,
            prefill_limit: Some(file_size),
            ..uncompressed_config(directory)
        };
        let engine = Engine::open(config).expect("failed to create the engine");

        // A new engine starts in a file that is not prefilled. This call rotates to the prefilled one.
        engine.purge_manager().must_rewrite_append_queue(None, None);
        Self(engine)
    }

    fn append(&self, append: &Append, Buffers { entry, batch }: &mut Buffers) -> u64 {
        entry.value.clear();
        entry.value.extend_from_slice(&append.payload);

        let entries = std::slice::from_ref(&*entry);
        batch.add_entries::<Format>(region(append), entries).expect("the batch should have space");
        self.0.write(batch, true).expect("the append should succeed");
        Format::index(entry)
    }

    fn read(&self, append: &Append, index: u64) -> Vec<u8> {
        let entry = self.0.get_entry::<Format>(region(append), index).expect("the read should succeed");
        entry.expect("the entry should exist").value
    }
}

/// Returns the default options for an engine in `directory`, with compression disabled.
pub(super) fn uncompressed_config(directory: &Path) -> Config {
    Config {
        dir: directory.to_str().expect("the path should be UTF-8").to_owned(),
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    }
}

/// Adds entries to a `batch`. Each payload must start with its number.
pub(super) fn add_entries(batch: &mut LogBatch, region: u64, payloads: impl IntoIterator<Item = Vec<u8>>) {
    let entries: Vec<_> =
        payloads.into_iter().map(|value| BytesValue { value, ..BytesValue::default() }).collect();
    batch.add_entries::<Format>(region, &entries).expect("the batch should have space");
}

pub(super) fn last_payload(engine: &Engine, region: u64) -> Vec<u8> {
    let index = engine.last_index(region).expect("the region should have entries");
    let entry = engine.get_entry::<Format>(region, index).expect("the read should succeed");
    entry.expect("the entry should exist").value
}

/// Converts an entry's zero-based number to its Raft index. Raft indexes start at 1.
pub(super) fn raft_index(number: u64) -> u64 {
    number + 1
}

/// Returns the region of an append. Region IDs start at 1.
fn region(append: &Append) -> u64 {
    append.stream as u64 + 1
}
