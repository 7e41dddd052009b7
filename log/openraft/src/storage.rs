//! Writes entries and metadata to a [`Log`].
//!
//! # Order of writes
//! openraft takes a completed append or vote as proof that all earlier appends are durable. A `Log` applies changes in
//! order, but it continues once the error of a failed one is received. Two rules close that gap:
//!
//! - Consecutive appends do not wait for each other, but each names its index, so it fails if the previous one has.
//! - Votes and other appends, which are rare, start only after all earlier appends have succeeded.
//!
//! Truncations and purges prove nothing, so they can still free space after a failed append.

use std::sync::Arc;
use std::{fmt, io};

use folio_log::unstable::DeferredValue;
use folio_log::{Answer, Log, LogError, WriteBatch, wait};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, OptionalSend, RaftLogReader, RaftTypeConfig};

use crate::completions::{Completions, PendingAppend, to_result};
use crate::encoding::encode;
use crate::error::with_context;
use crate::metadata::Metadata;
use crate::reader::Reader;

/// The size at which an append is split into batches, unless the store's limit on an entry is lower.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// What a [`WriteBatch`] counts for each entry, in addition to its bytes.
const ENTRY_OVERHEAD: usize = 64;

/// The log storage of one node in one Raft group. Pass it to `Raft::new`.
///
/// See the [crate's documentation](crate) for an example, the guarantees and the limits.
pub struct RaftLog<C: RaftTypeConfig> {
    log: Log,
    /// The latest metadata, which every append, vote and purge stores.
    metadata: Metadata<C>,
    /// The metadata, while it has a committed log ID that no write has stored.
    deferred: DeferredValue,
    completions: Completions<C>,
    /// Whether the next append may choose the log's first index.
    is_new: bool,
    /// The index after the entries of the previous write, if that was an append which the store has queued.
    next_index: Option<u64>,
}

impl<C: RaftTypeConfig> RaftLog<C> {
    /// Opens the storage in `log`. Nothing else may change the log while the storage is in use.
    ///
    /// Blocks while the log has writes in flight, such as those of a storage that was just dropped. Then
    /// [clears](Log::resume_appends) the failures that such a storage has left, and starts from what the log holds. A
    /// failure whose callback has yet to run still blocks appends, so keep that storage's runtime running, or drop it.
    ///
    /// # Errors
    /// Fails with [`InvalidData`](io::ErrorKind::InvalidData) if the log holds other data or a newer format, or if its
    /// vote and log IDs do not match the types of `C`. The log is not changed. Also fails if the store is busy.
    ///
    /// # Panics
    /// This spawns a task on the runtime of `C`. Tokio panics if that happens outside a runtime.
    pub fn open(log: Log) -> io::Result<Self> {
        // Without the wait, the next write could replace a vote in flight with the previous one.
        wait(log.resume_appends()).map_err(|error| with_context(&io::Error::other(error), "resume", &log))?;

        // An ID can be committed while its entry is in flight, and stored although that append fails. openraft
        // would not start without the entry.
        let indexes = log.indexes();
        let mut metadata = Metadata::<C>::read(&log)?;
        if metadata.committed.next_index() > indexes.end {
            metadata.committed.clone_from(&metadata.last_purged);
        }

        Ok(Self {
            metadata,
            deferred: DeferredValue::new(&log),
            completions: Completions::spawn(),
            is_new: indexes == (0..0),
            next_index: None,
            log,
        })
    }

    fn encode_value(&self, metadata: &Metadata<C>) -> io::Result<Vec<u8>> {
        metadata.encode().map_err(|error| with_context(&error, "set the value of", &self.log))
    }

    /// Starts a batch that stores `metadata`, in place of the deferred value.
    fn new_batch(&self, metadata: &Metadata<C>) -> io::Result<WriteBatch> {
        let mut batch = WriteBatch::new();
        batch.set_value(&self.log, self.encode_value(metadata)?);
        self.deferred.clear();
        Ok(batch)
    }

    /// Commits a batch without entries, and waits for its sync.
    async fn commit(&mut self, batch: &mut WriteBatch) -> io::Result<()> {
        // A removal can move the log's end to where an append would succeed, although an earlier one has failed.
        self.next_index = None;

        let synced = batch.commit_when_ready().await;
        synced.await.map_err(io::Error::other)
    }

    /// Queues `entries` in as many batches as they need, and adds the futures of the batches to `syncs`.
    async fn queue_entries(
        &mut self,
        entries: impl Iterator<Item = C::Entry>,
        syncs: &mut Vec<Answer<(), LogError>>,
    ) -> io::Result<()> {
        let mut entries = entries.peekable();
        let Some(mut index) = entries.peek().map(RaftEntry::index) else { return Ok(()) };

        if self.next_index.take() != Some(index) {
            self.completions.drain().await?;
        }

        // Check all entries first, so that a refused append changes nothing.
        let max_entry_bytes = self.log.store().max_entry_bytes();
        let payloads = entries
            .map(|entry| self.encode_entry(&entry, max_entry_bytes))
            .collect::<io::Result<Vec<_>>>()?;

        let mut remaining = payloads.as_slice();
        while !remaining.is_empty() {
            let (batch, rest) =
                remaining.split_at(batch_len(remaining, MAX_BATCH_BYTES.min(max_entry_bytes)));
            syncs.push(self.queue_batch(index, batch).await?);

            self.is_new = false;
            index += batch.len() as u64;
            remaining = rest;
        }
        self.next_index = Some(index);
        Ok(())
    }

    /// Queues one batch of encoded entries. Waits if the store's queue is full, instead of failing with `Busy`.
    async fn queue_batch(&self, index: u64, payloads: &[Vec<u8>]) -> io::Result<Answer<(), LogError>> {
        let mut batch = self.new_batch(&self.metadata)?;

        // A new `Log` starts at index 0, but openraft's test suite also starts logs at later indexes.
        if self.is_new {
            batch.truncate_front(&self.log, index);
        }
        Ok(batch.append_at(&self.log, index, payloads).commit_when_ready().await)
    }

    fn encode_entry(&self, entry: &C::Entry, max_bytes: usize) -> io::Result<Vec<u8>> {
        let error = match encode(entry) {
            Ok(payload) if payload.len() <= max_bytes => return Ok(payload),
            Ok(payload) => entry_too_large(payload.len(), max_bytes),
            Err(error) => error,
        };
        Err(with_context(&error, format_args!("append entry {} to", entry.index()), &self.log))
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for RaftLog<C> {
    type LogReader = Reader<C>;

    async fn get_log_reader(&mut self) -> Reader<C> {
        Reader::new(self.log.clone(), self.completions.clone())
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let last_purged_log_id = self.metadata.last_purged.clone();

        let last_index = self.log.unsynced_indexes().end.saturating_sub(1);
        let mut reader = self.get_log_reader().await;
        let last_log_id = match reader.try_get_log_entries(last_index..).await?.last() {
            Some(entry) => Some(entry.log_id()),
            None => last_purged_log_id.clone(),
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        self.completions.drain().await?;

        let metadata = Metadata { vote: Some(vote.clone()), ..self.metadata.clone() };
        self.commit(&mut self.new_batch(&metadata)?).await?;

        self.metadata = metadata;
        Ok(())
    }

    /// Leaves the ID for the next write or a clean stop to store, so that a commit costs no sync of its own.
    ///
    /// After a crash, a node can thus restart with an older ID. It learns the current one from the cluster.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let metadata = Metadata { committed, ..self.metadata.clone() };
        self.deferred.set(&self.encode_value(&metadata)?).map_err(io::Error::other)?;

        self.metadata = metadata;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.metadata.committed.clone())
    }

    /// Returns once the entries are queued and readable, so that a leader replicates them during their sync.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry, IntoIter: OptionalSend> + OptionalSend,
    {
        let mut syncs = Vec::new();
        let error = self.queue_entries(entries.into_iter(), &mut syncs).await.err().map(Arc::new);

        // Only a refused entry fails the call. The callback reports the store's failures, however early they occur.
        let result = to_result(error.as_ref().filter(|error| error.kind() == io::ErrorKind::InvalidInput));

        self.completions.push(PendingAppend { syncs, error, callback })?;
        result
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        // `None` stands for all entries, and `truncate_back` refuses an index before the first.
        let index = last_log_id.next_index().max(self.log.unsynced_indexes().start);
        self.commit(WriteBatch::new().truncate_back(&self.log, index)).await
    }

    /// Stores the ID and removes the entries atomically, so that the log always starts right after the ID.
    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        // After a snapshot from the leader, this index can be past the last entry. The log then continues there.
        let first_index = log_id.index() + 1;
        let metadata = Metadata { last_purged: Some(log_id), ..self.metadata.clone() };
        self.commit(self.new_batch(&metadata)?.truncate_front(&self.log, first_index)).await?;

        self.metadata = metadata;
        self.is_new = false;
        Ok(())
    }
}

impl<C: RaftTypeConfig> fmt::Debug for RaftLog<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftLog")
            .field("log", &self.log)
            .field("metadata", &self.metadata)
            .finish_non_exhaustive()
    }
}

/// Returns how many of the first `payloads` fit into `max_bytes`, but at least 1.
fn batch_len(payloads: &[Vec<u8>], max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fitting = payloads.iter().take_while(|payload| {
        bytes += payload.len() + ENTRY_OVERHEAD;
        bytes <= max_bytes
    });
    fitting.count().max(1)
}

fn entry_too_large(bytes: usize, max_bytes: usize) -> io::Error {
    let reason = format!(
        "it has {bytes} bytes, but the limit is {max_bytes}; split the command, or raise the store's `segment_bytes`"
    );
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}
