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
        let tried = record.revision;
        Self {
            record,
            version: Some(version),
            attempted_revision: tried,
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

impl<T: Send + 'static> LedgerWriter<T> {
    /// Queues `op` to be committed after all earlier operations.
    pub(super) fn enqueue_metadata_op(&mut self, turn: &Turn<Self>, change: MetadataOp) {
        self.metadata_writer.queued_ops.push_back(change);
        self.start_next_commit(turn);
    }

    fn start_next_commit(&mut self, turn: &Turn<Self>) {
        while self.metadata_writer.in_flight.is_none() {
            let Some(change) = self.metadata_writer.queued_ops.pop_front() else {
                // Operations are rare, so free the queue's memory.
                return self.metadata_writer.queued_ops.shrink_to_fit();
            };
            self.metadata_writer.written_at = self.wall_millis();
            self.metadata_writer.attempted_revision += 1;
            let Some((record, pages)) = self.prepare_record(turn, &change) else { continue };
            let asked = self.next_request_id();
            self.metadata_writer.in_flight = Some(Box::new(InFlightCommit {
                request_id: asked,
                op: change,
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
        let asked = self.next_request_id();
        let beside = match self.metadata_writer.in_flight.as_deref() {
            Some(InFlightCommit { op: MetadataOp::Cursor(change), .. }) => {
                self.prepare_cursor_changes(change)
            }
            _ => Vec::new(),
        };
        let Some(writing) = &mut self.metadata_writer.in_flight else { return };
        writing.request_id = asked;
        writing.attempts += 1;
        let is_properties = matches!(writing.op, MetadataOp::Properties(..));
        let checked = if is_properties { writing.record.check_properties() } else { Ok(()) };
        let change = writing.record.to_change(&self.core.name, Expected::Version(version));
        let changes = std::iter::once(change).chain(beside).chain(writing.pages.iter().cloned()).collect();
        let done = self.store_callback(turn, move |owner, turn, versions: Result<Vec<_>, _>| {
            if let (Ok(versions), Some(writing)) = (&versions, &mut owner.metadata_writer.in_flight) {
                writing.cursor_version = versions.get(1).copied().flatten();
            }
            owner.on_record_written(
                turn,
                asked,
                versions.map(|versions| versions.first().copied().flatten()),
            );
        });
        if let Err(error) = checked {
            // Fail in a separate step to avoid recursion, because the next operation may be too large too.
            return done.complete(Err(error));
        }
        self.set_commit_timer(turn, asked, Self::on_record_written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn set_commit_timer<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        late: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let most = self.options.metadata_timeout;
        self.metadata_writer.timer = self.set_timer(turn, most, move |owner, turn| {
            let error = StoreError::Failed(format!("a metadata request timed out after {most:?}"));
            late(owner, turn, asked, Err(error));
        });
    }

    /// Returns `true` and cancels the timeout if `request_id` is the commit's pending request.
    fn accept_commit_response(&mut self, asked: u64) -> bool {
        let is_awaited =
            self.metadata_writer.in_flight.as_ref().is_some_and(|writing| writing.request_id == asked);
        if is_awaited {
            self.cancel_commit_timer();
        }
        is_awaited
    }

    fn cancel_commit_timer(&mut self) {
        let mut alarm = self.metadata_writer.timer.take();
        self.cancel_timer(&mut alarm);
    }

    fn on_record_written(&mut self, turn: &Turn<Self>, asked: u64, written: Result<Option<u64>, StoreError>) {
        if !self.accept_commit_response(asked) {
            return;
        }
        match written {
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
    fn reread_record(&mut self, turn: &Turn<Self>, unsure: Option<StoreError>) {
        let asked = self.next_request_id();
        self.metadata_writer.version = None;
        let Some(writing) = &mut self.metadata_writer.in_flight else { return };
        writing.request_id = asked;
        writing.ambiguous_error = unsure;
        self.set_commit_timer(turn, asked, Self::on_record_read);
        let done =
            self.store_callback(turn, move |owner, turn, found| owner.on_record_read(turn, asked, found));
        contained(|| self.core.metadata.get(&record_key(&self.core.name), done));
    }

    fn on_record_read(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        found: Result<Option<Versioned>, StoreError>,
    ) {
        if !self.accept_commit_response(asked) {
            return;
        }
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.finish_commit(turn, Err(CommitFailure { error, is_definite: false })),
        };
        if found.is_none() && self.state == LedgerState::FencedForDeletion {
            // The managed ledger is already deleted.
            self.metadata_writer.in_flight = None;
            return self.finish_delete(Ok(()));
        }
        // A missing or undecodable record means that another owner has changed it.
        let kept = found.and_then(|found| Some((found.version, LedgerRecord::decode(&found.value).ok()?)));
        let Some((version, kept)) = kept.filter(|(_, kept)| kept.epoch == self.metadata_writer.record.epoch)
        else {
            return self.fence();
        };
        self.metadata_writer.version = Some(version);
        let Some(writing) = &mut self.metadata_writer.in_flight else { return };
        if writing.record.revision == kept.revision {
            return self.finish_commit(turn, Ok(()));
        }
        match writing.ambiguous_error.take() {
            None | Some(StoreError::Conflict { .. }) if writing.attempts < MAX_ATTEMPTS => {
                self.write_record(turn, version);
            }
            unsure => {
                // A write without a definite response may still be applied.
                let is_certain = matches!(unsure, None | Some(StoreError::Conflict { .. }));
                let error = unsure.unwrap_or(StoreError::Dropped);
                self.finish_commit(turn, Err(CommitFailure { error, is_definite: is_certain }));
            }
        }
    }

    /// Applies the result of the in-flight commit, completes its operation and starts the next one.
    fn finish_commit(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        let Some(writing) = self.metadata_writer.in_flight.take() else { return };
        let InFlightCommit { op: change, record, cursor_version: beside, .. } = *writing;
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
                self.metadata_writer.queued_ops.push_front(change);
                return self.fence();
            }
            Err(error) => Err(error),
        };
        match (change, result) {
            (MetadataOp::Roll { request_id: asked, ledger }, Ok(())) => {
                self.on_roll_committed(turn, asked, ledger)
            }
            (
                MetadataOp::Roll { request_id: asked, ledger },
                Err(CommitFailure { error, is_definite: is_certain }),
            ) => {
                if is_certain {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                } else {
                    self.metadata_writer.in_doubt_ledgers.push(ledger);
                }
                self.on_roll_failed(asked, error);
            }
            (MetadataOp::Trim, result) => self.finish_trim(turn, result),
            (MetadataOp::Properties(properties, done), Ok(())) => {
                *self.core.properties.lock() = Arc::new(properties);
                done.complete(Ok(()));
            }
            (MetadataOp::Properties(_, done), Err(not)) => {
                done.complete(Err(LedgerError::Storage(not.error)))
            }
            (MetadataOp::ReleaseRescued(done), Ok(())) => {
                self.update_gauges_and_trim_at();
                done.complete(Ok(()));
                self.request_trim(turn);
            }
            (MetadataOp::ReleaseRescued(done), Err(not)) => {
                self.schedule_trim_retry(turn);
                done.complete(Err(LedgerError::Storage(not.error)));
            }
            (MetadataOp::Cursor(change), result) => {
                self.finish_cursor_op(turn, change, result.map(|()| beside).map_err(|not| not.error));
            }
            (MetadataOp::Terminate, result) => self.finish_terminate(result.map_err(|not| not.error)),
            (MetadataOp::Close, result) => {
                self.finish_close(result.map_err(|not| LedgerError::Storage(not.error)))
            }
            (MetadataOp::Delete, result) => self.on_marked_deleted(turn, result.map_err(|not| not.error)),
        }
        self.start_next_commit(turn);
    }

    /// Abandons the in-flight and queued operations, and fails their callbacks with `error`.
    pub(super) fn abort_metadata_ops(&mut self, why: &LedgerError) {
        self.cancel_commit_timer();
        let writing = self.metadata_writer.in_flight.take().map(|writing| writing.op);
        if let Some(MetadataOp::Roll { ledger, .. }) = writing {
            // The commit may still add this ledger to the list, so it must not be deleted.
            self.metadata_writer.in_doubt_ledgers.push(ledger);
        }
        let queued = std::mem::take(&mut self.metadata_writer.queued_ops);
        for change in writing.into_iter().chain(queued) {
            match change {
                MetadataOp::Properties(_, done) | MetadataOp::ReleaseRescued(done) => {
                    done.complete(Err(why.clone()))
                }
                MetadataOp::Cursor(change) => change.fail(why),
                MetadataOp::Roll { ledger, .. }
                    if !self.metadata_writer.in_doubt_ledgers.contains(&ledger) =>
                {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                }
                MetadataOp::Roll { .. }
                | MetadataOp::Trim
                | MetadataOp::Terminate
                | MetadataOp::Close
                | MetadataOp::Delete => {}
            }
        }
        self.is_trim_queued = false;
    }
}
