//! The control operations that the broker calls with callbacks.
//!
//! Each `x_then` is the public method `x`. Its callback runs on the completing thread before that thread's next step,
//! so callbacks run in the order of completion. [`Answer::on_complete`](crate::Answer::on_complete) cannot promise
//! that, because the operation may complete before the callback is attached.
#![doc(hidden)]

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::Arc;

use super::{CursorOptions, LedgerOptions, LedgerState, ManagedLedger};
use crate::append::AppendSink;
use crate::cursor::{
    CursorError, ManagedCursor, PersistStatus, Replayed, ScanError, ScanOptions, ScanOutcome,
};
use crate::entry::Entry;
use crate::error::{LedgerError, LedgerOpenError, ReadError};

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
