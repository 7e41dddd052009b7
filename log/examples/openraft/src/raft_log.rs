//! The log storage of [openraft], implemented on a [`Log`].
//!
//! Each Raft entry is stored at its Raft index. The vote, the committed log ID and the last purged log ID are
//! stored together in the log's value.
//!
//! # Order of writes
//! openraft takes a completed write as proof that all earlier ones are durable. A `Log` applies changes in order,
//! but it continues after one has failed, for example on a full disk. Two rules close that gap:
//!
//! - Appends do not wait for each other, but each names its index, so it fails if the previous one has failed.
//! - Votes, truncations and purges, which are rare, start only after all earlier appends have succeeded.

mod completions;
mod reader;

use std::io;

use folio_log::{Log, WriteBatch};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::completions::Completions;
pub use self::reader::Reader;

/// The size at which a batch of entries is split, for an append or for replication.
///
/// openraft limits only the number of entries in a batch, but a [`WriteBatch`] must be under 16 MiB by default.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The log storage of one Raft node.
pub struct RaftLog<C: RaftTypeConfig> {
    log: Log,
    /// The latest metadata, which every write stores.
    metadata: Metadata<C>,
    completions: Completions<C>,
    /// Whether the next append may choose the log's first index.
    is_new: bool,
}

/// The contents of the log's value.
#[derive(Deserialize, Serialize)]
#[serde(bound = "")]
struct Metadata<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    last_purged: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> Metadata<C> {
    /// Returns the metadata that was last synced.
    fn read(log: &Log) -> io::Result<Self> {
        let value = log.value();
        if value.is_empty() {
            return Ok(Self { vote: None, committed: None, last_purged: None });
        }
        decode(&value)
    }
}

impl<C: RaftTypeConfig> RaftLog<C> {
    /// Opens the storage in `log`. Call this within openraft's runtime, because it spawns a task.
    ///
    /// # Errors
    /// Fails if the log's value cannot be decoded.
    pub fn open(log: Log) -> io::Result<Self> {
        let metadata = Metadata::read(&log)?;
        let is_new = log.indexes() == (0..0);
        Ok(Self { log, metadata, completions: Completions::spawn(), is_new })
    }

    /// Starts a batch that stores the metadata.
    fn new_batch(&self) -> io::Result<WriteBatch> {
        let mut batch = WriteBatch::new();
        batch.set_value(&self.log, encode(&self.metadata)?);
        Ok(batch)
    }

    /// Commits `batch` once all earlier appends have succeeded, and waits for its sync.
    async fn commit(&self, batch: &mut WriteBatch) -> io::Result<()> {
        self.completions.drain().await?;

        let synced = batch.commit_when_ready().await;
        synced.await.map_err(io::Error::other)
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
        self.metadata.vote = Some(vote.clone());
        self.commit(&mut self.new_batch()?).await
    }

    /// Leaves the ID for the next write to store, because openraft waits for this call before it applies entries.
    ///
    /// A node can thus restart with an older ID. It learns the current one from the cluster.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        self.metadata.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.metadata.committed.clone())
    }

    /// Returns once the entries are queued and readable, so that a leader replicates them during their sync.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry, IntoIter: Send> + Send,
    {
        let mut entries = entries.into_iter().peekable();
        let mut syncs = Vec::new();

        while let Some(first_index) = entries.peek().map(RaftEntry::index) {
            let mut batch = self.new_batch()?;
            // A new `Log` starts at index 0, but openraft's test suite also starts logs at later indexes.
            if self.is_new {
                batch.truncate_front(&self.log, first_index);
                self.is_new = false;
            }
            batch.append_at(&self.log, first_index, encode_batch(&mut entries)?);

            // If the store's queue is full, this waits instead of failing with `Busy`.
            syncs.push(batch.commit_when_ready().await);
        }

        self.completions.push(syncs, callback)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        // `None` stands for all entries, and `truncate_back` refuses an index before the first.
        let index = last_log_id.next_index().max(self.log.unsynced_indexes().start);
        self.commit(self.new_batch()?.truncate_back(&self.log, index)).await
    }

    /// Stores the ID and removes the entries atomically, so that the log always starts right after the ID.
    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        // After a snapshot from the leader, this index can be past the last entry. The log then continues there.
        let first_index = log_id.index() + 1;
        self.metadata.last_purged = Some(log_id);
        self.is_new = false;
        self.commit(self.new_batch()?.truncate_front(&self.log, first_index)).await
    }
}

/// Encodes the next entries, up to and including the one that reaches [`MAX_BATCH_BYTES`].
fn encode_batch(entries: &mut impl Iterator<Item: Serialize>) -> io::Result<Vec<Vec<u8>>> {
    let mut batch = Vec::new();
    let mut bytes = 0;

    while bytes < MAX_BATCH_BYTES
        && let Some(entry) = entries.next()
    {
        let payload = encode(&entry)?;
        bytes += payload.len();
        batch.push(payload);
    }
    Ok(batch)
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(bytes)?)
}
