//! Payloads of any size that name their entry.

/// Returns `size` bytes that start with `index`, from which raft-engine takes the entry's Raft index.
pub(super) fn numbered(index: u64, size: usize) -> Vec<u8> {
    const FILLER: u8 = 7;

    let mut payload = Vec::with_capacity(size);
    payload.extend_from_slice(&index.to_le_bytes());
    payload.resize(size, FILLER);
    payload
}
