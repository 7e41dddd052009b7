//! A lock-free cache for append-only logs.
//!
//! A [`RangeCache`] holds the newest entries of one or many logs. A log appends runs of entries through a
//! [`LogWriter`], and each follower reads them through a [`LogReader`]. The cache's own methods and an [`Inserter`]
//! take any [`Position`], which is a pair `(ledger, entry)`.
//!
//! ```toml
//! [dependencies] # the Folio crates are not published, so depend on them by path
//! folio-range-cache = { path = "../folio/primitives/range-cache" }
//! ```
//!
//! ```rust
//! use folio_range_cache::RangeCache;
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cache = RangeCache::with_budget(1 << 20); // bytes, for all logs
//!     let mut log = cache.writer(7); // the log's ID
//!     for first in (0..10_000).step_by(100) {
//!         log.append(first, vec![vec![0_u8; 1024]; 100])?; // evicts the oldest entries
//!     }
//!
//!     let mut follower = cache.reader(7, 9_990)?;
//!     let mut entries = Vec::new();
//!     assert_eq!(follower.read(&mut entries, 64, 4096)?, 4); // at most 64 entries and 4,096 bytes
//!
//!     log.truncate(9_992)?; // readers on other threads do not get in the way
//!     log.append(9_992, [b"from the new leader".to_vec()])?;
//!     assert!(follower.read(&mut entries, 64, 4096).is_err()); // it has read truncated entries
//!     Ok(())
//! }
//! ```
//!
//! A cache made by [`RangeCache::with_budget`] evicts by itself. To share one budget between caches, or to
//! evict by age, create them with an [`EvictionQueue`] instead. Entries are stored in *pages* of 64
//! consecutive IDs.
//!
//! # The budget
//! A budget is in the unit of the weights, so with a weight of 1 it is a number of entries. The built-in weights
//! count bytes. To declare that others do, implement [`Weigh::counts_bytes`] or call [`RangeCache::in_bytes`].
//!
//! A budget in bytes also covers the cache's own memory: its pages, its index and its eviction order. A page has 64
//! slots of `size_of::<V>()` plus 24 bytes, and a log needs about 1.1 KiB of index nodes, so sparse IDs or light
//! entries leave less of the budget for weight. The heap can exceed the budget by this *allowance*:
//!
//! - 4 MiB.
//! - One page for each writer and inserter, and two for each reader, with their nodes and their keys.
//! - The unused nodes that the [index](RangeCache::index_bytes) and the eviction order retain from their peak.
//! - 256 bytes for each page that is still in use after a truncation, a replacement, or a removal that readers report.
//! - [Removed values](RangeCache::retired_weight) that readers still hold, and the inserts in progress.
//! - Memory that the weights leave out, such as the allocator's own, or the counts of an `Arc`.
//!
//! In any other unit, that memory does not count. A cache then has at most one page per unit of its budget beyond the
//! allowance, which matters only if entries weigh 0.
//!
//! # Guarantees
//! *Progress.* Inserts, lookups, range reads and range removals are lock-free. A stalled thread blocks no
//! other thread, even if it stalls in user code. A stalled reader only delays dropping the values removed
//! from the page it is reading.
//!
//! *Consistency.* Inserts, lookups and removals of a single position are linearizable. A range read visits
//! pages in order, sees an atomic snapshot of each page, and returns each entry at most once. A range removal
//! misses no entry that is present for the whole call. In a page with an overflow page (see below), the
//! snapshot may omit an entry that is both inserted and removed during the read.
//!
//! *Exactly once.* If removals race (by range, by ledger, by `clear`, or by either kind of eviction), exactly
//! one of them removes a given value. The value is dropped once: by the removing thread or, if its page has
//! readers, by the last reader to leave the page.
//!
//! *Memory.* A page is allocated for 64 consecutive entry IDs, and freed once it is empty and no writer,
//! inserter or reader holds it. There is no allocation per entry. The index uses a node of about 550 bytes per
//! 4,096 IDs, and retains its peak number of nodes plus about 25%. If a position is refilled while a reader still holds
//! its removed value, the new value goes to an *overflow page*, which is reused and is freed with the page.
//!
//! *Accounting.* The reported weight is that of the cached entries. It may be too high or too low by the weight of the
//! entries that are being inserted or removed.
//!
//! # User code
//! - [`Weigh::weight`], or the cache's [`Weigher`], runs before the cache is modified.
//! - `clone` and visitors run while the entry's page is held. They may call any cache operation and may
//!   panic.
//! - A value's destructor runs after the value is removed and the cache is consistent again, and may call any
//!   cache operation. If it panics, the panic is caught and the remaining destructors still run. If it never
//!   returns, it blocks only the calling thread.
//! - Destructors that remove further entries recurse, with up to 64 values on the stack per level.
//!
//! # Limits
//! - `size_of::<V>()` must be at most 256 bytes.
//! - An insert fails with [`Reason::Busy`], returning the value, if it races with another insert or
//!   removal at its position. Readers never make it fail.
//! - Heap addresses must fit in 48 bits, or an insert that allocates a page panics. A tag in a pointer's top
//!   byte, as on Android or with Arm's memory tagging, is supported. Linux returns wider addresses only to
//!   programs that ask for them.
//! - Fewer than 8,192 threads may access one page at the same time.
//! - [`RangeCache::len`] visits every page.
//! - While there are readers, a removal from the middle of a log visits all its later pages.
//! - The index groups entry IDs into regions of 131,072. A range that spans more than two ledgers scans all
//!   regions of the cache, as do [`RangeCache::first`], [`RangeCache::last`] and [`RangeCache::is_empty`].
//!   A scan allocates if it finds more than 32 regions. If it finds no entry, it is repeated for as long as other
//!   threads move to new pages, and their entries are removed again.
//!
//! # Prior art
//! - Pages of slots under one ordered map, sealed when empty: Apache Pulsar's range cache.
//! - FIFO eviction with second chances: CLOCK and S3-FIFO.
//! - Index nodes that are reused with a generation number instead of being freed: type-stable memory
//!   (Greenwald and Cheriton).
//! - Counts packed beside a pointer and later transferred to its target: split reference counting.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod bits;
mod budget;
mod cache;
mod core;
mod edge;
mod entry;
mod error;
pub mod eviction;
mod generations;
mod history;
mod index;
mod insert;
mod inserter;
mod log;
#[cfg(all(test, loom))]
mod models;
mod near;
mod options;
mod overhead;
mod page;
mod range;
mod ranking;
mod registration;
mod size;
mod truncate;
mod weigh;

/// Prevents address reuse in loom models, because pages are identified by address.
#[cfg(all(test, loom))]
#[global_allocator]
static ALLOCATOR: folio_sync::test_util::FreshAddresses = folio_sync::test_util::FreshAddresses;

pub use crate::core::Removed;
pub use cache::RangeCache;
pub use error::{NotInserted, Reason};
pub use eviction::{EvictError, Evicted, EvictionOptions, EvictionQueue};
pub use folio_sync::time::{self, Instant};
pub use inserter::Inserter;
pub use log::{LogError, LogReader, LogWriter, NextEntry, NotAppended};
pub use range::Position;
pub use weigh::{SelfWeigher, Weigh, Weigher};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
