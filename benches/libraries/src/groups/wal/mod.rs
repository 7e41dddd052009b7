//! Benchmarks of `Log` against the write-ahead logs raft-engine and okaywal. They need the feature `wal-peers`.
//!
//! The blocks whose names start with `node:` time the writes, recovery and reads of one Raft node, and the module
//! `node` describes their method. So do `unsynced` and `interleaved` for their blocks. The rest of this page describes
//! the blocks that vary the number of writers.
//!
//! # Operations
//!
//! One operation is a synced append of one 128-byte entry. Each writer waits for its append before it starts the
//! next. Targets divide the rate of `Log` by a peer's, so higher is better.
//!
//! # Writers
//!
//! The peers can only block, so the judged cases run the same threads for all three. With 1,000 logs, each of
//! the 64 threads appends to its own 15 or 16 logs in turn. The cases with tokio tasks have no target.
//!
//! # Stores
//!
//! A case keeps its store from trial to trial, and truncates nothing. `Log` has its default options, so it
//! creates files while it is timed. Each peer overwrites one file that was filled with zeros beforehand, so that
//! its syncs have no new blocks to persist.
//!
//! Each trial starts with an untimed warm-up of one eighth as many appends, and ends with an untimed read of
//! every entry that it has appended.

#[cfg(feature = "wal-peers")]
mod blocks;
#[cfg(feature = "wal-peers")]
mod interleaved;
#[cfg(feature = "wal-peers")]
mod node;
#[cfg(feature = "wal-peers")]
mod okaywal;
#[cfg(feature = "wal-peers")]
mod ours;
#[cfg(feature = "wal-peers")]
mod payload;
#[cfg(feature = "wal-peers")]
mod raft_engine;
#[cfg(feature = "wal-peers")]
mod trial;
#[cfg(feature = "wal-peers")]
mod unsynced;
#[cfg(feature = "wal-peers")]
mod workload;

use crate::runner::Group;

/// Returns the `wal` group.
///
/// # Errors
///
/// Returns a message that names the feature `wal-peers` if it is disabled.
pub fn group() -> Result<Group, String> {
    #[cfg(feature = "wal-peers")]
    return Ok(blocks::group());

    #[cfg(not(feature = "wal-peers"))]
    Err("its peers are not built; rebuild with `--features wal-peers`".to_owned())
}
