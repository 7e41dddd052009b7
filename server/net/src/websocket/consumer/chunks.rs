//! Joins the chunks of large messages within a memory limit, and tracks how long each message has been incomplete.

use std::collections::VecDeque;

use aws_lc_rs::digest::{SHA256, digest};
use folio_broker::Position;
use folio_wire::{ChunkBuffer, ChunkOutcome, Metadata};
use tokio::time::Instant;

/// The number of incomplete messages at which the oldest is forgotten. Its chunks stay unacknowledged.
const MAX_INCOMPLETE: usize = 1_000;

/// How far an incomplete message is from counting as [abandoned](super::abandoned).
#[derive(Clone, Copy, Default)]
enum Expiry {
    /// The message never expires. The session may have forgotten its first chunks, or replication may still
    /// bring the rest.
    #[default]
    Never,
    /// Its newest chunk has arrived at this time.
    Waiting(Instant),
    /// It has timed out, and the log ended at this position afterwards.
    TimedOut(Position),
    /// Its chunks were given back to the broker, and the newest of them has this position.
    GivenBack(Position),
    /// Its chunks have been redelivered to this session.
    Returned,
}

/// The chunks of one message so far.
#[derive(Default)]
pub(super) struct ChunkedMessage {
    /// Stands for the UUID, whose length the producer chooses and the memory limit does not count.
    uuid_hash: Vec<u8>,
    /// Whether the payload was dropped to free memory for other messages.
    is_evicted: bool,
    expiry: Expiry,
    pub(super) buffer: ChunkBuffer,
    /// The entries before the last chunk, including chunks that the producer has sent twice.
    pub(super) positions: Vec<Position>,
}

impl ChunkedMessage {
    fn has_timed_out(&self, cutoff: Instant) -> bool {
        matches!(self.expiry, Expiry::Waiting(since) if since <= cutoff)
    }

    /// Returns `true` if the message has timed out, and the session has since read to the end of the log.
    fn is_overdue(&self, last_unpacked: Option<Position>) -> bool {
        matches!(self.expiry, Expiry::TimedOut(end) if last_unpacked >= Some(end))
    }
}

/// The incomplete messages of one partition. Their chunks may be interleaved.
#[derive(Default)]
pub(super) struct Chunks {
    /// Ordered by the arrival of their newest chunks.
    incomplete: VecDeque<ChunkedMessage>,
    /// Whether a message was forgotten at [`MAX_INCOMPLETE`].
    has_forgotten: bool,
    /// The entry, of any kind, that was unpacked last.
    pub(super) last_unpacked: Option<Position>,
}

impl Chunks {
    pub(super) fn bytes(&self) -> usize {
        self.incomplete.iter().map(|message| message.buffer.bytes()).sum()
    }

    pub(super) fn first_position(&self) -> Option<Position> {
        self.incomplete.iter().flat_map(|message| &message.positions).copied().min()
    }

    /// Returns `true` if a message has had no chunk since `cutoff`, and needs the end of the log.
    pub(super) fn has_timed_out(&self, cutoff: Instant) -> bool {
        self.incomplete.iter().any(|message| message.has_timed_out(cutoff))
    }

    /// Records the end of the log for the messages that have had no chunk since `cutoff`.
    pub(super) fn set_log_end(&mut self, cutoff: Instant, end: Position) {
        for message in self.incomplete.iter_mut().filter(|message| message.has_timed_out(cutoff)) {
            message.expiry = Expiry::TimedOut(end);
        }
    }

    /// Drops the chunks of the overdue messages, and returns their positions for redelivery.
    pub(super) fn give_back(&mut self) -> Vec<Position> {
        let mut positions = Vec::new();
        for message in self.incomplete.iter_mut().filter(|message| message.is_overdue(self.last_unpacked)) {
            let expiry = message.positions.iter().copied().max().map_or(Expiry::Never, Expiry::GivenBack);
            positions.append(&mut message.positions);

            // The record stays, so that the chunks are recognized if they return to this session.
            *message = ChunkedMessage {
                uuid_hash: std::mem::take(&mut message.uuid_hash),
                expiry,
                ..ChunkedMessage::default()
            };
        }
        positions
    }

    /// Removes the overdue and the returned messages, and returns the positions of the chunks of each.
    pub(super) fn take_abandoned(&mut self) -> Vec<Vec<Position>> {
        let mut abandoned = Vec::new();
        self.incomplete.retain_mut(|message| {
            let is_abandoned =
                matches!(message.expiry, Expiry::Returned) || message.is_overdue(self.last_unpacked);
            if is_abandoned {
                abandoned.push(std::mem::take(&mut message.positions));
            }
            !is_abandoned
        });
        abandoned
    }

    /// Adds a chunk, and returns its message if that is now complete. The payloads may total `max_bytes`.
    ///
    /// The error is a phrase to follow the name of the message.
    pub(super) fn add(
        &mut self,
        position: Position,
        metadata: &Metadata<'_>,
        chunk: &[u8],
        max_bytes: usize,
    ) -> Result<Option<ChunkedMessage>, String> {
        let malformed = "is a chunk without a UUID or an index";
        let uuid = metadata.chunk_uuid.ok_or(malformed)?;
        let index = metadata.chunk_id.ok_or(malformed)?;
        let count = metadata.chunks.ok_or(malformed)?;

        let mut message = self.take_or_start(uuid);
        if index == 0 {
            // The message starts again, so its dropped payload is no longer needed.
            message.is_evicted = false;
        }

        let outcome = message.buffer.add(index, chunk, max_bytes);
        if message.is_evicted || outcome == ChunkOutcome::TooLarge {
            return Err(format!("needs more than {max_bytes} bytes to join its chunks"));
        }

        // The last chunk follows a gap if the subscription has started within the message, or a chunk has expired.
        if outcome == ChunkOutcome::Appended && index + 1 >= count {
            return Ok(Some(message));
        }

        message.expiry = self.expiry_after_chunk(&message, position, metadata);
        if !message.positions.contains(&position) {
            message.positions.push(position);
        }

        self.evict_for(message.buffer.bytes(), max_bytes);
        self.incomplete.push_back(message);
        Ok(None)
    }

    /// Removes and returns the incomplete message with `uuid`, or returns a new message.
    fn take_or_start(&mut self, uuid: &str) -> ChunkedMessage {
        let uuid_hash = digest(&SHA256, uuid.as_bytes()).as_ref().to_vec();
        let index = self.incomplete.iter().position(|message| message.uuid_hash == uuid_hash);

        let known = index.and_then(|index| self.incomplete.remove(index));
        known.unwrap_or_else(|| ChunkedMessage { uuid_hash, ..ChunkedMessage::default() })
    }

    /// Returns the expiry of a message that is still incomplete after the chunk at `position`.
    fn expiry_after_chunk(
        &self,
        message: &ChunkedMessage,
        position: Position,
        metadata: &Metadata<'_>,
    ) -> Expiry {
        let has_first_chunk = message.buffer.next_index() > 0;
        let may_be_forgotten = self.has_forgotten && !has_first_chunk;
        let awaits_replication = metadata.replicated_from.is_some() && has_first_chunk;
        if may_be_forgotten || awaits_replication {
            return Expiry::Never;
        }

        match message.expiry {
            Expiry::GivenBack(newest) if position == newest => Expiry::Returned,
            Expiry::GivenBack(newest) if position < newest => Expiry::GivenBack(newest),
            _ => Expiry::Waiting(Instant::now()),
        }
    }

    /// Frees enough capacity for one more message of `bytes`.
    fn evict_for(&mut self, bytes: usize, max_bytes: usize) {
        // The messages that have not grown for the longest have most likely been abandoned by their producers.
        let mut total_bytes = self.bytes() + bytes;
        for message in self.incomplete.iter_mut().filter(|message| message.buffer.bytes() > 0) {
            if total_bytes <= max_bytes {
                break;
            }
            total_bytes -= message.buffer.bytes();
            message.buffer = ChunkBuffer::default();
            message.is_evicted = true;
        }

        if self.incomplete.len() == MAX_INCOMPLETE {
            self.incomplete.pop_front();
            self.has_forgotten = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(
        chunks: &mut Chunks,
        entry: i64,
        uuid: &str,
        index: u32,
        text: &str,
    ) -> Result<Option<ChunkedMessage>, String> {
        let mut metadata = Metadata::new("producer", 0, 0);
        metadata.chunk_uuid = Some(uuid);
        metadata.chunk_id = Some(index);
        metadata.chunks = Some(2);
        chunks.add(Position { ledger: 1, entry }, &metadata, text.as_bytes(), 6)
    }

    #[test]
    fn interleaved_and_resent_chunks_are_joined() {
        let mut chunks = Chunks::default();
        for (entry, uuid, text) in [(0, "a", "x"), (1, "b", "y"), (2, "a", "xx")] {
            assert!(add(&mut chunks, entry, uuid, 0, text).unwrap().is_none());
        }
        let message = add(&mut chunks, 3, "a", 1, "z").unwrap().unwrap();
        assert_eq!(message.buffer.into_payload(), b"xxz");
        assert_eq!(message.positions.len(), 2);
        assert_eq!(chunks.bytes(), 1);

        assert!(add(&mut chunks, 4, "without a start", 1, "z").unwrap().is_none());
    }

    #[test]
    fn an_evicted_message_fails_only_if_it_continues() {
        let mut chunks = Chunks::default();
        for (entry, uuid) in [(0, "a"), (1, "b")] {
            add(&mut chunks, entry, uuid, 0, "xxxx").unwrap();
        }
        assert_eq!(add(&mut chunks, 2, "b", 1, "y").unwrap().unwrap().buffer.into_payload(), b"xxxxy");
        assert!(add(&mut chunks, 3, "a", 1, "y").is_err());
    }

    #[test]
    fn a_message_without_a_payload_is_not_evicted() {
        let mut chunks = Chunks::default();
        add(&mut chunks, 0, "without a start", 1, "z").unwrap();
        for (entry, uuid) in [(1, "a"), (2, "b")] {
            add(&mut chunks, entry, uuid, 0, "xxxx").unwrap();
        }
        assert!(add(&mut chunks, 0, "without a start", 1, "z").unwrap().is_none());
    }
}
