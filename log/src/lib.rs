//! A write-ahead log, for Raft or a database.
//!
//! The entries of a [`Log`] have consecutive indexes, and stay until you truncate them. Each log also stores one small
//! value, such as a vote. The futures work on any runtime, and [`wait()`] blocks on them without one.
//!
//! ```toml
//! [dependencies]
//! folio-log = { path = "../folio/log" } # not published yet
//! tempfile = "3"
//! ```
//!
//! ```
//! use folio_log::{Log, WriteBatch};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let directory = tempfile::tempdir()?;
//!     let log = Log::open(&directory)?;
//!     log.blocking_append_all(["set x = 1", "set y = 2"])?; // or `log.append_all(..).await?`
//!
//!     // A truncation, an entry and a vote, atomically and with one sync.
//!     WriteBatch::new()
//!         .truncate_back(&log, 1)
//!         .append_at(&log, 1, ["set y = 3"])
//!         .set_value(&log, "term 2")
//!         .blocking_commit()?;
//!     drop(log);
//!
//!     let log = Log::open(&directory)?;
//!     assert_eq!(log.blocking_read(1.., usize::MAX)?[0].payload, "set y = 3");
//!     assert_eq!(log.value(), "term 2");
//!     Ok(())
//! }
//! ```
//!
//! # API overview
//!
//! - **Open** one log with [`Log::open`], or many that share their syncs with [`LogStore::open`].
//! - **Write** with [`Log::append`], [`Log::set_value`] and the truncations, or atomically with a [`WriteBatch`].
//! - **Skip a sync** with [`Log::without_sync`], and catch up with [`Log::flush`].
//! - **Read** with [`Log::read`], before the sync with [`Log::read_unsynced`], or at the tail with a [`Follower`].
//! - **Operate** with [`LogStore::stats`], [`LogStore::backup`] and [`LogStoreBuilder::read_only`].
//! - **After a crash or damage**, see [`LogStore::recovery`] and [`LogStore::salvage`].
//! - **Test** against power losses with `storage::layer::SimDirectory`, which needs the feature `test-util`.
//!
//! # Two engines
//!
//! This crate has two storage engines, which share the file layer in [`storage::layer`]:
//!
//! - **The write-ahead log** is [`Log`] and [`LogStore`], in the private module `wal`. Use it for Raft or a database.
//! - **The file store**, [`storage::FileStorage`], holds the entries of managed ledgers. For a queue whose readers
//!   acknowledge entries, use `folio-ledger`, which opens this store for you.
//!
//! Each engine has its own stored format, and so its own writer, recovery and compaction. Format 1 of the write-ahead
//! log kept its entries in a file store. [`LogStore::open`] reads such a directory through the file store, and converts
//! it to the current format.
#![forbid(unsafe_code)]

mod done;
#[doc(hidden)]
mod encoding;
mod failures;
mod future;
mod position;
pub mod storage;
mod task;
pub mod unstable;
#[cfg(not(any(loom, shuttle)))]
mod wait;
#[cfg(not(any(loom, shuttle)))]
mod wal;

pub use future::Answer;
#[cfg(not(any(loom, shuttle)))]
pub use wait::wait;
#[cfg(not(any(loom, shuttle)))]
pub use wal::{
    Follower, Log, LogEntry, LogError, LogStats, LogStore, LogStoreBuilder, Recovery, Salvage, SalvagedLog,
    WriteBatch,
};

/// Runs the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
