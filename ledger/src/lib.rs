//! Managed ledgers: durable logs with cursors.
//!
//! For Raft or a database, use the write-ahead log in [`folio_log`].
//!
//! A [`ManagedLedger`] is the log of a message queue. Any number of threads can append to it. A
//! [`ManagedCursor`] reads its entries, waits for new ones and acknowledges them. An entry is retained, across
//! restarts, until every durable cursor has acknowledged it. The cursor methods use "delete" to mean
//! "acknowledge".
//!
//! ```toml
//! [dependencies]
//! folio-ledger = { path = "../folio/ledger" } # not published yet
//! ```
//!
//! ```
//! use folio_ledger::{Error, LedgerFactory, wait};
//!
//! fn main() -> Result<(), Error> {
//!     let factory = LedgerFactory::in_memory()?; // or `LedgerFactory::open_dir("data")`
//!     let ledger = wait(factory.ledger("orders"))?;
//!     let cursor = wait(ledger.durable_cursor("billing"))?;
//!
//!     wait(ledger.append_future("hello".into()))?;
//!     let entries = wait(cursor.next_entries(100))?;
//!     assert_eq!(entries[0].payload, "hello");
//!     cursor.mark_delete(cursor.position())?;
//!     wait(factory.close())?;
//!     Ok(())
//! }
//! ```
//!
//! # API overview
//!
//! - **Open a store** with [`LedgerFactory::open_dir`], [`LedgerFactory::in_memory`] or
//!   [`LedgerFactory::builder`]. To supply your own threads, timers or clock, use [`LedgerFactory::new`].
//! - **Open a managed ledger** with [`LedgerFactory::ledger`], or with [`LedgerFactory::open_with`] to choose
//!   the [`LedgerOptions`] and the sink. [`LedgerFactory::list`] returns the stored ones.
//! - **Append** with [`ManagedLedger::append_future`] and the [`Promises`] sink, or with
//!   [`ManagedLedger::append`] and either [`Callbacks`] or your own [`AppendSink`].
//! - **Open a cursor** with [`ManagedLedger::durable_cursor`], with [`ManagedLedger::open_cursor`] to choose its
//!   options, or with [`ManagedLedger::cursor`] (non-durable).
//! - **Read** with [`ManagedCursor::next_entries`], which is cancel-safe, or with a callback and
//!   [`ManagedCursor::read_or_wait`]. See also [`ReadBounds`] and [`Entry`].
//! - **Acknowledge** with [`ManagedCursor::mark_delete`] (cumulative) or [`ManagedCursor::delete`]
//!   (individual), and persist the acknowledgements with [`ManagedCursor::flush`].
//! - **Seek and search** with [`ManagedCursor::seek`], [`reset`](ManagedCursor::reset),
//!   [`find`](ManagedCursor::find) and [`scan`](ManagedCursor::scan).
//! - **Check or repair a closed store** with [`inspect()`] and [`repair()`].
//!
//! # Futures and callbacks
//!
//! A control operation, such as an open, a flush or a close, starts when it is called, and returns an [`Answer`].
//! That future works with any executor, and [`wait()`] blocks the current thread on it. Dropping it does not cancel
//! the operation. [`Answer::on_complete`] passes the result to a callback instead.
//!
//! Appends and reads, which run for each entry, also have forms that take a callback. Do not block inside a callback,
//! because that can deadlock.
//!
//! `?` converts the error of each operation into [`Error`].
//!
//! # Retention
//!
//! By default, entries are trimmed once all durable cursors have acknowledged them, and no open cursor needs them.
//! A managed ledger without a durable cursor keeps everything.
//!
//! If [`retention_time`](LedgerOptions::retention_time) or [`retention_bytes`](LedgerOptions::retention_bytes) is
//! set, it decides about all entries that no cursor needs, acknowledged or not. With 0, those are trimmed. With
//! `None`, all entries are retained.
//!
//! In the directory of a server, no retention applies, and only [`ManagedLedger::truncate`] trims.
#![forbid(unsafe_code)]

mod append;
mod backoff;
#[cfg(not(any(loom, shuttle)))]
mod catalog;
mod cursor;
#[cfg(not(any(loom, shuttle)))]
mod directory;
mod encoding;
mod entry;
mod error;
mod future;
#[cfg(not(any(loom, shuttle)))]
mod inspect;
mod main_error;
mod managed;
#[cfg(all(test, loom))]
mod models;
mod payload;
#[cfg(not(any(loom, shuttle)))]
mod repair;
pub mod storage;
mod storage_reader;
mod tail;
pub mod unstable;

pub use append::{AppendSink, Appended, Callbacks, Promises};
pub use cursor::{
    CursorError, DEDUPLICATION_CURSOR, INTERNAL_CURSOR_PROPERTY, MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES,
    ManagedCursor, PersistStatus, ReadBounds, Replayed, ScanError, ScanOptions, ScanOutcome, WritePause,
};
pub use encoding::Properties;
pub use entry::Entry;
pub use error::{
    AppendError, ConfigError, LedgerError, LedgerOpenError, MAX_NAME_BYTES, Mismatch, ReadError,
};
pub use folio_cache::{CacheManager, CacheOptions, CacheOptionsError};
pub use folio_completer::Policy;
#[doc(inline)]
pub use folio_log::Answer;
#[doc(inline)]
pub use folio_log::storage::callback::{Done, Unanswered, detach};
#[doc(inline)]
pub use folio_log::storage::{ParsePositionError, Position, ask};
#[cfg(not(any(loom, shuttle)))]
#[doc(inline)]
pub use folio_log::wait;
pub use future::{AppendFuture, Promise};
#[cfg(not(any(loom, shuttle)))]
pub use inspect::inspect;
pub use main_error::Error;
pub use managed::{
    AppendStatistics, CursorInfo, CursorOptions, FILLER_PROPERTY, FactoryParts, HELD_PROPERTY, Handover,
    LedgerFactory, LedgerOptions, LedgerState, LedgerStatistics, LedgerSummary, ManagedLedger, StoredLedger,
    Workers,
};
#[cfg(not(any(loom, shuttle)))]
pub use managed::{FactoryBuilder, StartError, has_ended, relist};
#[cfg(not(any(loom, shuttle)))]
pub use repair::{
    ImportConversion, ImportError, ImportSource, ImportSurvey, RepairError, RepairReport, SalvagedLedger,
    release_rescued, repair, repair_and_finish, repair_with, repair_with_values,
};
#[cfg(not(any(loom, shuttle)))]
#[doc(inline)]
pub use storage::backup::{BackupError, BackupReport};
pub use tail::Wait;

/// Runs the README's examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
