//! The durable cursors of a managed ledger, for whoever has that.

use folio_sync::{Arc, arc_dyn};

use super::ledger::ManagedLedger;
use crate::cursor::{CursorError, Listener, MAX_CURSOR_NAME_BYTES, ManagedCursor, check_properties};
use crate::done::Done;
use crate::encoding::Properties;
use crate::position::Position;

/// How a durable cursor is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// Where it begins if it is new: with the first entry from there on that is still there; the first of all by default, and [`Position::LATEST`] for what is appended from now on.
    pub first: Position,
    /// What properties it has if it is new.
    pub properties: Properties,
    /// Whether it is made if there is none; true by default.
    pub create: bool,
    /// Whether one that is damaged begins anew from where on nothing is missed; false by default: then it is [told](CursorError::Damaged).
    pub repair: bool,
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self { first: Position::EARLIEST, properties: Properties::new(), create: true, repair: false }
    }
}

/// A durable cursor, as seen from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorInfo {
    /// Its name.
    pub name: String,
    /// The first entry that it has not deleted.
    pub mark_deleted: Position,
    /// How many confirmed entries it has not deleted.
    pub backlog: u64,
    /// Whether somebody reads by it.
    pub is_open: bool,
    /// How many deleted entries the last write had no room for: after a restart they come again.
    pub left_out: u64,
    /// Why it cannot be used, if so.
    pub error: Option<CursorError>,
}

/// Who asked for a durable cursor.
pub(crate) struct OpenCursorRequest {
    pub(crate) name: String,
    pub(crate) options: CursorOptions,
    pub(crate) listener: Arc<Listener>,
    pub(crate) done: Done<ManagedCursor, CursorError>,
}

impl<T: Send + 'static> ManagedLedger<T> {
    /// Opens the durable cursor of this name, or makes it; `done` has it. It begins with the first entry that it has not deleted.
    ///
    /// It outlives whoever has it, and the process: what it has not deleted is kept until the cursor [is deleted](Self::delete_cursor), whether somebody reads by it or not. One at a
    /// time may have it. `more` is called as that of [`cursor`](Self::cursor) is.
    ///
    /// ```
    /// # use bytes::Bytes;
    /// # use folio_executor::OrderedExecutor;
    /// # use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
    /// # use folio_ledger::{CacheOptions, CursorOptions, FactoryParts, LedgerFactory, LedgerOptions, Promises, ask, wait};
    /// # let pool = OrderedExecutor::builder().threads(1).build()?;
    /// # let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
    /// # let parts = FactoryParts::ordered(&pool, log, metadata, CacheOptions::default())?;
    /// # let factory = LedgerFactory::new(LedgerOptions::default(), parts)?;
    /// # let ledger = wait(ask(|done| factory.open("orders", Promises, done)))?;
    /// let cursor = wait(ask(|done| ledger.open_cursor("billing", CursorOptions::default(), || (), done)))?;
    /// wait(ledger.append_future(Bytes::from_static(b"entry")))?;
    /// assert_eq!(cursor.skip(1)?, 1);
    /// wait(ask(|done| cursor.flush(done)))?; // from now on it is not read again
    /// # drop((cursor, ledger, factory));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open_cursor(
        &self,
        name: &str,
        options: CursorOptions,
        more: impl Fn() + Send + Sync + 'static,
        done: Done<ManagedCursor, CursorError>,
    ) {
        if name.is_empty() || name.len() > MAX_CURSOR_NAME_BYTES {
            return done.complete(Err(CursorError::Name { bytes: name.len() }));
        }
        if let Err(error) = check_properties(&options.properties) {
            return done.complete(Err(error));
        }
        let more = arc_dyn!(more => Listener);
        let opening = OpenCursorRequest { name: name.to_owned(), options, listener: more, done };
        self.post(|owner, turn| {
            if owner.accepts_changes() {
                owner.open_cursor(turn, opening);
            } else {
                opening.done.complete(Err(owner.rejection_error().into()));
            }
        });
    }

    /// Deletes a durable cursor; `done` hears when it is gone. What only it needed may go then. Who reads by it finds nothing more.
    pub fn delete_cursor(&self, name: &str, done: Done<(), CursorError>) {
        let name = name.to_owned();
        self.post(move |owner, turn| {
            if owner.accepts_changes() {
                owner.delete_cursor(turn, &name, done);
            } else {
                done.complete(Err(owner.rejection_error().into()));
            }
        });
    }

    /// The durable cursors that there are, by name.
    pub fn cursors(&self) -> Vec<CursorInfo> {
        let core = self.core();
        let durable: Vec<_> = {
            let cursors = core.cursors.lock();
            cursors.durable.iter().map(|(name, marks)| (name.clone(), Arc::clone(marks))).collect()
        };
        let info = |(name, marks): (String, Arc<crate::cursor::AckState>)| {
            let deleted = marks.lock();
            let (first, backlog) = (deleted.acks.first_unacked(), deleted.backlog(core.confirmed()));
            let keeping = deleted.persist.as_deref()?;
            let (is_open, left_out, error) =
                (keeping.is_open, keeping.unpersisted_acks, keeping.close_reason.clone());
            drop(deleted);
            let mark_deleted = core.position_of(first);
            Some(CursorInfo { name, mark_deleted, backlog, is_open, left_out, error })
        };
        durable.into_iter().filter_map(info).collect()
    }
}
