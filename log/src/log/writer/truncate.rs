//! Truncating and deleting a log.

use bytes::Bytes;

use super::{Durable, Writer};
use crate::future::ask;
use crate::log::error::LogError;
use crate::log::layout::Layout;
use crate::log::record::{EPOCH, LedgerKind, Record};
use crate::log::store::OpenLog;
use crate::storage::StoreError;

impl Writer {
    pub(super) async fn truncate_back(&mut self, log: &OpenLog, index: u64) -> Result<(), LogError> {
        let indexes = log.state.lock().layout.indexes();
        if index < indexes.start {
            return Err(LogError::Truncated { index, first: indexes.start });
        }

        // The entries of a failed append may be on the disk, and must not return either.
        if index < indexes.end || self.has_unknown_outcome {
            self.start_chunk(log, index.min(indexes.end), Vec::new()).await?;
            self.has_unknown_outcome = false;
        }
        Ok(())
    }

    pub(super) async fn truncate_front(&mut self, log: &OpenLog, index: u64) -> Result<(), LogError> {
        if index <= self.durable.first_index {
            return Ok(());
        }

        match self.store_first_index(log, index).await {
            // A full store refuses the record, but always accepts deletions.
            Err(StoreError::Full) => {
                self.delete_chunks_before(log, index).await?;
                self.store_first_index(log, index).await?;
            }
            stored => stored?,
        }
        log.update(|state| state.layout.truncate_front(index, &mut self.durable.garbage));

        // The newest chunk hides entries of older ones, so it can only be deleted last.
        if self.try_delete_garbage(log).await {
            self.durable.garbage.extend(log.state.lock().layout.take_newest_if_empty());
            self.try_delete_garbage(log).await;
        }
        Ok(())
    }

    pub(super) async fn delete(&mut self, log: &OpenLog) -> Result<(), LogError> {
        if !self.is_loaded {
            return delete_unloaded(log).await;
        }

        // A failed store may hold ledgers that it does not list.
        if let Some(failure @ StoreError::Failed(_)) = log.store.storage.write_refusal() {
            return Err(failure.into());
        }

        self.durable.garbage.extend(self.durable.spare_ledgers.iter_mut().filter_map(Option::take));
        self.delete_chunks_before(log, u64::MAX).await?;

        log.update(|state| {
            state.layout.truncate_front(state.layout.indexes().end, &mut self.durable.garbage);
            self.durable.garbage.extend(state.layout.take_newest_if_empty());
        });
        self.delete_garbage(log).await?;

        // If this fails, the state ledger must stay current, so it does not count as garbage yet.
        if let Some(state) = &self.durable.state {
            ask(|done| log.store.storage.delete(state.ledger, EPOCH, done)).await?;
        }

        self.durable = Durable::default();
        log.update(|state| {
            state.layout = Layout::default();
            state.value = Bytes::new();
            state.followers.rewind(0);
        });
        Ok(())
    }

    /// Stores a first index of at least `index`, with the current value.
    async fn store_first_index(&mut self, log: &OpenLog, index: u64) -> Result<(), StoreError> {
        let record = {
            let state = log.state.lock();
            Record { first_index: index.max(state.layout.indexes().start), value: state.value.clone() }
        };
        self.write_state(log, record).await
    }

    /// Deletes the chunks that end at or before `index`, except the newest, without storing a first index.
    ///
    /// Recovery then starts the log at its oldest chunk. So that this is never followed by a gap or by hidden
    /// entries, the garbage is deleted first, and then one chunk at a time.
    async fn delete_chunks_before(&mut self, log: &OpenLog, index: u64) -> Result<(), StoreError> {
        loop {
            self.delete_garbage(log).await?;

            let second = log.state.lock().layout.second_chunk_index();
            let Some(second) = second.filter(|&second| second <= index) else { return Ok(()) };
            log.update(|state| state.layout.truncate_front(second, &mut self.durable.garbage));
        }
    }
}

/// Deletes a log without reading its records, which may be damaged.
async fn delete_unloaded(log: &OpenLog) -> Result<(), LogError> {
    let mut ledgers = ask(|done| log.store.storage.list(&log.name, done)).await?;

    // The oldest chunk goes first and the current state last, so that an interruption reveals nothing.
    ledgers.sort_by_key(|info| (LedgerKind::of(info.ledger) == LedgerKind::State, info.ledger));
    for info in ledgers {
        ask(|done| log.store.storage.delete(info.ledger, EPOCH, done)).await?;
        log.store.cache.remove_ledger(info.ledger);
    }
    Ok(())
}
