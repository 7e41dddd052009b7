//! Binary search for an entry by its contents, such as a timestamp.

use std::ops::Range;

use folio_cache::{ReadEntry, ReadRequest};
use folio_log::Answer;
use folio_log::storage::{Position, ask};
use folio_sync::Arc;
use folio_sync::unwind::{self, contained};

use super::ManagedCursor;
use super::delete::reset;
use super::error::CursorError;
use crate::entry::Entry;
use crate::error::{LedgerError, ReadError};
use crate::managed::LedgerCore;
use crate::storage::StoreError;

/// An in-progress binary search, which reads one entry per step.
struct BinarySearch<S, D> {
    ledger: Arc<LedgerCore>,
    /// The offsets still to search. The result is in this range or equal to its end.
    range: Range<i64>,
    predicate: S,
    done: D,
}

impl ManagedCursor {
    /// Finds the first retained entry that matches `predicate`, by binary search.
    ///
    /// Returns the entry's position, or the position after the last entry if none matches.
    /// `predicate` must be monotonic: if it matches an entry, it must match all later ones. A panic in it
    /// counts as `false`. The search reads O(log n) entries, one at a time, and skips lost ledgers.
    ///
    /// `predicate` runs on the thread chosen by the [completion policy](crate::LedgerOptions::completion),
    /// and must not block.
    pub fn find(
        &self,
        predicate: impl FnMut(&Entry) -> bool + Send + 'static,
    ) -> Answer<Position, ReadError> {
        ask(|done| self.start_find(predicate, |found| done.complete(found)))
    }

    fn start_find(
        &self,
        predicate: impl FnMut(&Entry) -> bool + Send + 'static,
        done: impl FnOnce(Result<Position, ReadError>) + Send + 'static,
    ) {
        let first = self.ledger.spans.lock().first().base;
        let ledger = Arc::clone(&self.ledger);
        let range = first..self.core.tail.confirmed();
        BinarySearch { ledger, range, predicate, done }.step();
    }

    /// [Resets](Self::reset) the cursor to the position that [`find`](Self::find) reports for `predicate`.
    ///
    /// To seek by time, use a predicate that compares a timestamp in the entry's payload.
    pub fn reset_to_first(
        &self,
        predicate: impl FnMut(&Entry) -> bool + Send + 'static,
    ) -> Answer<(), CursorError> {
        let ledger = Arc::clone(&self.ledger);
        let core = Arc::clone(&self.core);
        ask(|done| {
            self.start_find(predicate, move |found| match found {
                Ok(position) => reset(&ledger, &core, position, done),
                Err(error) => done.complete(Err(error.into())),
            });
        })
    }
}

impl<S, D> BinarySearch<S, D>
where
    S: FnMut(&Entry) -> bool + Send + 'static,
    D: FnOnce(Result<Position, ReadError>) + Send + 'static,
{
    fn step(self) {
        let Range { start, end } = self.range;
        if let Err(error) = self.ledger.check_readable() {
            return self.complete(Err(error));
        }

        if start >= end {
            let position = self.ledger.position_of(start);
            return self.complete(Ok(position));
        }
        self.probe(start.midpoint(end));
    }

    /// Reads the entry at `offset` in order to test it.
    fn probe(self, offset: i64) {
        let span = self.ledger.span_at(offset);
        if offset < span.base {
            return self.resume_from(span.base);
        }

        let Position { ledger, entry } = span.position(offset);
        let request = ReadRequest { ledger, first: entry, count: 1, last_confirmed: (ledger, entry) };
        let core = Arc::clone(&self.ledger);
        let callback_core = Arc::clone(&self.ledger);
        core.entry_cache().read(request, Vec::new(), move |read: Result<Vec<ReadEntry<_>>, _>| {
            let read = read.map(|read| read.into_iter().next().map(Entry::from)).map_err(ReadError::from);
            callback_core.complete_read(read, move |read| self.on_read(offset, read));
        });
    }

    /// Continues the search from `offset`, skipping earlier entries that are trimmed or lost.
    fn resume_from(mut self, offset: i64) {
        self.range.start = offset.min(self.range.end);
        self.step();
    }

    /// Handles a failed probe: skips a trimmed or lost ledger, and fails the search on any other error.
    fn on_read_error(self, offset: i64, error: ReadError) {
        let span = self.ledger.span_at(offset);
        if offset < span.base {
            // The entry was trimmed during the search.
            self.resume_from(span.base);
        } else if !matches!(error, ReadError::Storage(StoreError::NoSuchLedger(_))) {
            self.complete(Err(error));
        } else if self.range.start < span.base {
            // The entry just before a lost ledger determines on which side of it to continue.
            self.probe(span.base - 1);
        } else {
            self.resume_from(span.end());
        }
    }

    fn on_read(mut self, offset: i64, read: Result<Option<Entry>, ReadError>) {
        let entry = match read {
            Ok(entry) => entry,
            Err(error) => return self.on_read_error(offset, error),
        };

        let predicate = &mut self.predicate;
        // A missing entry or a panic in the predicate counts as no match.
        let mut is_match = false;
        if let Some(entry) = &entry
            && let Err(payload) = unwind::catch(|| is_match = predicate(entry))
        {
            unwind::discard(payload);
        }

        self.range = if is_match { self.range.start..offset } else { offset + 1..self.range.end };
        contained(|| drop(entry));
        self.step();
    }

    fn complete(self, result: Result<Position, ReadError>) {
        let done = self.done;
        contained(|| done(result));
    }
}

impl From<ReadError> for CursorError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Closed => LedgerError::Closed.into(),
            ReadError::Fenced => LedgerError::Fenced.into(),
            ReadError::Storage(error) => LedgerError::Storage(error).into(),
            error => Self::Read(error),
        }
    }
}
