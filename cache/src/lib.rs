//! A read-through cache for append-only logs.
//!
//! - [`EntryCache`] is a read-through cache for one log. It [coalesces](pending::PendingReads) concurrent
//!   storage reads of the same entries.
//! - [`CacheManager`] runs eviction in the background to keep all its caches within one memory budget.
//! - [`ReadPermits`] limits the bytes that reads have in flight.
//! - [`ActiveCursors`] counts the cursors that have yet to read an entry.
//!
//! The entries are stored in a [`RangeCache`]. To cache entries without reading through, use
//! [`folio_range_cache`] alone.
//!
//! ```toml
//! [dependencies] # the Folio crates are not published, so depend on them by path
//! bytes = "1"
//! folio-cache = { path = "../folio/cache" }
//! folio-executor = { path = "../folio/primitives/executor" }
//! folio-sync = { path = "../folio/primitives/sync" }
//! ```
//!
//! ```rust
//! use bytes::Bytes;
//! use folio_cache::pending::{ReadDone, ReadStorage};
//! use folio_cache::{CacheManager, CacheOptions, EntryCache, EntryCacheOptions, ReadRequest};
//! use folio_executor::OrderedExecutor;
//! use folio_sync::{time::SystemClock, timers::ThreadTimers};
//!
//! struct Disk;
//!
//! impl ReadStorage<Bytes> for Disk {
//!     fn read(&self, _ledger: i64, _first: i64, count: u32, done: ReadDone<Bytes>) {
//!         done.succeed(vec![Bytes::from("from disk"); count as usize]);
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // One manager evicts for all caches, on the executor that you give it.
//!     let pool = OrderedExecutor::builder().threads(1).build()?;
//!     let worker = pool.worker("eviction").clone();
//!     let options = CacheOptions::default();
//!     let manager = CacheManager::new(options, worker, ThreadTimers::new(), SystemClock::new())?;
//!
//!     let expected_reads = |_position| 1;
//!     let cache = EntryCache::new(&manager, Disk, expected_reads, EntryCacheOptions::default());
//!     cache.inserter().insert((1, 1), Bytes::from("appended"), 1, manager.now());
//!
//!     // Entry 0 comes from storage, and entry 1 from memory.
//!     let (sender, receiver) = std::sync::mpsc::channel();
//!     let request = ReadRequest { ledger: 1, first: 0, count: 2, last_confirmed: (1, 1) };
//!     cache.read(request, Vec::new(), move |entries| drop(sender.send(entries)));
//!     let entries = receiver.recv()??;
//!     assert_eq!([&entries[0].value, &entries[1].value], ["from disk", "appended"]);
//!     Ok(())
//! }
//! ```
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod active;
pub mod entry_cache;
pub mod manager;
pub mod pending;
pub mod permits;

/// Prevents address reuse in loom models, because pages are identified by address.
#[cfg(all(test, loom))]
#[global_allocator]
static ALLOCATOR: folio_sync::test_util::FreshAddresses = folio_sync::test_util::FreshAddresses;

pub use active::{ActiveCursor, ActiveCursors};
pub use entry_cache::{
    EntryCache, EntryCacheOptions, EntryCacheSnapshot, EntryInserter, ExpectedReads, InFlight, Metadata,
    Parsed, Payload, PermitsFor, ReadEntry, ReadError, ReadRequest,
};
#[doc(inline)]
pub use folio_range_cache::{Evicted, Position, RangeCache, Removed, Weigh};
pub use folio_sync::time::{self, Clock, Instant};
pub use folio_sync::timers::{self, Timers};
pub use folio_sync::{Executor, Job, RejectReason, Rejected, SharedJob};
pub use manager::{CacheManager, CacheOptions, CacheOptionsError, CacheSnapshot};
pub use permits::{Acquired, Permit, PermitError, PermitOptions, PermitSnapshot, ReadPermits};

/// Runs the README example as a doctest.
#[cfg(all(doctest, feature = "bytes"))]
#[doc = include_str!("../README.md")]
struct Readme;
