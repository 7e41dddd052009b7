//! Combining the queued appends of a log, and storing them.

use std::ops::Range;

use bytes::Bytes;
use folio_sync::atomic::Ordering;

use super::{Outcome, Writer, start_append};
use crate::log::error::LogError;
use crate::log::layout::Chunk;
use crate::log::queue::{Batch, Change, Queued, Reply};
use crate::log::record::{LedgerKind, Record};
use crate::log::store::OpenLog;
use crate::storage::StoreError;

/// A chunk is full once it holds the log's entries divided by this number.
///
/// Space is freed a chunk at a time. This keeps both the number of chunks and the space after a truncation small.
const CHUNK_SHARE: u64 = 4;

impl Batch {
    /// Returns the indexes that the entries get in a log whose next index is `next`.
    fn indexes_from(&self, next: u64) -> Result<Range<u64>, LogError> {
        if let Some(index) = self.index.filter(|&index| index != next) {
            return Err(LogError::NotNext { index, next });
        }
        let end = next.checked_add(self.entries.len() as u64).ok_or(LogError::IndexOverflow)?;
        Ok(next..end)
    }
}

impl Writer {
    /// Stores `batch` together with the appends that follow it in the queue.
    pub(super) async fn append(
        &mut self,
        log: &OpenLog,
        mut batch: Batch,
        reply: Reply,
        mut queued_bytes: usize,
    ) -> Vec<Outcome> {
        let next = log.state.lock().layout.indexes().end;
        let mut outcomes = vec![Outcome { reply, result: batch.indexes_from(next) }];

        if outcomes[0].result.is_ok() {
            queued_bytes += take_following(log, next, &mut batch, &mut outcomes);
            if let Err(error) = self.store_entries(log, batch).await {
                for outcome in &mut outcomes {
                    outcome.result = Err(error.clone().into());
                }
            }
        }

        // Relaxed: the counter publishes no other data.
        log.store.queued_bytes.fetch_sub(queued_bytes, Ordering::Relaxed);
        outcomes
    }

    /// Appends entries to the newest chunk or to a new one, and makes them readable.
    async fn store_entries(&mut self, log: &OpenLog, batch: Batch) -> Result<(), StoreError> {
        if batch.entries.is_empty() {
            return Ok(());
        }
        let (indexes, newest) = {
            let layout = &log.state.lock().layout;
            (layout.indexes(), layout.newest())
        };

        let Some(chunk) = newest.filter(|chunk| self.can_extend(log, chunk, &indexes)) else {
            Box::pin(self.start_chunk(log, indexes.end, batch.entries)).await?;
            self.durable.newest_chunk_weight = batch.weight;
            return Ok(());
        };

        let first_entry = chunk.entry_id(indexes.end);
        let end_index = indexes.end + batch.entries.len() as u64;
        let appended = start_append(log, chunk.ledger, first_entry, batch.entries.clone());

        // This overlaps the sync. No reader asks for these positions until the layout has them.
        cache_entries(log, chunk.ledger, first_entry, batch.entries);
        if let Err(error) = appended.await {
            log.store.cache.truncate((chunk.ledger, first_entry));
            return Err(error);
        }

        self.durable.newest_chunk_weight += batch.weight;
        log.update(|state| state.layout.extend_newest(end_index));
        Ok(())
    }

    /// Returns `true` if the next entry of a log with `indexes` belongs into its newest chunk.
    fn can_extend(&self, log: &OpenLog, chunk: &Chunk, indexes: &Range<u64>) -> bool {
        let weights = &log.store.chunk_weights;
        let has_its_share =
            chunk.end_index - chunk.first_index >= (indexes.end - indexes.start) / CHUNK_SHARE;
        let max_weight = if has_its_share { weights.start } else { weights.end };

        // The front may have been truncated past the end of the chunk.
        chunk.end_index == indexes.end && self.durable.newest_chunk_weight < max_weight
    }

    /// Stores a new chunk, which hides all entries from `first_index` on, and makes it readable.
    pub(super) async fn start_chunk(
        &mut self,
        log: &OpenLog,
        first_index: u64,
        entries: Vec<Bytes>,
    ) -> Result<(), StoreError> {
        let mut stored = vec![Record { first_index, value: Bytes::new() }.encode()];
        stored.extend_from_slice(&entries);
        let ledger = self.start_ledger(log, LedgerKind::Chunk, stored).await?;
        let chunk = Chunk { ledger, first_index, end_index: first_index + entries.len() as u64 };

        cache_entries(log, ledger, chunk.entry_id(first_index), entries);
        self.durable.newest_chunk_weight = 0;
        log.update(|state| {
            if first_index < state.layout.indexes().end {
                state.followers.rewind(first_index);
            }
            state.layout.push(chunk, &mut self.durable.garbage);
        });

        self.try_delete_garbage(log).await;
        Ok(())
    }
}

/// Moves appends from the front of the queue into `batch`, whose first entry gets the index `first_index`.
///
/// Adds the outcomes that they have if the batch is stored, and returns their queued bytes. An append that would be
/// refused stays queued, because its index may be right after all if this batch fails.
fn take_following(log: &OpenLog, first_index: u64, batch: &mut Batch, outcomes: &mut Vec<Outcome>) -> usize {
    let mut queued_bytes = 0;
    let mut state = log.state.lock();

    while let Some(Queued { change: change @ Change::Append(following), .. }) = state.queue.front()
        && batch.weight + following.weight <= log.store.limits.batch_weight
        && let Ok(indexes) = following.indexes_from(first_index + batch.entries.len() as u64)
    {
        queued_bytes += change.queued_bytes();
        let Some(Queued { change: Change::Append(following), reply }) = state.queue.pop_front() else {
            unreachable!("the front of the queue is an append");
        };
        batch.entries.extend(following.entries);
        batch.weight += following.weight;
        outcomes.push(Outcome { reply, result: Ok(indexes) });
    }
    queued_bytes
}

fn cache_entries(log: &OpenLog, ledger: i64, first_entry: i64, entries: Vec<Bytes>) {
    for (entry, payload) in (first_entry..).zip(entries) {
        // An entry that exceeds the cache's budget is read from the disk.
        let _cached = log.store.cache.put((ledger, entry), payload);
    }
}
