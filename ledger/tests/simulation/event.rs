//! Events that callbacks and stores record in order, to be checked after each step.

use std::collections::VecDeque;

use folio_ledger::{
    AppendError, AppendSink, CursorError, Entry, LedgerError, LedgerOpenError, LedgerState, ManagedCursor,
    ManagedLedger, Position, Promise, ReadError, Replayed,
};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::ack_model::AckModel;
use super::cursor_record::CursorRecord;
use super::ledger_record::LedgerRecord;

/// A store change or a completion. Processes, handles, cursors and appends are identified by number.
#[derive(Debug)]
pub(crate) enum Event {
    /// The log store created a ledger.
    LedgerCreated {
        ledger: i64,
    },
    /// The log store wrote the entries of these appends.
    EntriesStored {
        ledger: i64,
        first: i64,
        ids: Vec<u64>,
    },
    /// The log store deleted a ledger.
    LedgerDeleted {
        ledger: i64,
    },
    /// Fault injection removed an empty ledger from the log store.
    LedgerLost {
        ledger: i64,
    },
    /// A managed ledger's record was written, or deleted if `record` is `None`.
    Committed {
        process_id: usize,
        name: usize,
        record: Option<LedgerRecord>,
    },
    /// Opening a managed ledger completed.
    Opened {
        process_id: usize,
        name: usize,
        result: Result<ManagedLedger<Token>, LedgerOpenError>,
    },
    /// An append completed.
    AppendCompleted {
        id: u64,
        result: Result<Position, AppendError>,
    },
    /// A read completed.
    Read {
        cursor: usize,
        result: Result<Vec<Entry>, ReadError>,
    },
    /// A waiting cursor was notified.
    CursorNotified {
        cursor: usize,
    },
    /// A durable cursor's record was written, or deleted if `persisted` is `None`.
    CursorWritten {
        id: u64,
        cursor: usize,
        persisted: Option<CursorRecord>,
    },
    /// Opening a durable cursor completed. A new cursor must start in the inclusive offset range `first`.
    CursorOpened {
        handle: usize,
        name: usize,
        cursor: usize,
        first: (i64, i64),
        result: Result<ManagedCursor, CursorError>,
    },
    CursorDeleted {
        handle: usize,
        name: usize,
        result: Result<(), CursorError>,
    },
    /// A cursor's `flush`, `persist_status` or `close` completed. `acks_to_persist` is its state at the call.
    CursorPersistCompleted {
        handle: usize,
        name: usize,
        acks_to_persist: Option<((u32, u32), AckModel)>,
        result: Result<folio_ledger::PersistStatus, CursorError>,
    },
    /// A reset completed. `is_second` means that another reset was in flight when it started.
    Reset {
        handle: usize,
        name: usize,
        is_second: bool,
        result: Result<(), CursorError>,
    },
    /// A replay completed. `expected` holds the unacknowledged and the acknowledged positions, or is `None`
    /// if a requested position does not exist.
    Replayed {
        handle: usize,
        expected: Option<(Vec<Position>, Vec<Position>)>,
        result: Result<Replayed, ReadError>,
    },
    /// Closing a managed ledger completed. `acks_to_persist` is the state of its cursors at the call.
    Closed {
        handle: usize,
        acks_to_persist: Vec<(usize, (u32, u32), AckModel)>,
        result: Result<(), LedgerError>,
    },
    Terminated {
        handle: usize,
        result: Result<Position, LedgerError>,
    },
    Deleted {
        handle: usize,
        result: Result<(), LedgerError>,
    },
    PropertiesSet {
        handle: usize,
        value: String,
        result: Result<(), LedgerError>,
    },
    AppendsResumed {
        handle: usize,
        result: Result<LedgerState, LedgerError>,
    },
    /// A flush completed, so all of the handle's appends with an ID below `before` must have completed.
    Flushed {
        handle: usize,
        before: u64,
    },
    ShutDown,
}

/// The shared queue of unchecked events.
#[derive(Clone, Default)]
pub(crate) struct EventQueue(Arc<Mutex<VecDeque<Event>>>);

impl EventQueue {
    pub(crate) fn push(&self, event: Event) {
        self.0.lock().push_back(event);
    }

    pub(crate) fn take(&self) -> Option<Event> {
        self.0.lock().pop_front()
    }
}

/// Identifies an append, and holds the promise of its future if it has one.
pub(crate) struct Token {
    pub(crate) id: u64,
    pub(crate) promise: Option<Promise>,
}

std::thread_local! {
    /// The ID of the next append made with `append_future`.
    static NEXT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Sets the ID of the next token that is created from a `Promise`.
pub(crate) fn set_next_promise_id(id: u64) {
    NEXT.set(id);
}

impl From<Promise> for Token {
    fn from(promise: Promise) -> Self {
        Self { id: NEXT.get(), promise: Some(promise) }
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Token").field(&self.id).finish()
    }
}

/// Records each append completion as an event.
pub(crate) struct Sink(pub(crate) EventQueue);

impl AppendSink<Token> for Sink {
    fn appended(&self, token: Token, result: Result<Position, AppendError>, _at: Instant) {
        self.0.push(Event::AppendCompleted { id: token.id, result: result.clone() });
        if let Some(promise) = token.promise {
            promise.complete(result);
        }
    }
}
