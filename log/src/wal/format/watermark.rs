//! The watermark: an offset up to which a segment is synced, stored in the segment itself.
//!
//! A power loss can leave the [head](super::head) a second behind. If the disk has also erased records of that second,
//! they must not pass for one torn write. The watermark prevents that, because it shares the sync of a record.
//!
//! Each update makes that sync write one more page, so a record stores its offset only if it is the first in its page,
//! or the first since the open. Within the page, the [end marks](super::record::end_mark) show how far records reach.
//! They cannot show that once changes skip their sync, so then the first record after each sync stores its offset.
//!
//! The watermark is the offset and a checksum, with 32 bits each. It is stored twice, so that a torn write or a flipped
//! bit leaves one copy, in the payload of the snapshot's record. In a segment of format 2, that record has no payload.

use super::record::{ALIGN, Header};

/// The size of both copies. They are aligned to it, and thus lie in one sector.
pub(crate) const STORED_BYTES: u64 = 16;
/// The size of a snapshot's payload, which has room for that alignment.
pub(crate) const PAYLOAD_BYTES: u64 = STORED_BYTES + ALIGN;

/// Returns where the watermark is stored in a segment with this `snapshot` at `offset`, or `None` in format 2.
pub(crate) fn position(offset: u64, snapshot: Header) -> Option<u64> {
    let payload = offset + snapshot.payload_start();
    (snapshot.payload_bytes == PAYLOAD_BYTES).then(|| payload.next_multiple_of(STORED_BYTES))
}

pub(crate) fn encode(salt: u64, synced: u64) -> [[u8; 8]; 2] {
    let checksum = crc32fast::hash(&(salt ^ synced).to_le_bytes());
    [(u64::from(checksum) << 32 | synced).to_le_bytes(); 2]
}

/// Returns the highest offset in an intact copy, if there is one.
pub(crate) fn decode(salt: u64, stored: &[u8]) -> Option<u64> {
    let decode_copy = |copy: &[u8; 8]| {
        let synced = u64::from_le_bytes(*copy) & u64::from(u32::MAX);
        encode(salt, synced).contains(copy).then_some(synced)
    };
    stored.as_chunks().0.iter().filter_map(decode_copy).max()
}
