//! Changes of what the metadata store keeps: one at a time, each against the version that the one before has left.
//!
//! Nothing here changes before a change is written. When it is not known whether it was, since the answer failed or did not come, or another version
//! was found, the value is read: one of another epoch is another owner's, and this one is fenced for good; one of this epoch was written here, and its
//! number tells whether it is the change in question. If it is not, that one may still come, until a later change is written: only then does a ledger go that it
//! would have listed.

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

/// A change that is being written.
struct InFlightCommit {
    request_id: u64,
    op: MetadataOp,
    /// What it makes of the value.
    record: LedgerRecord,
    /// The changes to the pages of the ledger list.
    pages: Vec<storage::Change>,
    /// How often it was tried.
    attempts: u32,
    /// Why it is not known whether it is written.
    ambiguous_error: Option<StoreError>,
    /// The version of what is written beside, if it is known.
    cursor_version: Option<u64>,
}

/// How often one change is tried when what is found is not what had been written last.
const MAX_ATTEMPTS: u32 = 5;

/// Why a change is not written, and whether it never will be.
pub(super) struct CommitFailure {
    error: StoreError,
    pub(super) is_definite: bool,
}

/// What is written, and what is to be.
pub(super) struct MetadataWriter {
    /// What the store has, as far as is known.
    pub(super) record: LedgerRecord,
    /// None while it is not known.
    version: Option<u64>,
    /// The number of the last change that was tried.
    pub(super) attempted_revision: u64,
    /// When the change that is being written says that it is.
    pub(super) written_at: u64,
    in_flight: Option<Box<InFlightCommit>>,
    pub(super) queued_ops: VecDeque<MetadataOp>,
    /// New ledgers that a change lists which may still come.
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

    /// The version of what is written, if it is known.
    pub(super) fn version(&self) -> Option<u64> {
        self.version
    }

    /// Whether something is being changed, or is going to be.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.is_some() || !self.queued_ops.is_empty()
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Changes what is written, after the changes before.
    pub(super) fn enqueue_metadata_op(&mut self, turn: &Turn<Self>, change: MetadataOp) {
        self.metadata_writer.queued_ops.push_back(change);
        self.start_next_commit(turn);
    }

    fn start_next_commit(&mut self, turn: &Turn<Self>) {
        while self.metadata_writer.in_flight.is_none() {
            let Some(change) = self.metadata_writer.queued_ops.pop_front() else {
                // Changes are rare.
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
            // In a step of its own: the next change may be too large, too.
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
            let error = StoreError::Failed(format!("the metadata store did not answer within {most:?}"));
            late(owner, turn, asked, Err(error));
        });
    }

    /// Whether this is what is waited for; if so it is not any more.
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
            // Nothing of it was written.
            Err(error) => self.finish_commit(turn, Err(CommitFailure { error, is_definite: true })),
        }
    }

    /// Finds out what is written.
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
            // All of it is gone already.
            self.metadata_writer.in_flight = None;
            return self.finish_delete(Ok(()));
        }
        // What is not there, or cannot be read here, is somebody else's.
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
                // What has not come to an answer may come yet.
                let is_certain = matches!(unsure, None | Some(StoreError::Conflict { .. }));
                let error = unsure.unwrap_or(StoreError::Dropped);
                self.finish_commit(turn, Err(CommitFailure { error, is_definite: is_certain }));
            }
        }
    }

    /// A change is written, or is not: what is to follow follows.
    fn finish_commit(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        let Some(writing) = self.metadata_writer.in_flight.take() else { return };
        let InFlightCommit { op: change, record, cursor_version: beside, .. } = *writing;
        let result = match result {
            Ok(()) => {
                self.metadata_writer.record = record;
                // Whatever was on its way expects an older version.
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

    /// Writes nothing more; who asked for it is told why.
    pub(super) fn abort_metadata_ops(&mut self, why: &LedgerError) {
        self.cancel_commit_timer();
        let writing = self.metadata_writer.in_flight.take().map(|writing| writing.op);
        if let Some(MetadataOp::Roll { ledger, .. }) = writing {
            // The list may have it yet.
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
