//! Log storage for [openraft] 0.10, on the write-ahead logs of [`folio_log`].
//!
//! [`RaftLog`] works with any `RaftTypeConfig`, and on its runtime. The application supplies the state machine, its
//! snapshots and the network.
//!
//! ```toml
//! [dependencies]
//! folio-log = { path = "../folio/log" } # not published yet
//! folio-openraft = { path = "../folio/log/openraft" }
//! openraft = { version = "0.10.2", default-features = false, features = ["serde", "tokio-rt"] }
//! tempfile = "3"
//! tokio = { version = "1", features = ["macros", "rt"] }
//! ```
//!
//! ```
//! use folio_log::LogStore;
//! use folio_openraft::RaftLog;
//! use openraft::storage::RaftLogStorage;
//! use openraft::{RaftLogReader, Vote};
//!
//! openraft::declare_raft_types!(Types: D = String, R = ());
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let directory = tempfile::tempdir()?;
//!     let store = LogStore::open(&directory)?; // blocks during recovery
//!
//!     // Each Raft group has its own log in the store.
//!     let mut storage = RaftLog::<Types>::open(store.log("group-7").await?)?;
//!
//!     // An application passes the storage to `Raft::new`, and openraft makes calls like these.
//!     storage.save_vote(&Vote::new(1, 3)).await?;
//!     let mut reader = storage.get_log_reader().await;
//!     assert_eq!(reader.read_vote().await?, Some(Vote::new(1, 3)));
//!
//!     // After `Raft::shutdown`, this releases the directory.
//!     store.close().await?;
//!     Ok(())
//! }
//! ```
//!
//! # Guarantees
//!
//! Every write is an atomic [`WriteBatch`](folio_log::WriteBatch), and is synced before it is confirmed. If the store's
//! queue is full, a write waits.
//!
//! | Call | Returns |
//! |---|---|
//! | `append` | once the entries are queued and readable; its callback completes after their sync |
//! | `save_vote`, `truncate_after`, `purge` | after the sync |
//! | `save_committed` | at once; the next append, vote or purge stores the ID, as does a drop or a close of the store |
//!
//! A leader thus replicates entries while it syncs them. After a failed append, the storage fails all later appends and
//! votes, which openraft would take as proof of the failed one. Purges, truncations and backups still work, also on a
//! full disk.
//!
//! # Many groups
//!
//! Give each group its own log in one [`LogStore`](folio_log::LogStore). The waiting writes of all groups share one
//! sync. A group costs one task, and no thread or file. Its purges and refused entries do not affect other groups, but
//! all share the store's queue and its disk, and an I/O error fails them all.
//!
//! # Your types
//!
//! Entries, votes and log IDs are encoded with serde as MessagePack, with the names of fields and variants. `flatten`,
//! tagged and untagged enums, `skip_serializing_if` and `serde_json::Value` therefore work. Nested options such as
//! `Some(None)`, 128-bit integers and the bits of floats are preserved. A later release of your application can
//! reorder fields, add variants, and add fields that have a default.
//!
//! - Each entry is decoded and compared before it is written, and is refused unless it is the same. Examples are a
//!   `u128` in a flattened struct, an untagged variant that an earlier one matches, and a command that is nested
//!   more than 256 levels deep.
//! - Only what `Serialize` shows is stored and compared. That excludes a `#[serde(skip)]` field, and the difference
//!   between two untagged variants with identical contents.
//! - serde treats a `Vec<u8>` as a list of numbers, which is slow, and takes two bytes for each number above 127. Use
//!   `#[serde(with = "serde_bytes")]` or `bytes::Bytes` for binary data.
//!
//! # Limits
//!
//! - An encoded entry can have the store's [`max_entry_bytes`](folio_log::LogStore::max_entry_bytes), which is 256 MiB
//!   by default. Use the same setting on all nodes. An append can have any number of entries. Replication reads at most
//!   4 MiB at a time, or one larger entry, for which your network and your election timeout must allow.
//! - openraft stops a node whose write fails. To reject an oversized or unreadable command before that, check it with
//!   [`encoded_len`]. After a full disk or an I/O error, close the store and start the node again.
//! - After a crash, a node can restart with an older committed log ID. Call `Raft::wait_for_recovery` before it serves
//!   reads.
//! - Damage to the last write before a power loss looks like a torn write, which
//!   [`LogStore::recovery`](folio_log::LogStore::recovery) reports. A strict node does not vote after such a report
//!   until it has caught up with a leader.
//!
//! # Format
//!
//! Each Raft entry is one entry of the log, at its Raft index, and is the MessagePack encoding of `C::Entry`. Structs
//! are maps with field names, and variants are identified by name. A type that has a human-readable form, such as
//! `IpAddr`, uses it.
//!
//! MessagePack has the same nil for `None`, `Some(None)` and `Some(())`. An encoding with a nil inside a `Some`
//! therefore starts with the byte `0xc1` and an array, which has the number of `Some`s around each nil, in order.
//!
//! Every append, vote and purge also stores the log's value:
//!
//! | Bytes | Contents |
//! |---|---|
//! | 0 to 3 | `FRFT` |
//! | 4 | The format version, which is 2 |
//! | From 5 | The encoding of a tuple of the vote, the committed log ID and the last purged log ID, each optional |
//!
//! Version 1 never has the prefix `0xc1`, and is otherwise the same. The next value raises a log to version 2, and its
//! entries stay as they are. [`RaftLog::open`] refuses a log with a newer version, or with other data.

mod completions;
mod encoding;
mod error;
mod metadata;
mod reader;
mod storage;

pub use encoding::encoded_len;
pub use reader::Reader;
pub use storage::RaftLog;

/// Runs the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
