//! A read-through cache for append-only logs.
//!
//! - [`EntryCache`] is a read-through cache for one log. It [coalesces](pending::PendingReads) concurrent
//!   storage reads of the same entries.
//! - [`CacheManager`] runs eviction in the background to keep all its caches within one memory budget.
//! - [`ReadPermits`] limits the bytes that reads have in flight.
//! - [`ActiveCursors`] counts the cursors that have yet to read an entry.
//!
//! The entries are stored in a [`RangeCache`]. That type and the rest of [`folio_range_cache`] are
//! re-exported here.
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
pub use folio_range_cache::{
    EvictError, Evicted, EvictionOptions, EvictionQueue, Inserter, NotInserted, Position, RangeCache, Reason,
    Removed, Weigh, eviction, page,
};
pub use manager::{CacheManager, CacheOptions, CacheOptionsError, CacheSnapshot};
pub use permits::{Acquired, Permit, PermitError, PermitOptions, PermitSnapshot, ReadPermits};

/// Runs the README example as a doctest.
#[cfg(all(doctest, feature = "bytes"))]
#[doc = include_str!("../README.md")]
struct Readme;
