//! Scans, which visit a cursor's unacknowledged entries without moving its read position.

use std::fmt;
use std::time::Duration;

use folio_cache::{ReadEntry, ReadRequest};
use folio_log::storage::Position;
use folio_log::storage::callback::Unanswered;
use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::unwind::{self, contained, drop_all};

use super::CursorCore;
use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::LedgerCore;

/// The start position and limits of a [scan](crate::ManagedCursor::scan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    /// The position to start at. Defaults to [`Position::EARLIEST`].
    ///
    /// The scan starts at the first unacknowledged entry if that is later.
    pub first: Position,
    /// The maximum number of entries per read, where 0 is treated as 1. Defaults to 100.
    pub batch: usize,
    /// The maximum number of entries to scan, including acknowledged ones. Defaults to `u64::MAX`.
    pub max_entries: u64,
    /// The time limit of the scan, checked before each read. Defaults to `None`, which means no limit.
    pub time: Option<Duration>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        Self { first: Position::EARLIEST, batch: 100, max_entries: u64::MAX, time: None }
    }
}

/// How a scan ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScanOutcome {
    /// The scan reached the last confirmed entry.
    Completed,
    /// The scan reached its entry limit or its time limit.
    Aborted,
    /// The visitor returned `false`.
    Stopped,
}

/// An error that ended a scan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ScanError {
    /// The position of the last entry passed to the visitor, if any.
    pub last: Option<Position>,
    /// The read error, or `None` if the visitor panicked.
    pub error: Option<ReadError>,
}

impl ScanError {
    /// Creates an error from the last visited position and the cause.
    pub const fn new(last: Option<Position>, error: Option<ReadError>) -> Self {
        Self { last, error }
    }

    /// Returns `true` if a read failed temporarily, so the scan may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.error.as_ref().is_some_and(ReadError::is_retryable)
    }
}

impl Unanswered for ScanError {
    fn unanswered() -> Self {
        Self::new(None, Some(ReadError::unanswered()))
    }
}

impl fmt::Display for ScanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("scan failed")?;
        if let Some(last) = self.last {
            write!(f, " after entry {last}")?;
        }
        match &self.error {
            Some(error) => write!(f, ": {error}"),
            None => f.write_str(": the visitor panicked"),
        }
    }
}

struct Scan<S, D> {
    ledger: Arc<LedgerCore>,
    core: Arc<CursorCore>,
    /// The offset of the next entry.
    next_offset: i64,
    batch_size: i64,
    remaining: u64,
    deadline: Option<Instant>,
    last: Option<Position>,
    visitor: S,
    done: D,
}

/// Starts a scan of the cursor's unacknowledged entries.
pub(super) fn start_scan<S, D>(
    ledger: &Arc<LedgerCore>,
    core: &Arc<CursorCore>,
    options: ScanOptions,
    visitor: S,
    done: D,
) where
    S: FnMut(&Entry) -> bool + Send + 'static,
    D: FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
{
    let first = ledger.spans.lock().offset_at_or_after(options.first).max(core.ack_state.first_unacked());
    let scan = Scan {
        ledger: Arc::clone(ledger),
        core: Arc::clone(core),
        next_offset: first,
        batch_size: i64::try_from(options.batch.max(1)).unwrap_or(i64::MAX),
        remaining: options.max_entries,
        deadline: options.time.map(|time| ledger.clock.now() + time),
        last: None,
        visitor,
        done,
    };

    // The ledgers of a closed cursor may have been trimmed.
    if core.reader.lock().is_closed { scan.fail(Some(ReadError::Closed)) } else { scan.read_next() }
}

impl<S, D> Scan<S, D>
where
    S: FnMut(&Entry) -> bool + Send + 'static,
    D: FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
{
    fn read_next(mut self) {
        // Entries acknowledged during the scan may have been trimmed.
        self.next_offset = self.next_offset.max(self.core.ack_state.first_unacked());
        if let Err(error) = self.ledger.check_readable() {
            return self.fail(Some(error));
        }

        let confirmed = self.ledger.confirmed();
        if self.next_offset >= confirmed {
            return self.complete(ScanOutcome::Completed);
        }
        if self.remaining == 0 || self.deadline.is_some_and(|deadline| self.ledger.clock.now() >= deadline) {
            return self.complete(ScanOutcome::Aborted);
        }

        let span = self.ledger.span_at(self.next_offset);
        self.next_offset = self.next_offset.max(span.base);
        let readable_end = confirmed.min(span.end());
        let max_entries = self.batch_size.min(i64::try_from(self.remaining).unwrap_or(i64::MAX));
        let count = (readable_end - self.next_offset).min(max_entries).max(0);
        let first = span.position(self.next_offset);
        let last = span.position(readable_end - 1);
        let request = ReadRequest {
            ledger: first.ledger,
            first: first.entry,
            count: u32::try_from(count).unwrap_or(u32::MAX),
            last_confirmed: (last.ledger, last.entry),
        };

        let ledger = Arc::clone(&self.ledger);
        let callback_core = Arc::clone(&ledger);
        ledger.entry_cache().read(request, Vec::new(), move |read| {
            let read: Result<Vec<ReadEntry<_>>, _> = read;
            let read = read.map(|read| read.into_iter().map(Entry::from).collect()).map_err(ReadError::from);
            callback_core.complete_read(read, move |read| self.on_read(read));
        });
    }

    fn on_read(mut self, read: Result<Vec<Entry>, ReadError>) {
        let entries = match read {
            // Entries were expected. Stop here, because retrying an empty read would make no progress.
            Ok(entries) if entries.is_empty() => return self.complete(ScanOutcome::Completed),
            Ok(entries) => entries,
            // The entries may have been acknowledged and trimmed concurrently, so continue after them.
            Err(_) if self.core.ack_state.first_unacked() > self.next_offset => return self.read_next(),
            Err(error) => return self.fail(Some(error)),
        };

        let mut entries = entries.into_iter();
        while let Some(mut entry) = entries.next() {
            // The visitor may keep a clone, which must not hold the permit that the next read waits for.
            let _in_flight = entry.take_in_flight();
            let offset = self.next_offset;
            self.next_offset += 1;
            self.remaining -= 1;

            let mut visit_result = Ok(true);
            if !self.core.ack_state.lock().acks.is_acked(offset) {
                self.last = Some(entry.position);
                let visitor = &mut self.visitor;
                visit_result = unwind::catch(|| visitor(&entry));
            }
            contained(|| drop(entry));
            if matches!(visit_result, Ok(true)) {
                continue;
            }

            drop_all(entries);
            let Err(payload) = visit_result else { return self.complete(ScanOutcome::Stopped) };
            unwind::discard(payload);
            return self.fail(None);
        }

        // All entries of this batch have been dropped, so none is held during the next read.
        self.read_next();
    }

    fn complete(self, outcome: ScanOutcome) {
        let done = self.done;
        contained(|| done(Ok(outcome)));
    }

    fn fail(self, error: Option<ReadError>) {
        let done = self.done;
        let last = self.last;
        contained(|| done(Err(ScanError { last, error })));
    }
}
