//! Deletes the records that are no longer needed, and finds those that a stopped broker has left behind.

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
/// The age at which a record is no longer left to the broker that has ended its transaction.
const ABANDONED_AFTER_MS: u64 = 2 * RETENTION_MS;
const MAX_DELETIONS_PER_COMMIT: usize = 512;

#[derive(Default)]
pub(super) struct Retirement {
    /// When each transaction ended whose record no topic needs.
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
        let is_due = !state.is_sweeping
            && state.swept_at.is_none_or(|at| now.since(at).as_millis() >= SWEEP_INTERVAL_MS.into());
        if is_due {
            (state.is_sweeping, state.swept_at) = (true, Some(now));
        }
        is_due
    }

    pub(crate) fn end_sweep(&self) {
        self.retirement.lock().is_sweeping = false;
    }

    /// Returns the IDs of the stored records, except for those that this broker has finished.
    pub(crate) async fn unfinished(&self) -> Result<Vec<u64>, TransactionError> {
        let keys = ask(|done| self.metadata.list(KEY_PREFIX, done)).await?;
        let ids: Vec<u64> = keys.iter().filter_map(|(key, _)| key[KEY_PREFIX.len()..].parse().ok()).collect();
        // In chunks, because each commit takes the lock.
        let mut kept = Vec::new();
        for chunk in ids.chunks(1_024) {
            let state = self.retirement.lock();
            kept.extend(chunk.iter().filter(|id| !state.finished.contains_key(id)));
        }
        Ok(kept)
    }

    /// Returns the record of `id` if its transaction ended long ago. Aborts it if it has timed out.
    pub(crate) async fn abandoned(&self, id: u64) -> Result<Option<Record>, TransactionError> {
        let is_old = |time_ms: u64| time_ms.saturating_add(ABANDONED_AFTER_MS) <= self.now_ms();
        // No transaction began before its block of IDs was reserved.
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
    pub(crate) async fn forget_finished(&self) -> Result<(), TransactionError> {
        let (cutoff_ms, mut next) = (self.now_ms().saturating_sub(RETENTION_MS), 0);
        let max = self.metadata.limits().max_changes.min(MAX_DELETIONS_PER_COMMIT);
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
            let mut state = self.retirement.lock();
            for id in ids {
                state.finished.remove(&id);
            }
        }
    }
}
