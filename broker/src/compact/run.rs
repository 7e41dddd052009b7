//! A run of compaction: one or more passes, each of which ends with a commit.

use folio_ledger::{Done, LedgerError, Position, ask};
use folio_sync::{Arc, Job};

use super::Compactor;
use super::pass::Pass;
use crate::error::CompactionError;
use crate::snapshot::{Manifest, Snapshot, Snapshots};

/// The bytes that a step reads, and that may be in flight to the store, if its latency is low and if it is high.
///
/// The former are small, because a step delays the other topics of its worker, and a write the syncs of all topics.
const STEP_BYTES: [u64; 2] = [64 << 10, 1 << 20];
const MAX_BYTES_IN_FLIGHT: [usize; 2] = [0, 8 << 20];

pub(super) struct Run<'a> {
    pub(super) compactor: &'a Compactor,
    /// The compactor's number of stops when the run was requested.
    pub(super) stops: u64,
}

impl Run<'_> {
    pub(super) fn step_bytes(&self) -> u64 {
        STEP_BYTES[usize::from(self.compactor.shared.is_store_remote)]
    }

    pub(super) fn max_bytes_in_flight(&self) -> usize {
        MAX_BYTES_IN_FLIGHT[usize::from(self.compactor.shared.is_store_remote)]
    }

    /// Continues on the topic's executor, after the jobs that wait there. Fails if the run has been stopped.
    pub(super) async fn pause(&self) -> Result<(), CompactionError> {
        let submit =
            |done: Done<(), LedgerError>| self.compactor.executor.submit(Job::new(|| done.complete(Ok(()))));
        // If the executor rejects the job, the run continues on this thread.
        let _ran = ask(|done| drop(submit(done))).await;
        let state = self.compactor.state.lock();
        if state.stops == self.stops && !state.is_closed { Ok(()) } else { Err(CompactionError::Stopped) }
    }

    /// Compacts all entries that can be read when the run gets its turn. Returns the number of removed messages.
    pub(super) async fn execute(&self) -> Result<u64, CompactionError> {
        let compactor = self.compactor;
        compactor.enable().await?;
        let _turn = compactor.shared.turn.lock().await;
        let _changing = compactor.changes.lock().await;
        self.pause().await?;
        // A drop that was requested before this run has removed the cursor since.
        compactor.store_missing().await?;
        // In this order, so that each transaction with an entry up to `last` has ended.
        let last = compactor.ledger.last_confirmed().min(compactor.delivery_limits.reads().max_position);
        let mut removed = 0;
        loop {
            let (previous, _) = Snapshots::current(&compactor.snapshots).await?;
            let result = self.pass(previous.clone(), last).await;
            if let (Err(error), Some(previous)) = (&result, &previous) {
                // The error may be the snapshot's. The next run then opens it again.
                compactor.snapshots.recover(previous, error);
            }
            let (removed_in_pass, is_partial) = result?;
            removed += removed_in_pass;
            if !is_partial {
                return Ok(removed);
            }
        }
    }

    /// Returns the number of removed messages, and whether another pass must follow.
    async fn pass(
        &self,
        previous: Option<Arc<Snapshot>>,
        last: Position,
    ) -> Result<(u64, bool), CompactionError> {
        let (compactor, pass) = (self.compactor, Pass::scan(self, previous, last).await?);
        if !pass.is_needed() {
            return Ok((0, false));
        }
        let (version, messages, is_partial) = (compactor.next_version(), pass.messages(), pass.is_partial);
        let ledger = compactor.snapshots.open(version, true).await?;
        let summary = match pass.write(&ledger, version).await {
            Ok(summary) => summary,
            Err(error) => {
                // This fails if another owner has opened it. After any failure, the next commit deletes it.
                let _deleted = ask(|done| ledger.delete(done)).await;
                return Err(error);
            }
        };
        let snapshot = Arc::new(Snapshot { ledger, summary });
        let manifest = compactor.store(Manifest { named: Some(summary), ..Manifest::default() }).await?;
        compactor.snapshots.replace(manifest, Some(snapshot));
        compactor.release_before(manifest).await;
        Ok((messages.saturating_sub(summary.messages), is_partial))
    }
}
