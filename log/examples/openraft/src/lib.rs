//! The log storage of [openraft], implemented on a [`Log`].
//!
//! Each Raft entry is stored at its Raft index. The vote, the committed log ID and the last purged log ID are
//! stored together in the log's value. Every method returns only after its changes are synced, which gives
//! openraft the order of writes that it requires.

use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use folio_ledger::{Log, LogError};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The size at which a batch of entries is split, for an append or for replication.
///
/// openraft limits only the number of entries in a batch, but one append to a [`Log`] must be under 16 MiB.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The log storage of one Raft node, and its reader.
#[derive(Clone, Debug)]
pub struct RaftLog<C> {
    log: Log,
    config: PhantomData<C>,
}

/// The contents of the log's value.
#[derive(Deserialize, Serialize)]
#[serde(bound = "")]
struct Metadata<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    last_purged: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> RaftLog<C> {
    /// Opens the storage in `log`, and finishes a purge that a crash has interrupted.
    ///
    /// # Errors
    /// Fails if the log's value cannot be decoded, or if the log cannot be written.
    pub async fn open(log: Log) -> io::Result<Self> {
        let storage = Self { log, config: PhantomData };
        storage.remove_purged_entries().await?;
        Ok(storage)
    }

    fn metadata(&self) -> io::Result<Metadata<C>> {
        let value = self.log.value();
        if value.is_empty() {
            return Ok(Metadata { vote: None, committed: None, last_purged: None });
        }
        decode(&value)
    }

    /// Changes the metadata durably. Updates cannot race, because openraft writes through only one handle.
    async fn update_metadata(&mut self, update: impl FnOnce(&mut Metadata<C>)) -> io::Result<()> {
        let mut metadata = self.metadata()?;
        update(&mut metadata);
        self.log.set_value(encode(&metadata)?).await.map_err(io::Error::other)
    }

    /// Removes the entries up to the last purged ID. Writes nothing if they are already removed.
    ///
    /// After a snapshot from the leader, that ID can be past the last entry. The log then continues after it.
    async fn remove_purged_entries(&self) -> io::Result<()> {
        let first_index = self.metadata()?.last_purged.next_index();
        self.log.truncate_front(first_index).await.map_err(io::Error::other)
    }

    /// Appends encoded entries, and fails instead of storing them at any other index than `first_index`.
    async fn append_batch(&self, first_index: u64, batch: &[Vec<u8>]) -> io::Result<()> {
        // A new `Log` starts at index 0, but openraft's test suite also starts logs at later indexes.
        if self.log.indexes() == (0..0) {
            self.log.truncate_front(first_index).await.map_err(io::Error::other)?;
        }

        self.log.append_at(first_index, batch).await.map_err(io::Error::other)?;
        Ok(())
    }

    /// Returns the entries of a range that the log has, and stops before they exceed `max_bytes`.
    async fn read(
        &self,
        mut start: Bound<u64>,
        end: Bound<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<C::Entry>> {
        loop {
            match self.log.read_limited((start, end), max_bytes).await {
                Ok(entries) => return entries.iter().map(|entry| decode(&entry.payload)).collect(),
                // openraft expects purged entries to be skipped. Checking `indexes` first would race with a purge.
                Err(LogError::Truncated { first, .. }) => start = Bound::Included(first),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for RaftLog<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<C::Entry>> {
        let start = range.start_bound().cloned();
        let end = range.end_bound().cloned();
        self.read(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.read(Bound::Included(start), Bound::Excluded(end), MAX_BATCH_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.metadata()?.vote)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for RaftLog<C> {
    type LogReader = Self;

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let last_purged_log_id = self.metadata()?.last_purged;

        let last_index = self.log.indexes().end.saturating_sub(1);
        let last_log_id = match self.try_get_log_entries(last_index..).await?.last() {
            Some(entry) => Some(entry.log_id()),
            None => last_purged_log_id.clone(),
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        self.update_metadata(|metadata| metadata.vote = Some(vote.clone())).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        self.update_metadata(|metadata| metadata.committed = committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.metadata()?.committed)
    }

    /// Waits for the sync, because the entries must be readable on return, and reads see only synced entries.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry, IntoIter: Send> + Send,
    {
        let mut entries = entries.into_iter().peekable();
        while let Some(first_index) = entries.peek().map(RaftEntry::index) {
            let batch = encode_batch(&mut entries)?;
            self.append_batch(first_index, &batch).await?;
        }

        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        // `None` stands for all entries, and `truncate_back` refuses an index before the first.
        let index = last_log_id.next_index().max(self.log.indexes().start);
        self.log.truncate_back(index).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        // Store the ID first, so that `open` can finish the purge after a crash between the two steps. In the
        // other order, a crash could leave an empty log with an old ID, and the node would forget its last term.
        self.update_metadata(|metadata| metadata.last_purged = Some(log_id)).await?;
        self.remove_purged_entries().await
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
