//! Joins the chunks of large messages.

use std::collections::VecDeque;

use folio_broker::Position;
use folio_wire::Metadata;

/// The number of incomplete messages at which the oldest is forgotten. Its chunks stay unacknowledged.
const MAX_INCOMPLETE: usize = 1_000;

/// The chunks of one message so far.
#[derive(Default)]
pub(super) struct Joined {
    /// A hash of the message's UUID.
    uuid: Vec<u8>,
    next_chunk: u32,
    /// Whether the payload was dropped to make room for other messages.
    is_evicted: bool,
    pub(super) payload: Vec<u8>,
    /// The entries before the last chunk, including those that the producer has sent twice.
    pub(super) entries: Vec<Position>,
}

/// The incomplete messages of one partition, oldest first. Their chunks may be interleaved.
#[derive(Default)]
pub(super) struct Chunks(VecDeque<Joined>);

impl Chunks {
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|joined| joined.payload.len()).sum()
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
    ) -> Result<Option<Joined>, String> {
        let (Some(uuid), Some(index), Some(count)) =
            (metadata.chunk_uuid, metadata.chunk_id, metadata.chunks)
        else {
            return Err("is a chunk without a UUID or an index".to_owned());
        };
        let uuid = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, uuid.as_bytes()).as_ref().to_vec();
        let known = self.0.iter().position(|joined| joined.uuid == uuid).and_then(|at| self.0.remove(at));
        let mut joined = known.unwrap_or_else(|| Joined { uuid, ..Joined::default() });
        if index == 0 {
            // A producer that starts again may split the message differently.
            (joined.payload, joined.next_chunk, joined.is_evicted) = (Vec::new(), 0, false);
        }
        if joined.is_evicted || joined.payload.len() + chunk.len() > max_bytes {
            return Err(format!("needs more than {max_bytes} bytes to join its chunks"));
        }
        let is_next = index == joined.next_chunk;
        if is_next {
            joined.payload.extend_from_slice(chunk);
            joined.next_chunk += 1;
        }
        if index + 1 >= count {
            // Otherwise the subscription has started within the message, or a chunk has expired.
            return Ok(is_next.then_some(joined));
        }
        if !joined.entries.contains(&position) {
            joined.entries.push(position);
        }
        // The messages that have not grown for the longest have most likely been abandoned by their producers.
        let mut total = self.bytes() + joined.payload.len();
        for other in &mut self.0 {
            if total > max_bytes {
                total -= std::mem::take(&mut other.payload).len();
                other.is_evicted = true;
            }
        }
        if self.0.len() == MAX_INCOMPLETE {
            self.0.pop_front();
        }
        self.0.push_back(joined);
        Ok(None)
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
    ) -> Result<Option<Joined>, String> {
        let mut metadata = Metadata::new("producer", 0, 0);
        (metadata.chunk_uuid, metadata.chunk_id, metadata.chunks) = (Some(uuid), Some(index), Some(2));
        chunks.add(Position { ledger: 1, entry }, &metadata, text.as_bytes(), 6)
    }

    #[test]
    fn interleaved_and_resent_chunks_are_joined() {
        let mut chunks = Chunks::default();
        for (entry, uuid, text) in [(0, "a", "x"), (1, "b", "y"), (2, "a", "xx")] {
            assert!(add(&mut chunks, entry, uuid, 0, text).unwrap().is_none());
        }
        let joined = add(&mut chunks, 3, "a", 1, "z").unwrap().unwrap();
        assert_eq!((&joined.payload[..], joined.entries.len(), chunks.bytes()), (&b"xxz"[..], 2, 1));
        assert!(add(&mut chunks, 4, "without a start", 1, "z").unwrap().is_none());
    }

    #[test]
    fn an_evicted_message_fails_only_if_it_continues() {
        let mut chunks = Chunks::default();
        for (entry, uuid) in [(0, "a"), (1, "b")] {
            add(&mut chunks, entry, uuid, 0, "xxxx").unwrap();
        }
        assert_eq!(add(&mut chunks, 2, "b", 1, "y").unwrap().unwrap().payload, b"xxxxy");
        assert!(add(&mut chunks, 3, "a", 1, "y").is_err());
    }
}
