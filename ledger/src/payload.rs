//! Makes the length of a payload a true measure of its memory.

use bytes::Bytes;
use folio_sync::unwind::contained;

/// A payload's buffer may exceed its length by one part in this many.
const SPARE_DIVISOR: usize = 8;

/// Returns the same bytes in a buffer that is at most an eighth longer than they are.
///
/// Budgets count the length of a payload, but it keeps its whole buffer alive. A payload that is the only owner
/// of a small enough buffer stays in that buffer. Any other is copied, because the size of a shared buffer is
/// unknown.
#[inline]
pub fn compact_payload(payload: Bytes) -> Bytes {
    if !payload.is_unique() {
        let copy = Bytes::copy_from_slice(&payload);
        // The buffer may belong to user code.
        contained(|| drop(payload));
        return copy;
    }

    // Unlike a `BytesMut`, a vector also reports the capacity before the start of the payload.
    let buffer = Vec::from(payload);
    if buffer.capacity() - buffer.len() <= buffer.len() / SPARE_DIVISOR {
        Bytes::from(buffer)
    } else {
        Bytes::copy_from_slice(&buffer)
    }
}
