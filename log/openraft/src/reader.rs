//! Reads entries for replication and for the state machine.

use std::ops::{Bound, RangeBounds};
use std::{fmt, io};

use folio_log::{Log, LogEntry, LogError};
use openraft::type_config::alias::VoteOf;
use openraft::{OptionalSend, RaftLogReader, RaftTypeConfig};

use crate::completions::Completions;
use crate::encoding::decode;
use crate::error::with_context;
use crate::metadata::Metadata;

/// The size at which a read for replication stops. openraft limits only the number of entries.
const MAX_READ_BYTES: usize = 4 << 20;

/// A reader of a [`RaftLog`](crate::RaftLog). It sees entries as soon as they are queued, as openraft requires.
pub struct Reader<C: RaftTypeConfig> {
    log: Log,
    completions: Completions<C>,
}

impl<C: RaftTypeConfig> Reader<C> {
    pub(crate) fn new(log: Log, completions: Completions<C>) -> Self {
        Self { log, completions }
    }

    /// Returns the entries of a range that the log has, and stops before they exceed `max_bytes`.
    async fn read(
        &self,
        mut start: Bound<u64>,
        end: Bound<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<C::Entry>> {
        let entries = loop {
            match self.log.read_unsynced((start, end), max_bytes).await {
                Ok(entries) => break entries,
                // openraft expects purged entries to be skipped. Checking `indexes` first would race with a purge.
                Err(LogError::Truncated { first, .. }) => start = Bound::Included(first),
                Err(error) => return Err(io::Error::other(error)),
            }
        };

        // The entries of a failed append vanish from the log. openraft relies on reading all that it has appended,
        // so return the append's error instead of fewer entries.
        let next_index = self.log.unsynced_indexes().end;
        if end != Bound::Unbounded && (Bound::Unbounded, end).contains(&next_index) {
            self.completions.drain().await?;
        }

        entries.iter().map(|entry| self.decode_entry(entry)).collect()
    }

    fn decode_entry(&self, entry: &LogEntry) -> io::Result<C::Entry> {
        decode(&entry.payload)
            .map_err(|error| with_context(&error, format_args!("decode entry {} of", entry.index), &self.log))
    }
}

impl<C: RaftTypeConfig> fmt::Debug for Reader<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("log", &self.log).finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for Reader<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<C::Entry>> {
        let start = range.start_bound().cloned();
        let end = range.end_bound().cloned();
        self.read(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.read(Bound::Included(start), Bound::Excluded(end), MAX_READ_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(Metadata::<C>::read(&self.log)?.vote)
    }
}
