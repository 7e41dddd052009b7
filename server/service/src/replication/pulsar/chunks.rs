//! Finds the chunked messages that must be sent again as a whole.
//!
//! After an interruption, Pulsar can have a chunk twice. Consumers that use its C++ client then drop the message.
//! A message with a chunk that an earlier connection may have sent is therefore finished, and then repeated.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_broker::{Position, Topic};
use folio_wire::Entry;

/// The number of unfinished messages that a connection tracks. One that it forgets is repeated.
const MAX_UNFINISHED: usize = 1_000;
/// The number of other entries between two chunks at which the search for the earlier chunk ends.
const MAX_GAP: usize = 100_000;

/// An entry's place in a chunked message.
#[derive(PartialEq, Eq)]
pub(super) struct Chunk {
    uuid: String,
    index: u32,
    count: u32,
}

impl Chunk {
    pub(super) fn of(entry: &Entry<'_>) -> Option<Self> {
        let count = entry.metadata.chunks.filter(|count| *count > 1)?;
        Some(Self { uuid: entry.metadata.chunk_uuid?.to_owned(), index: entry.metadata.chunk_id?, count })
    }
}

/// The chunked messages of one connection.
pub(super) struct Chunks {
    /// No earlier connection has sent an entry after this position.
    max_sent: Position,
    /// The UUIDs of the unfinished messages that begin after `max_sent`.
    uninterrupted: VecDeque<String>,
}

impl Chunks {
    pub(super) fn new(max_sent: Position) -> Self {
        Self { max_sent, uninterrupted: VecDeque::new() }
    }

    /// Records the chunk at `position`. Returns `true` if it ends a message that must be repeated.
    pub(super) fn record(&mut self, position: Position, chunk: &Chunk) -> bool {
        if chunk.index == 0 && position > self.max_sent {
            self.uninterrupted.truncate(MAX_UNFINISHED - 1);
            self.uninterrupted.push_front(chunk.uuid.clone());
        }
        if chunk.index + 1 != chunk.count {
            return false;
        }

        let found = self.uninterrupted.iter().position(|uuid| *uuid == chunk.uuid);
        found.and_then(|index| self.uninterrupted.remove(index)).is_none()
    }
}

/// Returns the positions of the chunks before `last`, which is at `position`, in order. Empty if any is missing.
pub(super) async fn earlier(
    topic: &Topic,
    mut position: Position,
    last: &Chunk,
) -> Result<Vec<Position>, String> {
    let mut positions = Vec::new();
    for index in (0..last.index).rev() {
        let wanted = Chunk { uuid: last.uuid.clone(), index, count: last.count };
        let Some(found) = find_before(topic, position, &wanted).await? else { return Ok(Vec::new()) };
        positions.push(found);
        position = found;
    }

    positions.reverse();
    Ok(positions)
}

async fn find_before(
    topic: &Topic,
    mut position: Position,
    wanted: &Chunk,
) -> Result<Option<Position>, String> {
    for _ in 0..MAX_GAP {
        position = topic.ledger().before(position);
        let Some(entry) = read(topic, position).await? else { break };
        if Entry::parse_trusted(&entry).is_ok_and(|entry| Chunk::of(&entry).as_ref() == Some(wanted)) {
            return Ok(Some(position));
        }

        // Reads from the cache never yield.
        tokio::task::consume_budget().await;
    }
    Ok(None)
}

/// Reads a chunk, and removes its transaction ID as the replicator does.
pub(super) async fn read_committed(topic: &Topic, position: Position) -> Result<Vec<u8>, String> {
    let stored = read(topic, position).await?.ok_or("it has been trimmed")?;
    let mut entry = Entry::parse(&stored).map_err(|error| error.to_string())?;

    entry.metadata.txn_least_bits = None;
    entry.metadata.txn_most_bits = None;
    entry.encode().map_err(|error| error.to_string())
}

/// Returns the entry at `position`, or `None` if it is not retained.
async fn read(topic: &Topic, position: Position) -> Result<Option<Bytes>, String> {
    let cursor = topic.ledger().cursor(position, || ());
    let mut entries = cursor.try_next_entries(1).await.map_err(|error| error.to_string())?;
    Ok(entries.pop().filter(|entry| entry.position == position).map(|entry| entry.detach().payload))
}
