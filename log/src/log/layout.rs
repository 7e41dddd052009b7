//! The map from a log's indexes to the chunks that hold the entries.
//!
//! A chunk *hides* the entries of all older chunks from its own first index on. Truncating the back of a log thus
//! takes one write, of an empty chunk. The log's first index hides the entries before it. A chunk without a
//! visible entry is *garbage*, and deleting it reveals nothing, unless it is the newest.

use std::collections::VecDeque;
use std::ops::Range;

/// A ledger with consecutive entries of a log.
#[derive(Clone, Copy)]
pub(super) struct Chunk {
    pub(super) ledger: i64,
    pub(super) first_index: u64,
    /// The index after the last stored entry, even if that entry is hidden.
    pub(super) end_index: u64,
}

impl Chunk {
    /// Returns the ID in the ledger of the entry at `index`. Entry 0 is the header.
    pub(super) fn entry_id(&self, index: u64) -> i64 {
        i64::try_from(index - self.first_index + 1).expect("the entry IDs of a ledger fit in i64")
    }
}

/// The part of a range of indexes that one chunk holds.
pub(super) struct Piece {
    pub(super) chunk: Chunk,
    pub(super) indexes: Range<u64>,
}

#[derive(Default)]
pub(super) struct Layout {
    first_index: u64,
    /// The chunks that are not garbage, and the newest one. Their first indexes increase strictly.
    chunks: VecDeque<Chunk>,
}

impl Layout {
    pub(super) fn indexes(&self) -> Range<u64> {
        let end = self.chunks.back().map_or(0, |newest| newest.end_index);
        self.first_index..end.max(self.first_index)
    }

    pub(super) fn newest(&self) -> Option<Chunk> {
        self.chunks.back().copied()
    }

    /// Returns the first index of the oldest chunk.
    pub(super) fn oldest_index(&self) -> Option<u64> {
        self.chunks.front().map(|oldest| oldest.first_index)
    }

    /// Returns the index to which the front must be truncated to make the oldest chunk garbage.
    pub(super) fn second_chunk_index(&self) -> Option<u64> {
        self.chunks.get(1).map(|second| second.first_index)
    }

    /// Returns `true` if a chunk ends before the next one starts.
    pub(super) fn has_gap(&self) -> bool {
        let successors = self.chunks.iter().skip(1);
        self.chunks.iter().zip(successors).any(|(chunk, next)| chunk.end_index < next.first_index)
    }

    /// Records that the newest chunk now ends at `end_index`.
    pub(super) fn extend_newest(&mut self, end_index: u64) {
        self.chunks.back_mut().expect("the entries were appended to a chunk").end_index = end_index;
    }

    /// Adds a new chunk, and adds the ledgers of the chunks that it makes garbage to `garbage`.
    pub(super) fn push(&mut self, chunk: Chunk, garbage: &mut Vec<i64>) {
        let visible = self.chunks.partition_point(|older| older.first_index < chunk.first_index);
        garbage.extend(self.chunks.drain(visible..).map(|hidden| hidden.ledger));
        self.chunks.push_back(chunk);

        // The previous chunk may have stayed only because it was the newest.
        self.truncate_front(self.first_index, garbage);
    }

    /// Raises the first index to `index`, and adds the ledgers of the chunks that this makes garbage to `garbage`.
    pub(super) fn truncate_front(&mut self, index: u64, garbage: &mut Vec<i64>) {
        self.first_index = self.first_index.max(index);
        while self.second_chunk_index().is_some_and(|second| second <= self.first_index) {
            garbage.extend(self.chunks.pop_front().map(|hidden| hidden.ledger));
        }
    }

    /// Removes the newest chunk and returns its ledger, if the log is empty.
    pub(super) fn take_newest_if_empty(&mut self) -> Option<i64> {
        if !self.indexes().is_empty() {
            return None;
        }
        self.chunks.pop_back().map(|newest| newest.ledger)
    }

    /// Splits `range`, which must be within the log, by chunk.
    pub(super) fn pieces(&self, range: Range<u64>) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut start = range.start;
        let mut successor = self.chunks.partition_point(|chunk| chunk.first_index <= start);

        while start < range.end {
            let end = self.chunks.get(successor).map_or(range.end, |next| next.first_index.min(range.end));
            pieces.push(Piece { chunk: self.chunks[successor - 1], indexes: start..end });
            start = end;
            successor += 1;
        }
        pieces
    }
}
