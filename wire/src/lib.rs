//! Encoding and zero-copy parsing of log entries in the format that Apache Pulsar clients write.
//!
//! | Bytes | Contents |
//! |---|---|
//! | 0..2 | Magic number `0x0e01` |
//! | 2..6 | CRC-32C of all following bytes |
//! | 6..10 | Metadata size `n` |
//! | 10..10+n | Metadata, as a protobuf message |
//! | 10+n.. | Payload: one message or a [`Batch`] |
//!
//! Header integers are big-endian. [`Entry::parse`] returns an entry that borrows from its input, and
//! [`Entry::encode`] serializes one.
//!
//! ```toml
//! [dependencies]
//! folio-wire = { path = "../folio/wire" } # not published yet
//! ```
//!
//! ```
//! use folio_wire::{Entry, Metadata};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let metadata = Metadata::new("orders-1", 7, 1_790_000_000_000); // producer, sequence ID, time in ms
//!     let bytes = Entry::new(metadata, b"hello").encode()?;
//!     assert_eq!(Entry::parse(&bytes)?.payload, b"hello");
//!     Ok(())
//! }
//! ```
//!
//! The `protocol` feature adds the frames and commands that carry entries over the network, and the
//! `compression` feature adds `decompress`.
//!
//! # Limits
//!
//! Parsing is linear in the size of the metadata, or of the whole entry if the checksum is verified. It does
//! not allocate, recurse or panic on any input. Callers must enforce their own size limit: the format allows
//! up to 4 GiB of metadata and 2 GiB per batch message.
//!
//! Entries without a checksum, entries prefixed with broker entry metadata, and protobuf groups are rejected.
//! Payloads are not decrypted.
#![forbid(unsafe_code)]
#![expect(
    clippy::inline_always,
    reason = "an inlined parser neither stores nor copies the fields that its caller ignores"
)]

mod batch;
mod chunk;
#[cfg(feature = "compression")]
mod compression;
mod entry;
mod error;
mod field;
mod metadata;
mod properties;
#[cfg(feature = "protocol")]
pub mod protocol;
mod replica;

pub use batch::{Batch, BatchMessage};
pub use chunk::{ChunkBuffer, ChunkOutcome};
#[cfg(feature = "compression")]
pub use compression::{DecompressError, decompress};
pub use entry::Entry;
pub use error::EntryError;
pub use metadata::Metadata;
pub use properties::Properties;
pub use replica::{ReplicaBuffer, with_schema_version, without_property};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
