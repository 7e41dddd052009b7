//! The control operations of a managed ledger, such as flushing, closing and deleting it.

use folio_log::Answer;
use folio_log::storage::callback::Done;
use folio_log::storage::{Position, ask};
use folio_sync::{Arc, arc_dyn};

use super::cursors::{CursorOptions, OpenCursorRequest};
use super::ledger::ManagedLedger;
use super::state::LedgerState;
use super::writer::PropertyChange;
use crate::cursor::{CursorError, Listener, ManagedCursor};
use crate::encoding::Properties;
use crate::error::{AppendError, LedgerError};
use crate::future::Promise;
use crate::managed::callbacks::LedgerCallbacks;

impl<T: Send + 'static> ManagedLedger<T> {
    /// Waits until all earlier appends are confirmed or have failed, and the sink has their results.
    ///
    /// # Errors
    /// Fails if an earlier append has failed, unless its future has returned the error or
    /// [`resume_appends`](Self::resume_appends) has cleared it. Only the [`Promises`](crate::Promises) sink leaves
    /// errors to a flush, because any other sink receives them all. Fails with [`Closed`](AppendError::Closed) if a
    /// close has begun before the call.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it clears no failure.
    pub fn flush(&self) -> Answer<(), AppendError> {
        let (promise, future) = Promise::new();
        let submitter = &self.shared.submitter;
        if submitter.is_closing() {
            submitter.flush(move || promise.complete(Err(AppendError::Closed)));
            return future;
        }

        let failures = Arc::clone(&submitter.rejecter.failures);
        let end = failures.begin_epoch();
        submitter.flush(move || promise.complete(failures.check_before(end)));
        future
    }

    /// Closes the managed ledger, for all clones of the handle, after its pending appends and requests.
    ///
    /// Later requests are rejected, and reads fail once it is closed. Pending operations that the stores do
    /// not finish within [`metadata_timeout`](super::LedgerOptions::metadata_timeout) are abandoned and
    /// reported as failed.
    ///
    /// # Errors
    /// The managed ledger is closed even if a store fails. The next open then recovers the last ledger, and
    /// this returns the error unless only the commit for an empty ledger failed. It also returns an
    /// [append's error](LedgerError::Append) that a flush would return. Dropping the last handle also closes the
    /// managed ledger, and leaves that error to the factory's close.
    pub fn close(&self) -> Answer<(), LedgerError> {
        ask(|done| self.close_then(done))
    }

    /// Ends the log permanently, and returns the position of its last entry.
    ///
    /// Appends that are in flight to the store complete first, but queued appends fail. Wait for a
    /// [`flush`](Self::flush) beforehand to include them. Cursors can read the remaining entries and are then
    /// notified that the log has ended. Terminating again returns the same position.
    pub fn terminate(&self) -> Answer<Position, LedgerError> {
        ask(|done| self.terminate_then(done))
    }

    /// Deletes the managed ledger and all its ledgers.
    ///
    /// Pending operations and later reads fail. The name can be reused once the deletion succeeds.
    pub fn delete(&self) -> Answer<(), LedgerError> {
        ask(|done| self.delete_then(done))
    }

    /// Replaces all properties, and completes once they are persisted.
    pub fn set_properties(&self, properties: Properties) -> Answer<(), LedgerError> {
        let change = PropertyChange::ReplaceAll(properties);
        ask(|done| self.post(|writer, turn| writer.change_properties(turn, change, done)))
    }

    /// Sets one property, and completes once it is persisted.
    ///
    /// The other properties are unchanged, including those that earlier calls are still persisting.
    pub fn set_property(&self, name: &str, value: &str) -> Answer<(), LedgerError> {
        ask(|done| self.set_property_then(name, value, done))
    }

    /// Deletes the ledgers before the current one that no cursor needs, regardless of retention.
    ///
    /// Completes once the shorter ledger list is stored. Those that cursors still need are deleted when
    /// they are consumed, unless the managed ledger is reopened first. Rescued entries stay protected.
    pub fn truncate(&self) -> Answer<(), LedgerError> {
        ask(|done| self.truncate_then(done))
    }

    /// Returns a position before which retention protects no entry, so that only cursors do.
    ///
    /// The position is the start of a ledger. It looks no further ahead than one trim does.
    pub fn retention_start(&self) -> Answer<Position, LedgerError> {
        ask(|done| self.post(|writer, _| done.complete(Ok(writer.retention_start()))))
    }

    /// Makes the entries that [`repair`](crate::repair()) rescued subject to normal trimming.
    ///
    /// Until then nothing is trimmed from this managed ledger. The entries are also released when a durable
    /// cursor has consumed them. Succeeds if there are none.
    pub fn release_rescued(&self) -> Answer<(), LedgerError> {
        ask(|done| self.post(|writer, turn| writer.release_rescued(turn, done)))
    }

    /// Allows appends again after a failure, and returns the resulting state.
    ///
    /// In [`LedgerState::WriteFailed`], or after a failed append with
    /// [`stop_after_failure`](crate::LedgerOptions::stop_after_failure) set, all appends fail until this is
    /// called.
    ///
    /// With the [`Promises`](crate::Promises) sink, this waits for the earlier appends, and clears the failures of
    /// those whose futures were dropped, for all callers. A failed append whose future still exists keeps
    /// [blocking](Self#failed-appends) later ones. Await the result before you append again.
    ///
    /// With any other sink, a caller that depends on ordering should first make sure that no append submitted after a
    /// failed one is still pending.
    pub fn resume_appends(&self) -> Answer<LedgerState, LedgerError> {
        ask(|done| self.resume_appends_then(done))
    }
}

impl<T: Send + 'static> LedgerCallbacks for ManagedLedger<T> {
    fn flush_then(&self, done: impl FnOnce() + Send + 'static) {
        self.shared.submitter.flush(done);
    }

    fn close_then(&self, done: Done<(), LedgerError>) {
        (self.shared.closer)(done);
    }

    fn terminate_then(&self, done: Done<Position, LedgerError>) {
        self.post(|writer, _| writer.terminate(done));
    }

    fn delete_then(&self, done: Done<(), LedgerError>) {
        let registration = Arc::clone(&self.shared.registration);
        let done = Done::new(move |result: Result<(), _>| {
            if result.is_ok() {
                registration.release();
            }
            done.complete(result);
        });
        self.post(|writer, turn| writer.delete(turn, done));
    }

    fn set_property_then(&self, name: &str, value: &str, done: Done<(), LedgerError>) {
        let change = PropertyChange::Set { name: name.to_owned(), value: value.to_owned() };
        self.post(|writer, turn| writer.change_properties(turn, change, done));
    }

    fn truncate_then(&self, done: Done<(), LedgerError>) {
        self.post(|writer, turn| writer.truncate(turn, done));
    }

    fn resume_appends_then(&self, done: Done<LedgerState, LedgerError>) {
        self.shared.submitter.resume(done);
    }

    fn open_cursor_then(
        &self,
        name: &str,
        options: CursorOptions,
        listener: impl Fn() + Send + Sync + 'static,
        done: Done<ManagedCursor, CursorError>,
    ) {
        let listener = arc_dyn!(listener => Listener);
        self.start_open_cursor(OpenCursorRequest { name: name.to_owned(), options, listener, done });
    }

    fn delete_cursor_then(&self, name: &str, done: Done<(), CursorError>) {
        let name = name.to_owned();
        self.post(move |writer, turn| {
            if writer.accepts_changes() {
                writer.delete_cursor(turn, &name, done);
            } else {
                done.complete(Err(writer.rejection_error().into()));
            }
        });
    }
}
