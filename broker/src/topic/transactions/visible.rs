//! Identifies committed entries for queries that do not go through a dispatcher.

use folio_ledger::{Entry, Position, ReadBounds, ask};

use crate::error::{Error, TransactionError};
use crate::options::PayloadFormat;
use crate::topic::Topic;
use crate::transaction::TransactionState;

/// The bounds of one read of the search for the last committed entry.
const MAX_STEP_ENTRIES: i64 = 4_096;
const MAX_STEP_BYTES: u64 = 1 << 20;

impl Topic {
    /// Returns the state of the transaction that `entry` of this topic was published in.
    ///
    /// An entry that was published outside of a transaction counts as committed.
    pub fn transaction_state(&self, entry: &Entry) -> TransactionState {
        match self.0.features.transactions() {
            Some(transactions) => transactions.participants.state_of(&entry.payload),
            None => TransactionState::Committed,
        }
    }

    /// Returns the last retained entry that is not a marker, aborted, or withheld by an open transaction.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn last_committed(&self) -> Result<Option<Entry>, Error> {
        self.find_last_committed(Position::EARLIEST, self.last_decided(), |_| true).await
    }

    /// Returns the position of the last entry that is committed, or that no open transaction withholds.
    pub(crate) async fn committed_end(&self) -> Result<Position, Error> {
        let decided = self.last_decided();
        let last = self.0.ledger.before(Position::LATEST);
        let withheld = self.find_last_committed(decided, last, |_| true).await?;
        Ok(withheld.map_or(decided, |entry| entry.position))
    }

    /// Returns the position of the last entry that no open transaction withholds.
    pub(crate) fn last_decided(&self) -> Position {
        let ledger = &self.0.ledger;

        // In this order, so that each transaction with an entry up to `last` is already a writer.
        let last = ledger.before(Position::LATEST);
        match self.0.publisher.delivery_limits.participants() {
            Some(participants) => last.min(ledger.before(participants.stable().next())),
            None => last,
        }
    }

    /// Returns the last committed entry that `matches`, from `after` (exclusive) to `last` (inclusive).
    pub(crate) async fn find_last_committed(
        &self,
        after: Position,
        mut last: Position,
        mut matches: impl FnMut(&[u8]) -> bool + Send,
    ) -> Result<Option<Entry>, Error> {
        let ledger = &self.0.ledger;
        let participants = self.0.publisher.delivery_limits.participants();
        let is_raw = self.0.publisher.options.contents == PayloadFormat::Raw;
        let is_visible = |entry: &Entry| {
            let state = participants.as_ref().map(|participants| participants.state_of(&entry.payload));
            state.is_none_or(|state| state == TransactionState::Committed) && (is_raw || !is_marker(entry))
        };

        // Cursors only read forwards, so the search moves back in growing steps, each within one ledger.
        let mut step = 1;
        while last > after && ledger.contains(last) {
            let first = Position { entry: (last.entry + 1 - step).max(0), ..last }.max(after.next());
            let cursor = ledger.cursor(first, || ());
            let bounds =
                ReadBounds { max_entries: usize::MAX, max_bytes: MAX_STEP_BYTES, max_position: last };

            let mut found = None;
            while cursor.position() <= last {
                let read = ask(|done| cursor.read(bounds, Vec::new(), |read| done.complete(read))).await;
                let entries = read.map_err(TransactionError::Read).map_err(Error::of_topic(self.name()))?;
                if entries.is_empty() {
                    break;
                }

                let newest = entries.into_iter().rfind(|entry| is_visible(entry) && matches(&entry.payload));
                if let Some(newest) = newest {
                    found = Some(newest.detach());
                }
            }
            if found.is_some() {
                return Ok(found);
            }

            last = ledger.before(first);
            step = (step * 8).min(MAX_STEP_ENTRIES);
        }
        Ok(None)
    }
}

fn is_marker(entry: &Entry) -> bool {
    folio_wire::Entry::parse_trusted(&entry.payload).is_ok_and(|entry| entry.metadata.marker_type.is_some())
}
