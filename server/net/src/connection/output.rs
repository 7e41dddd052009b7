//! The bytes that a connection has yet to write.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use folio_broker::Message;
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
    /// Whether a [`HeldEntry`] was added since `chunks` was last empty.
    holds_reads: bool,
}

/// The payload of an entry that still counts against the broker's limit on reads.
struct HeldEntry(Message);

impl AsRef<[u8]> for HeldEntry {
    fn as_ref(&self) -> &[u8] {
        &self.0.payload
    }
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

    /// Appends a frame that consists of what `encode` writes, followed by the payload of `entry`.
    ///
    /// With `should_hold`, a large entry counts against the broker's limit on reads until it has been written. Each
    /// consumer of a congested connection can have a delivery here, so nothing else would limit their sum.
    #[inline]
    pub(super) fn push_message(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>),
        entry: Message,
        should_hold: bool,
    ) {
        encode(&mut self.tail);
        if entry.payload.len() <= MAX_COPIED_BYTES {
            return self.tail.extend_from_slice(&entry.payload);
        }

        self.seal_tail(0);
        self.chunk_bytes += entry.payload.len();
        self.holds_reads |= should_hold;
        self.chunks.push_back(if should_hold { Bytes::from_owner(HeldEntry(entry)) } else { entry.payload });
    }

    /// Returns `true` if the queue may hold entries that count against the broker's limit on reads.
    pub(crate) fn holds_reads(&self) -> bool {
        self.holds_reads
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
        while let Some(chunk) = self.chunks.front_mut() {
            let step = bytes.min(chunk.len());
            (bytes, self.chunk_bytes) = (bytes - step, self.chunk_bytes - step);
            if step < chunk.len() {
                return chunk.advance(step);
            }
            self.chunks.pop_front();
        }
        self.holds_reads = false;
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
