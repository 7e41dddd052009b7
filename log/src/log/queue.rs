//! The queue of a log's changes, and the limits on them.

use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::error::LogError;
use super::record::HEADER_BYTES;
use super::store::OpenLog;
use crate::future::Promise;
use crate::storage::{Capabilities, ENTRY_OVERHEAD};
use crate::task::detach;

const MAX_VALUE_BYTES: usize = 64 << 10;
/// The memory of a queued change, apart from its entries or value.
const CHANGE_OVERHEAD: usize = 256;

pub(super) enum Change {
    /// Loads the log, unless it is loaded.
    Open,
    Append(Batch),
    TruncateFront(u64),
    TruncateBack(u64),
    SetValue(Bytes),
    Flush,
    Delete,
}

/// The entries of one append.
pub(super) struct Batch {
    /// The index that the first entry must get, if any.
    pub(super) index: Option<u64>,
    pub(super) entries: Vec<Bytes>,
    /// The payload bytes, plus [`ENTRY_OVERHEAD`] for each entry.
    pub(super) weight: usize,
}

/// The promise of a change, in the type that its method returns.
pub(super) enum Reply {
    Index(Promise<u64, LogError>),
    Indexes(Promise<Range<u64>, LogError>),
    Done(Promise<(), LogError>),
}

impl Reply {
    /// Completes the promise. `result` has the indexes that the change has appended.
    pub(super) fn complete(self, result: Result<Range<u64>, LogError>) {
        match self {
            Self::Index(promise) => promise.complete(result.map(|indexes| indexes.start)),
            Self::Indexes(promise) => promise.complete(result),
            Self::Done(promise) => promise.complete(result.map(drop)),
        }
    }
}

pub(super) struct Queued {
    pub(super) change: Change,
    pub(super) reply: Reply,
}

impl Change {
    /// Returns the bytes that the change counts towards the store's limit on queued changes.
    pub(super) fn queued_bytes(&self) -> usize {
        match self {
            Self::Append(batch) => CHANGE_OVERHEAD + batch.weight,
            Self::SetValue(value) => CHANGE_OVERHEAD + value.len(),
            _ => CHANGE_OVERHEAD,
        }
    }
}

/// Queues a change, and starts the log's writer if it is idle.
pub(super) fn submit(log: &Arc<OpenLog>, change: Change, reply: Reply) {
    // Relaxed: the counter publishes no other data.
    let bytes = change.queued_bytes();
    let before = log.store.queued_bytes.fetch_add(bytes, Ordering::Relaxed);

    // Appends must not crowd out a vote, a truncation or a flush. Any change is accepted if it is the only one.
    let share = if matches!(change, Change::Append(_)) { 1 } else { 2 };
    if before > 0 && before + bytes > log.store.limits.queued_bytes.saturating_mul(share) {
        log.store.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        return reply.complete(Err(LogError::Busy));
    }

    let mut state = log.state.lock();
    state.queue.push_back(Queued { change, reply });
    let idle_writer = state.idle_writer.take();
    drop(state);

    if let Some(writer) = idle_writer {
        detach(writer.run(Arc::clone(log)));
    }
}

/// The size limits of a store's changes, in bytes.
pub(super) struct Limits {
    entry_bytes: usize,
    /// The weight of the entries that one request to the file store can carry after the header of a chunk.
    pub(super) batch_weight: usize,
    queued_bytes: usize,
}

impl Limits {
    pub(super) fn new(capabilities: &Capabilities, queued_bytes: usize) -> Self {
        Self {
            entry_bytes: capabilities.max_entry_bytes,
            batch_weight: capabilities.max_batch_bytes - HEADER_BYTES - ENTRY_OVERHEAD,
            queued_bytes,
        }
    }

    /// Checks the sizes of entries, and copies them.
    ///
    /// A shared buffer could be far larger than the entries, and the cache would keep it alive.
    pub(super) fn prepare_append(
        &self,
        index: Option<u64>,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Change, LogError> {
        let mut batch = Batch { index, entries: Vec::new(), weight: 0 };
        for entry in entries {
            let entry = entry.as_ref();
            check_size("entry", entry.len(), self.entry_bytes)?;

            batch.weight += entry.len() + ENTRY_OVERHEAD;
            check_size("batch", batch.weight, self.batch_weight)?;
            batch.entries.push(Bytes::copy_from_slice(entry));
        }
        Ok(Change::Append(batch))
    }

    /// Checks the size of a value, and copies it.
    pub(super) fn prepare_value(&self, value: &[u8]) -> Result<Change, LogError> {
        check_size("value", value.len(), MAX_VALUE_BYTES.min(self.entry_bytes / 2))?;
        Ok(Change::SetValue(Bytes::copy_from_slice(value)))
    }
}

pub(super) fn check_size(what: &'static str, bytes: usize, max_bytes: usize) -> Result<(), LogError> {
    if bytes > max_bytes { Err(LogError::TooLarge { what, bytes, max_bytes }) } else { Ok(()) }
}
