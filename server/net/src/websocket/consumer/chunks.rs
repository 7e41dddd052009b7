//! Joins the chunks of large messages.

use std::collections::VecDeque;

use folio_broker::Position;
use folio_wire::Metadata;
use tokio::time::Instant;

/// The number of incomplete messages at which the oldest is forgotten. Its chunks stay unacknowledged.
const MAX_INCOMPLETE: usize = 1_000;

/// How far an incomplete message is from counting as [abandoned](super::abandoned).
#[derive(Clone, Copy, Default)]
enum Expiry {
    /// It never expires: the session may have forgotten its first chunks, or replication may still bring the rest.
    #[default]
    Never,
    /// Its newest chunk has arrived at this time.
    Waiting(Instant),
    /// It has timed out, and the log ended at this position afterwards.
    TimedOut(Position),
    /// Its chunks were given back to the broker, and this one was the newest.
    GivenBack(Position),
    /// Its chunks have been redelivered to this session.
    Returned,
}

/// The chunks of one message so far.
#[derive(Default)]
pub(super) struct Joined {
    /// A hash of the message's UUID.
    uuid: Vec<u8>,
    next_chunk: u32,
    /// Whether the payload was dropped to make room for other messages.
    is_evicted: bool,
    expiry: Expiry,
    pub(super) payload: Vec<u8>,
    /// The entries before the last chunk, including those that the producer has sent twice.
    pub(super) entries: Vec<Position>,
}

impl Joined {
    fn has_timed_out(&self, cutoff: Instant) -> bool {
        matches!(self.expiry, Expiry::Waiting(since) if since <= cutoff)
    }

    /// Returns `true` if it has timed out, and the entries up to `read_to` show that no chunk was on hold.
    fn is_overdue(&self, read_to: Option<Position>) -> bool {
        matches!(self.expiry, Expiry::TimedOut(end) if read_to >= Some(end))
    }
}

/// The incomplete messages of one partition. Their chunks may be interleaved.
#[derive(Default)]
pub(super) struct Chunks {
    /// Ordered by the arrival of their newest chunks.
    incomplete: VecDeque<Joined>,
    /// Whether a message was forgotten at [`MAX_INCOMPLETE`].
    has_forgotten: bool,
    /// The entry, of any kind, that was unpacked last.
    pub(super) read_to: Option<Position>,
}

impl Chunks {
    pub(super) fn bytes(&self) -> usize {
        self.incomplete.iter().map(|joined| joined.payload.len()).sum()
    }

    pub(super) fn first_position(&self) -> Option<Position> {
        self.incomplete.iter().flat_map(|joined| &joined.entries).copied().min()
    }

    /// Returns `true` if a message has had no chunk since `cutoff`, and needs the end of the log.
    pub(super) fn has_timed_out(&self, cutoff: Instant) -> bool {
        self.incomplete.iter().any(|joined| joined.has_timed_out(cutoff))
    }

    /// Records the end of the log for the messages that have had no chunk since `cutoff`.
    pub(super) fn set_log_end(&mut self, cutoff: Instant, end: Position) {
        for joined in self.incomplete.iter_mut().filter(|joined| joined.has_timed_out(cutoff)) {
            joined.expiry = Expiry::TimedOut(end);
        }
    }

    /// Drops the chunks of the overdue messages, and returns their positions for redelivery.
    pub(super) fn give_back(&mut self) -> Vec<Position> {
        let mut positions = Vec::new();
        for joined in self.incomplete.iter_mut().filter(|joined| joined.is_overdue(self.read_to)) {
            let expiry = joined.entries.iter().copied().max().map_or(Expiry::Never, Expiry::GivenBack);
            positions.append(&mut joined.entries);
            *joined = Joined { uuid: std::mem::take(&mut joined.uuid), expiry, ..Joined::default() };
        }
        positions
    }

    /// Removes the overdue and the returned messages, and returns the positions of the chunks of each.
    pub(super) fn take_abandoned(&mut self) -> Vec<Vec<Position>> {
        let mut abandoned = Vec::new();
        self.incomplete.retain_mut(|joined| {
            let is_abandoned = matches!(joined.expiry, Expiry::Returned) || joined.is_overdue(self.read_to);
            if is_abandoned {
                abandoned.push(std::mem::take(&mut joined.entries));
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
    ) -> Result<Option<Joined>, String> {
        let (Some(uuid), Some(index), Some(count)) =
            (metadata.chunk_uuid, metadata.chunk_id, metadata.chunks)
        else {
            return Err("is a chunk without a UUID or an index".to_owned());
        };
        let uuid = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, uuid.as_bytes()).as_ref().to_vec();
        let known = self
            .incomplete
            .iter()
            .position(|joined| joined.uuid == uuid)
            .and_then(|at| self.incomplete.remove(at));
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
        // A last chunk is out of turn if the subscription has started within the message, or a chunk has expired.
        if is_next && index + 1 >= count {
            return Ok(Some(joined));
        }

        joined.expiry = match joined.expiry {
            _ if self.has_forgotten && joined.next_chunk == 0 => Expiry::Never,
            _ if metadata.replicated_from.is_some() && joined.next_chunk > 0 => Expiry::Never,
            Expiry::GivenBack(newest) if position == newest => Expiry::Returned,
            Expiry::GivenBack(newest) if position < newest => Expiry::GivenBack(newest),
            _ => Expiry::Waiting(Instant::now()),
        };
        if !joined.entries.contains(&position) {
            joined.entries.push(position);
        }
        // The messages that have not grown for the longest have most likely been abandoned by their producers.
        let mut total = self.bytes() + joined.payload.len();
        for other in &mut self.incomplete {
            if total > max_bytes {
                total -= std::mem::take(&mut other.payload).len();
                other.is_evicted = true;
            }
        }
        if self.incomplete.len() == MAX_INCOMPLETE {
            self.incomplete.pop_front();
            self.has_forgotten = true;
        }
        self.incomplete.push_back(joined);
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
