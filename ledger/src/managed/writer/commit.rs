//! Commits updates to a managed ledger's record, one at a time, by compare-and-set on its version.
//!
//! The in-memory record changes only after a commit succeeds. If the outcome is unknown, because of a store
//! failure, a timeout or a version conflict, the writer rereads the record:
//!
//! - A different epoch means that another owner wrote it. This writer is fenced permanently.
//! - The same epoch and the commit's revision mean that the commit succeeded.
//! - Otherwise the commit may still be applied, until a later commit changes the version. A new ledger that
//!   it would have listed is deleted only after that.

use std::collections::VecDeque;

use folio_sync::Arc;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::delete::delete_ledger;
use super::metadata_op::MetadataOp;
use crate::error::LedgerError;
use crate::managed::record::LedgerRecord;
use crate::managed::record_key;
use crate::managed::state::LedgerState;
use crate::storage::{self, Expected, StoreError, Versioned};

/// A metadata operation that is being committed.
struct InFlightCommit {
    request_id: u64,
    op: MetadataOp,
    /// The record with the operation applied.
    record: LedgerRecord,
    /// The changes to the pages of the ledger list.
    pages: Vec<storage::Change>,
    /// The number of writes attempted so far.
    attempts: u32,
    /// The error that left the outcome of the last attempt unknown.
    ambiguous_error: Option<StoreError>,
    /// The version of the cursor head written in the same commit, if known.
    cursor_version: Option<u64>,
}

/// The maximum number of attempts for a commit that hits version conflicts.
const MAX_ATTEMPTS: u32 = 5;

/// The error of a failed commit. Unless `is_definite` is set, the store may still apply the commit.
pub(super) struct CommitFailure {
    error: StoreError,
    pub(super) is_definite: bool,
}

/// The committed record and the operations that are waiting to update it.
pub(super) struct MetadataWriter {
    /// The last record that is known to be committed.
    pub(super) record: LedgerRecord,
    /// The version of the stored record, or `None` if it must be reread.
    version: Option<u64>,
    /// The revision of the most recently attempted commit.
    pub(super) attempted_revision: u64,
    /// The timestamp of the current commit, in milliseconds since the Unix epoch.
    pub(super) written_at: u64,
    in_flight: Option<Box<InFlightCommit>>,
    pub(super) queued_ops: VecDeque<MetadataOp>,
    /// New ledgers listed by commits of unknown outcome. They are deleted after the next successful commit.
    in_doubt_ledgers: Vec<i64>,
    timer: Option<TimerId>,
}

impl MetadataWriter {
    pub(super) fn new(record: LedgerRecord, version: u64) -> Self {
        let attempted_revision = record.revision;
        Self {
            record,
            version: Some(version),
            attempted_revision,
            written_at: 0,
            in_flight: None,
            queued_ops: VecDeque::new(),
            in_doubt_ledgers: Vec::new(),
            timer: None,
        }
    }

    /// Returns the version of the stored record, if known.
    pub(super) fn version(&self) -> Option<u64> {
        self.version
    }

    /// Returns `true` if an operation is in flight or queued.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.is_some() || !self.queued_ops.is_empty()
    }
}

impl LedgerWriter {
    /// Queues `op` to be committed after all earlier operations.
    pub(super) fn enqueue_metadata_op(&mut self, turn: &Turn<Self>, op: MetadataOp) {
        self.metadata_writer.queued_ops.push_back(op);
        self.start_next_commit(turn);
    }

    fn start_next_commit(&mut self, turn: &Turn<Self>) {
        while self.metadata_writer.in_flight.is_none() {
            let Some(op) = self.metadata_writer.queued_ops.pop_front() else {
                // Operations are rare, so free the queue's memory.
                return self.metadata_writer.queued_ops.shrink_to_fit();
            };

            self.metadata_writer.written_at = self.wall_millis();
            self.metadata_writer.attempted_revision += 1;
            let Some((record, pages)) = self.prepare_record(turn, &op) else { continue };

            let request_id = self.next_request_id();
            self.metadata_writer.in_flight = Some(Box::new(InFlightCommit {
                request_id,
                op,
                record,
                pages,
                attempts: 0,
                ambiguous_error: None,
                cursor_version: None,
            }));

            match self.metadata_writer.version {
                Some(version) => self.write_record(turn, version),
                None => self.reread_record(turn, None),
            }
        }
    }

    fn write_record(&mut self, turn: &Turn<Self>, version: u64) {
        let request_id = self.next_request_id();
        let cursor_changes = match self.metadata_writer.in_flight.as_deref() {
            Some(InFlightCommit { op: MetadataOp::Cursor(op), .. }) => self.prepare_cursor_changes(op),
            _ => Vec::new(),
        };

        let Some(commit) = &mut self.metadata_writer.in_flight else { return };
        commit.request_id = request_id;
        commit.attempts += 1;

        let is_properties = matches!(commit.op, MetadataOp::Properties(..));
        let checked = if is_properties { commit.record.check_properties() } else { Ok(()) };
        let record_change = commit.record.to_change(&self.core.name, Expected::Version(version));
        // The callback relies on this order: the record is first, and a cursor's head second.
        let changes = std::iter::once(record_change)
            .chain(cursor_changes)
            .chain(commit.pages.iter().cloned())
            .collect();

        let done = self.store_callback(turn, move |writer, turn, versions: Result<Vec<_>, _>| {
            if let (Ok(versions), Some(commit)) = (&versions, &mut writer.metadata_writer.in_flight)
                && commit.request_id == request_id
            {
                commit.cursor_version = versions.get(1).copied().flatten();
            }
            writer.on_record_written(
                turn,
                request_id,
                versions.map(|versions| versions.first().copied().flatten()),
            );
        });

        if let Err(error) = checked {
            // Fail in a separate step to avoid recursion, because the next operation may be too large too.
            return done.complete(Err(error));
        }

        self.set_commit_timer(turn, request_id, Self::on_record_written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn set_commit_timer<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        on_timeout: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let timeout = self.options.metadata_timeout;
        self.metadata_writer.timer = self.set_timer(turn, timeout, move |writer, turn| {
            let error = StoreError::Failed(format!("a metadata request timed out after {timeout:?}"));
            on_timeout(writer, turn, request_id, Err(error));
        });
    }

    /// Returns `true` and cancels the timeout if `request_id` is the commit's pending request.
    fn accept_commit_response(&mut self, request_id: u64) -> bool {
        let is_current =
            self.metadata_writer.in_flight.as_ref().is_some_and(|commit| commit.request_id == request_id);
        if is_current {
            self.cancel_commit_timer();
        }
        is_current
    }

    fn cancel_commit_timer(&mut self) {
        let mut timer = self.metadata_writer.timer.take();
        self.cancel_timer(&mut timer);
    }

    fn on_record_written(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        result: Result<Option<u64>, StoreError>,
    ) {
        if !self.accept_commit_response(request_id) {
            return;
        }

        match result {
            Ok(version @ Some(_)) => {
                self.metadata_writer.version = version;
                self.finish_commit(turn, Ok(()));
            }
            Ok(None) => self.reread_record(turn, Some(StoreError::Dropped)),
            Err(error @ (StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped)) => {
                self.reread_record(turn, Some(error));
            }
            // The remaining errors guarantee that nothing was written.
            Err(error) => self.finish_commit(turn, Err(CommitFailure { error, is_definite: true })),
        }
    }

    /// Reads the stored record to learn its version and whether the in-flight commit was applied.
    fn reread_record(&mut self, turn: &Turn<Self>, ambiguous_error: Option<StoreError>) {
        let request_id = self.next_request_id();
        self.metadata_writer.version = None;
        let Some(commit) = &mut self.metadata_writer.in_flight else { return };
        commit.request_id = request_id;
        commit.ambiguous_error = ambiguous_error;

        self.set_commit_timer(turn, request_id, Self::on_record_read);
        let done = self
            .store_callback(turn, move |writer, turn, found| writer.on_record_read(turn, request_id, found));
        contained(|| self.core.metadata.get(&record_key(&self.core.name), done));
    }

    fn on_record_read(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        found: Result<Option<Versioned>, StoreError>,
    ) {
        if !self.accept_commit_response(request_id) {
            return;
        }

        let found = match found {
            Ok(found) => found,
            Err(error) => {
                let is_definite =
                    self.metadata_writer.in_flight.as_ref().is_some_and(|commit| commit.attempts == 0);
                return self.finish_commit(turn, Err(CommitFailure { error, is_definite }));
            }
        };

        if found.is_none() && self.state == LedgerState::FencedForDeletion {
            // The managed ledger is already deleted.
            self.metadata_writer.in_flight = None;
            return self.finish_delete(Ok(()));
        }

        // A missing or undecodable record means that another owner has changed it.
        let stored = found.and_then(|found| Some((found.version, LedgerRecord::decode(&found.value).ok()?)));
        let Some((version, stored)) =
            stored.filter(|(_, stored)| stored.epoch == self.metadata_writer.record.epoch)
        else {
            return self.fence();
        };

        self.metadata_writer.version = Some(version);
        let Some(commit) = &mut self.metadata_writer.in_flight else { return };
        if commit.record.revision == stored.revision {
            return self.finish_commit(turn, Ok(()));
        }

        match commit.ambiguous_error.take() {
            None | Some(StoreError::Conflict { .. }) if commit.attempts < MAX_ATTEMPTS => {
                self.write_record(turn, version);
            }
            ambiguous_error => {
                // A write without a definite response may still be applied.
                let is_definite = matches!(ambiguous_error, None | Some(StoreError::Conflict { .. }));
                let error = ambiguous_error.unwrap_or(StoreError::Dropped);
                self.finish_commit(turn, Err(CommitFailure { error, is_definite }));
            }
        }
    }

    /// Applies the result of the in-flight commit, completes its operation and starts the next one.
    fn finish_commit(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        let Some(commit) = self.metadata_writer.in_flight.take() else { return };
        let InFlightCommit { op, record, cursor_version, .. } = *commit;

        let result = match result {
            Ok(()) => {
                self.metadata_writer.record = record;
                // Earlier commits of unknown outcome expect an older version, so they can no longer succeed.
                for ledger in std::mem::take(&mut self.metadata_writer.in_doubt_ledgers) {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                }
                Ok(())
            }
            Err(CommitFailure { error: StoreError::Fenced { .. }, .. }) => {
                self.metadata_writer.queued_ops.push_front(op);
                return self.fence();
            }
            Err(error) => Err(error),
        };

        match (op, result) {
            (MetadataOp::Roll { request_id, ledger }, Ok(())) => {
                self.on_roll_committed(turn, request_id, ledger);
            }
            (MetadataOp::Roll { request_id, ledger }, Err(CommitFailure { error, is_definite })) => {
                if is_definite {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                } else {
                    self.metadata_writer.in_doubt_ledgers.push(ledger);
                }
                self.on_roll_failed(turn, request_id, error);
            }
            (MetadataOp::Trim, result) => self.finish_trim(turn, result),
            (MetadataOp::Truncate(done), result) => {
                let error = result.as_ref().err().map(|failure| LedgerError::Storage(failure.error.clone()));
                self.finish_trim(turn, result);
                done.complete(error.map_or(Ok(()), Err));
            }
            (MetadataOp::Properties(_, done), Ok(())) => {
                *self.core.properties.lock() = Some(Arc::new(self.metadata_writer.record.properties.clone()));
                done.complete(Ok(()));
            }
            (MetadataOp::Properties(_, done), Err(failure)) => {
                done.complete(Err(LedgerError::Storage(failure.error)));
            }
            (MetadataOp::ReleaseRescued(done), Ok(())) => {
                *self.core.properties.lock() = Some(Arc::new(self.metadata_writer.record.properties.clone()));
                self.update_gauges_and_trim_at();
                done.complete(Ok(()));
                self.request_trim(turn);
            }
            (MetadataOp::ReleaseRescued(done), Err(failure)) => {
                self.schedule_trim_retry(turn);
                done.complete(Err(LedgerError::Storage(failure.error)));
            }
            (MetadataOp::Cursor(op), result) => {
                self.finish_cursor_op(
                    turn,
                    op,
                    result.map(|()| cursor_version).map_err(|failure| failure.error),
                );
            }
            (MetadataOp::Terminate, result) => self.finish_terminate(result.map_err(|failure| failure.error)),
            (MetadataOp::Close, result) => {
                self.finish_close(result.map_err(|failure| LedgerError::Storage(failure.error)));
            }
            // A failure loses nothing, because recovery finds the ledger empty.
            (MetadataOp::CloseEmpty, _) => self.finish_close(Ok(())),
            (MetadataOp::Delete, result) => {
                self.on_marked_deleted(turn, result.map_err(|failure| failure.error));
            }
        }

        self.start_next_commit(turn);
    }

    /// Deletes the new ledgers that this fenced owner failed to list.
    pub(super) fn discard_in_doubt_ledgers(&mut self) {
        let ledgers = std::mem::take(&mut self.metadata_writer.in_doubt_ledgers);
        self.factory.stores().discard_unlisted(&self.core.name, self.core.epoch, ledgers);
    }

    /// Abandons the in-flight and queued operations, and fails their callbacks with `error`.
    pub(super) fn abort_metadata_ops(&mut self, error: &LedgerError) {
        self.cancel_commit_timer();
        let in_flight = self.metadata_writer.in_flight.take().map(|commit| commit.op);
        if let Some(MetadataOp::Roll { ledger, .. }) = in_flight {
            // The commit may still add this ledger to the list, so it must not be deleted.
            self.metadata_writer.in_doubt_ledgers.push(ledger);
        }

        let queued = std::mem::take(&mut self.metadata_writer.queued_ops);
        for op in in_flight.into_iter().chain(queued) {
            match op {
                MetadataOp::Properties(_, done)
                | MetadataOp::ReleaseRescued(done)
                | MetadataOp::Truncate(done) => {
                    done.complete(Err(error.clone()));
                }
                MetadataOp::Cursor(op) => op.fail(error),
                MetadataOp::Roll { ledger, .. }
                    if !self.metadata_writer.in_doubt_ledgers.contains(&ledger) =>
                {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                }
                MetadataOp::Roll { .. }
                | MetadataOp::Trim
                | MetadataOp::Terminate
                | MetadataOp::Close
                | MetadataOp::CloseEmpty
                | MetadataOp::Delete => {}
            }
        }

        self.is_trim_queued = false;
    }
}
