//! The writer of a log, which applies its queued changes in order.
//!
//! A change takes effect through one append to the file store, so it needs one sync. Waiting appends are combined.
//! Readers see a change only after its sync. Deleting the garbage that it leaves is a separate step, which the next
//! open repeats after a crash. Deleting a log, and truncating it on a full disk, instead delete one chunk at a time.

mod append;
mod truncate;

use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::error::LogError;
use super::load::load;
use super::queue::{Change, Queued, Reply};
use super::record::{EPOCH, LedgerKind, Record};
use super::store::OpenLog;
use crate::future::{Answer, ask};
use crate::storage::{Append, Appended, ENTRY_OVERHEAD, StoreError};

/// The number of changes for which an idle log retains space.
const IDLE_QUEUE_CAPACITY: usize = 4;

/// The result of a change, which its caller has yet to receive.
struct Outcome {
    reply: Reply,
    result: Result<Range<u64>, LogError>,
}

#[derive(Default)]
pub(super) struct Writer {
    is_loaded: bool,
    /// Set once a change has failed that the next open may still find on the disk.
    has_unknown_outcome: bool,
    durable: Durable,
}

/// The part of a log's stored state that only its writer needs.
#[derive(Default)]
pub(super) struct Durable {
    /// The first index in the state ledger. The log's own can be greater after a failed truncation.
    pub(super) first_index: u64,
    pub(super) state: Option<StateLedger>,
    pub(super) newest_chunk_weight: usize,
    /// The ledgers that are no longer needed, but are not deleted yet.
    pub(super) garbage: Vec<i64>,
    /// For each [`LedgerKind`], an empty ledger whose first append has failed.
    ///
    /// The next attempt uses it again. New ledgers would use up the space that a full disk reserves for compaction.
    pub(super) spare_ledgers: [Option<i64>; 2],
}

pub(super) struct StateLedger {
    pub(super) ledger: i64,
    pub(super) next_entry: i64,
    pub(super) weight: usize,
}

impl Writer {
    /// Applies changes until the queue is empty, and then returns the writer to the log.
    pub(super) async fn run(mut self: Box<Self>, log: Arc<OpenLog>) {
        let state = Arc::clone(&log.state);
        loop {
            let mut outcomes = self.apply_next(&log).await;

            // Callers that are woken first can queue their next appends in time for the next batch.
            let last = outcomes.pop().expect("each step applies a change");
            self.has_unknown_outcome |=
                matches!(last.result, Err(LogError::Store(StoreError::Failed(_) | StoreError::Dropped)));
            for Outcome { reply, result } in outcomes {
                reply.complete(result);
            }

            let mut state = state.lock();
            if state.queue.is_empty() {
                // After any completion from here on, its caller may drop the last handle and reopen the directory.
                drop(log);
                state.queue.shrink_to(IDLE_QUEUE_CAPACITY);
                state.idle_writer = Some(self);
                drop(state);
                return last.reply.complete(last.result);
            }
            drop(state);
            last.reply.complete(last.result);
        }
    }

    /// Applies the first queued change, together with the following appends if it is an append.
    async fn apply_next(&mut self, log: &OpenLog) -> Vec<Outcome> {
        let next = log.state.lock().queue.pop_front();
        let Queued { change, reply } = next.expect("a writer runs only while changes are queued");
        let queued_bytes = change.queued_bytes();

        // The rare changes are boxed, because each append to an idle log allocates this future.
        let result = match change {
            Change::Append(batch) => return self.append(log, batch, reply, queued_bytes).await,
            Change::Open => Box::pin(self.open(log)).await,
            Change::TruncateFront(index) => Box::pin(self.truncate_front(log, index)).await,
            Change::TruncateBack(index) => Box::pin(self.truncate_back(log, index)).await,
            Change::SetValue(value) => Box::pin(self.set_value(log, value)).await,
            Change::Delete => Box::pin(self.delete(log)).await,
            Change::Flush => Ok(()),
        };

        // Relaxed: the counter publishes no other data.
        log.store.queued_bytes.fetch_sub(queued_bytes, Ordering::Relaxed);
        vec![Outcome { reply, result: result.map(|()| 0..0) }]
    }

    async fn open(&mut self, log: &OpenLog) -> Result<(), LogError> {
        if self.is_loaded {
            return Ok(());
        }

        let loaded = load(log).await?;
        self.durable = loaded.durable;
        self.is_loaded = true;
        log.update(|state| {
            state.layout = loaded.layout;
            state.value = loaded.value;
        });

        self.try_delete_garbage(log).await;
        Ok(())
    }

    async fn set_value(&mut self, log: &OpenLog, value: Bytes) -> Result<(), LogError> {
        let first_index = log.state.lock().layout.indexes().start;
        self.write_state(log, Record { first_index, value: value.clone() }).await?;
        log.update(|state| state.value = value);

        self.try_delete_garbage(log).await;
        Ok(())
    }

    /// Stores the first index and the value. Starts a new state ledger if the old records have become many.
    async fn write_state(&mut self, log: &OpenLog, record: Record) -> Result<(), StoreError> {
        let entries = vec![record.encode()];
        let weight = entries[0].len() + ENTRY_OVERHEAD;

        match &mut self.durable.state {
            Some(state) if state.weight < log.store.chunk_weights.start => {
                start_append(log, state.ledger, state.next_entry, entries).await?;
                state.next_entry += 1;
                state.weight += weight;
            }
            _ => {
                let ledger = self.start_ledger(log, LedgerKind::State, entries).await?;

                let previous = self.durable.state.replace(StateLedger { ledger, next_entry: 1, weight });
                self.durable.garbage.extend(previous.map(|previous| previous.ledger));
            }
        }
        self.durable.first_index = record.first_index;
        Ok(())
    }

    /// Stores `entries` in a new ledger, and returns its ID. The creation and the append normally share a sync.
    async fn start_ledger(
        &mut self,
        log: &OpenLog,
        kind: LedgerKind,
        entries: Vec<Bytes>,
    ) -> Result<i64, StoreError> {
        let spare = &mut self.durable.spare_ledgers[kind as usize];
        let ledger = spare.unwrap_or_else(|| log.store.new_ledger_id(kind));
        let created =
            spare.is_none().then(|| ask(|done| log.store.storage.create(&log.name, ledger, EPOCH, done)));

        let appended = start_append(log, ledger, 0, entries).await;
        if let Some(created) = created {
            created.await?;
        }
        *spare = appended.is_err().then_some(ledger);
        appended.map(|_| ledger)
    }

    /// Deletes the ledgers that are no longer needed. Those that cannot be deleted stay for the next call.
    async fn delete_garbage(&mut self, log: &OpenLog) -> Result<(), StoreError> {
        let mut deletions = Vec::new();
        for ledger in std::mem::take(&mut self.durable.garbage) {
            deletions.push((ledger, ask(|done| log.store.storage.delete(ledger, EPOCH, done))));
            log.store.cache.remove_ledger(ledger);
        }

        let mut result = Ok(());
        for (ledger, deletion) in deletions {
            if let Err(error) = deletion.await {
                self.durable.garbage.push(ledger);
                result = Err(error);
            }
        }
        result
    }

    /// Deletes the garbage after a change that is already durable, and so must not fail. Returns whether it did.
    async fn try_delete_garbage(&mut self, log: &OpenLog) -> bool {
        let deleted = self.delete_garbage(log).await;
        deleted.inspect_err(|error| tracing::warn!(log = log.name, %error, "cannot free space now")).is_ok()
    }
}

fn start_append(log: &OpenLog, ledger: i64, first: i64, entries: Vec<Bytes>) -> Answer<Appended, StoreError> {
    ask(|done| log.store.storage.append(Append { ledger, epoch: EPOCH, first, entries }, done))
}
