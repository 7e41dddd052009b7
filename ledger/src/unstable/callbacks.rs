//! The control operations that the broker calls with callbacks.
//!
//! Each `x_then` is the public method `x`. Its callback runs on the completing thread before that thread's next step,
//! so callbacks run in the order of completion. [`Answer::on_complete`](crate::Answer::on_complete) cannot promise
//! that, because the operation may complete before the callback is attached.

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::Arc;

use crate::{
    AppendSink, CursorError, CursorOptions, Entry, LedgerError, LedgerOpenError, LedgerOptions, LedgerState,
    ManagedCursor, ManagedLedger, PersistStatus, ReadError, Replayed, ScanError, ScanOptions, ScanOutcome,
};

pub trait FactoryCallbacks {
    fn open_dated_then<T: Send + 'static>(
        &self,
        name: &str,
        options: Arc<LedgerOptions>,
        sink: impl AppendSink<T>,
        done: Done<ManagedLedger<T>, LedgerOpenError>,
    );
}

pub trait LedgerCallbacks {
    fn flush_then(&self, done: impl FnOnce() + Send + 'static);
    fn close_then(&self, done: Done<(), LedgerError>);
    fn terminate_then(&self, done: Done<Position, LedgerError>);
    fn delete_then(&self, done: Done<(), LedgerError>);
    fn set_property_then(&self, name: &str, value: &str, done: Done<(), LedgerError>);
    fn truncate_then(&self, done: Done<(), LedgerError>);
    fn resume_appends_then(&self, done: Done<LedgerState, LedgerError>);
    fn delete_cursor_then(&self, name: &str, done: Done<(), CursorError>);

    fn open_cursor_then(
        &self,
        name: &str,
        options: CursorOptions,
        listener: impl Fn() + Send + Sync + 'static,
        done: Done<ManagedCursor, CursorError>,
    );
}

pub trait CursorCallbacks {
    fn flush_then(&self, done: Done<PersistStatus, CursorError>);
    fn close_then(self, done: Done<PersistStatus, CursorError>);
    fn reset_then(&self, position: Position, done: Done<(), CursorError>);

    fn scan_then(
        &self,
        options: ScanOptions,
        visitor: impl FnMut(&Entry) -> bool + Send + 'static,
        done: impl FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
    );

    fn replay_then(
        &self,
        positions: Vec<Position>,
        done: impl FnOnce(Result<Replayed, ReadError>) + Send + 'static,
    );
}
