//! Write-ahead log format 4.
//!
//! | File | Contents |
//! |---|---|
//! | `wal-00000001`, … | A [`segment`], or a free file |
//! | `wal-head` | The [`head`], which names the newest segment, and says how far it is synced |
//! | `LOCK` | Empty until the store exists, and then one byte long |
//! | `wal-creating` | The store is being created or migrated, and its other `wal-` files mean nothing yet. Empty, or during a migration the new store's ID. |
//! | `wal-copying` | Empty. The directory is a [backup](super::backup) that has not finished. |
//! | `wal-migrated` | Empty. The files of format 1 have been copied, and are yet to be removed. |
//! | `wal-cut` | The [`cut`] of the store in format 1, until an open has reported it |
//!
//! A segment starts with a [`snapshot`] of all logs, and each commit adds one [`record`]. The newest segment thus
//! describes the whole store, and the others only hold entries.
//!
//! Segments of formats 2 and 3 are read as they are, and the first commit starts a new one. They have no
//! [lineage](segment::Lineage), each of their records follows a sync, and records can move entries. Format 2 also has
//! no [`watermark`], and at most one end mark after a record.
//!
//! Integers of a fixed size are little-endian, and checksums are CRC-32.

pub(crate) mod cut;
pub(crate) mod head;
pub(crate) mod record;
pub(crate) mod segment;
pub(crate) mod snapshot;
pub(crate) mod watermark;

use bytes::{Buf, BufMut};

pub(crate) const VERSION: u32 = 4;
/// The oldest format that is read without a migration.
const OLDEST_VERSION: u32 = 2;
pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"FOLIOWAL");

pub(crate) const HEAD_FILE: &str = "wal-head";
pub(crate) const CREATING_FILE: &str = "wal-creating";
pub(crate) const COPYING_FILE: &str = "wal-copying";
pub(crate) const MIGRATED_FILE: &str = "wal-migrated";
pub(crate) const CUT_FILE: &str = "wal-cut";

/// The unit in which operating systems cache files. The size of a segment is a multiple of it.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// Returns the offset after the page that contains `offset`.
pub(crate) fn page_end(offset: u64) -> u64 {
    (offset + 1).next_multiple_of(PAGE_BYTES)
}

pub(crate) fn file_name(number: u64) -> String {
    format!("wal-{number:08}")
}

/// Returns the number in the name of a segment or a free file, or `None` for any other name.
pub(crate) fn file_number(name: &str) -> Option<u64> {
    let number = name.strip_prefix("wal-")?.parse().ok()?;
    (number < u64::MAX / 2 && file_name(number) == name).then_some(number)
}

/// Converts an offset or a length within a segment to its stored size.
pub(crate) fn to_u32(bytes: u64) -> u32 {
    u32::try_from(bytes).expect("a segment is smaller than 4 GiB")
}

/// Converts an offset, a length or a count within a segment to a `usize`.
pub(crate) fn to_usize(number: u64) -> usize {
    to_u32(number) as usize
}

/// Encodes 64-bit fields, followed by their checksum as one more field.
fn encode_fields(fields: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 * (fields.len() + 1));
    for &field in fields {
        bytes.put_u64_le(field);
    }
    bytes.put_u64_le(crc32fast::hash(&bytes).into());
    bytes
}

/// Reverses [`encode_fields`], or returns `None` if the checksum is wrong.
fn decode_fields<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (mut fields, mut checksum) = bytes.split_at_checked(8 * N)?;
    let is_intact = checksum.try_get_u64_le() == Ok(crc32fast::hash(fields).into());
    is_intact.then(|| std::array::from_fn(|_| fields.get_u64_le()))
}
