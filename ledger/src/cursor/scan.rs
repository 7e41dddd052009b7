//! Looking at entries without reading them.

use std::fmt;
use std::time::Duration;

use folio_cache::{ReadEntry, ReadRequest};
use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::unwind::{self, contained, drop_all};

use super::CursorCore;
use crate::error::ReadError;
use crate::managed::LedgerCore;
use crate::position::{Entry, Position};

/// Where a scan begins, and how far it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    /// Where it begins; the first entry that is not deleted if that is later, and by default.
    pub first: Position,
    /// How many entries are looked for at a time; 100 by default, and 1 if it is 0.
    pub batch: usize,
    /// How many entries are looked at, deleted ones included; by default all.
    pub max_entries: u64,
    /// How long it goes on; by default as long as it takes.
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
    /// It has seen all entries.
    Completed,
    /// It has seen as many as it was to, or had its time.
    Aborted,
    /// It was told to stop.
    Stopped,
}

/// Why a scan did not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ScanError {
    /// The last entry that it has seen.
    pub last: Option<Position>,
    /// Why; none if what looks at the entries panicked.
    #[source]
    pub error: Option<ReadError>,
}

impl ScanError {
    /// After this entry, for this reason.
    pub const fn new(last: Option<Position>, error: Option<ReadError>) -> Self {
        Self { last, error }
    }

    /// Returns `true` if a read failed temporarily, so the scan may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.error.as_ref().is_some_and(ReadError::is_retryable)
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

/// Begins one.
pub(super) fn start_scan<S, D>(
    ledger: &Arc<LedgerCore>,
    core: &Arc<CursorCore>,
    options: ScanOptions,
    see: S,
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
        visitor: see,
        done,
    };
    // Its ledgers may be gone.
    if core.reader.lock().is_closed { scan.fail(Some(ReadError::Closed)) } else { scan.read_next() }
}

impl<S, D> Scan<S, D>
where
    S: FnMut(&Entry) -> bool + Send + 'static,
    D: FnOnce(Result<ScanOutcome, ScanError>) + Send + 'static,
{
    fn read_next(mut self) {
        // What was deleted meanwhile may be gone.
        self.next_offset = self.next_offset.max(self.core.ack_state.first_unacked());
        if let Err(error) = self.ledger.check_readable() {
            return self.fail(Some(error));
        }
        let confirmed = self.ledger.confirmed();
        if self.next_offset >= confirmed {
            return self.complete(ScanOutcome::Completed);
        }
        if self.remaining == 0 || self.deadline.is_some_and(|until| self.ledger.clock.now() >= until) {
            return self.complete(ScanOutcome::Aborted);
        }
        let segment = self.ledger.span_at(self.next_offset);
        self.next_offset = self.next_offset.max(segment.base);
        let there = confirmed.min(segment.end());
        let most = self.batch_size.min(i64::try_from(self.remaining).unwrap_or(i64::MAX));
        let count = (there - self.next_offset).min(most).max(0);
        let (first, last) = (segment.position(self.next_offset), segment.position(there - 1));
        let request = ReadRequest {
            ledger: first.ledger,
            first: first.entry,
            count: u32::try_from(count).unwrap_or(u32::MAX),
            last_confirmed: (last.ledger, last.entry),
        };
        let ledger = Arc::clone(&self.ledger);
        let completes = Arc::clone(&ledger);
        ledger.entry_cache().read(request, Vec::new(), move |read| {
            let read: Result<Vec<ReadEntry<_>>, _> = read;
            let read = read.map(|read| read.into_iter().map(Entry::from).collect()).map_err(ReadError::from);
            completes.complete_read(read, move |read| self.on_read(read));
        });
    }

    fn on_read(mut self, read: Result<Vec<Entry>, ReadError>) {
        let entries = match read {
            // There was something to read: without any the scan would not get on.
            Ok(entries) if entries.is_empty() => return self.complete(ScanOutcome::Completed),
            Ok(entries) => entries,
            // What was deleted meanwhile may have gone: it goes on behind that.
            Err(_) if self.core.ack_state.first_unacked() > self.next_offset => return self.read_next(),
            Err(error) => return self.fail(Some(error)),
        };
        let mut entries = entries.into_iter();
        while let Some(entry) = entries.next() {
            let offset = self.next_offset;
            self.next_offset += 1;
            self.remaining -= 1;
            let mut seen = Ok(true);
            if !self.core.ack_state.lock().acks.is_acked(offset) {
                self.last = Some(entry.position);
                let see = &mut self.visitor;
                seen = unwind::catch(|| see(&entry));
            }
            contained(|| drop(entry));
            if matches!(seen, Ok(true)) {
                continue;
            }
            drop_all(entries);
            let Err(payload) = seen else { return self.complete(ScanOutcome::Stopped) };
            unwind::discard(payload);
            return self.fail(None);
        }
        // Of the entries nothing is kept while others are read.
        self.read_next();
    }

    fn complete(self, outcome: ScanOutcome) {
        let done = self.done;
        contained(|| done(Ok(outcome)));
    }

    fn fail(self, error: Option<ReadError>) {
        let (done, last) = (self.done, self.last);
        contained(|| done(Err(ScanError { last, error })));
    }
}
