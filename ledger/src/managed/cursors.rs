//! The API for opening, deleting and listing durable cursors.

use folio_log::Answer;
use folio_log::storage::callback::Done;
use folio_log::storage::{Position, ask};
use folio_sync::Arc;

use super::ledger::ManagedLedger;
use crate::cursor::{CursorError, Listener, MAX_CURSOR_NAME_BYTES, ManagedCursor, check_properties};
use crate::encoding::Properties;
use crate::managed::callbacks::LedgerCallbacks;

/// Options for opening a durable cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// The initial position of a new cursor. Defaults to [`Position::EARLIEST`].
    ///
    /// The cursor starts at the first retained entry at or after this position. Use [`Position::LATEST`] to
    /// read only entries that are appended later.
    pub first: Position,
    /// The initial properties of a new cursor. Defaults to no properties.
    pub properties: Properties,
    /// Whether to create the cursor if it does not exist. Defaults to `true`.
    pub create: bool,
    /// Whether to reset a damaged cursor to a position that skips no unacknowledged entry. Defaults to
    /// `false`, in which case opening it fails with [`CursorError::Damaged`].
    pub repair: bool,
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self { first: Position::EARLIEST, properties: Properties::new(), create: true, repair: false }
    }
}

/// A summary of a durable cursor, returned by [`ManagedLedger::cursors`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorInfo {
    /// The cursor's name.
    pub name: String,
    /// The position of the first unacknowledged entry. Pulsar's mark-delete position is the entry before this
    /// one.
    pub mark_deleted: Position,
    /// The number of confirmed entries that are not acknowledged.
    pub backlog: u64,
    /// Whether the cursor is open.
    pub is_open: bool,
    /// The number of acknowledgements that the last write did not persist because of
    /// [`max_cursor_bytes`](crate::LedgerOptions::max_cursor_bytes). Their entries are redelivered after a
    /// restart.
    pub left_out: u64,
    /// The error that makes the cursor unusable, if any.
    pub error: Option<CursorError>,
    /// The cursor's [properties](ManagedCursor::properties). Empty if they cannot be decoded.
    pub properties: Properties,
}

/// A pending call to [`ManagedLedger::open_cursor`].
pub(crate) struct OpenCursorRequest {
    pub(crate) name: String,
    pub(crate) options: CursorOptions,
    pub(crate) listener: Arc<Listener>,
    pub(crate) done: Done<ManagedCursor, CursorError>,
}

impl<T: Send + 'static> ManagedLedger<T> {
    /// Opens or creates the durable cursor `name`.
    ///
    /// Reading starts at the first unacknowledged entry. A durable cursor outlives its handle and the
    /// process. Whether it is open or not, its unacknowledged entries are retained until the cursor [is
    /// deleted](Self::delete_cursor). Opening a cursor that is already open fails with
    /// [`CursorError::AlreadyOpen`]. See [`cursor`](Self::cursor) for how `listener` is called.
    ///
    /// ```
    /// # use folio_ledger::{CursorOptions, LedgerFactory, wait};
    /// # let factory = LedgerFactory::in_memory()?;
    /// # let ledger = wait(factory.ledger("orders"))?;
    /// let cursor = wait(ledger.open_cursor("billing", CursorOptions::default(), || ()))?;
    /// wait(ledger.append_future("entry".into()))?;
    /// assert_eq!(cursor.skip(1)?, 1);
    /// wait(cursor.flush())?; // The entry will not be redelivered after a restart.
    /// # drop((cursor, ledger, factory));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open_cursor(
        &self,
        name: &str,
        options: CursorOptions,
        listener: impl Fn() + Send + Sync + 'static,
    ) -> Answer<ManagedCursor, CursorError> {
        ask(|done| self.open_cursor_then(name, options, listener, done))
    }

    pub(super) fn start_open_cursor(&self, request: OpenCursorRequest) {
        let bytes = request.name.len();
        if bytes == 0 || bytes > MAX_CURSOR_NAME_BYTES {
            return request.done.complete(Err(CursorError::Name { bytes }));
        }
        if let Err(error) = check_properties(&request.options.properties) {
            return request.done.complete(Err(error));
        }

        self.post(|writer, turn| {
            if writer.accepts_changes() {
                writer.open_cursor(turn, request);
            } else {
                request.done.complete(Err(writer.rejection_error().into()));
            }
        });
    }

    /// [Opens or creates](Self::open_cursor) the durable cursor `name`, with default options and no listener.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cursor is still created, and then closed.
    pub fn durable_cursor(&self, name: &str) -> Answer<ManagedCursor, CursorError> {
        self.open_cursor(name, CursorOptions::default(), || ())
    }

    /// Deletes the durable cursor `name`, and completes once the deletion is persisted.
    ///
    /// Entries that only this cursor needed can then be trimmed. An open handle to the cursor reads no more
    /// entries.
    pub fn delete_cursor(&self, name: &str) -> Answer<(), CursorError> {
        ask(|done| self.delete_cursor_then(name, done))
    }

    /// Returns `true` if the durable cursor `name` exists, without the cost of listing [all cursors](Self::cursors).
    pub fn has_cursor(&self, name: &str) -> bool {
        self.core().cursors.lock().durable.contains_key(name)
    }

    /// Returns a summary of each durable cursor, sorted by name.
    pub fn cursors(&self) -> Vec<CursorInfo> {
        let core = self.core();
        let durable: Vec<_> = {
            let cursors = core.cursors.lock();
            cursors.durable.iter().map(|(name, ack_state)| (name.clone(), Arc::clone(ack_state))).collect()
        };

        let info = |(name, ack_state): (String, Arc<crate::cursor::AckState>)| {
            let inner = ack_state.lock();
            let first = inner.acks.first_unacked();
            let backlog = inner.backlog(core.confirmed());
            let persist = inner.persist.as_deref()?;
            let is_open = persist.is_open;
            let left_out = persist.unpersisted_acks;
            let error = persist.close_reason.clone();
            let properties = Arc::clone(&inner.properties);
            drop(inner);

            let mark_deleted = core.position_of(first);
            let properties = Properties::clone(&properties);
            Some(CursorInfo { name, mark_deleted, backlog, is_open, left_out, error, properties })
        };

        durable.into_iter().filter_map(info).collect()
    }
}
