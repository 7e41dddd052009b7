//! Aliases that keep programs written against earlier releases compiling.

use folio_log::storage::Position;
use folio_log::storage::callback::{Done, Unanswered};

use crate::cursor::{CursorError, ManagedCursor, PersistStatus};
use crate::error::LedgerError;
use crate::future::Promise;
use crate::managed::{LedgerState, ManagedLedger};

impl<T, E: Unanswered> Promise<T, E> {
    /// Alias of [`complete`](Self::complete).
    #[doc(hidden)]
    pub fn tell(self, result: Result<T, E>) {
        self.complete(result);
    }
}

impl<T: Send + 'static> ManagedLedger<T> {
    /// Alias of [`resume_appends`](Self::resume_appends).
    #[doc(hidden)]
    pub fn ready(&self, done: Done<LedgerState, LedgerError>) {
        self.resume_appends(done);
    }
}

impl ManagedCursor {
    /// Alias of [`first_unacked`](Self::first_unacked).
    #[doc(hidden)]
    pub fn mark_deleted(&self) -> Position {
        self.first_unacked()
    }

    /// Alias of [`delete_batch_indexes`](Self::delete_batch_indexes).
    ///
    /// # Errors
    /// Returns the same errors as that method.
    #[doc(hidden)]
    pub fn delete_part(&self, position: Position, ack_set: &[u64]) -> Result<bool, CursorError> {
        self.delete_batch_indexes(position, ack_set)
    }

    /// Alias of [`ack_set`](Self::ack_set).
    #[doc(hidden)]
    pub fn left_of(&self, position: Position) -> Option<Vec<u64>> {
        self.ack_set(position)
    }

    /// Alias of [`persist_status`](Self::persist_status).
    #[doc(hidden)]
    pub fn kept(&self, done: Done<PersistStatus, CursorError>) {
        self.persist_status(done);
    }

    /// Alias of [`unpersisted_acks`](Self::unpersisted_acks).
    #[doc(hidden)]
    pub fn left_out(&self) -> u64 {
        self.unpersisted_acks()
    }
}
