//! Copying the logs of write-ahead log format 1, which are groups of ledgers in a file store.
//!
//! | Ledger ID | Entry 0 | Later entries |
//! |---|---|---|
//! | Even: a chunk | A record with the index of entry 1 | The log's entries |
//! | Odd: a state ledger | A record with the log's first index and its value | The same; the last is current |
//!
//! A record is the format as one byte, the index as a big-endian 64-bit integer, and the value, if any. A chunk hides
//! the entries of all older chunks from its own first index on. A ledger without entries means nothing.

use std::ops::Range;

use bytes::{Buf, Bytes};
use folio_sync::Arc;

use super::change::{Completion, Edit};
use super::error::LogError;
use super::files::AnyDirectory;
use super::loss::{Cause, Loss};
use super::operation::{Kind, Payloads};
use super::registry::SharedLog;
use super::writer::Writer;
use crate::storage::file::ReadOnlyStore;
pub(super) use crate::storage::file::is_store_file as is_old_file;
use crate::storage::layer::Directory;
use crate::storage::{Cut, OpenError, ReadLimits, StoreError};

/// The store ID that tells a store of logs from other file stores.
const STORE_ID: u64 = u64::from_be_bytes(*b"FOLIOWAL");
const FORMAT: u8 = 1;
/// The size up to which copies share a commit.
const COMMIT_BYTES: usize = 1 << 20;
const MAX_READ_ENTRIES: u64 = 4096;

pub(crate) struct OldStore {
    store: ReadOnlyStore<AnyDirectory>,
    names: Vec<String>,
    /// Whether its recovery has found damage, which may have taken changes of any log.
    is_damaged: bool,
    pub(crate) cut: Option<Cut>,
}

/// What the ledgers of a log say.
#[derive(Default)]
struct OldLog {
    first_index: u64,
    value: Bytes,
    chunks: Vec<Chunk>,
    is_damaged: bool,
}

struct Chunk {
    ledger: i64,
    /// The indexes of its entries that no later chunk hides.
    indexes: Range<u64>,
}

impl OldStore {
    /// Opens the store without changing it. Returns `None` if its creation had not finished.
    pub(crate) fn open(directory: &AnyDirectory) -> Result<Option<Self>, LogError> {
        let (store, found) = match ReadOnlyStore::open(directory.clone()) {
            Err(OpenError::NotFound { .. }) => return Ok(None),
            opened => opened?,
        };
        let summary = store.summary()?;
        if let (None, Some(damage)) = (summary.store_id, found.damages.first()) {
            return Err(StoreError::Damaged(damage.clone()).into());
        }

        let is_new = summary.store_id.is_none() && found.ledgers == 0;
        if !is_new && summary.store_id != Some(STORE_ID) {
            return Err(LogError::NotALogStore { path: directory.place() });
        }
        Ok(Some(Self { store, names: summary.groups, is_damaged: !found.damages.is_empty(), cut: found.cut }))
    }

    pub(crate) fn copy_to(&self, writer: &mut Writer) -> Result<(), StoreError> {
        let mut output = Output { writer, edits: Vec::new(), bytes: 0 };
        let mut damaged = Vec::new();

        for name in &self.names {
            let log = output.writer.registry.acquire(name);
            let old = self.load(name)?;
            output.push(&log, Kind::SetValue, 0, Payloads::copy_of([&old.value]))?;
            output.push(&log, Kind::TruncateFront, old.first_index, Payloads::default())?;
            for chunk in &old.chunks {
                self.copy_chunk(chunk, old.first_index, &log, &mut output)?;
            }

            if old.is_damaged || self.is_damaged {
                damaged.push(log);
            }
        }
        output.flush()?;

        let loss = Loss::without_segment(Cause::Migration);
        for log in &damaged {
            log.state.lock().contents.loss = Some(loss);
        }
        *writer.registry.loss.lock() = self.is_damaged.then_some(loss);
        if self.is_damaged || !damaged.is_empty() { writer.write_snapshot() } else { Ok(()) }
    }

    fn load(&self, name: &str) -> Result<OldLog, StoreError> {
        let ledgers = self.store.list(name)?.into_iter().filter(|info| info.last >= 0);
        let (chunks, states): (Vec<_>, Vec<_>) = ledgers.partition(|info| info.ledger % 2 == 0);
        let mut log = OldLog::default();

        // If the current state is damaged, a salvage gets the newest one that is not.
        let records = states.iter().flat_map(|info| (0..=info.last).map(|entry| (info.ledger, entry)));
        for (ledger, entry) in records.rev() {
            if let Some(record) = self.read_record(ledger, entry)? {
                (log.first_index, log.value) = record;
                break;
            }
            log.is_damaged = true;
        }

        for info in chunks {
            let Some((start, _)) = self.read_record(info.ledger, 0)? else {
                log.is_damaged = true;
                break;
            };
            log.chunks.truncate(log.chunks.partition_point(|older| older.indexes.start < start));
            if let Some(older) = log.chunks.last_mut() {
                older.indexes.end = older.indexes.end.min(start);
            }
            log.chunks
                .push(Chunk { ledger: info.ledger, indexes: start..start.saturating_add_signed(info.last) });
        }

        // A truncation on a full disk, or an interrupted deletion, removed the oldest chunks without a new state.
        log.first_index = log.first_index.max(log.chunks.first().map_or(0, |oldest| oldest.indexes.start));

        let has_gap = |pair: &[Chunk]| pair[0].indexes.end.max(log.first_index) < pair[1].indexes.start;
        if let Some(position) = log.chunks.windows(2).position(has_gap) {
            log.chunks.truncate(position + 1);
            log.is_damaged = true;
        }
        Ok(log)
    }

    /// Returns the index and the value of a record, or `None` if it is damaged.
    fn read_record(&self, ledger: i64, entry: i64) -> Result<Option<(u64, Bytes)>, StoreError> {
        let Some(mut entries) = self.read(ledger, entry, 1)? else { return Ok(None) };
        let mut record = entries.swap_remove(0);
        if record.try_get_u8() != Ok(FORMAT) {
            return Ok(None);
        }
        Ok(record.try_get_u64().ok().map(|index| (index, record)))
    }

    /// Returns up to `count` entries of a ledger, or `None` if one of them is damaged.
    fn read(&self, ledger: i64, first: i64, count: u64) -> Result<Option<Vec<Bytes>>, StoreError> {
        let limits = ReadLimits { entries: count.min(MAX_READ_ENTRIES) as usize, bytes: COMMIT_BYTES };
        match self.store.read(ledger, first, limits) {
            Err(StoreError::Damaged(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Copies the entries from `first_index` on. A damaged entry stays unreadable, and those after it are retained.
    fn copy_chunk(
        &self,
        chunk: &Chunk,
        first_index: u64,
        log: &Arc<SharedLog>,
        output: &mut Output<'_>,
    ) -> Result<(), StoreError> {
        let mut index = chunk.indexes.start.max(first_index);
        let mut max_count = MAX_READ_ENTRIES;

        while index < chunk.indexes.end {
            let entry = (index - chunk.indexes.start + 1).cast_signed();
            let count = max_count.min(chunk.indexes.end - index);
            let payloads = match self.read(chunk.ledger, entry, count)? {
                Some(entries) => Payloads::copy_of(entries),
                None if count == 1 => Payloads::lost(),
                None => {
                    max_count = count / 2;
                    continue;
                }
            };

            let copied = payloads.count();
            output.push(log, Kind::Append, index, payloads)?;
            index += copied;
            max_count = (2 * max_count).min(MAX_READ_ENTRIES);
        }
        Ok(())
    }
}

/// Combines copies into commits.
struct Output<'a> {
    writer: &'a mut Writer,
    edits: Vec<Edit>,
    bytes: usize,
}

impl Output<'_> {
    fn push(
        &mut self,
        log: &Arc<SharedLog>,
        kind: Kind,
        index: u64,
        payloads: Payloads,
    ) -> Result<(), StoreError> {
        self.bytes += payloads.weight() + log.name.len();
        self.edits.push(Edit::new(log, kind, Some(index), payloads));
        if self.bytes >= COMMIT_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.writer.commit(self.edits.iter().collect(), Completion::Synced, None)?;
        self.edits.clear();
        self.bytes = 0;
        Ok(())
    }
}
