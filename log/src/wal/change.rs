//! Changes: the edits of one call, which are applied together or not at all.

use std::ops::Range;

use folio_sync::Arc;
use smallvec::SmallVec;

use super::error::LogError;
use super::operation::{Kind, Operation, Payloads};
use super::registry::SharedLog;
use crate::failures::{Effect, Epoch, Failures, Receipt, Resume};
use crate::future::Promise;
use crate::storage::StoreError;

/// The memory of a queued edit, apart from its entries or value.
const EDIT_OVERHEAD: usize = 256;

/// An operation on one log.
pub(crate) struct Edit {
    pub(crate) log: Arc<SharedLog>,
    pub(crate) operation: Operation,
    /// Whether an append takes the log's next index, whatever that is.
    takes_next_index: bool,
    /// `false` if the operation would change nothing, and so is not written.
    has_effect: bool,
    /// The epoch of its log in which its change was admitted or refused.
    started: Epoch,
}

impl Edit {
    /// Creates an edit. An append without an `index` takes the next one.
    pub(crate) fn new(log: &Arc<SharedLog>, kind: Kind, index: Option<u64>, payloads: Payloads) -> Self {
        let operation = Operation::new(kind, index.unwrap_or(0), payloads);
        Self {
            log: Arc::clone(log),
            operation,
            takes_next_index: index.is_none(),
            has_effect: true,
            started: Epoch::default(),
        }
    }

    pub(crate) fn has_same_log(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.log, &other.log)
    }

    fn is_append(&self) -> bool {
        self.operation.kind == Kind::Append
    }

    /// Returns the bytes that the edit counts towards the limit on queued changes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.operation.payloads.weight() + EDIT_OVERHEAD
    }

    /// Checks the edit against a log with `indexes`, and advances those.
    fn resolve(&mut self, indexes: &mut Range<u64>) -> Result<(), LogError> {
        let Operation { kind, index, .. } = self.operation;
        if kind == Kind::TruncateBack && index < indexes.start {
            return Err(LogError::Truncated { index, first: indexes.start });
        }
        if kind == Kind::Append {
            if !self.takes_next_index && index != indexes.end {
                return Err(LogError::NotNext { index, next: indexes.end });
            }
            indexes.end.checked_add(self.operation.entry_count()).ok_or(LogError::IndexOverflow)?;
            self.operation.index = indexes.end;
        }

        let after = self.operation.indexes_after(indexes);
        self.has_effect = after != *indexes || matches!(kind, Kind::SetValue | Kind::Delete);
        *indexes = after;
        Ok(())
    }
}

pub(crate) type Edits = SmallVec<Edit, 1>;

/// Completes the caller's future. Each variant has another result type.
pub(crate) enum Reply {
    Index(Promise<u64, LogError>),
    Indexes(Promise<Range<u64>, LogError>),
    Done(Promise<(), LogError>),
    /// A flush, which reports the failures of a log before the epoch that it has begun.
    Flush(Promise<(), LogError>, Arc<Failures<LogError>>, Epoch),
    /// A resume or a deletion, which ends the failures of dropped futures if it succeeds.
    Resume(Promise<(), LogError>, Resume<LogError>),
}

/// Why a change is not applied.
struct Failure {
    error: LogError,
    /// One for each edited log, once the error is final.
    receipts: Vec<Receipt<LogError>>,
}

/// When a change succeeds.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Completion {
    #[default]
    Synced,
    /// Once the operating system has it.
    Written,
}

pub(crate) struct Change {
    /// The edits of each log are adjacent. A flush and a resume have none.
    pub(crate) edits: Edits,
    pub(crate) completion: Completion,
    /// The bytes that the change counts towards the limit on queued changes.
    pub(crate) queued_bytes: usize,
    /// The position of the change in the queue.
    pub(crate) ticket: u64,
    /// This is provisional until all earlier changes have completed.
    failure: Option<Box<Failure>>,
    reply: Reply,
}

impl Change {
    pub(crate) fn new(mut edits: Edits, completion: Completion, reply: Reply) -> Self {
        edits.sort_by(|first, second| first.log.name.cmp(&second.log.name));

        let queued_bytes = edits.iter().map(Edit::queued_bytes).sum::<usize>().max(EDIT_OVERHEAD);
        Self { edits, completion, queued_bytes, ticket: 0, failure: None, reply }
    }

    pub(crate) fn has_append(&self) -> bool {
        self.edits.iter().any(Edit::is_append)
    }

    /// Returns the log of each append.
    pub(crate) fn appended_logs(&self) -> impl Iterator<Item = &Arc<SharedLog>> {
        self.edits.iter().filter(|edit| edit.is_append()).map(|edit| &edit.log)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(crate) fn is_only_value(&self) -> bool {
        matches!(&self.edits[..], [edit] if edit.operation.kind == Kind::SetValue)
    }

    /// Returns the edits that must be written.
    pub(crate) fn effective_edits(&self) -> impl Iterator<Item = &Edit> {
        self.edits.iter().filter(|edit| edit.has_effect && !self.has_failed())
    }

    /// Decides what the change does if all earlier ones succeed, and adds that to its logs' unsynced states.
    pub(crate) fn plan(&mut self) {
        self.failure = None;
        if let Err(error) = self.resolve() {
            for log in self.appended_logs() {
                log.state.lock().unsynced.append_error.get_or_insert_with(|| Box::new(error.clone()));
            }
            self.set_error(error);
        }

        for edit in self.effective_edits() {
            edit.log.state.lock().unsynced.apply(&edit.operation, self.ticket);
        }
    }

    fn resolve(&mut self) -> Result<(), LogError> {
        for edits in self.edits.chunk_by_mut(Edit::has_same_log) {
            let Edit { log, operation, .. } = &edits[0];
            let state = log.state.lock();

            // A damaged log has handles only after a salvage has failed.
            if operation.kind != Kind::Delete
                && let Some(damage) = state.contents.damage(&log.name)
            {
                return Err(StoreError::Damaged(damage).into());
            }
            if let Some(cause) = &state.unsynced.append_error
                && edits.iter().any(Edit::is_append)
            {
                return Err(cause.clone().for_later_append());
            }
            let mut indexes = state.unsynced.indexes.clone();
            drop(state);

            for edit in edits {
                edit.resolve(&mut indexes)?;
            }
        }
        Ok(())
    }

    pub(crate) fn set_error(&mut self, error: LogError) {
        self.failure = Some(Box::new(Failure { error, receipts: Vec::new() }));
    }

    /// Makes the error final, if there is one, and records it in each edited log.
    pub(crate) fn record_error(&mut self) {
        let Some(Failure { error, receipts }) = self.failure.as_deref_mut() else { return };

        for edits in self.edits.chunk_by(Edit::has_same_log) {
            let Edit { log, started, .. } = &edits[0];
            let is_append = edits.iter().any(Edit::is_append);
            let effect = if is_append { Effect::BlocksAppends } else { Effect::FailsFlushes };
            receipts.push(Failures::record(&log.failures, error, *started, effect));
        }
    }

    /// Orders the change after the flushes and resumes that have begun in its logs.
    pub(crate) fn start(&mut self) {
        for edit in &mut self.edits {
            edit.started = edit.log.failures.epoch();
        }
    }

    /// Returns an error if the change appends to a log with a failure that its caller may be unaware of.
    pub(crate) fn check_earlier_appends(&self) -> Result<(), LogError> {
        for log in self.appended_logs() {
            log.failures.admit().map_err(LogError::for_later_append)?;
        }
        Ok(())
    }

    /// Returns `true` if completing the change affects or reports the failures of a log.
    pub(crate) fn involves_failures(&self) -> bool {
        self.has_failed() || matches!(self.reply, Reply::Flush(..) | Reply::Resume(..))
    }

    pub(crate) fn error(&self) -> Option<&LogError> {
        self.failure.as_ref().map(|failure| &failure.error)
    }

    /// Reports the result to the caller, which can run any code.
    pub(crate) fn complete(self) {
        if let Some(failure) = self.failure {
            let Failure { error, receipts } = *failure;
            return match self.reply {
                Reply::Index(promise) => promise.fail(error, receipts),
                Reply::Indexes(promise) => promise.fail(error, receipts),
                Reply::Done(promise) | Reply::Flush(promise, ..) | Reply::Resume(promise, _) => {
                    promise.fail(error, receipts);
                }
            };
        }

        let appended = || self.edits[0].operation.entry_indexes();
        match self.reply {
            Reply::Index(promise) => promise.complete(Ok(appended().start)),
            Reply::Indexes(promise) => promise.complete(Ok(appended())),
            Reply::Done(promise) => promise.complete(Ok(())),
            Reply::Flush(promise, failures, end) => promise.complete(failures.check_before(end)),
            Reply::Resume(promise, resume) => {
                resume.finish();
                promise.complete(Ok(()));
            }
        }
    }
}
