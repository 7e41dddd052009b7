//! Writes the entries that a repair or an import copies to another log.

use std::collections::VecDeque;

use folio_log::storage::ask;
use folio_log::unstable::ENTRY_OVERHEAD;
use folio_log::{Answer, wait};

use crate::storage::{Append, Appended, LogStorage, ReadLimits, StoreError};

/// The size of the entries in one append, unless a single entry is larger.
const MAX_APPEND_BYTES: usize = 1 << 20;

/// Keeps appends to any ledgers in flight, so that the log can write them together while the next ones are read.
pub(super) struct Appender<'a> {
    log: &'a dyn LogStorage,
    window_bytes: usize,
    /// Oldest first, each with the size that it counts as.
    in_flight: VecDeque<(Answer<Appended, StoreError>, usize)>,
    in_flight_bytes: usize,
}

impl<'a> Appender<'a> {
    /// Creates an appender that has at most `window_bytes`, or one larger append, in flight.
    pub(super) fn new(log: &'a dyn LogStorage, window_bytes: usize) -> Self {
        Self { log, window_bytes, in_flight: VecDeque::new(), in_flight_bytes: 0 }
    }

    /// Returns the limits of a read whose entries fit in one append.
    pub(super) fn read_limits(&self) -> ReadLimits {
        let bytes = (self.log.capabilities().max_batch_bytes / 2).min(MAX_APPEND_BYTES);
        ReadLimits { entries: bytes / ENTRY_OVERHEAD, bytes }
    }

    /// Starts `append` once the window has space for it, and returns the ID of the ledger's next entry.
    pub(super) fn push(&mut self, append: Append) -> Result<i64, StoreError> {
        let bytes: usize = append.entries.iter().map(|entry| entry.len() + ENTRY_OVERHEAD).sum();
        let count = i64::try_from(append.entries.len()).expect("the size of an append is limited");
        let next_entry = append.first + count;

        self.drain_to(self.window_bytes.saturating_sub(bytes))?;
        self.in_flight.push_back((ask(|done| self.log.append(append, done)), bytes));
        self.in_flight_bytes += bytes;
        Ok(next_entry)
    }

    /// Waits until all appends have succeeded.
    pub(super) fn finish(mut self) -> Result<(), StoreError> {
        self.drain_to(0)
    }

    fn drain_to(&mut self, max_bytes: usize) -> Result<(), StoreError> {
        while self.in_flight_bytes > max_bytes
            && let Some((appended, bytes)) = self.in_flight.pop_front()
        {
            wait(appended)?;
            self.in_flight_bytes -= bytes;
        }
        Ok(())
    }
}
