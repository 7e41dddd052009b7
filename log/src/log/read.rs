//! Reading a range of a log, from the cache or from the disk.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::error::LogError;
use super::layout::{Layout, Piece};
use super::store::OpenLog;
use crate::future::ask;
use crate::storage::{ReadLimits, StoreError};

/// The maximum number of entries in one read of the cache, which cannot stop at a number of bytes.
const MAX_CACHED_ENTRIES: usize = 256;
/// The maximum size of one read of the disk, so that a long range does not occupy a thread of the store.
const MAX_DISK_BYTES: usize = 4 << 20;

/// An entry of a [`Log`](crate::Log).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The entry's index.
    pub index: u64,
    /// The bytes that were appended.
    pub payload: Bytes,
}

/// The indexes that a read asks for. No entry has the index `u64::MAX`, so the bounds can saturate.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// `None` stands for the log's first index.
    start: Option<u64>,
    end: u64,
}

impl Wanted {
    pub(super) fn new(range: &impl RangeBounds<u64>) -> Self {
        let start = match range.start_bound() {
            Bound::Included(&index) => Some(index),
            Bound::Excluded(&index) => Some(index.saturating_add(1)),
            Bound::Unbounded => None,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index.saturating_add(1),
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        Self { start, end }
    }

    fn pieces(self, layout: &Layout) -> Result<Vec<Piece>, LogError> {
        let indexes = layout.indexes();
        let start = self.start.unwrap_or(indexes.start);
        if start < indexes.start && start < self.end {
            return Err(LogError::Truncated { index: start, first: indexes.start });
        }
        Ok(layout.pieces(start..self.end.min(indexes.end)))
    }
}

/// Reads the wanted entries from one state of the log, and stops before their payloads exceed `max_bytes`.
pub(super) async fn read(log: &OpenLog, wanted: Wanted, max_bytes: usize) -> Result<Vec<LogEntry>, LogError> {
    let mut deleted_ledger = None;
    loop {
        let pieces = wanted.pieces(&log.state.lock().layout)?;
        match read_pieces(log, pieces, max_bytes).await {
            // A truncation has deleted a chunk meanwhile, after removing it from the layout.
            Err(StoreError::NoSuchLedger(ledger)) if deleted_ledger != Some(ledger) => {
                deleted_ledger = Some(ledger);
            }
            read => return Ok(read?),
        }
    }
}

async fn read_pieces(
    log: &OpenLog,
    pieces: Vec<Piece>,
    max_bytes: usize,
) -> Result<Vec<LogEntry>, StoreError> {
    let mut entries = Vec::new();
    let mut remaining_bytes = max_bytes;

    for Piece { chunk, mut indexes } in pieces {
        while !indexes.is_empty() {
            let entry = chunk.entry_id(indexes.start);
            let count = usize::try_from(indexes.end - indexes.start).unwrap_or(usize::MAX);

            let mut payloads =
                log.store.cache.contiguous((chunk.ledger, entry), count.min(MAX_CACHED_ENTRIES));
            if payloads.is_empty() {
                let limits = ReadLimits { entries: count, bytes: remaining_bytes.min(MAX_DISK_BYTES) };
                payloads = ask(|done| log.store.storage.read(chunk.ledger, entry, limits, done)).await?;
            }

            for payload in payloads {
                if payload.len() > remaining_bytes && !entries.is_empty() {
                    return Ok(entries);
                }
                let is_last = payload.len() > remaining_bytes;
                remaining_bytes = remaining_bytes.saturating_sub(payload.len());
                entries.push(LogEntry { index: indexes.start, payload });
                indexes.start += 1;

                // Only the first entry can exceed the limit, and not even an empty one may follow it.
                if is_last {
                    return Ok(entries);
                }
            }
        }
    }
    Ok(entries)
}
