//! The position at which a client reader stops.

use folio_ledger::Position;
use folio_sync::Mutex;

use super::ConsumerState;
use super::reader::Reader;

/// The last position that a reader reads. It outlives the reader's connections.
#[derive(Debug)]
pub(crate) struct ReaderEnd(Mutex<Position>);

impl ReaderEnd {
    pub(crate) fn new(last: Position) -> Self {
        Self(Mutex::new(last))
    }

    pub(super) fn last(&self) -> Position {
        *self.0.lock()
    }

    /// Includes all of a snapshot, whose values may have replaced those before the end.
    pub(super) fn extend_to(&self, horizon: Position) {
        let mut last = self.0.lock();
        *last = Position { entry: horizon.entry - 1, ..horizon }.max(*last);
    }
}

impl ConsumerState {
    /// Returns the end of a reader that stops at one.
    #[inline]
    pub(super) fn reader_end(&self) -> Option<&ReaderEnd> {
        self.embedded.as_ref()?.end.as_deref()
    }
}

impl Reader {
    /// Returns `true` if the next read would start after `last`. No read may be in flight.
    pub(super) fn is_after(&mut self, last: Position) -> bool {
        match self.compacted.as_mut().map(|source| source.prepare(&self.state)) {
            Some((start, Some(_))) => start > last,
            _ => self.state.cursor.position() > last,
        }
    }
}
