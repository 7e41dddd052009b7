//! Tracks the entries that are in flight on one connection.

use std::collections::VecDeque;

use folio_ledger::Position;

/// The entries that were sent and are not acknowledged yet.
#[derive(Default)]
pub(super) struct Window {
    /// The position and size of each entry, in the order sent.
    in_flight: VecDeque<(Position, usize)>,
    bytes: u64,
    /// The position after the last entry that was sent or filtered out.
    end: Option<Position>,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    pub(super) fn push(&mut self, position: Position, bytes: usize) {
        self.in_flight.push_back((position, bytes));
        self.bytes += bytes as u64;
    }

    /// Records that every entry up to `last` has been pushed or filtered out.
    pub(super) fn advance(&mut self, last: Position) {
        self.end = Some(last.next());
    }

    /// Returns the first and the last entry in flight up to and including `position`, if there are any.
    pub(super) fn range_up_to(&self, position: Position) -> Option<(Position, Position)> {
        let last = self.in_flight.partition_point(|(sent, _)| *sent <= position).checked_sub(1)?;
        Some((self.in_flight[0].0, self.in_flight[last].0))
    }

    /// Removes the entries up to and including `position`. Returns their number and total size.
    pub(super) fn acknowledge(&mut self, position: Position) -> (u64, u64) {
        let count = self.in_flight.partition_point(|(sent, _)| *sent <= position);
        let bytes = self.in_flight.drain(..count).map(|(_, bytes)| bytes as u64).sum();
        self.bytes -= bytes;
        (count as u64, bytes)
    }

    /// Returns the position before which no entry needs to be sent again, or `None` if nothing was read.
    pub(super) fn first_needed(&self) -> Option<Position> {
        self.in_flight.front().map(|(position, _)| *position).or(self.end)
    }
}
