//! The operations of a cursor that the broker calls with callbacks.

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::Arc;

use super::delete::{report_persist_status, reset};
use super::scan::start_scan;
use super::{CursorError, ManagedCursor, PersistStatus, Replayed, ScanError, ScanOptions, ScanOutcome};
use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::callbacks::CursorCallbacks;

impl CursorCallbacks for ManagedCursor {
    fn flush_then(&self, done: Done<PersistStatus, CursorError>) {
        report_persist_status(&self.ledger, &self.core.ack_state, true, done);
    }

    fn close_then(self, done: Done<PersistStatus, CursorError>) {
        let ledger = Arc::clone(&self.ledger);
        let ack_state = Arc::clone(&self.core.ack_state);
        drop(self);
        report_persist_status(&ledger, &ack_state, true, done);
    }

    fn reset_then(&self, position: Position, done: Done<(), CursorError>) {
        reset(&self.ledger, &self.core, position, done);
    }

    fn scan_then(
        &self,
        options: ScanOptions,
        visitor: impl FnMut(&Entry) -> bool + Send + 'static,
        done: impl FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
    ) {
        start_scan(&self.ledger, &self.core, options, visitor, done);
    }

    fn replay_then(
        &self,
        positions: Vec<Position>,
        done: impl FnOnce(Result<Replayed, ReadError>) + Send + 'static,
    ) {
        self.start_replay(positions, done);
    }
}
