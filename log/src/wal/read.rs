//! Reading a range of a log, from the cache or the disk, and from its queued appends.

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;

use super::error::LogError;
use super::fetch::Fetch;
use super::handle::OpenLog;
use super::registry::LogState;
use crate::future::ask;
use crate::storage::StoreError;

/// An entry of a [`Log`](crate::Log).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The entry's index.
    pub index: u64,
    /// The bytes that were appended.
    ///
    /// They can share a buffer with neighbouring entries, so copy a payload that you retain for long without them.
    pub payload: Bytes,
}

/// Collects consecutive entries until their payloads would exceed a limit. Only the first entry may exceed it.
pub(crate) struct Collector {
    pub(crate) entries: Vec<LogEntry>,
    bytes: usize,
    max_bytes: usize,
    is_full: bool,
}

impl Collector {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { entries: Vec::new(), bytes: 0, max_bytes, is_full: false }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn remaining_bytes(&self) -> usize {
        self.max_bytes.saturating_sub(self.bytes)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns whether the next entry fits. If not, the collector is full, because no entry may be skipped.
    pub(crate) fn has_room_for(&mut self, length: usize) -> bool {
        self.is_full |= !self.entries.is_empty() && self.bytes.saturating_add(length) > self.max_bytes;
        !self.is_full
    }

    /// Adds an entry that fits.
    pub(crate) fn push(&mut self, entry: LogEntry) {
        self.bytes = self.bytes.saturating_add(entry.payload.len());
        self.entries.push(entry);
    }

    /// Adds the next entry if it fits.
    pub(crate) fn offer(&mut self, index: u64, payload: Bytes) {
        if self.has_room_for(payload.len()) {
            self.push(LogEntry { index, payload });
        }
    }

    /// Adds entries as long as they fit and continue the collected ones, and returns all.
    fn finish_with(mut self, entries: impl IntoIterator<Item = LogEntry>) -> Vec<LogEntry> {
        for entry in entries {
            let is_next = self.entries.last().is_none_or(|last| last.index + 1 == entry.index);
            if !is_next || !self.has_room_for(entry.payload.len()) {
                break;
            }
            self.push(entry);
        }
        self.entries
    }
}

/// What a read asks for. No entry has the index `u64::MAX`, so the bounds can saturate.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    /// `None` stands for the log's first index.
    start: Option<u64>,
    end: u64,
    max_bytes: usize,
    includes_unsynced: bool,
}

/// A read that has seen one state of the log.
enum Started {
    Finished(Vec<LogEntry>),
    Fetching { fetch: Fetch, queued: Vec<LogEntry> },
}

impl Request {
    pub(crate) fn new(range: &impl RangeBounds<u64>, max_bytes: usize) -> Self {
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
        Self { start, end, max_bytes, includes_unsynced: false }
    }

    pub(crate) fn including_unsynced(self) -> Self {
        Self { includes_unsynced: true, ..self }
    }

    /// Reads without blocking. An I/O thread fetches what is not in memory.
    pub(crate) async fn read(self, log: &OpenLog) -> Result<Vec<LogEntry>, LogError> {
        let (mut fetch, queued) = match self.start(log, true)? {
            Started::Finished(entries) => return Ok(entries),
            Started::Fetching { fetch, queued } => (fetch, queued),
        };

        fetch.read_cached(&log.core().files);
        if fetch.is_finished() {
            return Ok(fetch.collector.finish_with(queued));
        }
        let fetched = ask(|done| log.store.readers.submit(move |files| fetch.finish(files), done)).await;
        finish(log, fetched, queued)
    }

    pub(crate) fn blocking_read(self, log: &OpenLog) -> Result<Vec<LogEntry>, LogError> {
        match self.start(log, true)? {
            Started::Finished(entries) => Ok(entries),
            Started::Fetching { fetch, queued } => finish(log, fetch.finish(&log.core().files), queued),
        }
    }

    fn start(self, log: &OpenLog, tries_cache: bool) -> Result<Started, LogError> {
        let core = log.core();
        core.check_open()?;

        let control = self.includes_unsynced.then(|| core.control.lock());

        // The failure has taken the queued entries, and a caller that has counted on them must not get a shorter log.
        if self.includes_unsynced
            && let Some(error) = core.stopped.get()
        {
            return Err(error.clone().into());
        }

        let mut state = log.shared.state.lock();
        drop(control);
        state.cached.note_read();
        let (synced, queued) = self.split(&state)?;

        if synced.is_empty() {
            return Ok(Started::Finished(queued));
        }
        if !tries_cache || !state.cached.contains(synced.start) {
            let fetch = Fetch::new(&log.shared.name, &state.contents.spans, &synced, self.max_bytes);
            return Ok(Started::Fetching { fetch, queued });
        }

        let run = state.cached.clone();
        drop(state);
        let mut collector = Collector::new(self.max_bytes);
        if core.cache.read(&run, synced, &mut collector) {
            return Ok(Started::Finished(collector.finish_with(queued)));
        }

        // The log may have changed since the lock was released, so no entry of this attempt can be used.
        self.start(log, false)
    }

    /// Returns the indexes of the requested entries that are synced, and the queued entries that follow them.
    fn split(self, state: &LogState) -> Result<(Range<u64>, Vec<LogEntry>), LogError> {
        if !self.includes_unsynced {
            return Ok((self.clamp(&state.contents.indexes)?, Vec::new()));
        }

        let range = self.clamp(&state.unsynced.indexes)?;
        let synced = range.start..range.end.min(state.unsynced.first_queued());
        Ok((synced, Collector::new(self.max_bytes).finish_with(state.unsynced.entries(range))))
    }

    fn clamp(self, indexes: &Range<u64>) -> Result<Range<u64>, LogError> {
        let start = self.start.unwrap_or(indexes.start);
        if start < indexes.start && start < self.end {
            return Err(LogError::Truncated { index: start, first: indexes.start });
        }
        Ok(start..self.end.min(indexes.end))
    }
}

fn finish(
    log: &OpenLog,
    fetched: Result<Collector, StoreError>,
    queued: Vec<LogEntry>,
) -> Result<Vec<LogEntry>, LogError> {
    // The next owner of a closed store can reuse its files, which is no damage.
    log.core().check_open()?;
    Ok(fetched?.finish_with(queued))
}
