//! Managed ledgers: endless logs over pluggable storage, and cursors that read them through a cache.
//!
//! Many threads append to a [`ManagedLedger`]; a [`ManagedCursor`] reads it, waits at its tail, and deletes what is done with. An entry is kept until every cursor with a name has deleted
//! it, and that survives restarts.
//!
//! ```
//! use bytes::Bytes;
//! use folio_executor::OrderedExecutor;
//! use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
//! use folio_ledger::{CacheOptions, CursorOptions, FactoryParts, LedgerFactory, LedgerOptions, Promises, ask, wait};
//!
//! let pool = OrderedExecutor::builder().threads(2).build()?;
//! let parts = FactoryParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
//! let factory = LedgerFactory::new(LedgerOptions::default(), parts)?;
//! let ledger = wait(ask(|done| factory.open("orders", Promises, done)))?;
//! let cursor = wait(ask(|done| ledger.open_cursor("billing", CursorOptions::default(), || (), done)))?;
//!
//! wait(ledger.append_future(Bytes::from_static(b"hello")))?;
//! let entries = wait(ask(|done| cursor.read_or_wait(100, Vec::new(), |read| done.complete(read))))?;
//! assert_eq!(entries[0].payload, "hello");
//! cursor.mark_delete(cursor.position())?;
//!
//! drop((entries, cursor, ledger));
//! wait(ask(|done| factory.shutdown(done)))?;
//! drop(factory);
//! let _left = pool.join();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to find what
//!
//! | step | types |
//! |---|---|
//! | choose a store | [`storage`]: [`MemoryStorage`](storage::MemoryStorage) and [`MemoryMetadata`](storage::MemoryMetadata), or [`FileStorage`](storage::FileStorage) and [`RedbMetadata`](storage::RedbMetadata) |
//! | open ledgers | [`FactoryParts::ordered`], [`LedgerFactory`], [`LedgerOptions`] |
//! | append | [`ManagedLedger::append_future`] with the sink [`Promises`]; [`ManagedLedger::append`] with [`Callbacks`], or an [`AppendSink`] of your own |
//! | read | [`ManagedLedger::open_cursor`] for a cursor that survives restarts, [`ManagedLedger::cursor`] for one that does not; [`ManagedCursor::read_or_wait`], [`ReadBounds`], [`Entry`] |
//! | delete | [`ManagedCursor::mark_delete`], [`ManagedCursor::delete`], [`ManagedCursor::flush`] |
//! | go to another place | [`ManagedCursor::seek`], [`reset`](ManagedCursor::reset), [`find`](ManagedCursor::find), [`scan`](ManagedCursor::scan) |
//! | check or repair a closed store | [`inspect()`], [`repair()`] |
//!
//! # Callbacks, futures and threads
//!
//! Whatever takes time answers through a [`Done`], a callback that is called once, on any thread. [`ask`] makes a future of it, for any executor, and [`wait()`] waits for a future on a
//! thread that has no executor. Do not wait inside a callback: it would wait for itself.
//!
//! # What is kept
//!
//! With the default options, entries are deleted that no named or open cursor needs. Open a cursor before the first append, or set
//! [`retention_time`](LedgerOptions::retention_time) and [`retention_bytes`](LedgerOptions::retention_bytes) to `None`.
#![forbid(unsafe_code)]

mod append;
#[cfg(not(any(loom, shuttle)))]
mod catalog;
mod compat;
mod cursor;
mod done;
mod encoding;
mod error;
mod future;
#[cfg(not(any(loom, shuttle)))]
mod inspect;
mod managed;
#[cfg(all(test, loom))]
mod models;
mod position;
#[cfg(not(any(loom, shuttle)))]
mod repair;
pub mod storage;
mod storage_reader;
mod tail;
#[cfg(not(any(loom, shuttle)))]
mod wait;

pub use append::{AppendSink, Appended, Callbacks};
pub use cursor::{
    CursorError, MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES, ManagedCursor, PersistStatus, ReadBounds,
    Replayed, ScanError, ScanOptions, ScanOutcome,
};
pub use done::{Done, Unanswered};
pub use encoding::Properties;
pub use error::{
    AppendError, ConfigError, LedgerError, LedgerOpenError, MAX_NAME_BYTES, Mismatch, ReadError,
};
pub use folio_cache::{CacheManager, CacheOptions, CacheOptionsError};
pub use folio_completer::Policy;
pub use future::{Answer, AppendFuture, Promise, Promises, ask};
#[cfg(not(any(loom, shuttle)))]
pub use inspect::inspect;
pub use managed::{
    CursorInfo, CursorOptions, FactoryParts, Handover, LedgerFactory, LedgerOptions, LedgerState,
    LedgerStatistics, ManagedLedger, Workers,
};
pub use position::{Entry, Position};
#[cfg(not(any(loom, shuttle)))]
pub use repair::{RepairError, RepairReport, release_rescued, repair};
pub use tail::Wait;
#[cfg(not(any(loom, shuttle)))]
pub use wait::wait;

// Type names of earlier releases. Re-exports, because a type alias would break `use Old::Variant`.
#[doc(no_inline)]
pub use self::PersistStatus as Kept;

/// The example of the README, which is run with those here.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
