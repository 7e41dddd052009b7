//! A run of compaction: one or more passes, each of which ends with a commit.

use folio_ledger::{Done, LedgerError, Position, ask};
use folio_sync::{Arc, Job};

use super::Compactor;
use super::pass::Pass;
use crate::error::CompactionError;
use crate::snapshot::{Manifest, Snapshot, Snapshots};

/// How much a run reads and writes at a time.
struct Pace {
    /// The bytes that one step reads.
    step_bytes: u64,
    /// The bytes that may be in flight to the store while the run continues.
    max_bytes_in_flight: usize,
}

/// Small, because a step delays the other topics of its worker, and a write delays the syncs of all topics.
const LOCAL_PACE: Pace = Pace { step_bytes: 64 << 10, max_bytes_in_flight: 0 };
/// Larger, because each request to a remote store has a high latency.
const REMOTE_PACE: Pace = Pace { step_bytes: 1 << 20, max_bytes_in_flight: 8 << 20 };

struct PassOutcome {
    /// The number of messages that the pass has removed.
    removed: u64,
    /// Whether the pass has run out of memory for keys, so that another pass must follow.
    is_partial: bool,
}

/// One requested compaction of a topic.
pub(super) struct Run<'a> {
    pub(super) compactor: &'a Compactor,
    /// The compactor's number of stops when the run was requested.
    pub(super) stops: u64,
    /// If the run only releases entries that compaction alone retains, the position after them.
    pub(super) release_end: Option<Position>,
}

impl Run<'_> {
    fn pace(&self) -> Pace {
        if self.compactor.shared.is_store_remote { REMOTE_PACE } else { LOCAL_PACE }
    }

    pub(super) fn step_bytes(&self) -> u64 {
        self.pace().step_bytes
    }

    pub(super) fn max_bytes_in_flight(&self) -> usize {
        self.pace().max_bytes_in_flight
    }

    /// Continues on the topic's executor, after the jobs that wait there. Fails if the run has been stopped.
    pub(super) async fn yield_now(&self) -> Result<(), CompactionError> {
        let submit =
            |done: Done<(), LedgerError>| self.compactor.executor.submit(Job::new(|| done.complete(Ok(()))));
        // If the executor rejects the job, the run continues on this thread.
        let _ran = ask(|done| drop(submit(done))).await;

        let state = self.compactor.state.lock();
        if state.stops == self.stops && !state.is_closed { Ok(()) } else { Err(CompactionError::Stopped) }
    }

    /// Compacts the entries that can be read when the run gets its turn. Returns the number of removed messages.
    pub(super) async fn execute(&self) -> Result<u64, CompactionError> {
        let compactor = self.compactor;

        // The log must already be retained while the run waits for the runs of other topics.
        if self.release_end.is_none() {
            compactor.enable().await?;
        }
        let _turn = compactor.shared.turn.lock().await;
        let _changing = compactor.changes.lock().await;
        self.yield_now().await?;

        // A `drop_all` that was requested before this run may have removed the cursor in the meantime.
        if self.release_end.is_some() && !compactor.snapshots.is_enabled() {
            return Ok(0);
        }
        compactor.enable_locked().await?;

        // In this order, so that each transaction with an entry up to `last` has ended.
        let last_wanted = match self.release_end {
            Some(end) => compactor.ledger.before(end),
            None => compactor.ledger.last_confirmed(),
        };
        let last = last_wanted.min(compactor.delivery_limits.reads().max_position);

        let mut removed = 0;
        loop {
            let (previous, _) = Snapshots::current(&compactor.snapshots).await?;
            let result = self.pass(previous.clone(), last).await;
            if let Err(error) = &result
                && let Some(previous) = &previous
            {
                // If the snapshot has been fenced, the next run must open it again.
                compactor.snapshots.recover(previous, error);
            }

            let outcome = result?;
            removed += outcome.removed;
            if !outcome.is_partial {
                return Ok(removed);
            }
        }
    }

    /// Replaces `previous` with a snapshot that covers the log up to `last`, or as far as memory allows.
    async fn pass(
        &self,
        previous: Option<Arc<Snapshot>>,
        last: Position,
    ) -> Result<PassOutcome, CompactionError> {
        let compactor = self.compactor;
        let pass = Pass::scan(self, previous, last).await?;
        if !pass.is_needed() {
            return Ok(PassOutcome { removed: 0, is_partial: false });
        }
        let messages_before = pass.messages();
        let is_partial = pass.is_partial;

        let version = compactor.next_version();
        let ledger = compactor.snapshots.ledgers.open(version, true).await?;
        let summary = match pass.write(&ledger, version).await {
            Ok(summary) => summary,
            Err(error) => {
                // This fails if another owner has opened the snapshot. The next commit then deletes it.
                if ledger.delete().await.is_err() {
                    // A dropped handle would leave the errors of its appends to the broker's close.
                    let _closed = ledger.close().await;
                }
                return Err(error);
            }
        };

        // The manifest goes first: a former owner fails to store it, and so frees nothing.
        let snapshot = Arc::new(Snapshot { ledger, summary });
        let manifest =
            compactor.store_manifest(Manifest { named: Some(summary), ..Manifest::default() }).await?;
        compactor.snapshots.replace(manifest, Some(snapshot));
        compactor.free_compacted(manifest).await;

        Ok(PassOutcome { removed: messages_before.saturating_sub(summary.messages), is_partial })
    }
}
