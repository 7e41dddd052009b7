//! The bytes that a connection has yet to write.

use std::collections::{HashSet, VecDeque};
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use folio_broker::Message;
use folio_service::limits::SMALL_FRAME_BYTES;
use folio_service::memory::{Retained, SharedPayload};
use folio_wire::protocol::Command;

/// The size up to which copying a payload is cheaper than writing it as a separate slice.
const MAX_COPIED_BYTES: usize = 1024;
/// The capacity that an empty buffer may retain.
const MAX_IDLE_CAPACITY: usize = 16 << 10;

/// A queue of frames. Commands and small payloads are copied to one buffer, and large payloads are shared.
#[derive(Default)]
pub(crate) struct Output {
    /// The data that precedes `tail`.
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: Vec<u8>,
    /// The bytes of responses that were added since the queue was last empty.
    response_bytes: usize,
    /// The number of bytes that have been written so far.
    written: u64,
    /// The entries of deliveries, each with the value of `written` at which they are released.
    held: VecDeque<(u64, Vec<Message>)>,
}

impl Output {
    pub(crate) fn len(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    pub(super) fn response_bytes(&self) -> usize {
        self.response_bytes.min(self.len())
    }

    /// Appends a frame without a payload.
    #[inline(never)]
    pub(super) fn push(&mut self, command: &Command) {
        self.push_with(|out| command.encode_frame(0, out));
    }

    /// Appends the frames without a payload that `encode` writes.
    #[inline]
    pub(super) fn push_with(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.tail.len();
        encode(&mut self.tail);
        self.response_bytes += self.tail.len() - start;
    }

    /// Appends a frame that consists of what `encode` writes, followed by `payload`.
    #[inline]
    pub(super) fn push_message(&mut self, encode: impl FnOnce(&mut Vec<u8>), payload: &Bytes) {
        encode(&mut self.tail);
        if payload.len() <= MAX_COPIED_BYTES {
            return self.tail.extend_from_slice(payload);
        }
        self.seal_tail(0);
        self.chunk_bytes += payload.len();
        self.chunks.push_back(payload.clone());
    }

    /// Retains the `entries` that were just appended until they are written, unless all payloads were copied.
    ///
    /// Those from storage then still count against the broker's limit on reads. Each consumer can have a delivery
    /// here, so nothing else limits their sum while many clients catch up.
    pub(super) fn hold(&mut self, entries: Vec<Message>) {
        if self.chunk_bytes > 0 {
            self.held.push_back((self.written + self.len() as u64, entries));
        }
    }

    /// Releases the held entries early, so that a slow client does not keep others from reading.
    pub(crate) fn release_held(&mut self) {
        self.held = VecDeque::new();
    }

    /// Returns the memory of the unwritten output.
    pub(crate) fn retained(&self) -> Retained {
        self.retained_without(&HashSet::new())
    }

    /// Returns the memory of the unwritten output, except for the held entries that count as being read.
    pub(crate) fn retained_beyond_reads(&self) -> Retained {
        let entries = self.held.iter().flat_map(|(_, entries)| entries);
        let counted = entries.filter(|entry| entry.is_in_flight());
        self.retained_without(&counted.map(|entry| SharedPayload::new(&entry.payload).id()).collect())
    }

    fn retained_without(&self, excluded: &HashSet<usize>) -> Retained {
        let mut retained = Retained { own_bytes: self.tail.len(), shared: Vec::new() };
        for chunk in &self.chunks {
            let payload = SharedPayload::new(chunk);
            if excluded.contains(&payload.id()) {
                continue;
            }

            // Small payloads may be shared too, but tracking each would cost more than it saves.
            if chunk.len() > SMALL_FRAME_BYTES {
                retained.shared.push(payload);
            } else {
                retained.own_bytes += chunk.len();
            }
        }
        retained
    }

    /// Reserves capacity for `bytes` of commands and small payloads.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.tail.reserve(bytes);
    }

    /// Returns how many bytes of `payload` are copied when it is appended.
    pub(super) fn copied_bytes(payload: &Bytes) -> usize {
        if payload.len() <= MAX_COPIED_BYTES { payload.len() } else { 0 }
    }

    /// Moves the tail, except for its first `written` bytes, to `chunks`.
    fn seal_tail(&mut self, written: usize) {
        self.chunk_bytes += self.tail.len() - written;
        self.chunks.push_back(Bytes::copy_from_slice(&self.tail[written..]));
        self.tail.clear();
    }

    /// Returns the whole queue if it is one slice.
    pub(crate) fn contiguous(&self) -> Option<&[u8]> {
        self.chunks.is_empty().then_some(&self.tail)
    }

    /// Fills `slices` with the first bytes of the queue, and returns the number of slices used.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let tail = Some(&self.tail[..]).filter(|tail| !tail.is_empty());
        let parts = self.chunks.iter().map(|chunk| &chunk[..]).chain(tail);
        slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count()
    }

    /// Removes the first `bytes` of the queue, which have been written.
    pub(crate) fn advance(&mut self, mut bytes: usize) {
        self.written += bytes as u64;
        while self.held.front().is_some_and(|(end, _)| *end <= self.written) {
            self.held.pop_front();
        }

        while let Some(chunk) = self.chunks.front_mut() {
            let step = bytes.min(chunk.len());
            (bytes, self.chunk_bytes) = (bytes - step, self.chunk_bytes - step);
            if step < chunk.len() {
                return chunk.advance(step);
            }
            self.chunks.pop_front();
        }
        if bytes < self.tail.len() {
            self.seal_tail(bytes);
        } else {
            self.response_bytes = 0;
            self.tail.clear();
        }
        if self.tail.capacity() > MAX_IDLE_CAPACITY {
            self.tail = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use folio_broker::Position;

    use super::*;

    #[test]
    fn a_delivery_is_held_until_its_last_byte_is_written() {
        let mut output = Output::default();
        for payload_bytes in [10, 2_000, 3_000] {
            let payload = Bytes::from(vec![0; payload_bytes]);
            output.push_message(|out| out.extend([0; 5]), &payload);
            output.hold(vec![Message::new(Position::EARLIEST, payload)]);
        }

        for (bytes, held) in [(15 + 2_004, 2), (1, 1), (3_004, 1), (1, 0)] {
            output.advance(bytes);
            assert_eq!(output.held.len(), held);
        }
        assert_eq!(output.len(), 0);
    }
}
