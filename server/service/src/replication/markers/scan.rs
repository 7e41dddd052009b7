//! Reads a part of a topic's log in bounded steps.

use folio_broker::ledger::{Entry, ManagedCursor, ReadBounds};
use folio_broker::{Position, Topic};

use crate::refusal::Refusal;

const READ_ENTRIES: usize = 1_000;
const READ_BYTES: u64 = 1 << 20;

/// Returns the position after the last entry.
pub(crate) fn log_end(topic: &Topic) -> Position {
    topic.ledger().before(Position::LATEST).next()
}

/// Returns `true` if a cursor has passed any retained entry. Its position also changes when a ledger is added.
pub(crate) fn has_advanced(topic: &Topic, from: Position, to: Position) -> bool {
    topic.ledger().entries_between(from, to) > 0
}

pub(crate) struct Scan {
    cursor: ManagedCursor,
    last: Position,
}

impl Scan {
    /// Starts reading the entries from `start` (inclusive) to `end` (exclusive) that the topic has now.
    pub(crate) fn new(topic: &Topic, start: Position, end: Position) -> Self {
        Self { last: topic.ledger().before(end), cursor: topic.ledger().cursor(start, || ()) }
    }

    /// Returns the next entries, or `None` at the end.
    pub(crate) async fn next(&self) -> Result<Option<Vec<Entry>>, Refusal> {
        if self.cursor.position() > self.last {
            return Ok(None);
        }

        // Cached reads complete inline, and would keep the runtime from serving consumers.
        tokio::task::yield_now().await;
        let bounds = ReadBounds { max_entries: READ_ENTRIES, max_bytes: READ_BYTES, max_position: self.last };
        let read = self.cursor.try_next_entries(bounds).await;
        Ok(Some(read.map_err(Refusal::temporary)?).filter(|entries| !entries.is_empty()))
    }
}
