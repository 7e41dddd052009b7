//! The stored result of compaction.
//!
//! Compaction never rewrites a topic's log. It writes a *snapshot*: a terminated managed ledger that covers
//! the log before a position, the *horizon*. The snapshot retains the entries that have the last message of a
//! key, each with its original position. A compacted read takes the entries before the horizon from the
//! snapshot, and the rest from the log.
//!
//! [`compact`](crate::compact) writes snapshots, and dispatchers read them.

mod ledgers;
mod manifest;
mod reader;
mod record;
mod salvage;
mod store;
#[cfg(not(any(loom, shuttle)))]
pub(crate) mod visit;

pub(crate) use self::manifest::{MANIFEST_PROPERTY, Manifest, MessageId, Summary, Version};
pub(crate) use self::reader::{Snapshot, SnapshotReader};
pub(crate) use self::record::{Contents, FORMAT, LastMessages, Record, SUMMARY};
pub use self::salvage::StoredSnapshots;
pub(crate) use self::salvage::{FILLER_MARKER, filler};
pub(crate) use self::store::Snapshots;

/// The size above which a batch is not decompressed.
pub(crate) const MAX_BATCH_BYTES: u32 = 64 << 20;
