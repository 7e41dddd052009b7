//! Deletes the records that are no longer needed, and finds the records that a stopped broker has left.
//!
//! A record is *finished* once no topic needs it. A periodic *sweep* deletes the finished records.

use std::collections::BTreeMap;

use folio_ledger::ask;
use folio_ledger::storage::{Change, Expected};
use folio_sync::time::Instant;

use super::record::key;
use super::records::BLOCK_SIZE;
use super::{KEY_PREFIX, Record, Records, TransactionState};
use crate::error::TransactionError;

/// How long a record outlives its transaction, so that a repeated commit succeeds.
const RETENTION_MS: u64 = 120_000;
const SWEEP_INTERVAL_MS: u64 = 55_000;
/// The time after a transaction's end from which any broker finishes its record.
const ABANDONED_AFTER_MS: u64 = 2 * RETENTION_MS;
const MAX_DELETIONS_PER_COMMIT: usize = 512;
/// The number of IDs that are checked each time the lock is taken.
const IDS_PER_LOCK: usize = 1_024;

#[derive(Default)]
pub(super) struct Retirement {
    /// When the transaction of each finished record ended, in milliseconds since the Unix epoch, by ID.
    finished: BTreeMap<u64, u64>,
    swept_at: Option<Instant>,
    is_sweeping: bool,
}

impl Records {
    /// Notes that no topic needs `record` any more.
    pub(crate) fn finish(&self, record: &Record) {
        self.retirement.lock().finished.insert(record.info.id, record.ended_at_ms);
    }

    /// Returns `true` if this broker has records that a later sweep must delete.
    pub(crate) fn needs_sweep(&self) -> bool {
        let has_finished = !self.retirement.lock().finished.is_empty();
        has_finished || self.count_open() > 0
    }

    /// Returns `true` if a sweep is due. The caller must then call [`end_sweep`](Self::end_sweep).
    pub(crate) fn start_sweep(&self, now: Instant) -> bool {
        let mut state = self.retirement.lock();
        let has_just_swept =
            state.swept_at.is_some_and(|at| now.since(at).as_millis() < SWEEP_INTERVAL_MS.into());
        if state.is_sweeping || has_just_swept {
            return false;
        }

        state.is_sweeping = true;
        state.swept_at = Some(now);
        true
    }

    pub(crate) fn end_sweep(&self) {
        self.retirement.lock().is_sweeping = false;
    }

    /// Returns the IDs of the stored records that this broker has not finished.
    pub(crate) async fn unfinished(&self) -> Result<Vec<u64>, TransactionError> {
        let keys = ask(|done| self.metadata.list(KEY_PREFIX, done)).await?;
        let ids: Vec<u64> = keys.iter().filter_map(|(key, _)| key[KEY_PREFIX.len()..].parse().ok()).collect();

        // The lock is released between chunks, because every transaction needs it to finish.
        let mut unfinished = Vec::new();
        for chunk in ids.chunks(IDS_PER_LOCK) {
            let state = self.retirement.lock();
            unfinished.extend(chunk.iter().filter(|id| !state.finished.contains_key(id)));
        }
        Ok(unfinished)
    }

    /// Returns the record of `id` if its transaction ended long ago. Aborts an old transaction that has timed out.
    pub(crate) async fn abandoned(&self, id: u64) -> Result<Option<Record>, TransactionError> {
        let is_old = |time_ms: u64| time_ms.saturating_add(ABANDONED_AFTER_MS) <= self.now_ms();

        // A block of IDs starts at `BLOCK_SIZE` times the time of its reservation, so a recent ID needs no read.
        if !is_old(id / BLOCK_SIZE) {
            return Ok(None);
        }

        match self.get(id).await {
            Ok(record) if record.info.state != TransactionState::Open && is_old(record.ended_at_ms) => {
                Ok(Some(record))
            }
            Ok(_) | Err(TransactionError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the finished records that have been retained for long enough.
    pub(crate) async fn delete_finished(&self) -> Result<(), TransactionError> {
        let cutoff_ms = self.now_ms().saturating_sub(RETENTION_MS);
        let max = self.metadata.limits().max_changes.min(MAX_DELETIONS_PER_COMMIT);
        let mut next = 0;

        loop {
            let ids: Vec<u64> = {
                let state = self.retirement.lock();
                let due = state.finished.range(next..).filter(|(_, ended_at_ms)| **ended_at_ms <= cutoff_ms);
                due.map(|(id, _)| *id).take(max).collect()
            };
            let Some(last) = ids.last() else { return Ok(()) };
            next = last.saturating_add(1);

            let deletions =
                ids.iter().map(|id| Change { key: key(*id), expected: Expected::Any, value: None });
            ask(|done| self.metadata.commit(deletions.collect(), done)).await?;

            // Only after the commit, so that the next sweep repeats a failed deletion.
            let mut state = self.retirement.lock();
            for id in ids {
                state.finished.remove(&id);
            }
        }
    }
}
