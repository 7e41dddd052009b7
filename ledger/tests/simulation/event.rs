//! What happens, in the order in which it does: told by callbacks and by the stores, looked at after each step.

use std::collections::VecDeque;

use folio_ledger::{
    AppendError, AppendSink, CursorError, Entry, LedgerError, LedgerOpenError, LedgerState, ManagedCursor,
    ManagedLedger, Position, Promise, ReadError, Replayed,
};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::deleted::Deleted;
use super::kept::Kept;
use super::list::List;

/// Something that happened. Owners, handles, cursors and entries go by their numbers.
#[derive(Debug)]
pub(crate) enum Event {
    /// A ledger is in the store.
    Created {
        ledger: i64,
    },
    /// Entries are.
    Stored {
        ledger: i64,
        first: i64,
        ids: Vec<u64>,
    },
    /// A ledger is not any more.
    Gone {
        ledger: i64,
    },
    /// A ledger that has nothing is not, though nobody has deleted it.
    Lost {
        ledger: i64,
    },
    /// The list of a managed ledger is another one, or none.
    Committed {
        by: usize,
        name: usize,
        list: Option<List>,
    },
    /// A managed ledger was opened, or not.
    Opened {
        by: usize,
        name: usize,
        result: Result<ManagedLedger<Token>, LedgerOpenError>,
    },
    /// What became of an append.
    Told {
        id: u64,
        result: Result<Position, AppendError>,
    },
    /// What became of a read.
    Read {
        cursor: usize,
        result: Result<Vec<Entry>, ReadError>,
    },
    /// A cursor that waited is told.
    More {
        cursor: usize,
    },
    /// What is kept of a durable cursor is another state, or nothing.
    CursorKept {
        id: u64,
        cursor: usize,
        kept: Option<Kept>,
    },
    /// A durable cursor was opened, to begin there if it is new, or was not.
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
    /// How far it is kept what a cursor had deleted then.
    CursorTold {
        handle: usize,
        name: usize,
        promised: Option<((u32, u32), Deleted)>,
        is_closed: bool,
        result: Result<folio_ledger::PersistStatus, CursorError>,
    },
    /// A cursor was reset, or not, while another reset was on its way.
    Reset {
        handle: usize,
        name: usize,
        is_second: bool,
        result: Result<(), CursorError>,
    },
    /// Entries were read again: these, but for those that were deleted.
    Replayed {
        handle: usize,
        expected: Option<(Vec<Position>, Vec<Position>)>,
        result: Result<Replayed, ReadError>,
    },
    /// A managed ledger was closed, when its cursors had deleted this.
    Closed {
        handle: usize,
        promised: Vec<(usize, (u32, u32), Deleted)>,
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
    Set {
        handle: usize,
        value: String,
        result: Result<(), LedgerError>,
    },
    Ready {
        handle: usize,
        result: Result<LedgerState, LedgerError>,
    },
    /// All that was appended before this entry is settled.
    Flushed {
        handle: usize,
        before: u64,
    },
    Shut,
}

/// Where it is told.
#[derive(Clone, Default)]
pub(crate) struct Mail(Arc<Mutex<VecDeque<Event>>>);

impl Mail {
    pub(crate) fn post(&self, event: Event) {
        self.0.lock().push_back(event);
    }

    pub(crate) fn take(&self) -> Option<Event> {
        self.0.lock().pop_front()
    }
}

/// Goes with an append, which a future may wait for, too.
pub(crate) struct Token {
    pub(crate) id: u64,
    pub(crate) promise: Option<Promise>,
}

std::thread_local! {
    /// The number of the append that is made by a future next.
    static NEXT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// The next token that is made of a promise has this number.
pub(crate) fn next_promise(id: u64) {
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

/// Posts what it hears.
pub(crate) struct Sink(pub(crate) Mail);

impl AppendSink<Token> for Sink {
    fn appended(&self, token: Token, result: Result<Position, AppendError>, _at: Instant) {
        self.0.post(Event::Told { id: token.id, result: result.clone() });
        if let Some(promise) = token.promise {
            promise.complete(result);
        }
    }
}
