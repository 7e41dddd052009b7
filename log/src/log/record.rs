//! The stored form of a log, in write-ahead log format 1.
//!
//! A log's ledgers form the group that has its name. They are created in ID order, and are never closed.
//!
//! | Ledger ID | Entry 0 | Later entries |
//! |---|---|---|
//! | Even: a chunk | A record with the index of entry 1 | The log's entries |
//! | Odd: a state ledger | A record with the log's first index and its value | The same; the last is current |
//!
//! A record is the format as one byte, the index as a big-endian 64-bit integer, and the value, if any. A ledger
//! without entries is left over from a crash, and means nothing.

use bytes::{Buf, BufMut, Bytes};

/// The store ID that tells a store of logs from other stores.
pub(super) const STORE_ID: u64 = u64::from_be_bytes(*b"FOLIOWAL");
/// The epoch of all ledgers. The directory's lock already excludes other writers.
pub(super) const EPOCH: u64 = 1;
const FORMAT: u8 = 1;
/// The size of a record without a value.
pub(super) const HEADER_BYTES: usize = 9;

/// The kinds of ledgers. The discriminant is the lowest bit of the ledger ID.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerKind {
    Chunk = 0,
    State = 1,
}

impl LedgerKind {
    pub(super) fn of(ledger: i64) -> Self {
        if ledger % 2 == 0 { Self::Chunk } else { Self::State }
    }
}

/// The header of a chunk, or an entry of a state ledger.
pub(super) struct Record {
    pub(super) first_index: u64,
    /// Empty in the header of a chunk.
    pub(super) value: Bytes,
}

impl Record {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.value.len());
        bytes.put_u8(FORMAT);
        bytes.put_u64(self.first_index);
        bytes.put_slice(&self.value);
        bytes.into()
    }

    /// Decodes a record, or returns why it is invalid.
    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, &'static str> {
        if bytes.try_get_u8() != Ok(FORMAT) {
            return Err("it has a format that this release does not know");
        }
        let first_index = bytes.try_get_u64().map_err(|_| "one of its records is too short")?;
        Ok(Self { first_index, value: Bytes::copy_from_slice(bytes) })
    }
}
